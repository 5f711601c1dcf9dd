//! Makes writes wait while replication is behind.
//!
//! Unlike a slot without a primary, a full replication log is no fault: the write is delayed, not
//! rejected. A client's write waits in its connection, which is not read in the meantime. A
//! forwarded write waits briefly and is then deferred to its sender, which keeps a copy anyway and
//! would otherwise report it as in doubt.

use ringhold_cluster::replication::Admission;
use ringhold_request::error::Fault;
use ringhold_shard::locks::Shards;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use super::RequestBatch;
use super::route::{RouteContext, RouteOutcome};
use crate::session::{PeerReplyState, Session, Throttled};
use crate::timeouts::{DEFERRAL_TIMEOUT, HOLD_TIMEOUT};

/// Returns whether writes to `slot` must wait for replication, and for nothing else.
pub(super) fn is_throttled(slot: Slot, shards: &Shards, now: Now) -> bool {
    shards.read(shards.shard_of(slot)).may_write(slot, now) == Err(Admission::Throttled)
}

/// Returns how long a write of `session` waits for replication.
fn wait_max(session: &Session) -> Duration {
    if session.forwarded.is_some() { HOLD_TIMEOUT } else { DEFERRAL_TIMEOUT }
}

impl RequestBatch {
    /// Holds back request `idx`, which writes to `slots`, until replication has caught up.
    pub(super) fn throttle(
        &mut self,
        idx: usize,
        session: &mut Session,
        slots: &[Slot],
        ctx: RouteContext<'_>,
    ) -> RouteOutcome {
        let RouteContext { shards, node, now, .. } = ctx;
        let since = session.throttled_since().unwrap_or(now.instant);
        let is_late = now.instant.since(since) >= wait_max(session);
        match &mut session.forwarded {
            Some(origin) if is_late || node.buffer_budget.is_full_for_peers() => {
                origin.reply_state = PeerReplyState::Deferred;
                session.end_hold();
                RouteOutcome::Done
            }
            None if ctx.view.busy().has_passed(DEFERRAL_TIMEOUT, since, now.instant) => {
                self.reject(idx, session, Fault::NotServed, ctx)
            }
            Some(_) | None => {
                let slot = slots.iter().copied().find(|&slot| is_throttled(slot, shards, now));
                session.throttled = Some(Throttled { since, slot });
                // This wait does not count toward the timeout for a slot that is not served.
                session.held_since = Some(now.instant);
                RouteOutcome::Held
            }
        }
    }

    /// Adds a session whose next write must still wait for replication, without decoding that write
    /// again, which would copy its value twice. Returns false, and does nothing, for any other
    /// session.
    #[inline]
    pub fn add_if_throttled(
        &mut self,
        connection: usize,
        session: &mut Session,
        shards: &Shards,
        now: Now,
    ) -> bool {
        let Some(Throttled { since, slot: Some(slot) }) = session.throttled else { return false };
        let is_waiting = session.is_paused
            && now.instant.since(since) < wait_max(session)
            && is_throttled(slot, shards, now);
        if is_waiting {
            session.held_since = Some(now.instant);
            self.push_empty_read(connection);
        }
        is_waiting
    }
}

impl Session {
    /// Returns since when the next write has been waiting for replication, if it is.
    #[must_use]
    pub fn throttled_since(&self) -> Option<Instant> {
        self.throttled.map(|throttled| throttled.since)
    }
}
