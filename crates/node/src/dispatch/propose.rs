//! Requests that wait for a [change of the map](proposal).

use super::env::Env;
use super::stop::{Flow, Stop};
use crate::commands::server::proposal;
use crate::connection::ConnectionState;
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
