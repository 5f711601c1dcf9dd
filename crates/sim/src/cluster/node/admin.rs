//! Executes an operator's orders on a node, including a graceful leave.

use std::sync::Arc;

use ringhold_cluster::map::balancing::{LoadWeights, Tuning};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeName, NodeState};
use ringhold_cluster::map::stops::StopScope;
use ringhold_cluster::map::{AckMode, NamespaceRecord, Settings};
use ringhold_membership::Input as MemberInput;
use ringhold_membership::leave::{
    DEPARTURE_TIMEOUT, GracefulLeave, HandOver, LeaveStep, departure,
};
use ringhold_types::id::Member;
use ringhold_types::time::{Instant, Now};

use super::{Node, TRANSFER_LEN};
use crate::cluster::operator::Order;
use crate::cluster::transactions;
use crate::machine::Outputs;

/// Interval in ticks between retries of an operator's order.
const TICKS_PER_RETRY: u64 = 10;
const TICKS_PER_SECOND: u64 = 100;
const TICKS_PER_ACTIVATION: u64 = 20 * TICKS_PER_SECOND;

/// The phases of a graceful leave, which match those of a real server during shutdown.
#[derive(Clone, Copy, Debug)]
pub(super) enum Leaving {
    /// The node asks the whole cluster to stop.
    Ordering,
    /// The node stops waiting at the deadline, if there is one.
    HandingOver { leave: GracefulLeave, deadline: Option<Instant> },
    /// The departure was proposed. The process exits at this time even if it does not commit.
    Departing { deadline: Instant },
}

/// Balancer tuning for simulated runs, which last half a minute, use no CPU time per request and
/// have few requests per key.
const TUNING: Tuning = Tuning {
    hold_s: 1,
    settle_s: 2,
    cooldown_s: 5,
    busy_min: 0,
    mix: LoadWeights { cpu: 0, bytes: 0, operations: 1 },
    hot_key_reads_min: 20,
    hot_key_lease_ms: 40,
    ..Tuning::DEFAULT
};

/// Name of a namespace that is repeatedly created and dropped.
const SPARE: &str = "spare";

fn namespace(name: &str, ack: AckMode) -> NamespaceRecord {
    let name = Arc::from(name);
    NamespaceRecord { name, ack, default_ttl_ms: None, quota: None, is_evictable: true }
}

/// Returns the node name for `host`.
pub(super) fn name_of(host: u32) -> NodeName {
    NodeName::new(&format!("n{host}")).expect("valid name")
}

/// Returns the node name for a later process of `host`, in runs where each process is a new node.
pub(super) fn name_of_next(host: u32, process: u32) -> NodeName {
    NodeName::new(&format!("n{host}-{process}")).expect("valid name")
}

impl Node {
    /// Executes an operator's order.
    pub(super) fn execute_order(&mut self, now: Now, order: Order, out: &mut Outputs) {
        out.note(|| format!("received order: {order:?}"));
        let command = match order {
            Order::Drain(host) => self.set_state_command(host, NodeState::Draining),
            Order::Activate(host) => {
                self.activating_host = Some(host);
                self.set_state_command(host, NodeState::Active)
            }
            Order::Leave(_) => {
                self.stop(HandOver::Replicas, None);
                None
            }
            Order::Replicas(replicas) => {
                let settings = Settings { replicas, ..self.controller().map().settings };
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
                let mut all = self.controller().map().namespaces();
                let spare = all.find(|(_, record)| &*record.name == SPARE);
                spare.map(|(namespace, _)| Command::DropNamespace { namespace })
            }
        };
        if let Some(command) = command {
            out.cover("cluster.operated");
            self.step_machine(now, MemberInput::Operate { command }, out);
        }
    }

    /// Proposes the run's acknowledgment mode and [`TUNING`] if the map differs. The tuning makes
    /// the balancer react to the light load of a run, and makes every read of a remote key request
    /// a hot-key lease.
    pub(super) fn tune(&mut self, now: Now, out: &mut Outputs) {
        let is_member = self.controller().me().is_some();
        if is_member && self.controller().map().ack != self.ack {
            let command = Command::SetAck { ack: self.ack };
            self.step_machine(now, MemberInput::Operate { command }, out);
        }
        let map = self.controller().map();
        if is_member && self.conditions.has_transactions.get() && !transactions::has_database(map) {
            let name = self.worker.node().namespaces.name_of(transactions::DATABASE);
            let record =
                NamespaceRecord { is_evictable: false, ..namespace(&name, AckMode::Strict) };
            self.step_machine(
                now,
                MemberInput::Operate { command: Command::PutNamespace { record } },
                out,
            );
        }
        let is_enabled = self.conditions.plan.get().is_none_or(|it| it.has_balancer);
        let tuning = Tuning { is_enabled, ..TUNING };
        if is_member && self.controller().map().balancing.tuning != tuning {
            let command = Command::SetBalancer { tuning };
            self.step_machine(now, MemberInput::Operate { command }, out);
        }
    }

    /// Repeats the request to activate a node until the map shows it as active, as the server's
    /// admin API does. The operator assumes that this node is back before making the next one
    /// leave.
    pub(super) fn retry_activation(&mut self, now: Now, out: &mut Outputs) {
        // A frozen node can execute a drain after the order that was to end it.
        if self.conditions.plan.get().is_some()
            && self.leaving.is_none()
            && self.ticks.is_multiple_of(TICKS_PER_ACTIVATION)
        {
            self.activating_host = self.activating_host.or_else(|| self.host.0.try_into().ok());
        }
        let (Some(host), true) = (self.activating_host, self.ticks.is_multiple_of(TICKS_PER_RETRY))
        else {
            return;
        };
        // The node has no map yet.
        let Some(command) = self.set_state_command(host, NodeState::Active) else { return };
        if self.controller().map().is_changed_by(0, &command) {
            self.step_machine(now, MemberInput::Operate { command }, out);
        } else {
            self.activating_host = None;
        }
    }

    /// Simulates an operator who runs `cluster force-takeover` on this node, and then
    /// `node remove --dead` for each member in `lost`.
    pub(crate) fn force_takeover(&mut self, lost: Vec<Member>) {
        self.takeover_lost = Some(lost);
    }

    /// Advances a forced takeover until the map reflects all of its steps.
    pub(super) fn take_over(&mut self, now: Now, out: &mut Outputs) {
        let Some(lost) = self.takeover_lost.take_if(|_| self.ticks.is_multiple_of(TICKS_PER_RETRY))
        else {
            return;
        };
        let map = Arc::clone(self.controller().map());
        // Voters may have been added before the loss, so a leader may still exist. In that case
        // only remove the dead members. A takeover order that stayed pending until the next fault
        // would split a live cluster.
        if map.cluster_incarnation > 1 {
            out.cover("cluster.taken-over");
        } else if !self.controller().has_leader(now.instant) {
            self.takeover_lost = Some(lost);
            return self.step_machine(now, MemberInput::TakeOver, out);
        }
        let removal = |&member: &Member| {
            let weight = map.node(member.node).map(|it| it.announced.weight).unwrap_or_default();
            let leaving = Command::SetNode { node: member.node, state: NodeState::Leaving, weight };
            [Command::DeclareDead { member, term: None }, leaving]
                .into_iter()
                .find(|command| map.is_changed_by(0, command))
        };
        let commands: Vec<Command> = lost.iter().filter_map(removal).collect();
        self.takeover_lost = (!commands.is_empty()).then_some(lost);
        for command in commands {
            self.step_machine(now, MemberInput::Operate { command }, out);
        }
    }

    fn set_state_command(&self, host: u8, state: NodeState) -> Option<Command> {
        let (node, record) = self.controller().map().node_by_name(&name_of(u32::from(host)))?;
        Some(Command::SetNode { node, state, weight: record.announced.weight })
    }

    /// Starts a graceful leave, as a stop signal does. The handover ends at `deadline`.
    pub(crate) fn stop(&mut self, hand_over: HandOver, deadline: Option<Instant>) {
        let leave = GracefulLeave::new(hand_over);
        self.leaving.get_or_insert(Leaving::HandingOver { leave, deadline });
    }

    /// Does what `ringhold cluster stop` does.
    pub(crate) fn stop_cluster(&mut self) {
        self.leaving = Some(Leaving::Ordering);
    }

    /// Returns the bytes of slot transfers that the node sends per tick.
    pub(super) fn transfer_len(&self) -> usize {
        let len = self.controller().map().settings.transfer_rate.div_ceil(TICKS_PER_SECOND);
        usize::try_from(len).map_or(TRANSFER_LEN, |len| len.min(TRANSFER_LEN))
    }

    /// Advances a graceful leave, if one was ordered.
    pub(super) fn leave(&mut self, now: Now, out: &mut Outputs) {
        let Some(me) = self.controller().me() else { return };
        if matches!(self.leaving, None | Some(Leaving::Ordering))
            && self.controller().map().is_told_to_stop(me)
        {
            out.cover("cluster.told-to-stop");
            self.leaving = None;
            self.stop(HandOver::Replicas, None);
        }
        let Some(leaving) = self.leaving else { return };
        let (mut leave, deadline) = match leaving {
            Leaving::Ordering => {
                let command = Command::Stop { by: me, scope: StopScope::Cluster };
                return self.step_machine(now, MemberInput::Operate { command }, out);
            }
            Leaving::HandingOver { leave, deadline } => (leave, deadline),
            Leaving::Departing { deadline } if now.instant < deadline => return,
            Leaving::Departing { .. } => return self.exit(out),
        };
        let map = Arc::clone(self.controller().map());
        let suspects = self.controller().suspects(now.instant);
        let step = leave.poll(now.instant, &map, me, self.controller().is_voter(), &suspects);
        self.leaving = Some(Leaving::HandingOver { leave, deadline });
        if step == LeaveStep::NoSuccessor && self.snapshots.is_some() {
            return self.exit(out);
        }
        let mut depart = |event| {
            out.cover(event);
            let deadline = now.instant.after(DEPARTURE_TIMEOUT);
            self.leaving = Some(Leaving::Departing { deadline });
            departure(&map, me)
        };
        let command = match step {
            LeaveStep::HandedOver => depart("cluster.left"),
            LeaveStep::RebuildPostponed => depart("cluster.left-unreplaced"),
            _ if deadline.is_some_and(|it| now.instant >= it) => depart("cluster.left-late"),
            LeaveStep::Propose(command) => Some(command),
            // Without snapshots, the operator never stops the last node that holds data.
            LeaveStep::Wait | LeaveStep::NoSuccessor => None,
        };
        if let Some(command) = command {
            self.step_machine(now, MemberInput::Operate { command }, out);
        }
    }
}
