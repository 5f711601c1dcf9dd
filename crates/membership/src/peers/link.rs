//! The state of one outbound connection: its queue while it opens, and the delay between attempts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringhold_request::forward_frame::ticket_of;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::{FRAME_OVERHEAD, Lane, PeerOutput, Peers, QUEUE_LEN_MAX, QUEUE_MAX, Sharing, Target};

/// Maximum delay that [`Link::back_off`] adds.
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Time that an attempt gets to succeed after a later one to the same member has.
const OVERTAKEN_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Link {
    pub(super) address: Arc<str>,
    pub(super) connection: Option<u64>,
    pub(super) is_open: bool,
    /// Whether an open connection broke, so that frames in flight may have been lost.
    pub(super) was_lost: bool,
    pub(super) opened_at: Instant,
    pub(super) retry_at: Instant,
    pub(super) dialed_at: Instant,
    /// The time spent in attempts that failed since the connection was last open.
    pub(super) wasted: Duration,
    pub(super) queue: VecDeque<Vec<u8>>,
    /// Memory used by `queue`, in bytes.
    pub(super) queue_len: usize,
    /// Used by the `data` lane only.
    pub(super) sharing: Sharing,
}

impl Link {
    pub(super) fn new(address: Arc<str>) -> Self {
        Self {
            address,
            connection: None,
            is_open: false,
            was_lost: false,
            opened_at: Instant(0),
            retry_at: Instant(0),
            dialed_at: Instant(0),
            wasted: Duration::ZERO,
            queue: VecDeque::new(),
            queue_len: 0,
            sharing: Sharing::default(),
        }
    }

    /// Delays the next attempt by a random part of the time that attempts have taken so far. A node
    /// with a queue of handshakes would otherwise finish each one just after its caller gave up.
    pub(super) fn back_off(&mut self, now: Instant, seed: u64) {
        self.wasted = (self.wasted + now.since(self.dialed_at)).min(BACKOFF_MAX);
        let micros = u64::try_from(self.wasted.as_micros()).unwrap_or(0);
        let delay = Duration::from_micros(Prng::new(seed ^ now.0).below(micros + 1));
        self.retry_at = self.retry_at.after(delay);
    }

    /// Queues a frame until the connection opens. Returns the frame if the queue is full.
    pub(super) fn enqueue(&mut self, mut frame: Vec<u8>, target: Target) -> Result<(), Vec<u8>> {
        let len = self.queue_len.saturating_add(frame.len() + FRAME_OVERHEAD);
        // Many clients may send requests, or be owed replies, before the connection is open.
        let count_max =
            if let Target::Member(_, Lane::Requests) = target { usize::MAX } else { QUEUE_MAX };
        if self.queue.len() >= count_max || len > QUEUE_LEN_MAX && !self.queue.is_empty() {
            return Err(frame);
        }
        self.queue_len = len;
        // The frame was encoded into an oversized buffer.
        frame.shrink_to_fit();
        self.queue.push_back(frame);
        Ok(())
    }

    /// Removes and returns the queued requests. Replies stay queued, because nothing would resend
    /// them.
    pub(super) fn take_requests(&mut self) -> Vec<Vec<u8>> {
        let mut requests = self.take_queue();
        let is_reply = |frame: &mut Vec<u8>| ticket_of(frame).is_none();
        self.queue = requests.extract_if(.., is_reply).collect();
        self.queue_len = self.queue.iter().map(|frame| frame.len() + FRAME_OVERHEAD).sum();
        requests
    }

    /// Removes and returns all queued frames.
    pub(super) fn take_queue(&mut self) -> Vec<Vec<u8>> {
        self.queue_len = 0;
        std::mem::take(&mut self.queue).into()
    }
}

impl Peers {
    /// Ends the attempts to restore a connection that began during an outage which is now over.
    /// Their first packet is lost, and they would hold up their lane until they time out.
    pub(super) fn abandon_overtaken_dials(&mut self, now: Instant, out: &mut Vec<PeerOutput>) {
        let is_restoring = |link: &Link| link.was_lost && !link.is_open;
        if !self.links.values().any(is_restoring) {
            return;
        }
        let mut reached_at = BTreeMap::new();
        for (target, link) in self.links.iter().filter(|(_, it)| it.is_open) {
            if let Target::Member(member, _) = *target {
                let latest = reached_at.entry(member).or_default();
                *latest = link.opened_at.max(*latest);
            }
        }
        for (target, link) in self.links.iter_mut().filter(|(_, it)| is_restoring(it)) {
            if let Target::Member(member, _) = target
                && reached_at
                    .get(member)
                    .is_some_and(|&at| at > link.dialed_at && now.since(at) >= OVERTAKEN_WAIT)
            {
                link.retry_at = now;
                if let Some(connection) = link.connection.take() {
                    self.outbound.remove(&connection);
                    out.push(PeerOutput::Close { connection });
                }
            }
        }
    }
}
