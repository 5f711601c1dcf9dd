//! Keeps the forwarded requests for a slot in arrival order: none overtakes one that waits.

use ringhold_types::slot::Slot;

use crate::connection::ConnectionState;
use crate::cross_slot::CommitMessage;
use crate::input::request::Request;

/// The slots and sessions of the forwarded requests that wait, oldest first.
#[derive(Debug, Default)]
pub(super) struct ArrivalOrder(Vec<(Slot, usize)>);

impl ArrivalOrder {
    /// Returns whether `request` takes part. The waiting requests may need a commit message to
    /// release its locks, or a woken client to pop.
    #[inline]
    pub(super) fn applies_to(request: &Request<'_>, state: &ConnectionState) -> bool {
        let attempt = || state.caller().and_then(|it| it.attempt);
        state.is_peer()
            && CommitMessage::of(request).is_none()
            && !attempt().is_some_and(|it| it.has_slept)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the sessions that wait, with repeats.
    pub(super) fn sessions(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|it| it.1)
    }

    /// Returns the sessions that wait for any of `slots`.
    pub(super) fn waiting_for(&self, slots: &[Slot]) -> impl Iterator<Item = usize> {
        self.0.iter().filter(|it| slots.contains(&it.0)).map(|it| it.1)
    }

    pub(super) fn join(&mut self, slots: &[Slot], session: usize) {
        for &slot in slots {
            if !self.0.contains(&(slot, session)) {
                self.0.push((slot, session));
            }
        }
    }

    pub(super) fn leave(&mut self, session: usize) {
        self.0.retain(|it| it.1 != session);
    }
}
