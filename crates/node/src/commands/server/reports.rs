//! The internal commands with which the HTTP API collects reports from all nodes.

use ringhold_request::error::Failure;
use ringhold_wire::resp::table::find;

use crate::commands::{Call, CommandResult, admit, run};
use crate::encoding::elements;

/// `CLUSTER EACH-NODE command …`: returns the name and reply of each node that responded to the
/// broadcast, in one flat array. Unlike a command on all slots, it works during a failover.
pub(crate) fn each_node(call: &mut Call<'_, '_>) -> CommandResult {
    let (outer, inner) = (call.args, call.args.from(2));
    let broadcast = call.state.broadcast.take();
    let replies = broadcast.iter().flat_map(|result| result.replies());
    let others: Vec<_> = replies.map(elements).filter(|pair| pair.len() == 2).flatten().collect();
    call.reply().array(others.len() + 2);
    others.iter().for_each(|element| call.out.bytes.extend_from_slice(element));
    let name = call.node.name.as_bytes();
    call.reply().bulk(name);
    call.args = inner;
    let result = admit(find(inner.get(0)), call).and_then(|id| {
        // No slot has admitted the command, so it must not depend on one.
        let command = id.resolve(inner.get(1));
        let is_report = command.keys.is_empty() && !command.is_write() && !inner.is(1, "each-node");
        if is_report { run(id, call) } else { Err(Failure::SYNTAX) }
    });
    call.args = outer;
    result
}

/// `CLUSTER REPORT kind number`: returns a report of the I/O layer, as an array of one JSON text.
pub(crate) fn report(call: &mut Call<'_, '_>) -> CommandResult {
    let number = u64::try_from(call.integer(3)?).map_err(|_| Failure::NOT_INTEGER)?;
    // The reporter locks shards itself.
    let reporter = call.node.telemetry.reporter.get().filter(|_| !call.access.is_holding());
    let text = reporter.and_then(|it| it.report(call.args.get(2), number));
    let (text, mut reply) = (text.ok_or(Failure::SYNTAX)?, call.reply());
    reply.array(1);
    reply.bulk(&text);
    Ok(())
}
