//! Makes a change that is not idempotent take effect once, and tells its proposer whether it has.
//!
//! A change names the version that it was derived from, so a resent copy has no effect. The ids of
//! the last changes show whose change has won each version.

use ringhold_types::id::Member;

use crate::codec::encoded_struct;

/// Number of changes whose ids are kept.
const IDS_MAX: usize = 256;

/// Identifies one client's request for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeId {
    pub by: Member,
    pub number: u64,
}
encoded_struct!(ChangeId { by, number });

/// The changes to one part of the map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The number of changes so far.
    pub ver: u64,
    /// The newest is last.
    ids: Vec<ChangeId>,
}
encoded_struct!(History { ver, ids });

/// What has become of a proposed change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It may still take effect.
    Open,
    Applied,
    /// Another change has won, so this one never takes effect.
    Superseded,
    /// Too many changes have followed to tell.
    Unknown,
}

impl History {
    /// Returns the fate of change `id`, which was derived from version `as_of`.
    #[must_use]
    pub fn fate_of(&self, as_of: u64, id: ChangeId) -> Fate {
        let Some(later_count) = self.ver.checked_sub(as_of.saturating_add(1)) else {
            return Fate::Open;
        };
        match self.ids.iter().rev().nth(usize::try_from(later_count).unwrap_or(usize::MAX)) {
            Some(winner) if *winner == id => Fate::Applied,
            Some(_) => Fate::Superseded,
            None => Fate::Unknown,
        }
    }

    /// Returns the history with change `id`, or `None` if `as_of` is not the current version.
    pub(super) fn after(&self, as_of: u64, id: ChangeId) -> Option<Self> {
        let kept = &self.ids[self.ids.len().saturating_sub(IDS_MAX - 1)..];
        (as_of == self.ver).then(|| Self { ver: as_of + 1, ids: [kept, &[id]].concat() })
    }
}
