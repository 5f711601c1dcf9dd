//! What an operator has a node do, and how a process leaves its cluster in order: as `ringhold::cluster::leave` does.

use std::sync::Arc;

use ringhold_cluster::map::balancing::{Mix, Tuning};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, NodeState};
use ringhold_cluster::map::{AckMode, NamespaceRecord, Settings};
use ringhold_node::membership::Input as MemberInput;
use ringhold_types::id::Member;
use ringhold_types::time::Now;

use super::Node;
use crate::cluster::operator::Order;
use crate::machine::{Output, Outputs};

/// Between two looks of a process that leaves, in ticks.
const TICKS_PER_LOOK: u64 = 10;
/// So many looks after its last word it ends, heard or not.
const FAREWELLS_MAX: u32 = 10;

/// Runs last half a minute, and requests take no time; few of them are about one key.
const TUNING: Tuning = Tuning {
    hold_s: 1,
    settle_s: 2,
    cooldown_s: 5,
    busy_min: 0,
    mix: Mix { cpu: 0, bytes: 0, operations: 1 },
    spread_from: 20,
    loan_ms: 40,
    ..Tuning::STANDARD
};

/// A namespace that comes and goes.
const SPARE: &str = "spare";

fn namespace(name: &str, ack: AckMode) -> NamespaceRecord {
    let name = Arc::from(name);
    NamespaceRecord { name, ack, default_ttl_ms: None, quota: None, is_evicted: true }
}

/// What a process calls its host's node.
pub(super) fn name_of(host: u32) -> NodeName {
    NodeName::new(&format!("n{host}")).expect("a name")
}

/// What a later process of a host calls its node where each is a new one.
pub(super) fn name_of_next(host: u32, process: u32) -> NodeName {
    NodeName::new(&format!("n{host}-{process}")).expect("a name")
}

impl Node {
    /// Does what an operator wants.
    pub(super) fn obey(&mut self, now: Now, order: Order, out: &mut Outputs) {
        out.note(|| format!("is told: {order:?}"));
        let command = match order {
            Order::Drain(host) => self.state_of(host, NodeState::Draining),
            Order::Activate(host) => {
                self.awaited = Some(host);
                self.state_of(host, NodeState::Active)
            }
            Order::Leave(_) => {
                self.farewells.get_or_insert(0);
                None
            }
            Order::Replicas(replicas) => {
                let settings = Settings { replicas, ..self.core().map().settings };
                Some(Command::SetCluster { settings })
            }
            Order::Confirm(0) | Order::Spare(1) => {
                let name = if order == Order::Spare(1) { SPARE } else { "default" };
                Some(Command::PutNamespace { record: namespace(name, AckMode::Strict) })
            }
            Order::Confirm(_) => {
                Some(Command::PutNamespace { record: namespace("default", AckMode::Confirm) })
            }
            Order::Spare(_) => {
                let mut all = self.core().map().namespaces();
                let spare = all.find(|(_, record)| &*record.name == SPARE);
                spare.map(|(namespace, _)| Command::DropNamespace { namespace })
            }
        };
        if let Some(command) = command {
            out.cover("cluster.operated");
            self.with_participant(now, MemberInput::Operate { command }, out);
        }
    }

    /// Has the balancer act on what little happens in a run, and every read of another node's key ask for a loan; sets the mode of acknowledgements.
    pub(super) fn tune(&mut self, now: Now, out: &mut Outputs) {
        let is_known = self.core().me().is_some();
        if is_known && self.core().map().ack != self.ack {
            let command = Command::SetAck { ack: self.ack };
            self.with_participant(now, MemberInput::Operate { command }, out);
        }
        if is_known && self.core().map().balancing.tuning != TUNING {
            let command = Command::SetBalancer { tuning: TUNING };
            self.with_participant(now, MemberInput::Operate { command }, out);
        }
    }

    /// Asks again for a node that is to take data until the map says that it does, as `ringhold::control` does: the operator has the
    /// next one leave in the belief that this one is back.
    pub(super) fn ask_again(&mut self, now: Now, out: &mut Outputs) {
        let (Some(host), true) = (self.awaited, self.ticks.is_multiple_of(TICKS_PER_LOOK)) else {
            return;
        };
        // Without a map nothing is known yet.
        let Some(command) = self.state_of(host, NodeState::Active) else { return };
        if self.core().map().is_changed_by(0, &command) {
            self.with_participant(now, MemberInput::Operate { command }, out);
        } else {
            self.awaited = None;
        }
    }

    /// An operator says `cluster force-takeover` here, and then `node remove --dead` of each of these.
    pub fn force_takeover(&mut self, gone: Vec<Member>) {
        self.rescue = Some(gone);
    }

    /// Goes on with that, until the map shows all of it.
    pub(super) fn take_over(&mut self, now: Now, out: &mut Outputs) {
        let Some(gone) = self.rescue.take_if(|_| self.ticks.is_multiple_of(TICKS_PER_LOOK)) else {
            return;
        };
        let map = Arc::clone(self.core().map());
        // Voters may have been added before the loss. Who is told that there is a leader only removes the dead: an order that
        // stood until the next fault would take over beside a cluster that lives.
        if map.cluster_incarnation > 1 {
            out.cover("cluster.taken-over");
        } else if !self.core().is_led(now.instant) {
            self.rescue = Some(gone);
            return self.with_participant(now, MemberInput::TakeOver, out);
        }
        let removal = |&member: &Member| {
            let weight = map.node(member.node).map(|it| it.announced.weight).unwrap_or_default();
            let leaving = Command::SetNode { node: member.node, state: NodeState::Leaving, weight };
            [Command::DeclareDead { member, term: None }, leaving]
                .into_iter()
                .find(|command| map.is_changed_by(0, command))
        };
        let commands: Vec<Command> = gone.iter().filter_map(removal).collect();
        self.rescue = (!commands.is_empty()).then_some(gone);
        for command in commands {
            self.with_participant(now, MemberInput::Operate { command }, out);
        }
    }

    fn state_of(&self, host: u8, state: NodeState) -> Option<Command> {
        let (node, record) = self.core().map().named(&name_of(u32::from(host)))?;
        Some(Command::SetNode { node, state, weight: record.announced.weight })
    }

    /// Goes on with leaving, if that was wanted: the others take over what it holds, and then it says that it is gone.
    pub(super) fn leave(&mut self, now: Now, out: &mut Outputs) {
        let (Some(said), true) = (self.farewells, self.ticks.is_multiple_of(TICKS_PER_LOOK)) else {
            return;
        };
        let map = Arc::clone(self.core().map());
        let Some(me) = self.core().me() else { return };
        let has_takers = map.nodes().any(|(id, record)| id != me.node && record.takes_data());
        let record = map.node(me.node);
        let is_leaving = record.is_some_and(|record| record.state == NodeState::Draining);
        let command = if !has_takers {
            // Somebody has to have the data.
            return;
        } else if !is_leaving {
            let weight = record.map(|record| record.announced.weight).unwrap_or_default();
            Command::SetNode { node: me.node, state: NodeState::Draining, weight }
        } else if self.core().is_voter() || !map.is_empty_handed(me) {
            return;
        } else if said < FAREWELLS_MAX {
            self.farewells = Some(said + 1);
            Command::DeclareDead { member: me, term: None }
        } else {
            self.is_over = true;
            return out.push(Output::Exit);
        };
        if said == 0 && matches!(command, Command::DeclareDead { .. }) {
            out.cover("cluster.left");
        }
        self.with_participant(now, MemberInput::Operate { command }, out);
    }
}
