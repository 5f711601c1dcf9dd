//! Reports to all members which of this worker's requests are settled, so that they can drop the
//! [completion records](ringhold_shard::records).
//!
//! A report can be lost, and a new member has missed the earlier ones. The last report is therefore
//! repeated at growing intervals.

use ringhold_cluster::codec::Encode;
use ringhold_request::forward_frame::{Frame, PEER_SESSION_FIRST, ticket};
use ringhold_request::settled::Settled;
use ringhold_types::time::{Duration, Instant, Now};

use super::env::Env;
use super::{RequestBatch, Sessions};
use crate::connection::source::origin_of;
use crate::cross_slot::coordinator::Coordinator;
use crate::forward::replies::Tickets;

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

impl RequestBatch {
    #[inline]
    pub(super) fn settle(&mut self, sessions: &mut impl Sessions, env: &Env<'_>) {
        let Env { shards, node, now: Now { instant: now, .. }, view, .. } = *env;
        let Some(view) = view.filter(|it| now >= self.settlement.check_at && it.map.has_records())
        else {
            return;
        };
        let Tickets { worker, number_next } = self.buffer.tickets;
        let state = &mut self.settlement;
        state.check_at = now.after(INTERVAL_MIN);
        self.parts.coordinator.priority_locks.expire(now);
        let settled = state.collect(sessions, &self.parts.coordinator, number_next);
        let interval = match state.repetition {
            _ if settled != state.last => INTERVAL_MIN,
            Some((at, interval)) if at <= now => (2 * interval).min(INTERVAL_MAX),
            Some(_) | None => return,
        };
        state.repetition = Some((now.after(interval), interval));
        let frame =
            Frame::Settled { ticket: ticket(worker, 0, 0), bytes: &settled.to_bytes() }.to_bytes();
        for (node, record) in view.map.nodes() {
            if record.is_alive && !record.announced.is_witness && node != view.me.node {
                shards.outbox.send_request(record.member(node), frame.clone());
            }
        }
        node.settlements.report(origin_of(view.me, worker), settled.clone(), &view.map);
        state.last = settled;
    }
}
