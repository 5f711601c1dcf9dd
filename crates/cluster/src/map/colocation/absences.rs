//! The members that rounds leave out, from feature version 6 on.
//!
//! A member without slots has nothing to copy, and its vote only says that its requests have
//! drained. Primaries refuse those requests after the switch, because they name the old number of
//! switches. The member must not send them again under the new number: their completion records
//! have stayed in the old slots.

use std::collections::BTreeMap;

use ringhold_types::id::{MapIdx, Member};

use crate::codec::encoded_struct;
use crate::map::Map;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::map) struct Absences {
    /// The members that have been excused in the latest round.
    excused: Vec<Member>,
    /// For each member, the log index of the last switch in a round that had excused it.
    missed_at: BTreeMap<Member, MapIdx>,
}
encoded_struct!(Absences { excused, missed_at });

impl Map {
    /// Returns whether the open round advances without the votes of `member`.
    #[must_use]
    pub fn is_excused(&self, member: Member) -> bool {
        self.absences().is_some_and(|all| all.excused.contains(&member))
            && self.holds_no_slots(member)
    }

    /// Returns whether keys have moved since map `since` without a drain of `member`.
    #[must_use]
    pub fn has_missed_switch(&self, member: Member, since: MapIdx) -> bool {
        self.absences().and_then(|all| all.missed_at.get(&member)).is_some_and(|at| *at > since)
    }

    pub(super) fn excuse(&mut self, member: Member, phase_id: MapIdx) {
        if self.colocations().round.as_ref().is_some_and(|round| round.phase_id == phase_id)
            && self.is_alive(member)
            && self.holds_no_slots(member)
            && let Some(all) = self.absences_mut()
            && !all.excused.contains(&member)
        {
            all.excused.push(member);
        }
    }

    pub(super) fn end_excuses(&mut self) {
        if let Some(all) = self.absences_mut() {
            all.excused.clear();
        }
    }

    /// Records that the excused members miss the switch in this log entry.
    pub(super) fn note_missed_switch(&mut self) {
        let Some(mut all) = self.absences().cloned() else { return };
        for member in &all.excused {
            all.missed_at.insert(*member, self.idx);
        }
        all.missed_at.retain(|member, _| self.is_alive(*member));
        if let Some(stored) = self.absences_mut() {
            *stored = all;
        }
    }

    fn absences(&self) -> Option<&Absences> {
        Some(&self.version_6.as_ref()?.absences)
    }

    fn absences_mut(&mut self) -> Option<&mut Absences> {
        Some(&mut self.version_6_mut()?.absences)
    }
}
