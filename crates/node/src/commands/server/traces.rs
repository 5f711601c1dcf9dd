//! `SLOWLOG`, `COMMANDLOG` and `MONITOR`.

use std::cmp::Reverse;

use ringhold_request::error::Failure;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::command;
use crate::commands::connection::client;
use crate::commands::{Call, CommandResult};
use crate::encoding::{elements, head};
use crate::telemetry::micros;
use crate::telemetry::slow_log::{SlowLog, SlowRequest};

/// `MONITOR`
pub(crate) fn monitor(call: &mut Call<'_, '_>) -> CommandResult {
    if let Some(queue) = &mut call.state.transaction {
        queue.has_error = true;
        return Err(Failure::text("ERR Command not allowed inside a transaction"));
    }
    if !call.node.telemetry.monitors.is_active() {
        // These were meant for earlier monitors.
        drop(call.node.broker.take_monitored());
    }
    call.state.monitor.get_or_insert_with(|| call.node.telemetry.monitors.subscribe());
    call.state.record.set_monitor(true);
    call.counts.timings.is_tracing = true;
    call.reply().ok();
    Ok(())
}

/// `SLOWLOG GET | LEN | RESET | HELP`
pub(crate) fn slowlog(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len() > 3 {
        return Err(Failure::SYNTAX);
    }
    run(CommandId::SlowLog, &call.node.telemetry.slow_log, call)
}

/// `COMMANDLOG GET count type | LEN type | RESET type | HELP`
pub(crate) fn commandlog(call: &mut Call<'_, '_>) -> CommandResult {
    let (telemetry, last) = (&call.node.telemetry, call.args.len() - 1);
    let log = match &call.args.get(last).to_ascii_lowercase()[..] {
        b"large-request" => &telemetry.large_logs[0],
        b"large-reply" => &telemetry.large_logs[1],
        name if name == b"slow" || last == 1 => &telemetry.slow_log,
        _ => {
            return Err(Failure::text(
                "ERR type should be one of the following: slow, large-request, large-reply",
            ));
        }
    };
    run(CommandId::CommandLog, log, call)
}

/// Runs a subcommand on `log`. The logs of the other nodes count if they were asked.
fn run(id: CommandId, log: &SlowLog, call: &mut Call<'_, '_>) -> CommandResult {
    match call.args.get(1).to_ascii_lowercase().as_slice() {
        b"get" => get(log, call)?,
        b"len" => {
            let others = call.state.broadcast.iter().flat_map(|result| result.replies());
            let len = others.filter_map(unsigned).fold(log.len() as u64, u64::saturating_add);
            call.reply().unsigned(len);
        }
        b"reset" => {
            log.clear();
            client::check_broadcast(call)?;
            call.reply().ok();
        }
        _ => command::help(call, id),
    }
    Ok(())
}

fn get(log: &SlowLog, call: &mut Call<'_, '_>) -> CommandResult {
    let count = match (call.args.len(), call.integer(2)) {
        (2, _) => 10,
        (_, Ok(count @ -1..)) => usize::try_from(count).unwrap_or(usize::MAX),
        _ => return Err(Failure::text("ERR count should be greater than or equal to -1")),
    };
    let own: Vec<_> = log.newest(count).iter().map(encode).collect();
    let others = call.state.broadcast.iter().flat_map(|result| result.replies());
    let mut entries: Vec<_> = others.flat_map(elements).chain(own.iter().map(|it| &**it)).collect();
    entries
        .sort_by_cached_key(|entry| Reverse(elements(entry).first().and_then(|id| unsigned(id))));
    entries.truncate(count);
    Encoder::new(&mut call.out.bytes, Protocol::Two).array(entries.len());
    entries.iter().for_each(|entry| call.out.bytes.extend_from_slice(entry));
    Ok(())
}

/// Encodes an entry, which is the same in both protocol versions.
fn encode(entry: &SlowRequest) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reply = Encoder::new(&mut bytes, Protocol::Two);
    reply.array(6);
    reply.unsigned(entry.id);
    reply.unsigned(entry.id / 1_000_000);
    reply.unsigned(entry.len.unwrap_or_else(|| micros(entry.duration)));
    reply.array(entry.args.len());
    entry.args.iter().for_each(|arg| reply.bulk(arg));
    reply.bulk(entry.address.as_deref().unwrap_or("http:0").as_bytes());
    reply.bulk(entry.client_name.as_bytes());
    bytes
}

fn unsigned(reply: &[u8]) -> Option<u64> {
    let Item::Integer(number) = head(reply)? else { return None };
    number.try_into().ok()
}
