//! Joining a cluster: discovering the map and the leader, and registering (`Register` in
//! docs/design/replication.md, section 4).

use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::command::Command;
use ringhold_types::time::Instant;

use super::{ASK_EVERY, Controller, Output, To, last_incarnation, send};

impl Controller {
    /// Requests the map and the leader from the seeds and known members, and sends the leader a
    /// registration. Called until this process appears in the map.
    pub(super) fn try_to_register(&mut self, now: Instant, out: &mut Vec<Output>) {
        if now.since(self.asked_leader_at) < ASK_EVERY {
            return;
        }
        self.asked_leader_at = now;
        let have = self.map.idx;
        send(To::Seeds, Control::MapAsk { have }, out);
        send(To::Seeds, Control::WhoLeads, out);
        for member in self.map.members().collect::<Vec<_>>() {
            send(To::Member(member), Control::MapAsk { have }, out);
            send(To::Member(member), Control::WhoLeads, out);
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
            self.keep_command(command);
        } else if let Some(leader) = self.leader() {
            let control = Control::Propose { command, accused: None };
            send(To::Member(leader), control, out);
        }
    }
}
