//! Replicated registers that test the simulator and its checker.
//!
//! All variants share one protocol ([`node`]). Three to seven nodes elect a leader by majority. The
//! leader adopts the newest state among its voters, replicates every write to a majority before
//! replying, and serves reads under a lease. Each [`Flaw`] removes one rule. The correct variant
//! must pass every seed, and each flawed one must be caught within a few seeds.

pub mod client;
pub mod message;
pub mod node;
pub mod state;

use ringhold_types::time::Duration;

use crate::check::Anomaly;
use crate::coverage::Minimum;
use crate::faults::{FaultKind, KindSet};
use crate::host::HostKind;
use crate::machine::HostId;
use crate::selftest::client::Client;
use crate::selftest::node::{Node, Role};
use crate::swarm::{Mix, Profile};
use crate::system::{System, SystemEntry};
use crate::workload::{Weights, Workload};
use crate::world::World;

/// A deliberate bug in the register protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The correct protocol.
    None,
    /// Writes are acknowledged before they are replicated.
    AcksBeforeReplicating,
    /// Any node serves reads from its local state.
    ReadsAnywhere,
    /// Nodes acknowledge data without syncing it, so a restart can lose it.
    ForgetsUnsynced,
    /// A node that loses the leader takes over with the nodes it can reach, even without a
    /// majority.
    SplitBrain,
    /// The lease is checked on each tick instead of each read, so it still appears valid after a
    /// pause.
    StaleLease,
}

/// A replicated register as a system under test.
#[derive(Debug)]
pub(crate) struct Register {
    flaw: Flaw,
}

/// The register systems that `--system` can select.
pub const ENTRIES: [SystemEntry; 6] = [
    SystemEntry {
        name: "register",
        description: "correct: writes go to a majority and reads use a lease",
        is_correct: true,
        make: || Box::new(Register { flaw: Flaw::None }),
    },
    SystemEntry {
        name: "register-acks-early",
        description: "flawed: acknowledges before replicating",
        is_correct: false,
        make: || Box::new(Register { flaw: Flaw::AcksBeforeReplicating }),
    },
    SystemEntry {
        name: "register-reads-anywhere",
        description: "flawed: serves reads from any node",
        is_correct: false,
        make: || Box::new(Register { flaw: Flaw::ReadsAnywhere }),
    },
    SystemEntry {
        name: "register-forgets",
        description: "flawed: acknowledges unsynced data",
        is_correct: false,
        make: || Box::new(Register { flaw: Flaw::ForgetsUnsynced }),
    },
    SystemEntry {
        name: "register-split-brain",
        description: "flawed: takes over without a majority",
        is_correct: false,
        make: || Box::new(Register { flaw: Flaw::SplitBrain }),
    },
    SystemEntry {
        name: "register-stale-lease",
        description: "flawed: uses an expired lease after a pause",
        is_correct: false,
        make: || Box::new(Register { flaw: Flaw::StaleLease }),
    },
];

/// Operation mix of the clients.
const WEIGHTS: Weights = Weights {
    get: 45,
    get_many: 0,
    set: 30,
    set_for: 0,
    delete: 7,
    cas: 10,
    set_many: 8,
    cross_group_percent: 0,
    has_watches: false,
    has_leases: false,
    hot_percent: 0,
};

fn common_profile() -> Profile {
    Profile {
        nodes: [3, 7],
        mode: None,
        clients: [2, 12],
        keys: [8, 64],
        operations_per_second: 500,
        kinds: KindSet::COMMON,
        duration: Duration::from_secs(10),
        heal_max: Duration::from_secs(8),
        fault_length_max: Duration::from_millis(3000),
    }
}

impl System for Register {
    fn profile(&self) -> Profile {
        let common = common_profile();
        // Flaws that random mixes rarely expose get a narrower profile.
        match self.flaw {
            Flaw::ForgetsUnsynced => Profile {
                nodes: [3, 3],
                kinds: KindSet::of(&[FaultKind::Vanish, FaultKind::Kill, FaultKind::DiskSlow]),
                fault_length_max: Duration::from_millis(600),
                ..common
            },
            Flaw::StaleLease => Profile {
                nodes: [3, 3],
                clients: [12, 12],
                keys: [4, 8],
                kinds: KindSet::of(&[FaultKind::Pause, FaultKind::Slow]),
                ..common
            },
            Flaw::None | Flaw::AcksBeforeReplicating | Flaw::ReadsAnywhere | Flaw::SplitBrain => {
                common
            }
        }
    }

    fn build(&mut self, world: &mut World, mix: &Mix) {
        let (flaw, nodes, keys, think) = (self.flaw, mix.nodes, mix.keys, mix.think);
        for _ in 0..nodes {
            let factory =
                move |birth: &crate::machine::StartContext<'_>| -> Box<dyn crate::machine::Machine> {
                    Box::new(Node::new(birth, nodes, flaw))
                };
            world.add_host(HostKind::Node, Box::new(factory));
        }
        for number in 0..mix.clients {
            let factory =
                move |birth: &crate::machine::StartContext<'_>| -> Box<dyn crate::machine::Machine> {
                    let source = Workload::new(birth.seed, number, keys, WEIGHTS);
                    Box::new(Client::new(birth.seed, source, nodes, think))
                };
            world.add_host(HostKind::Client, Box::new(factory));
        }
    }

    fn is_healed(&self, world: &World) -> bool {
        let mut nodes =
            world.of_kind(HostKind::Node).map(|host| world.host(host).machine::<Node>());
        let mut leader = None;
        let mut terms = Vec::new();
        let are_all_ready = nodes.all(|node| {
            let Some(node) = node else { return false };
            if node.role() == Role::Leader && node.is_serving() {
                leader = leader.max(Some(node.term()));
            }
            terms.push(node.term());
            node.is_ready()
        });
        are_all_ready && leader.is_some_and(|term| terms.iter().all(|&own| own == term))
    }

    fn preferred_victim(&self, world: &World) -> Option<HostId> {
        let nodes = world.of_kind(HostKind::Node);
        let terms = nodes.filter_map(|host| {
            let node = world.host(host).machine::<Node>()?;
            node.is_serving().then_some((node.term(), host))
        });
        terms.max().map(|one| one.1)
    }

    fn after_step(&mut self, world: &World, host: HostId) -> Result<(), Anomaly> {
        let Some(node) = world.host(host).machine::<Node>() else { return Ok(()) };
        let is_leader = |node: &Node| node.role() == Role::Leader && node.is_serving();
        if !is_leader(node) || self.flaw != Flaw::None {
            return Ok(());
        }
        let rivals = world.of_kind(HostKind::Node).filter(|&other| other != host);
        for other in rivals {
            let rival = world.host(other).machine::<Node>();
            if rival.is_some_and(|rival| is_leader(rival) && rival.term() == node.term()) {
                let text = format!("{host} and {other} are both leaders in term {}", node.term());
                return Err(Anomaly { kind: "two-leaders", text });
            }
        }
        Ok(())
    }

    fn minimums(&self) -> &'static [Minimum] {
        &[
            Minimum { event: "register.takeover", percent: 100, seeds_min: 0 },
            Minimum { event: "register.state-sent", percent: 50, seeds_min: 0 },
            Minimum { event: "register.in-doubt", percent: 20, seeds_min: 0 },
        ]
    }
}
