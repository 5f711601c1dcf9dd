//! Passes the map and the identity of the leader between nodes.

use std::sync::Arc;

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::Map;
use ringhold_cluster::meta::observers::{CatchUp, Committed, Observed, observe};
use ringhold_cluster::timing::HEARTBEAT_PERIOD;
use ringhold_types::id::MapIdx;
use ringhold_types::time::Instant;

use super::{Controller, Destination, Output, Sender, reply_to, send};

impl Controller {
    /// Requests a newer map. In a large cluster, many peers report the same map at once, so only
    /// one of them is asked.
    pub(super) fn request_map(&mut self, now: Instant, to: Destination, out: &mut Vec<Output>) {
        if !self.map.is_large() || now.since(self.map_requested_at) >= HEARTBEAT_PERIOD {
            self.map_requested_at = now;
            send(to, Control::MapRequest { map_idx: self.map.idx }, out);
        }
    }

    /// Returns whether `to` accepts the map and the leader from this process. Members accept them
    /// only from other members.
    fn is_trusted_by(&self, to: Destination) -> bool {
        self.me.is_some() || matches!(to, Destination::Unregistered(_))
    }

    pub(super) fn send_leader(&self, to: Destination, out: &mut Vec<Output>) {
        if let Some((term, leader)) = self.leader.filter(|_| self.is_trusted_by(to)) {
            send(to, Control::LeaderIs { term, leader }, out);
        }
    }

    pub(super) fn send_map(&self, to: Destination, have: MapIdx, out: &mut Vec<Output>) {
        if self.map.idx <= have || !self.is_trusted_by(to) {
            return;
        }
        // The local log may lag behind a map that was received from another node.
        let log = self.log.as_ref().filter(|log| log.map().idx == self.map.idx);
        match log.map_or_else(|| self.history.since(have, &self.map), |log| log.since(have)) {
            CatchUp::Entries(entries) => send(to, Control::MapEntries { entries }, out),
            CatchUp::Map(map) => send(to, Control::MapSnapshot { map }, out),
        }
    }

    pub(super) fn on_entries(
        &mut self,
        now: Instant,
        from: Sender,
        entries: &[Committed],
        out: &mut Vec<Output>,
    ) {
        for entry in entries {
            match observe(&mut self.map, entry) {
                Ok(Observed::Applied { .. }) => self.history.push(entry.clone()),
                Ok(Observed::AlreadyApplied) => {}
                Ok(Observed::Gap { .. }) => {
                    self.request_map(now, reply_to(from), out);
                    break;
                }
                Err(_) => return out.push(Output::ProtocolViolation { from }),
            }
        }
        self.publish(now, out);
    }

    pub(super) fn on_map(&mut self, now: Instant, map: Arc<Map>, out: &mut Vec<Output>) {
        let is_ours = self.map.idx == MapIdx(0) || map.cluster == self.map.cluster;
        // A committed map is valid even if the local log does not have its entries yet.
        if map.idx > self.map.idx && is_ours {
            self.map = map;
            self.history.clear();
            self.publish(now, out);
        }
    }
}
