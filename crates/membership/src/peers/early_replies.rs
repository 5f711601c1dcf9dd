//! Replies to members that have registered in a newer map than this node's.
//!
//! Such a member can already forward requests, but its address is unknown here. Without the reply,
//! its client would wait for a timeout and then be told that the request is in doubt.

use ringhold_cluster::map::Map;
use ringhold_types::id::Member;
use ringhold_types::time::Instant;

use super::{FRAME_OVERHEAD, PeerOutput, Peers, QUEUE_LEN_MAX};

/// The frames that wait for a newer map, in order.
#[derive(Debug, Default)]
pub(super) struct EarlyReplies {
    frames: Vec<(Member, Vec<u8>)>,
    len: usize,
}

impl EarlyReplies {
    /// Queues a frame for a member that is not alive in `map`. Returns the frame if the member is
    /// dead or the queue is full.
    pub(super) fn keep(&mut self, to: Member, frame: Vec<u8>, map: &Map) -> Result<(), Vec<u8>> {
        let is_newer = match map.node(to.node) {
            Some(record) => to.incarnation > record.incarnation,
            None => to.node >= map.node_next(),
        };
        if !is_newer || self.len >= QUEUE_LEN_MAX {
            return Err(frame);
        }
        self.len += frame.len() + FRAME_OVERHEAD;
        self.frames.push((to, frame));
        Ok(())
    }
}

impl Peers {
    /// Sends the replies to the members that `map` has added.
    pub(crate) fn send_early_replies(
        &mut self,
        now: Instant,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        for (to, frame) in std::mem::take(&mut self.early_replies).frames {
            self.send_request(now, to, frame, map, out);
        }
    }
}
