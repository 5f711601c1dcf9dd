//! Decides when replication frames share the request lane (docs/design/peer-io.md).
//!
//! A write to a socket, and the wake-up that it causes, cost more than the messages in it. Bulk
//! traffic keeps the lanes apart, so that neither kind waits behind the other. A change of lane may
//! reorder a slot's messages, which costs a retransmission, so changes are kept rare.

use ringhold_cluster::testing::coverage::mark;
use ringhold_request::forward_frame::REPLICATION_TAG;
use ringhold_types::time::{Duration, Instant};

use super::frames::SHARED_LEN_MAX;
use super::{Channel, Lane, Peers, Target};

/// More unsent bytes than this count as bulk traffic, and so does a frame above [`SHARED_LEN_MAX`].
const BACKLOG_LEN_MAX: usize = 1 << 20;
/// How long the lanes stay apart after bulk traffic.
const APART_TIME: Duration = Duration::from_secs(2);

/// The choice of lane for the replication frames to one member.
#[derive(Debug, Default)]
pub struct Sharing {
    is_on: bool,
    /// Whether there has been bulk traffic since the last review.
    has_bulk: bool,
    apart_until: Instant,
}

impl Sharing {
    /// Turns sharing on once the bulk traffic is over. Call this periodically.
    pub fn review(&mut self, now: Instant) {
        if std::mem::take(&mut self.has_bulk) {
            self.apart_until = now.after(APART_TIME);
        }
        self.is_on = now >= self.apart_until;
    }

    /// Returns the lane for a replication frame, and tags the frame if that is the request lane.
    /// `backlog_len` is the number of unsent bytes on both lanes, which must be open.
    pub fn route(&mut self, frame: &mut Vec<u8>, backlog_len: usize) -> Lane {
        self.has_bulk |= frame.len() > SHARED_LEN_MAX || backlog_len > BACKLOG_LEN_MAX;
        if self.has_bulk || !self.is_on {
            return Lane::Data;
        }
        mark("replication.shared-lane");
        frame.insert(0, REPLICATION_TAG);
        Lane::Requests
    }
}

impl Peers {
    /// Returns the channel that takes `frame` in place of `channel`.
    pub(super) fn share(&mut self, now: Instant, channel: Channel, frame: &mut Vec<u8>) -> Channel {
        let Channel { to, lane: Lane::Data } = channel else { return channel };
        let has_requests = self.contacts.is_direct(to)
            && self.links.get(&Target::Member(to, Lane::Requests)).is_some_and(|it| it.is_open);
        let data = self.links.get_mut(&Target::Member(to, Lane::Data));
        let Some(data) = data.filter(|it| it.is_open && has_requests) else { return channel };
        data.sharing.review(now);
        Channel { to, lane: data.sharing.route(frame, 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_stay_apart_after_bulk_traffic() {
        let (mut sharing, mut now) = (Sharing::default(), Instant(0));
        for (len, backlog_len) in [(SHARED_LEN_MAX + 1, 0), (1, BACKLOG_LEN_MAX + 1)] {
            let mut frame = vec![1];
            sharing.review(now);
            assert_eq!(sharing.route(&mut frame, BACKLOG_LEN_MAX), Lane::Requests);
            assert_eq!(frame, [REPLICATION_TAG, 1]);
            assert_eq!(sharing.route(&mut vec![1; len], backlog_len), Lane::Data);
            for _ in 0..4 {
                sharing.review(now);
                assert_eq!(sharing.route(&mut vec![1], 0), Lane::Data);
                now = now.after(APART_TIME / 4);
            }
        }
    }
}
