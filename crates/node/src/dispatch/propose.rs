//! Requests that wait for the metadata log: [changes of the map](proposal), and flushes, which an
//! automatic restore would undo until they are [saved](crate::snapshot::flushes).

use ringhold_request::args::Args;
use ringhold_request::error::{Failure, Fault};
use ringhold_wire::resp::table::CommandId;

use super::env::Env;
use super::stop::{Flow, Stop};
use crate::commands::fault_text;
use crate::commands::server::proposal;
use crate::commands::server::save::FLUSH_UNSAVED;
use crate::connection::ConnectionState;
use crate::forward::replies::Replies;
use crate::forward::scripts;
use crate::input::request::Request;
use crate::session::continuation::{Continuation, FlushSave, Work};
use crate::session::wait::Wait;
use crate::snapshot::flushes::{Durability, FlushWait};

/// Starts or continues a change. Once that is complete, the request goes on to its handler.
#[cold]
pub(super) fn change(
    request: &Request<'_>,
    state: &mut ConnectionState,
    continuation: &mut Continuation,
    env: &Env<'_>,
) -> Flow {
    let (id, args) = request.command.expect("a proposal is a command");
    let mut progress =
        if let Some((Work::Proposal(it), _)) = continuation.take() { it } else { None };
    state.changed_count =
        proposal::advance(&mut progress, state, id, args, env.batch()).map_err(Stop::Refuse)?;
    if state.changed_count.is_some() {
        return Err(Stop::PassOn);
    }
    continuation.begin(Work::Proposal(progress), Some(Vec::new()));
    Err(Stop::Wait(Wait::Proposal))
}

/// Saves a flush that has its reply, and then writes that reply.
#[cold]
pub(super) fn save_flush(
    request: &Request<'_>,
    state: &ConnectionState,
    replies: &mut Replies<'_>,
    continuation: &mut Continuation,
    env: &Env<'_>,
) -> Flow {
    let Some((Work::Flush(mut progress), reply)) = continuation.take() else {
        unreachable!("only a flush is routed to a backup")
    };
    // A script keeps the writes before its own error. Any other error promises nothing.
    let has_run = !reply.starts_with(b"-")
        || request.command.is_some_and(|it| it.0.runs_script())
            && Fault::from_reply(&reply)
                .is_none_or(|it| !reply[1..].starts_with(fault_text(it).as_bytes()))
            && !scripts::is_missing(&reply);
    match has_run.then(|| advance_flush(&mut progress, state, env)) {
        Some(Ok(false)) => {
            continuation.begin(Work::Flush(progress), Some(reply));
            return Err(Stop::Wait(Wait::Proposal));
        }
        Some(Err(_)) if !reply.is_empty() => replies.error(FLUSH_UNSAVED),
        Some(_) | None => replies.output.bytes.extend(reply),
    }
    Ok(())
}

/// Returns whether the flush has been saved.
fn advance_flush(
    save: &mut FlushSave,
    state: &ConnectionState,
    env: &Env<'_>,
) -> Result<bool, Failure> {
    let node = env.node;
    let now = env.now.instant;
    loop {
        *save = match save {
            FlushSave::Due(flushed) => {
                let names = flushed.iter().map(|id| node.namespaces.name_of(id)).collect();
                FlushSave::File(FlushWait::new(names, node, now))
            }
            FlushSave::File(wait) => match wait.poll(node, now, |it| env.shards.outbox.propose(it))
            {
                Durability::Saved => return Ok(true),
                Durability::Pending => return Ok(false),
                Durability::NeedsBackup => FlushSave::Backup(None),
            },
            FlushSave::Backup(progress) => {
                let args = Args { input: &[], ranges: &[] };
                let result = proposal::advance(progress, state, CommandId::Save, args, env.batch());
                return result.map(|it| it.is_some());
            }
        };
    }
}
