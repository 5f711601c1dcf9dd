//! Requests that wait for the metadata log: [changes of the map](proposal), and flushes, which an
//! automatic restore would undo until a backup has them.

use ringhold_request::args::Args;
use ringhold_request::error::Fault;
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
use crate::session::continuation::{Continuation, Work};
use crate::session::wait::Wait;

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

/// Requests a backup for a flush that has its reply, and writes that reply after the backup.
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
    let args = Args { input: &[], ranges: &[] };
    let save = || proposal::advance(&mut progress, state, CommandId::Save, args, env.batch());
    // A script keeps the writes before its own error. Any other error promises nothing.
    let has_run = !reply.starts_with(b"-")
        || request.command.is_some_and(|it| it.0.runs_script())
            && Fault::from_reply(&reply)
                .is_none_or(|it| !reply[1..].starts_with(fault_text(it).as_bytes()))
            && !scripts::is_missing(&reply);
    match has_run.then(save) {
        Some(Ok(None)) => {
            continuation.begin(Work::Flush(progress), Some(reply));
            return Err(Stop::Wait(Wait::Proposal));
        }
        Some(Err(_)) if !reply.is_empty() => replies.error(FLUSH_UNSAVED),
        Some(_) | None => replies.output.bytes.extend(reply),
    }
    Ok(())
}
