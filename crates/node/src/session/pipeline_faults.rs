//! Keeps clients from repeating a whole pipeline because one of its slots was unavailable.
//!
//! On one Redis, `TRYAGAIN`, `LOADING` and their relatives concern the whole server, so go-redis
//! sends a pipeline again if its first reply is one. Here the writes behind it may have run. The
//! code then gets a suffix, which no such client retries.

use ringhold_request::error::Fault;
use ringhold_request::error::class::ALONE_SUFFIX;

use super::{ProtocolState, Session};
use crate::commands::fault_text;
use crate::loading::LOADING;

impl Session {
    /// Returns how many replies must be queued behind an error for a write to follow it, or `None`
    /// if no error is to be marked.
    pub(super) fn followed_from(&self) -> Option<usize> {
        let is_marked =
            (self.has_held_input || self.has_pipelined_write) && self.is_single_server_client();
        is_marked.then_some(usize::from(!self.has_held_input))
    }

    /// Returns whether the replies go to a Redis client that takes the cluster for one server.
    pub(crate) fn is_single_server_client(&self) -> bool {
        let ProtocolState::Resp(resp) = &self.protocol else { return false };
        self.is_client()
            && !resp.is_cluster_view
            && resp.memcache.is_none()
            && resp.interception.is_none()
    }
}

/// Adds the suffix to the last reply, which begins at `start`, if it is such an error.
#[cold]
pub(crate) fn mark_alone(bytes: &mut Vec<u8>, start: usize) {
    let [b'-', error @ .., _, _] = &bytes[start..] else { return };
    let texts = [Fault::NotServed, Fault::Down, Fault::TooFewReplicas].map(fault_text);
    let found = texts.into_iter().chain([LOADING]).find(|it| it.as_bytes() == error);
    if let Some(end) = found.and_then(|it| it.find(' ')).map(|len| start + 1 + len) {
        bytes.splice(end..end, ALONE_SUFFIX.bytes());
    }
}
