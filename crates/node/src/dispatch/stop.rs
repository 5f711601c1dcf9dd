//! The reasons for which a stage does not complete a request.

use ringhold_cluster::replication::Admission;
use ringhold_request::error::{Failure, Fault};
use ringhold_request::forward_frame::Outcome;

use crate::session::wait::Wait;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Wait(Wait),
    /// The destination has done its part or cannot serve the request, so routing continues.
    PassOn,
    /// The command is not accepted. In a transaction, that makes `EXEC` abort.
    Refuse(Failure),
    /// The request is accepted but cannot run. The error ends its transaction.
    Fail(Failure),
    /// The cluster cannot serve it.
    Fault(Fault),
    /// The request goes back to the member that sent it, with this outcome.
    Return(Outcome<'static>),
    /// It belongs to a memcached `get` in which an earlier key has failed.
    Skip,
    /// The connection closes without a reply.
    Close,
}

/// The result of a stage.
pub(super) type Flow<T = ()> = Result<T, Stop>;

impl Wait {
    /// Stops the request for this reason if `condition` holds.
    #[inline(always)]
    pub(super) fn when(self, condition: bool) -> Flow {
        if condition { Err(Stop::Wait(self)) } else { Ok(()) }
    }
}

impl From<Admission> for Stop {
    fn from(admission: Admission) -> Self {
        match admission {
            Admission::Elsewhere(_) => Self::PassOn,
            Admission::Wait => Self::Wait(Wait::Primary),
            Admission::Throttled => Self::Wait(Wait::ReplicationLog),
            Admission::TooFewReplicas => Self::Wait(Wait::Replicas),
        }
    }
}
