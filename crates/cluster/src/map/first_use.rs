//! Whether the cluster has ever held an entry. An unused cluster has nothing to lose in a merge
//! with another one (docs/design/membership.md).
//!
//! It is in the map so that all nodes of both clusters see the same value.

use super::Map;

impl Map {
    /// Returns whether the cluster has had neither entries nor users. That is not known before
    /// feature version 5, or while a node loads its snapshot.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.awaits_first_entry() && self.users.ver == 0 && self.loading_nodes().next().is_none()
    }

    /// Returns whether a member that holds an entry must report it.
    #[must_use]
    pub fn awaits_first_entry(&self) -> bool {
        self.version_5.as_ref().is_some_and(|state| !state.has_had_entries)
    }

    pub(super) fn mark_used(&mut self) {
        if let Some(state) = self.version_5_mut() {
            state.has_had_entries = true;
        }
    }
}
