//! Marks on live members, which change how the cluster handles their failures.
//!
//! They are in the map so that they outlast a leader. A mark ends with its member. From feature
//! version 5 on, that of protected entries lasts while a slot may come back from its snapshot.

use ringhold_types::id::Member;

use super::Map;
use crate::codec::encoded_struct;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks {
    slow: Vec<Member>,
    protected: Vec<Member>,
}
encoded_struct!(Marks { slow, protected });

impl Map {
    /// Returns the members that send heartbeats, but whose links are too slow to serve slots
    /// (docs/design/partial-failures.md).
    #[must_use]
    pub fn slow_members(&self) -> &[Member] {
        &self.version_4().marks.slow
    }

    #[must_use]
    pub fn is_slow(&self, member: Member) -> bool {
        self.slow_members().contains(&member)
    }

    /// Returns whether `member` has held entries that may not be evicted.
    #[must_use]
    pub fn has_protected_entries(&self, member: Member) -> bool {
        self.version_4().marks.protected.contains(&member)
    }

    pub(super) fn toggle_slow(&mut self, member: Member) {
        let Some(state) = self.version_4_mut() else { return };
        match state.marks.slow.iter().position(|it| *it == member) {
            Some(idx) => _ = state.marks.slow.remove(idx),
            None => state.marks.slow.push(member),
        }
    }

    pub(super) fn mark_protected(&mut self, member: Member) {
        if !self.has_protected_entries(member)
            && let Some(state) = self.version_4_mut()
        {
            state.marks.protected.push(member);
        }
    }

    /// Removes the marks of dead members.
    pub(super) fn settle_marks(&mut self) {
        let marks = &self.version_4().marks;
        let may_load = |member: &Member| {
            self.has_version_5()
                && self.saves_snapshots(member.node)
                && (self.configs().any(|(config, _)| config.isr.contains(member))
                    || self.reserves().iter().any(|it| it.member == *member))
        };
        let protected = marks.protected.iter().filter(|it| self.is_alive(**it) || may_load(it));
        let slow = marks.slow.iter().copied().filter(|it| self.is_alive(*it)).collect();
        let settled = Marks { slow, protected: protected.copied().collect() };
        if settled != *marks
            && let Some(state) = self.version_4_mut()
        {
            state.marks = settled;
        }
    }
}
