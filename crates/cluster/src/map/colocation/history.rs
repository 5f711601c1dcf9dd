//! What feature version 5 remembers of the rules that were in force earlier.

use std::collections::BTreeMap;

use ringhold_types::id::NamespaceId;

use super::{Colocation, Phase};
use crate::codec::encoded_struct;
use crate::map::Map;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveHistory {
    /// The sum of the epochs of the open round's source slots when it began.
    pub(super) source_epochs: Option<u64>,
    /// For each namespace, the number of switches since which keys have only entered the home.
    pub inbound_since: BTreeMap<NamespaceId, u32>,
    /// The rules in force at the last reset of a slot.
    pub at_loss: BTreeMap<NamespaceId, RulesAtLoss>,
}
encoded_struct!(MoveHistory { source_epochs, inbound_since, at_loss });

/// The rules that say which keys of a namespace were lost with the latest slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesAtLoss {
    pub record: Colocation,
    /// They were in force at all resets after this many.
    pub since_resets: u64,
}
encoded_struct!(RulesAtLoss { record, since_resets });

impl Map {
    /// Returns `None` below feature version 5.
    #[must_use]
    pub fn move_history(&self) -> Option<&MoveHistory> {
        Some(&self.version_5.as_ref()?.moves)
    }

    pub(super) fn move_history_mut(&mut self) -> Option<&mut MoveHistory> {
        Some(&mut self.version_5_mut()?.moves)
    }

    /// Records the rules in force for the resets that follow the first `since_resets`.
    pub(in crate::map) fn note_rules_at_loss(&mut self, since_resets: u64) {
        let mut records = self.colocations().namespaces.clone();
        // Such a round is certain to switch, so only its copies count.
        if let Some(round) =
            self.colocations().round.as_ref().filter(|it| it.phase == Phase::Confirm)
        {
            records.entry(round.namespace).and_modify(|it| it.take_step(&round.step));
        }
        let Some(history) = self.move_history_mut() else { return };
        for (id, Colocation { segments, .. }) in records {
            let known = history.at_loss.get(&id).map_or(&[][..], |it| &it.record.segments);
            if *known != segments {
                let record = Colocation { segments, ..Colocation::default() };
                history.at_loss.insert(id, RulesAtLoss { record, since_resets });
            }
        }
    }

    /// Returns the history with which version 5 begins. The rules of earlier resets are unknown.
    pub(in crate::map) fn initial_move_history(&self) -> MoveHistory {
        let since_resets = crate::map::health::SlotCounts::of(self).resets;
        let unknown = |id: &_| (*id, RulesAtLoss { record: Colocation::default(), since_resets });
        let at_loss = self.colocations().namespaces.keys().map(unknown).collect();
        MoveHistory { at_loss, ..MoveHistory::default() }
    }
}
