//! Counts the changes of slots in the maps that a node applies, for metrics and health reports.

use ringhold_cluster::map::Map;

use crate::status::events::moves_of;

/// Numbers of slots, in the whole cluster, since this node joined.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChangeCounts {
    pub failovers: u64,
    pub handovers: u64,
    pub syncs_started: u64,
    pub syncs_completed: u64,
    pub resets: u64,
}

impl ChangeCounts {
    pub(super) fn record(&mut self, before: &Map, map: &Map) {
        if before.idx == Default::default() {
            return;
        }
        for slot in map.changed_since(before) {
            moves_of(slot, before, map, |(event, ..)| match event {
                "failover" => self.failovers += 1,
                "hand-over" => self.handovers += 1,
                "filling" => self.syncs_started += 1,
                "filled" => self.syncs_completed += 1,
                "reset" => self.resets += 1,
                _ => {}
            });
        }
    }
}
