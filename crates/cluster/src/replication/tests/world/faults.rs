//! Fault injection and healing for the simulated world.

use ringhold_types::id::{Member, NodeId};
use ringhold_types::prng::Prng;

use super::super::fault_profiles::Fault;
use super::{MS, Profile, SimEvent, World, announced, slots};
use crate::map::command::Command;

impl World {
    pub(super) fn end_faults(&mut self) {
        self.cut.clear();
        if !self.without_leader.is_empty() {
            self.without_leader.clear();
            self.send_map_to_all();
        }
        for node in self.nodes.values_mut() {
            node.is_paused = false;
        }
        std::mem::take(&mut self.dead).into_iter().for_each(|node| self.restart(node));
        let members: Vec<Member> = self.nodes.keys().copied().collect();
        for &a in &members {
            for &b in &members {
                if a != b {
                    self.reset(a, b);
                }
            }
        }
        self.healed_at = self.now;
    }

    /// Resets the connection from `a` to `b`, which drops its messages in flight.
    fn reset(&mut self, a: Member, b: Member) {
        *self.connection.entry((a.node, b.node)).or_default() += 1;
        // The shards are notified after a delay, and may already have used the new connection by
        // then.
        let delay = self.prng.below(self.rates.reconnect_ms * MS);
        self.schedule(delay, SimEvent::Reconnected(a, b));
    }

    pub(super) fn restart(&mut self, node: NodeId) {
        let record = self.map.node(node).expect("the node is registered");
        let (name, after) = (record.name.clone(), record.incarnation);
        let announced = announced(u128::from(self.number) << 8 | u128::from(node.0));
        let command = Command::Register { name, after, announced };
        self.commit(&command);
        if self.prng.chance(1, self.rates.command_twice) {
            let delay = self.delay(5, self.rates.command_late);
            self.schedule(delay, SimEvent::Propose(command));
        }
        let member = self.map.node(node).expect("the node is registered").member(node);
        self.start(member);
    }

    /// Ends a process and lets its clients retry. Returns whether the process was running.
    pub(super) fn end_process(&mut self, member: Member) -> bool {
        let node = self.nodes.remove(&member);
        for request in node.iter().flat_map(|node| node.tickets.values()) {
            self.schedule(MS, SimEvent::Client(request.client));
        }
        node.is_some()
    }

    pub(super) fn random_index(&mut self, bound: u64) -> usize {
        usize::try_from(self.prng.below(bound)).expect("few")
    }

    fn kill(&mut self, member: Member) {
        if self.profile == Profile::Lag && self.prng.chance(1, 2) {
            // The node loses its peer connections first, and reports those peers as failed in its
            // last tick.
            let heartbeats =
                &mut self.nodes.get_mut(&member).expect("the member is running").heartbeats;
            self.map.members().for_each(|other| heartbeats.refused(other));
            self.on_tick(member);
        }
        if !self.end_process(member) {
            return;
        }
        self.dead.insert(member.node);
        self.heard_at.insert(member.node, self.now);
        let is_seen = self.prng.chance(2, 3);
        for other in self.nodes.values_mut().filter(|_| is_seen) {
            other.heartbeats.refused(member);
        }
    }

    fn is_fully_replicated(&self) -> bool {
        slots().all(|slot| {
            let config = self.map.slot(slot);
            config.isr.len() >= usize::from(self.map.settings.replicas).min(self.nodes.len())
                && config.transfer_targets.is_empty()
                && config.isr.iter().all(|member| self.nodes.contains_key(member))
        })
    }

    pub(super) fn on_fault(&mut self) {
        if self.is_healing {
            return;
        }
        let (least, more) = self.rates.faults;
        let delay = (least + self.prng.below(more)) * MS;
        self.schedule(delay, SimEvent::Fault);
        let is_quiet = self.cut.is_empty()
            && self.without_leader.is_empty()
            && self.dead.is_empty()
            && self.nodes.values().all(|node| !node.is_paused);
        if !self.profile.may_overlap() && !is_quiet {
            if self.prng.chance(1, 3) {
                self.end_faults();
            }
            return;
        }
        let has_rested = self.now - self.healed_at > self.rates.rest_ms * MS;
        if !(self.profile.may_overlap() || has_rested && self.is_fully_replicated()) {
            return;
        }
        let members: Vec<Member> = self.nodes.keys().copied().collect();
        if members.len() < 2 {
            return self.end_faults();
        }
        let any = |prng: &mut Prng| {
            members[usize::try_from(prng.below(members.len() as u64)).expect("few")]
        };
        let (a, b) = (any(&mut self.prng), any(&mut self.prng));
        let of = self.profile.faults();
        match of[self.random_index(of.len() as u64)] {
            Fault::Kill => self.kill(a),
            Fault::LeaderUnreachable => drop(self.without_leader.insert(a.node)),
            Fault::Pause => {
                self.nodes.get_mut(&a).expect("the member is running").is_paused = true;
            }
            Fault::Cut if a != b => {
                self.cut.insert((a.node, b.node));
                if self.prng.chance(1, 2) {
                    self.cut.insert((b.node, a.node));
                }
                if self.prng.chance(1, 4) {
                    // Models a firewall that refuses connections on the peer's behalf.
                    self.nodes.get_mut(&b).expect("the member is running").heartbeats.refused(a);
                }
            }
            Fault::Reset if a != b => {
                self.reset(a, b);
                self.reset(b, a);
            }
            Fault::Refusal => {
                self.nodes.get_mut(&b).expect("the member is running").heartbeats.refused(a);
            }
            Fault::Cut | Fault::Reset | Fault::End => self.end_faults(),
        }
    }
}
