//! `CLUSTER SLOT-STATS`, as in Redis 8.2, and the internal subcommands that report load.
//!
//! `CLUSTER SLOT-LOAD` and `CLUSTER HOT-KEYS` serve the control plane, and `CLUSTER LOAD-REPORT`
//! serves the balancer. Clients cannot send these three.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use ringhold_cluster::balancer::report::{Cost, LoadReport, ProtectedSlot, SlotCost};
use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_request::error::Failure;
use ringhold_shard::ShardState;
use ringhold_shard::access::Access;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::{Duration, Now};

use crate::commands::{Call, CommandResult};
use crate::load::{Amounts, MEASURES, Measure, SlotLoad, WINDOWS, add};
use crate::state::NodeState;

/// Number of slot costs added to a report between two pauses (some tens of microseconds of work).
const COSTS_PER_CHUNK: usize = 512;

const BAD_ORDER: Failure = Failure::text("ERR unrecognized sort metric for ORDERBY.");
const BAD_LIMIT: Failure =
    Failure::text("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");

/// The size and load of one slot.
#[derive(Clone, Copy, Debug, Default)]
struct SlotUsage {
    is_ours: bool,
    entries: u64,
    bytes: u64,
    load: Option<SlotLoad>,
}

/// Returns the usage of every slot that this node serves or has received requests for. The map key
/// `None` stands for requests without a key.
fn rows(access: &Access<'_>, node: &NodeState, now: Now) -> BTreeMap<Option<Slot>, SlotUsage> {
    let mut rows: BTreeMap<Option<Slot>, SlotUsage> = BTreeMap::new();
    access.read_each(|state| {
        let namespaces: Vec<_> = state.store().namespaces().collect();
        for slot in state.slots().filter(|&slot| state.is_primary(slot)) {
            let row = rows.entry(Some(slot)).or_default();
            row.is_ours = true;
            for stats in
                namespaces.iter().map(|&namespace| state.store().slot_stats(namespace, slot))
            {
                row.entries += stats.entries;
                row.bytes += stats.charged_bytes;
            }
        }
        for (slot, len) in state.store().large_values() {
            rows.entry(Some(slot)).and_modify(|row| row.bytes += len);
        }
    });
    for load in node.load.slots(now.instant) {
        rows.entry(load.slot).or_default().load = Some(load);
    }
    rows
}

/// `CLUSTER SLOT-LOAD count`: returns [`load_text`] in an array, so that the replies of all nodes
/// can be concatenated.
pub(crate) fn slot_load(call: &mut Call<'_, '_>) -> CommandResult {
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    let text = load_text(call.access, call.node, call.now, count);
    let mut reply = call.reply();
    reply.array(1);
    reply.bulk(text.as_bytes());
    Ok(())
}

/// Formats this node's load as text.
///
/// The first line is the node name. Each further line has a slot, its entry count, its size in
/// bytes, and the rate of every [`Measure`] over each of [`WINDOWS`]. The first such line has the
/// totals over all slots. The rest are this node's `count` slots with the most CPU time.
pub fn load_text(access: &Access<'_>, node: &NodeState, now: Now, count: usize) -> String {
    let rows = rows(access, node, now);
    let mut total = SlotUsage::default();
    let mut total_rates = [[0.0; MEASURES]; WINDOWS.len()];
    for row in rows.values() {
        total.entries += row.entries;
        total.bytes += row.bytes;
        let rates = row.load.iter().flat_map(|load| load.rates).enumerate();
        rates.for_each(|(window, rates)| add(&mut total_rates[window], &rates));
    }
    let mut busiest: Vec<(Option<Slot>, SlotUsage)> =
        rows.into_iter().filter(|(_, row)| row.is_ours && row.load.is_some()).collect();
    let cpu =
        |row: &SlotUsage| row.load.map_or(0.0, |load| load.rates[0][Measure::CpuNanos as usize]);
    busiest.sort_by(|(_, one), (_, other)| cpu(other).total_cmp(&cpu(one)));
    let mut text = format!("{}\n", node.name);
    line(&mut text, None, total, &total_rates);
    for (slot, row) in busiest.into_iter().take(count) {
        let rates = row.load.map_or([[0.0; MEASURES]; WINDOWS.len()], |load| load.rates);
        line(&mut text, slot, row, &rates);
    }
    text
}

fn line(
    text: &mut String,
    slot: Option<Slot>,
    SlotUsage { entries, bytes, .. }: SlotUsage,
    rates: &[Amounts; WINDOWS.len()],
) {
    let slot = slot.map_or_else(|| "-".to_owned(), |slot| slot.number().to_string());
    let written = write!(text, "{slot} {entries} {bytes}");
    assert!(written.is_ok(), "writing to a String cannot fail");
    for rate in rates.iter().flatten() {
        let written = write!(text, " {rate:.2}");
        assert!(written.is_ok(), "writing to a String cannot fail");
    }
    text.push('\n');
}

/// Builds this node's load report for the balancer.
///
/// The report covers thousands of slots, so `pause` is called periodically, with no lock held.
pub fn load_report(
    access: &Access<'_>,
    node: &NodeState,
    now: Now,
    mut pause: impl FnMut(),
) -> LoadReport {
    let (mut ours, mut slots) = (SlotSet::default(), BTreeMap::new());
    let mut protected = None::<Vec<_>>;
    let read = |state: &ShardState| {
        let shard = state.store();
        if let Some(lens) = shard.protected_slots() {
            let lens = state.slots().zip(lens).filter(|it| it.1 > 0);
            protected
                .get_or_insert_default()
                .extend(lens.map(|(slot, len)| ProtectedSlot { slot, len }));
        }
        let is_used = |it: &NamespaceId| shard.entry_count(*it) > 0;
        let namespaces: Vec<_> = shard.namespaces().filter(is_used).collect();
        for slot in state.slots().filter(|&slot| state.is_primary(slot)) {
            ours.insert(slot);
            let lens = namespaces.iter().map(|&it| shard.slot_stats(it, slot).charged_bytes);
            let len = lens.sum();
            if len > 0 {
                slots.insert(slot, SlotCost { slot, cost: Cost::default(), len });
            }
        }
        for (slot, len) in shard.large_values() {
            slots.entry(slot).and_modify(|it| it.len += len);
        }
    };
    access.read_each_with_pause(read, &mut pause);
    let long_term = node.load.long_term(now.instant, &ours, &mut pause);
    for chunk in long_term.slots.chunks(COSTS_PER_CHUNK) {
        pause();
        for &(slot, ref rates) in chunk {
            let none = SlotCost { slot, cost: Cost::default(), len: 0 };
            slots.entry(slot).or_insert(none).cost = cost_of(rates);
        }
    }
    pause();
    LoadReport {
        at_ms: node.clock.wall(now).unix().as_millis(),
        capacity: node.process.capacity.load(Ordering::Relaxed),
        used: node.budget.used(),
        limit: node.budget.limit(),
        unattributed: cost_of(&long_term.rest),
        forwarded: cost_of(&long_term.elsewhere),
        slots: slots.into_values().collect(),
        protected: protected.map(|it| with_overhead(it, node.budget.committed())),
    }
}

/// Scales the sizes of `slots`, so that they add up to the `committed` bytes of the node. Beyond
/// twice their size, the rest does not grow with the entries.
fn with_overhead(mut slots: Vec<ProtectedSlot>, committed: u64) -> Vec<ProtectedSlot> {
    let total = u128::from(slots.iter().map(|it| it.len).sum::<u64>());
    let scaled_total = u128::from(committed).min(2 * total);
    for ProtectedSlot { len, .. } in &mut slots {
        *len = u64::try_from(u128::from(*len) * scaled_total / total).unwrap_or(u64::MAX);
    }
    slots
}

fn cost_of(rates: &Amounts) -> Cost {
    let rate = |measure: Measure| rates[measure as usize];
    // Keep the fractional part, because rates below one per second matter too.
    let as_duration = |rate: f64| Duration::try_from_secs_f64(rate).unwrap_or_default();
    let to_integer = |nanos: u128| u64::try_from(nanos).unwrap_or(u64::MAX);
    Cost {
        cpu: to_integer(as_duration(rate(Measure::CpuNanos) / 1e9).as_nanos()),
        bytes: as_duration(rate(Measure::BytesIn) + rate(Measure::BytesOut)).as_secs(),
        operations: to_integer(
            as_duration(rate(Measure::Reads) + rate(Measure::Writes)).as_millis(),
        ),
    }
}

/// `CLUSTER LOAD-REPORT`: returns this member's ID and its [`load_report`] in the peer encoding,
/// wrapped in an array.
pub(crate) fn report(call: &mut Call<'_, '_>) {
    let me = call.node.latest_view.get().map(|view| view.me).unwrap_or_default();
    let mut bytes = me.to_bytes();
    load_report(call.access, call.node, call.now, || {}).encode(&mut bytes);
    let mut reply = call.reply();
    reply.array(1);
    reply.bulk(&bytes);
}

/// `CLUSTER HOT-KEYS count`: returns the top keys by request rate and by byte rate.
///
/// Each key is an array of the node name, `requests` or `bytes`, the namespace, the key, the rate
/// per second, and the maximum amount by which the rate is underestimated.
pub(crate) fn hot_keys(call: &mut Call<'_, '_>) -> CommandResult {
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    let hot = call.node.load.hot_keys(call.now.instant, count);
    let namespaces = call.node.namespaces.all();
    let name = call.node.name.as_bytes();
    let mut reply = call.reply();
    reply.array(hot.iter().map(Vec::len).sum());
    for (by, row) in ["requests", "bytes"]
        .into_iter()
        .zip(&hot)
        .flat_map(|(by, rows)| rows.iter().map(move |row| (by, row)))
    {
        let namespace = namespaces.iter().find(|namespace| namespace.id == row.namespace);
        let namespace = namespace.map_or("", |namespace| &namespace.name);
        reply.array(6);
        for text in [name, by.as_bytes(), namespace.as_bytes(), &row.key] {
            reply.bulk(text);
        }
        for rate in [row.rate, row.error] {
            reply.bulk(format!("{rate:.1}").as_bytes());
        }
    }
    Ok(())
}

/// Rounds a measurement to an integer.
pub(crate) fn to_integer(amount: f64) -> i64 {
    format!("{amount:.0}").parse().unwrap_or(i64::MAX)
}

/// The per-slot fields of `CLUSTER SLOT-STATS`, in reply order.
const FIELDS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];

/// `CLUSTER SLOT-STATS SLOTSRANGE first last`, or `ORDERBY metric [LIMIT count] [ASC|DESC]`. Covers
/// the slots that this node serves.
pub(crate) fn slot_stats(call: &mut Call<'_, '_>) -> CommandResult {
    let field_values = |row: SlotUsage| -> [i64; FIELDS.len()] {
        let total = |measure: Measure| row.load.map_or(0.0, |load| load.total[measure as usize]);
        [
            i64::try_from(row.entries).unwrap_or(i64::MAX),
            to_integer(total(Measure::CpuNanos) / 1000.0),
            to_integer(total(Measure::BytesIn)),
            to_integer(total(Measure::BytesOut)),
        ]
    };
    let ours = rows(call.access, call.node, call.now).into_iter().filter(|(_, row)| row.is_ours);
    let mut rows: Vec<(Slot, [i64; FIELDS.len()])> =
        ours.filter_map(|(slot, row)| Some((slot?, field_values(row)))).collect();
    if call.args.is(2, "slotsrange") && call.args.len() == 5 {
        let bound = |idx| {
            let number = u16::try_from(call.integer(idx)?).ok().and_then(Slot::new);
            number.ok_or(Failure::text("ERR Invalid or out of range slot"))
        };
        let (first, last) = (bound(3)?, bound(4)?);
        if first > last {
            let text = format!(
                "ERR Start slot number {} is greater than end slot number {}",
                first.number(),
                last.number()
            );
            return Err(Failure::owned(text));
        }
        rows.retain(|(slot, _)| (first..=last).contains(slot));
    } else if call.args.is(2, "orderby") && call.args.len() >= 4 {
        let metric = FIELDS.iter().position(|field| call.args.is(3, field)).ok_or(BAD_ORDER)?;
        let (mut limit, mut is_ascending, mut idx) = (usize::from(SLOTS), false, 4);
        while idx < call.args.len() {
            if call.args.is(idx, "limit") && idx + 1 < call.args.len() {
                let count = usize::try_from(call.integer(idx + 1)?).unwrap_or(0);
                limit = Some(count)
                    .filter(|it| (1..=usize::from(SLOTS)).contains(it))
                    .ok_or(BAD_LIMIT)?;
                idx += 1;
            } else if call.args.is(idx, "asc") || call.args.is(idx, "desc") {
                is_ascending = call.args.is(idx, "asc");
            } else {
                return Err(Failure::SYNTAX);
            }
            idx += 1;
        }
        rows.sort_by_key(|(_, fields)| if is_ascending { fields[metric] } else { -fields[metric] });
        rows.truncate(limit);
    } else {
        return Err(Failure::SYNTAX);
    }
    let mut reply = call.reply();
    reply.array(rows.len());
    for (slot, fields) in rows {
        reply.array(2);
        reply.integer(i64::from(slot.number()));
        reply.map(FIELDS.len());
        for (field, value) in FIELDS.iter().zip(fields) {
            reply.bulk(field.as_bytes());
            reply.integer(value);
        }
    }
    Ok(())
}
