//! Answers [probes](crate::forward::probes).

use ringhold_request::forward_frame::{Frame, Outcome};
use ringhold_types::time::{Duration, Instant};

use crate::dispatch::Sessions;
use crate::dispatch::events::Events;
use crate::forward::probes::{SendId, send};

/// Each request that a probe is compared with uses up this much time, about 50 times its real
/// cost. A worker ignores probes while it is [`BURST`] ahead, so they cannot add to an overload.
const COST_PER_REQUEST: Duration = Duration::from_nanos(250);
const BURST: Duration = Duration::from_millis(5);

impl<S: Sessions> Events<'_, S> {
    /// Answers a probe, unless this worker has yet to reply to its request.
    #[cold]
    pub(super) fn on_probe(&mut self, id @ (from, ticket, map): SendId, now: Instant) {
        let batch = &*self.batch;
        let peers = &mut *self.sessions.peers;
        if peers.probed_until > now.after(BURST) {
            return;
        }
        let mut count = 0;
        let is_in_progress = (batch.peers.sends().map(Some))
            .chain(batch.parts.coordinator.sends().map(Some))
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
