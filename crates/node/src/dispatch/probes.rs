//! Finds a lost reply before its connection is known to be broken (docs/design/exactly-once.md).
//!
//! A probe follows its request on the same lane, and its answer follows the reply. So an answer
//! that finds its request still waiting proves that the request or the reply is lost. Resending on
//! a timer instead would discard the replies that are merely slow.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Ticket;
use ringhold_request::forward_frame::{Frame, Outcome};
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Duration, Instant};

use super::Sessions;
use super::events::Events;

/// Each request that a probe is compared with uses up this much time, about 50 times its real
/// cost. A worker ignores probes while it is [`BURST`] ahead, so they cannot add to an overload.
const COST_PER_REQUEST: Duration = Duration::from_nanos(250);
const BURST: Duration = Duration::from_millis(5);

/// One send of a forwarded request: its sender, its ticket, and what its reply echoes.
pub(crate) type SendId = (Member, Ticket, MapIdx);

/// Sends `probe` to its member, if there is one.
pub(crate) fn send(probe: Option<(Member, Vec<u8>)>, view: &View, shards: &Shards) {
    match probe {
        Some((to, frame)) if to == view.me => shards.outbox.send_copy_to_self(to, &frame),
        Some((to, frame)) => shards.outbox.send_copy(to, &frame),
        None => {}
    }
}

impl<S: Sessions> Events<'_, S> {
    /// Answers a probe, unless this worker has yet to reply to its request.
    #[cold]
    pub(super) fn on_probe(&mut self, id @ (from, ticket, map): SendId, now: Instant) {
        let (batch, peers) = (&*self.batch, &mut *self.sessions.peers);
        if peers.probed_until > now.after(BURST) {
            return;
        }
        let mut count = 0;
        let is_in_progress = (batch.peers.sends().map(Some))
            .chain(batch.coordinator.sends().map(Some))
            .chain(peers.sends())
            .inspect(|_| count += 1)
            .any(|it| it == Some(id));
        peers.probed_until = peers.probed_until.max(now).after(count * COST_PER_REQUEST);
        if let Some(view) = self.shards.routes().as_deref().filter(|_| !is_in_progress) {
            let answer = Frame::Reply { ticket, map, outcome: Outcome::Unknown };
            send(Some((from, answer.to_bytes())), view, self.shards);
        }
    }
}
