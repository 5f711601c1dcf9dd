//! Determines whether a request uses keys that are changing their slot.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::colocation::{Phase, Round};
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_request::args::Args;
use ringhold_types::slot::Slot;
use ringhold_types::time::Duration;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::footprint::{covers_database, may_compute_keys};
use super::request::Request;
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;

/// A connection may add this many bytes per second to a home that is overflowing.
const THROTTLED_RATE: u64 = 10_000;

/// Returns whether a command names a moving key, or could find an entry in the wrong slot.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other commands name their keys")]
fn is_affected(round: &Round, id: CommandId, args: Args<'_>, locator: Locator<'_>) -> bool {
    use CommandId as C;
    let is_own = locator.namespace == round.namespace;
    match id {
        _ if covers_database(id) => is_own && !without(Rule::HoldAllKeys),
        // Its sender or its recipient may assume that it finds all keys in one slot.
        _ if may_compute_keys(id) && locator.node.layouts().is_turning(locator.namespace) => true,
        C::FlushAll | C::SwapDb => true,
        C::Cluster if args.is(1, "cut") => true,
        C::Cluster if args.is(1, "key-restore") || args.is(1, "key-restorenx") => is_own,
        _ => locator.keys(id, args).any(|(namespace, key)| round.moves(namespace, key)),
    }
}

/// Returns whether primaries now refuse a command, because they copy or sweep its entries.
#[inline]
pub(crate) fn is_refused(id: CommandId, args: Args<'_>, locator: Locator<'_>) -> bool {
    locator.node.layouts().round_is(|it| {
        it.phase != Phase::Drain
            && is_affected(it, id, args, locator)
            && !without(Rule::RefuseMovingKeys)
    })
}

impl Request<'_> {
    /// Returns whether the request may not run until a move has advanced.
    #[inline]
    pub(crate) fn is_held(&self, state: &ConnectionState) -> bool {
        self.node.layouts().round_is(|round| {
            let has_begun =
                state.is_peer() || state.incoming.is_some() || state.long_read.is_some();
            let rule = if state.is_peer() { Rule::RefuseMovingKeys } else { Rule::HoldMovingKeys };
            !(has_begun && round.phase == Phase::Drain || without(rule))
                && self.is_affected(round, state)
        })
    }

    /// Returns whether a client's request may add data to a home that is overflowing.
    #[inline(never)]
    pub(crate) fn is_throttled(&self, state: &ConnectionState) -> bool {
        let footprint = self.footprint(state);
        let is_full = |id| {
            self.node.layouts().is_throttled(id)
                && (footprint.scope.slots().is_empty()
                    || footprint.scope.slots().contains(&Slot::home_of(id)))
        };
        footprint.is_write
            && !state.is_peer()
            && self.namespace(state).is_some_and(is_full)
            && (self.command.is_none()
                || self.runs_any(state, |id, _, _| {
                    id.runs_script() || id.command().flags.has(Flags::DENYOOM)
                }))
    }

    /// Returns how long a throttled write waits at most. With one time for all lengths, a few
    /// hundred clients with large values would still write faster than the keys leave.
    #[inline(never)]
    pub(crate) fn throttle_time(&self, state: &ConnectionState) -> Duration {
        let time_ms = self.sent_len(state) as u64 * 1000 / THROTTLED_RATE;
        // The wait counts toward the timeout of the request.
        let time_ms_max = self.node.tunables.failover_timeout_ms.load(Relaxed) / 4;
        Duration::from_millis(time_ms.min(time_ms_max).max(1000))
    }

    fn is_affected(&self, round: &Round, state: &ConnectionState) -> bool {
        if self.command.is_none() {
            return self
                .namespace(state)
                .zip(self.first_key())
                .is_some_and(|(id, key)| round.moves(id, &key));
        }
        self.runs_any(state, |id, args, locator| is_affected(round, id, args, locator))
            || self.is(CommandId::Exec)
                && state.watched.iter().any(|((id, _), it)| round.moves(*id, &it.key))
    }
}
