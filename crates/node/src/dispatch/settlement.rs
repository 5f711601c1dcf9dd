//! Reports to all members which of this worker's requests are settled, so that they can drop the
//! [records](ringhold_shard::records) of those.
//!
//! A report can be lost, and a new member has missed the earlier ones. The last report is therefore
//! repeated at growing intervals.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::view::View;
use ringhold_request::forward_frame::{Frame, PEER_SESSION_FIRST, ticket};
use ringhold_request::settled::Settled;
use ringhold_shard::locks::Shards;
use ringhold_shard::records::Origin;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant, Now};

use super::events::Events;
use super::{RequestBatch, Sessions};
use crate::cross_slot::coordinator::Coordinator;
use crate::state::NodeState;

/// Bounds on the interval between two reports. The first applies while they differ.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Settlement {
    /// Has a bit set for each connection that may have pending replies.
    connections: Vec<u64>,
    check_at: Instant,
    last: Settled,
    /// When the last report is repeated, and the interval before that.
    repetition: Option<(Instant, Duration)>,
}

impl Settlement {
    /// Starts for a worker whose first request has number `first`.
    pub(super) fn new(first: u64) -> Self {
        let last = Settled::new(first, Vec::new());
        Self { connections: Vec::new(), check_at: Instant(0), last, repetition: None }
    }

    /// Notes that a client's connection has pending replies.
    #[inline]
    pub(super) fn watch(&mut self, connection: usize) {
        if connection < PEER_SESSION_FIRST {
            if connection / 64 >= self.connections.len() {
                self.connections.resize(connection / 64 + 1, 0);
            }
            self.connections[connection / 64] |= 1 << (connection % 64);
        }
    }

    fn collect(
        &mut self,
        sessions: &mut impl Sessions,
        coordinator: &Coordinator,
        next: u64,
    ) -> Settled {
        let mut open = Vec::from_iter(coordinator.open_numbers().filter(|it| !it.is_empty()));
        for (idx, word) in self.connections.iter_mut().enumerate().filter(|(_, word)| **word != 0) {
            let bits = *word;
            for bit in (0..64).filter(|bit| bits >> bit & 1 == 1) {
                match sessions.session(64 * idx + bit).and_then(|it| it.reply_queue.as_ref()) {
                    Some(queue) => open.extend(queue.open_numbers(next)),
                    None => *word &= !(1 << bit),
                }
            }
        }
        Settled::new(next, open)
    }
}

/// Returns the origin of the requests of `worker` on `member`.
#[inline]
pub(super) fn origin(member: Member, worker: usize) -> Origin {
    Origin { member, worker: u16::try_from(worker).expect("a ticket has ten bits for its worker") }
}

impl<S: Sessions> Events<'_, S> {
    /// Sends a report if one is due. Every batch does so, and an idle worker must call this a few
    /// times per second.
    pub fn report_settled(&mut self, now: Now) {
        let Self { batch, sessions, shards, node } = self;
        if let Some(view) = shards.is_routed().then(|| node.latest_view.get()).flatten() {
            batch.settle(sessions, shards, (node, &view), now.instant);
        }
    }
}

impl RequestBatch {
    #[inline]
    pub(super) fn settle(
        &mut self,
        sessions: &mut impl Sessions,
        shards: &Shards,
        (node, view): (&NodeState, &View),
        now: Instant,
    ) {
        if now < self.settlement.check_at || !view.map.has_records() {
            return;
        }
        let state = &mut self.settlement;
        state.check_at = now.after(INTERVAL_MIN);
        self.coordinator.priority_locks.expire(now);
        let settled = state.collect(sessions, &self.coordinator, self.number_next);
        let interval = match state.repetition {
            _ if settled != state.last => INTERVAL_MIN,
            Some((at, interval)) if at <= now => (2 * interval).min(INTERVAL_MAX),
            Some(_) | None => return,
        };
        state.repetition = Some((now.after(interval), interval));
        let (ticket, bytes) = (ticket(self.worker, 0, 0), &settled.to_bytes());
        let frame = Frame::Settled { ticket, bytes }.to_bytes();
        for (node, record) in view.map.nodes() {
            if record.is_alive && !record.announced.is_witness && node != view.me.node {
                shards.outbox.send_request(record.member(node), frame.clone());
            }
        }
        node.settlements.report(origin(view.me, self.worker), settled.clone(), &view.map);
        state.last = settled;
    }
}
