//! Measures the execution time and the size of commands. See [`crate::telemetry`].

use std::sync::Arc;

use ringhold_request::error::Failure;
use ringhold_request::output::OutputPosition;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_store::large::LargeWriter;
use ringhold_types::time::{Duration, UnixTime};
use ringhold_wire::resp::table::{CommandId, Flags, ReturnsValue, Traits};

use super::{Call, CommandResult, observed, run};
use crate::call_id::CallId;
use crate::telemetry::{Series, UNMEASURED_LEN_MAX, redacted};

/// A command with more arguments is always timed, because its cost grows with them.
const UNTIMED_ARGS_MAX: usize = 16;
/// Measurements are flushed early at this number, which only a long transaction or script reaches.
const UNFLUSHED_MAX: usize = 4096;

/// Runs a command, and times it if it is sampled or may be slow.
#[inline]
pub(super) fn run_timed(id: CommandId, call: &mut Call<'_, '_>) -> CommandResult {
    let timings = &mut call.counts.timings;
    let is_sampled_only = !timings.is_tracing && takes_constant_time(id, call.args.len());
    let weight = if is_sampled_only { timings.weight_of(id) } else { 1 };
    let start = (weight > 0).then(|| call.node.telemetry.now());
    let is_observed = call.node.broker.is_observing() || call.state.messaging.is_some();
    let from = call.out.position();
    let large_len: usize = call.large.iter().flat_map(|it| &it.writer).map(LargeWriter::len).sum();
    let result = if is_observed { observed::run(id, call) } else { run(id, call) };
    let ends = call.args.ranges.first().zip(call.args.ranges.last());
    let request_len =
        large_len + ends.map_or(0, |(first, last)| last.end.saturating_sub(first.start));
    if request_len.max(call.out.bytes.len().saturating_sub(from.bytes)) > UNMEASURED_LEN_MAX
        || call.out.inserts.len() > from.inserts
        || call.counts.timings.is_tracing
    {
        log_sizes(id, request_len, from, &result, call);
    }
    if let Some(start) = start.filter(|_| !result.as_ref().is_err_and(Failure::must_wait)) {
        record(id, call.node.telemetry.now().since(start), weight, call);
    }
    result
}

/// Adds a command to the logs of large requests and replies. Its reply starts at `from`.
#[cold]
fn log_sizes(
    id: CommandId,
    request_len: usize,
    from: OutputPosition,
    result: &CommandResult,
    call: &Call<'_, '_>,
) {
    let command = id.resolve(call.args.get(1));
    let is_internal = command.traits.has(Traits::INTERNAL)
        || command.flags.has(Flags::ADMIN) && call.state.record.is_internal();
    if is_internal || call.is_replayed() || result.as_ref().is_err_and(Failure::must_wait) {
        return;
    }
    let inserted_len: usize = call.out.inserts.iter().skip(from.inserts).map(|it| it.len).sum();
    let reply_len = call.out.bytes.len().saturating_sub(from.bytes) + inserted_len;
    for (log, len) in call.node.telemetry.large_logs.iter().zip([request_len, reply_len]) {
        if log.is_large(len) {
            log.add_large(
                call.node.clock.wall(call.now),
                len,
                redacted(id, call.args),
                &client_of(call),
            );
        }
    }
}

/// Returns the client to log. For a forwarded request, that is the client's node, as `peer:NAME`.
#[cold]
fn client_of(call: &Call<'_, '_>) -> Arc<ClientEntry> {
    let view = call.node.latest_view.get();
    let forwarder = call.state.peer().and_then(|it| view.as_ref()?.map.node(it.from.node));
    let Some(node) = forwarder else { return Arc::clone(&call.state.record) };
    let address: Box<str> = format!("peer:{}", node.name).into();
    Arc::new(ClientEntry::new(0, address.clone(), address, UnixTime(0)))
}

fn takes_constant_time(id: CommandId, args_count: usize) -> bool {
    let command = id.command();
    let is_fast = command.flags.has(Flags::FAST)
        || matches!(id, CommandId::Set | CommandId::SetEx | CommandId::PSetEx);
    // `LPOP key count` and its relatives are flagged as fast, whatever the count.
    let may_pop_many = command.returns_value == ReturnsValue::Always && args_count > 2;
    is_fast && args_count <= UNTIMED_ARGS_MAX && !may_pop_many
}

#[inline(never)]
fn record(id: CommandId, duration: Duration, weight: u64, call: &mut Call<'_, '_>) {
    let (telemetry, command) = (&call.node.telemetry, id.resolve(call.args.get(1)));
    let series = Series::Execution(CallId::of(id, call.args.get(1)));
    call.counts.timings.finished.push((series, duration, weight));
    if call.counts.timings.finished.len() >= UNFLUSHED_MAX {
        telemetry.take(0, &mut call.counts.timings);
    }
    if command.traits.has(Traits::INTERNAL) && command.keys.is_empty() {
        // One node has asked another for a report. Watching an idle cluster must not show traffic.
        return call.counts.uncount_command();
    }
    let wall = || call.node.clock.wall(call.now);
    let is_broadcast = command.flags.has(Flags::ADMIN) && call.state.record.is_internal();
    let is_logged = !(command.flags.has(Flags::SKIP_SLOWLOG) || is_broadcast || call.is_replayed());
    if is_logged && telemetry.slow_log.is_slow(duration) {
        let args = redacted(id, call.args);
        telemetry.slow_log.add(wall(), duration, args, Some(&client_of(call)));
    }
    if telemetry.spikes.is_spike(duration) {
        let event = if command.flags.has(Flags::FAST) { "fast-command" } else { "command" };
        telemetry.spikes.add(event, wall(), duration);
    }
}
