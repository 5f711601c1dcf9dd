//! Joining a cluster: discovering the map and the leader, and registering (`Register` in
//! docs/design/replication.md, section 4).

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::command::Command;
use ringhold_types::time::Instant;

use super::{Controller, Destination, Output, RETRY_INTERVAL, last_incarnation, send};

impl Controller {
    /// Requests the map and the leader from the seeds and known members, and sends the leader a
    /// registration. Called until this process appears in the map.
    pub(super) fn try_to_register(&mut self, now: Instant, out: &mut Vec<Output>) {
        if now.since(self.leader_queried_at) < RETRY_INTERVAL {
            return;
        }
        self.leader_queried_at = now;
        let have = self.map.idx;
        send(Destination::Seeds, Control::MapRequest { map_idx: have }, out);
        send(Destination::Seeds, Control::LeaderQuery, out);
        for member in self.map.members().collect::<Vec<_>>() {
            send(Destination::Member(member), Control::MapRequest { map_idx: have }, out);
            send(Destination::Member(member), Control::LeaderQuery, out);
        }
        if self.map.idx.0 == 0 {
            return;
        }
        let command = Command::Register {
            name: self.identity.name.clone(),
            after: last_incarnation(&self.map, &self.identity.name),
            announced: Box::new(self.identity.announced.clone()),
        };
        if self.log.as_ref().is_some_and(|log| log.is_established()) {
            // A restarted voter can become leader before it is a member again. It may register
            // itself, because holding its predecessor's log proves that the predecessor is gone.
            self.enqueue_command(command);
        } else if let Some(leader) = self.leader() {
            let control = Control::Propose { command, suspect: None };
            send(Destination::Member(leader), control, out);
        }
    }
}
