//! The first map of a metadata log that replaces one whose quorum is permanently lost.

use std::sync::Arc;

use ringhold_types::id::{Epoch, MapIdx, Member, NodeId};

use super::Map;

/// Base-2 logarithm of the maximum number of entries in one log. Reaching it would take a thousand
/// years.
const LOG_LEN_LOG2_MAX: u32 = 40;
/// Number of epochs that each slot skips when a new log replaces the old one. It exceeds the number
/// that the old log can have started without the new log's knowledge.
const EPOCHS_SKIPPED: u64 = 1 << 10;

/// Returns whether a takeover lies between the two indices, of which `idx` is the earlier.
pub(crate) fn is_of_earlier_log(idx: MapIdx, than: MapIdx) -> bool {
    idx.0 >> LOG_LEN_LOG2_MAX < than.0 >> LOG_LEN_LOG2_MAX
}

impl Map {
    /// Returns the initial map of a replacement log that node `by` starts after the old log's
    /// voters are permanently lost. Its index is beyond any that the old log can reach, so a node
    /// that sees both treats this one as newer.
    ///
    /// Every slot starts a new epoch. A survivor may have promised an epoch that only the lost
    /// voters' map contained, and it would never serve or follow at a lower one.
    #[must_use]
    pub fn for_replacement_log(&self, by: NodeId) -> Self {
        // If two nodes do this concurrently, their logs get different numbers and the higher one
        // wins.
        let cluster_incarnation = self.cluster_incarnation.saturating_add(1 + by.0);
        let first = u64::from(cluster_incarnation) << LOG_LEN_LOG2_MAX;
        let idx = MapIdx(first.max(self.idx.0.saturating_add(1)));
        let mut map = Self { idx, cluster_incarnation, ..self.clone() };
        // The lost log may have ended a retention, after which its primaries stopped counting
        // writes.
        map.version_4_mut().into_iter().for_each(|state| state.retentions.clear());
        let skipped = EPOCHS_SKIPPED * u64::from(cluster_incarnation - self.cluster_incarnation);
        map.change_slots(&self.slots().collect(), self.idx, |config, _| {
            config.epoch = Epoch(config.epoch.0.saturating_add(skipped));
            config.is_clean = false;
            true
        });
        map.settle_round();
        map
    }

    /// Like [`Map::for_replacement_log`], but also declares the members in `gone` dead and resets
    /// every slot, because they may have accepted writes without the survivors.
    #[must_use]
    pub fn for_empty_restart(&self, by: NodeId, gone: &[Member]) -> Self {
        let mut map = self.for_replacement_log(by);
        for (id, record) in Arc::make_mut(&mut map.nodes) {
            record.is_alive &= !gone.contains(&record.member(*id));
        }
        let survives = |member: &Member| self.is_alive(*member) && !gone.contains(member);
        let stale = self.slots().collect();
        let cluster_incarnation = map.cluster_incarnation;
        map.change_slots(&stale, map.idx, |config, _| {
            // The lost log may have reset the slot too. A node that still holds that data must not
            // take it for the current generation.
            config.generation = config.generation.in_log(cluster_incarnation);
            // The leader resets a slot without survivors as usual.
            let Some(survivor) = config.isr.iter().copied().find(survives) else { return true };
            config.primary = Some(survivor);
            config.isr = [survivor].into_iter().collect();
            config.transfer_targets.clear();
            config.generation = config.generation.next();
            true
        });
        map.note_resets(&stale);
        map
    }
}
