//! Requests and replies that a broken connection delivers late, or never.
//!
//! The simulated network produces these too rarely to test every rule of exactly-once requests.

use ringhold_request::forward_frame::{ForwardedRequest, Frame, RequestMode};
use ringhold_types::id::Member;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Duration, Instant};

use super::Node;

/// One frame in this many is affected.
const FRAMES_PER_FAULT: u64 = 40;
/// A delay is below one of these, in milliseconds. The longest outlasts the move of a slot.
const DELAYS_MS: [u64; 3] = [10, 300, 3000];

#[derive(Debug)]
pub(super) struct Stragglers {
    prng: Prng,
    /// When the worker learns that its connection to this member has broken.
    broken: Option<(Instant, Member)>,
    /// The requests that are still on their way, with the times at which they go on.
    late: Vec<(Instant, (Member, Vec<u8>))>,
}

impl Stragglers {
    pub(super) fn new(seed: u64) -> Self {
        Self { prng: Prng::new(seed), broken: None, late: Vec::new() }
    }

    fn delay(&mut self) -> Duration {
        let idx =
            usize::try_from(self.prng.below(DELAYS_MS.len() as u64)).expect("the index is small");
        Duration::from_millis(self.prng.below(DELAYS_MS[idx]))
    }
}

impl Node {
    fn is_straggler_due(&mut self) -> bool {
        self.conditions.has_stragglers.get()
            && self.stragglers.broken.is_none()
            && self.stragglers.prng.chance(1, FRAMES_PER_FAULT)
    }

    /// Returns whether an outgoing frame is kept until after its sender has given it up.
    pub(super) fn delays_request(&mut self, now: Instant, to: Member, frame: &[u8]) -> bool {
        let is_delayed = self.is_straggler_due()
            && matches!(
                Frame::from_bytes(frame),
                Ok(Frame::ForwardedRequest(ForwardedRequest {
                    mode: RequestMode::Sequenced(_),
                    ..
                }))
            );
        if is_delayed {
            let at = now.after(self.stragglers.delay());
            self.stragglers.late.push((at, (to, frame.to_vec())));
            self.stragglers.broken = Some((now, to));
        }
        is_delayed
    }

    /// Returns whether an incoming frame is lost.
    pub(super) fn drops_reply(&mut self, now: Instant, from: Member, frame: &[u8]) -> bool {
        let is_lost =
            self.is_straggler_due() && matches!(Frame::from_bytes(frame), Ok(Frame::Reply { .. }));
        if is_lost {
            self.stragglers.broken = Some((now.after(self.stragglers.delay()), from));
        }
        is_lost
    }

    pub(super) fn tick_stragglers(&mut self, now: Instant) {
        if let Some((_, member)) = self.stragglers.broken.take_if(|it| it.0 <= now) {
            self.worker.lost(member, &self.shards);
        }
        for (_, request) in self.stragglers.late.extract_if(.., |it| it.0 <= now) {
            self.shards.pending().requests.push(request);
        }
    }
}
