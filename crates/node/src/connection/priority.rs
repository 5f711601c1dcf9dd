//! The permit with which one connection at a time may exceed a full buffer budget.

use ringhold_request::buffer_budget::BufferBudget;

#[derive(Debug, Default)]
pub(crate) struct Priority {
    is_held: bool,
    /// Whether a request has been served since the connection took the permit.
    pub(crate) is_used: bool,
}

impl Priority {
    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        self.is_held
    }

    /// Takes the permit unless another connection has it. Returns whether this one has it.
    pub(crate) fn try_take(&mut self, budget: &BufferBudget) -> bool {
        if !self.is_held && budget.try_take_priority() {
            *self = Self { is_held: true, is_used: false };
        }
        self.is_held
    }

    /// Returns whether the connection may buffer its next reply, whatever its length.
    pub(crate) fn may_buffer(&mut self, budget: &BufferBudget) -> bool {
        !budget.is_full() || self.try_take(budget)
    }

    pub(crate) fn release(&mut self, budget: &BufferBudget) {
        if std::mem::take(&mut self.is_held) {
            budget.release_priority();
        }
    }
}
