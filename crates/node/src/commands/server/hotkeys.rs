//! `HOTKEYS`, as in Redis 8.6: a tracking session that finds the keys with the most CPU time or
//! network traffic.
//!
//! In the view where any node serves all keys, every node tracks its own keys and `GET` returns one
//! map per node. Repeating the same `START` has no effect there, because a node may receive the
//! command twice. A `START` that fails because one node runs a different session may still have
//! started on other nodes; `STOP` ends them all. `GET /v1/hotkeys` reports recent hot keys without
//! a session.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_request::error::Failure;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Duration;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use super::command;
use super::load::to_integer;
use crate::commands::{Call, CommandResult};
use crate::load::{Amounts, HotKey, Measure, TrackingOptions, TrackingReport};

/// Maximum number of keys reported, and maximum session duration in seconds.
const COUNT_MAX: i64 = 64;
const DURATION_MAX: i64 = 1_000_000;
const METRICS: [&str; 2] = ["cpu", "net"];

const IN_PROGRESS: Failure = Failure::text("ERR hotkey tracking session already in progress");
const STOP_FIRST: Failure =
    Failure::text("ERR hotkey tracking session in progress, stop tracking first");
const NO_METRICS: Failure = Failure::text("ERR METRICS parameter is required");
const BAD_METRICS: Failure =
    Failure::text("ERR METRICS requires a count of 1 or 2, followed by CPU, NET or both");
const BAD_COUNT: Failure = Failure::text("ERR COUNT must be between 1 and 64");
const BAD_DURATION: Failure = Failure::text("ERR DURATION must be between 0 and 1000000");
const BAD_SAMPLE: Failure = Failure::text("ERR SAMPLE ratio must be positive");
const NO_SLOTS: Failure = Failure::text("ERR SLOTS parameter cannot be used in non-cluster mode");
const BAD_SLOTS: Failure =
    Failure::text("ERR SLOTS requires a count, followed by distinct slots that this node serves");

/// `HOTKEYS START|STOP|GET|RESET|HELP`
pub(crate) fn hotkeys(call: &mut Call<'_, '_>) -> CommandResult {
    let now = call.now.instant;
    match call.args.get(1).to_ascii_lowercase().as_slice() {
        b"start" => return start(call),
        b"stop" => {
            let is_stopped = call.node.load.tracking().stop(now, cpu(call));
            let mut reply = call.reply();
            if is_stopped { reply.ok() } else { reply.null() }
        }
        b"reset" => {
            let mut tracking = call.node.load.tracking();
            if tracking.is_active(now) {
                return Err(STOP_FIRST);
            }
            tracking.reset();
            drop(tracking);
            call.reply().ok();
        }
        b"get" => {
            let mut report = call.node.load.tracking().report(now, cpu(call));
            report.iter_mut().for_each(|it| it.started_at = call.node.clock.wall(it.started_at));
            let Some(report) = report else {
                call.reply().null();
                return Ok(());
            };
            let slots = report.options.slots.clone().unwrap_or_else(|| all_own_slots(call));
            write_report(&report, &slots, &mut call.reply());
        }
        _ => command::help(call, CommandId::HotKeys),
    }
    Ok(())
}

/// Returns the user and system CPU time of this process, in microseconds.
fn cpu(call: &Call<'_, '_>) -> [u64; 2] {
    let process = &call.node.process;
    [&process.cpu_user_us, &process.cpu_system_us].map(|gauge| gauge.load(Relaxed))
}

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS
/// count slot [slot ...]]`
fn start(call: &mut Call<'_, '_>) -> CommandResult {
    let plan = plan(call)?;
    if !call.node.load.tracking().start(plan, call.now, cpu(call)) {
        return Err(IN_PROGRESS);
    }
    call.reply().ok();
    Ok(())
}

fn plan(call: &Call<'_, '_>) -> Result<TrackingOptions, Failure> {
    if !call.args.is(2, "metrics") {
        return Err(NO_METRICS);
    }
    let number = |idx: usize, min: i64, max: i64, failure: Failure| {
        let number = call.integer(idx).ok().filter(|number| (min..=max).contains(number));
        number.filter(|_| idx < call.args.len()).ok_or(failure)
    };
    let count = usize::try_from(number(3, 1, 2, BAD_METRICS)?).unwrap_or(0);
    let chosen = 4..4 + count;
    let metrics = METRICS.map(|name| chosen.clone().any(|idx| call.args.is(idx, name)));
    if metrics.iter().filter(|is_chosen| **is_chosen).count() != count {
        return Err(BAD_METRICS);
    }
    let mut plan = TrackingOptions { metrics, count: 10, duration: None, sample: 1, slots: None };
    let mut idx = chosen.end;
    while idx < call.args.len() {
        if call.args.is(idx, "count") {
            let count = number(idx + 1, 1, COUNT_MAX, BAD_COUNT)?;
            plan.count = usize::try_from(count).unwrap_or(0);
        } else if call.args.is(idx, "duration") {
            let seconds = number(idx + 1, 0, DURATION_MAX, BAD_DURATION)?;
            plan.duration =
                u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs);
        } else if call.args.is(idx, "sample") {
            plan.sample = number(idx + 1, 1, i64::from(i32::MAX), BAD_SAMPLE)?;
        } else if call.args.is(idx, "slots") && plan.slots.is_none() {
            if !call.state.is_cluster_view {
                return Err(NO_SLOTS);
            }
            let count = number(idx + 1, 1, i64::from(SLOTS), BAD_SLOTS)?;
            let slots = idx + 2..idx + 2 + usize::try_from(count).unwrap_or(0);
            idx = slots.end - 2;
            plan.slots = Some(own_slots(call, slots)?);
        } else {
            return Err(Failure::SYNTAX);
        }
        idx += 2;
    }
    Ok(plan)
}

/// Parses the arguments in `arg_idxs` as slots. Each slot must belong to this node and appear only
/// once.
fn own_slots(call: &Call<'_, '_>, arg_idxs: std::ops::Range<usize>) -> Result<SlotSet, Failure> {
    let mut slots = SlotSet::default();
    for idx in arg_idxs {
        let number = call.integer(idx).ok().and_then(|number| u16::try_from(number).ok());
        let slot = number.and_then(Slot::new).filter(|&slot| !slots.contains(slot));
        let slot = slot.filter(|&slot| call.access.read(slot, |shard| shard.is_primary(slot)));
        slots.insert(slot.ok_or(BAD_SLOTS)?);
    }
    Ok(slots)
}

fn all_own_slots(call: &Call<'_, '_>) -> SlotSet {
    let mut slots = SlotSet::default();
    call.access.read_each(|shard| {
        shard.slots().filter(|&slot| shard.is_primary(slot)).for_each(|slot| slots.insert(slot));
    });
    slots
}

fn micros(amounts: &Amounts) -> i64 {
    to_integer(amounts[Measure::CpuNanos as usize] / 1000.0)
}

fn bytes(amounts: &Amounts) -> i64 {
    to_integer(amounts[Measure::BytesIn as usize] + amounts[Measure::BytesOut as usize])
}

/// Appends this node's `HOTKEYS GET` reply: an array that holds one map.
fn write_report(report: &TrackingReport, slots: &SlotSet, reply: &mut Encoder<'_>) {
    let [all, selected] = &report.totals;
    let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    let mut numbers = Vec::new();
    let is_selected = report.options.slots.is_some();
    let is_sampled = is_selected && report.options.sample > 1;
    let mut add = |is_reported: bool, name, number| {
        if is_reported {
            numbers.push((name, number));
        }
    };
    add(is_sampled, "sampled-commands-selected-slots-us", micros(selected));
    add(is_selected, "all-commands-selected-slots-us", micros(selected));
    add(true, "all-commands-all-slots-us", micros(all));
    add(is_sampled, "net-bytes-sampled-commands-selected-slots", bytes(selected));
    add(is_selected, "net-bytes-all-commands-selected-slots", bytes(selected));
    add(true, "net-bytes-all-commands-all-slots", bytes(all));
    let began = i64::try_from(report.started_at.unix().as_millis()).unwrap_or(i64::MAX);
    add(true, "collection-start-time-unix-ms", began);
    add(true, "collection-duration-ms", millis(report.duration));
    let [by_cpu, by_bytes] = report.options.metrics;
    for (name, used) in
        ["total-cpu-time-user-ms", "total-cpu-time-sys-ms"].into_iter().zip(report.cpu)
    {
        add(by_cpu, name, i64::try_from(used / 1000).unwrap_or(i64::MAX));
    }
    add(by_bytes, "total-net-bytes", bytes(selected));
    let lists = ["by-cpu-time-us", "by-net-bytes"].into_iter().zip(&report.keys);
    let lists: Vec<_> =
        lists.zip(report.options.metrics).filter(|(_, is_reported)| *is_reported).collect();
    reply.array(1);
    reply.map(3 + numbers.len() + lists.len());
    reply.bulk(b"tracking-active");
    reply.integer(i64::from(report.is_active));
    reply.bulk(b"sample-ratio");
    reply.integer(report.options.sample);
    reply.bulk(b"selected-slots");
    let slots = slots.ranges();
    reply.array(slots.len());
    for (first, last) in slots {
        reply.array(2);
        reply.integer(i64::from(first));
        reply.integer(i64::from(last));
    }
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number);
    }
    for ((name, keys), _) in lists {
        reply.bulk(name.as_bytes());
        // CPU time is measured in nanoseconds but reported in microseconds.
        let unit = if name == "by-cpu-time-us" { 1000.0 } else { 1.0 };
        write_keys(keys, unit, reply);
    }
}

fn write_keys(keys: &[HotKey], unit: f64, reply: &mut Encoder<'_>) {
    reply.array(2 * keys.len());
    for key in keys {
        reply.bulk(&key.key);
        reply.integer(to_integer(key.rate / unit));
    }
}
