//! Balancer state stored in the map: settings, placement overrides, and decision history.

use arrayvec::ArrayVec;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::slot::Slot;

use crate::codec::{encoded_enum, encoded_struct};
use crate::map::Map;
use crate::map::node::NodeRecord;
use crate::map::slot_set::SlotSet;
use crate::timing::HOT_KEY_LEASE_MAX;

/// Maximum number of decisions kept. The oldest is dropped first.
pub(crate) const DECISIONS_MAX: usize = 64;
/// Maximum number of overrides, one per distinct owner list. Beyond it, the override with the
/// fewest slots is dropped.
const OVERRIDES_MAX: usize = 1024;
/// Maximum number of nodes, moves or alternatives listed in one decision.
pub(crate) const DECISION_ITEMS_MAX: usize = 64;

/// A node's load in thousandths of its fair share, so that 1000 is exactly fair.
pub type Level = u32;

/// Weights of the metrics that make up a slot's load. At least one must be nonzero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadWeights {
    /// Weight of CPU time.
    pub cpu: u8,
    /// Weight of request and reply bytes.
    pub bytes: u8,
    /// Weight of the request count.
    pub operations: u8,
}

encoded_struct!(LoadWeights { cpu, bytes, operations });

/// The balancer's thresholds and limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// Whether the balancer is enabled.
    pub is_enabled: bool,
    /// Load level of a node at which balancing starts.
    pub threshold: Level,
    /// Target level: slots are moved until no node exceeds it. Between 1000 and `threshold`.
    pub goal: Level,
    /// Time for which the threshold must be exceeded before the balancer acts, in seconds.
    pub hold_s: u32,
    /// Time to wait after a move while slot costs are measured again, in seconds. At least 1.
    pub settle_s: u32,
    /// Time before a moved slot may move again, in seconds. At most 900.
    pub cooldown_s: u32,
    /// Maximum number of slots copied at a time, up to 1024. Hand-overs to an existing replica do
    /// not count.
    pub copies_max: u32,
    /// Maximum rate of data moved to balance load, in bytes per second.
    pub rate: u64,
    /// CPU use from which a node is relieved of load, in thousandths of its capacity. Above 1000,
    /// it is in thousandths of a core.
    pub busy_min: u32,
    /// Weights of the load metrics.
    pub mix: LoadWeights,
    /// Reads of one key per second and worker at which a node that does not own the key starts
    /// serving it locally (docs/design/hot-keys.md). 0 disables this.
    pub hot_key_reads_min: u32,
    /// Duration of a hot-key lease, 1 to 50 milliseconds. Writes to the key wait at most this long.
    pub hot_key_lease_ms: u32,
}

encoded_struct!(Tuning {
    is_enabled,
    threshold,
    goal,
    hold_s,
    settle_s,
    cooldown_s,
    copies_max,
    rate,
    busy_min,
    mix,
    hot_key_reads_min,
    hot_key_lease_ms,
});

impl Tuning {
    /// The default settings. In an M/M/1 queue, a request waits longer than its service takes from
    /// a utilization of one half, which is the source of `busy_min`.
    pub const DEFAULT: Self = Self {
        is_enabled: true,
        threshold: 1100,
        goal: 1030,
        hold_s: 5,
        settle_s: 10,
        cooldown_s: 60,
        copies_max: 256,
        rate: 16 << 20,
        busy_min: 500,
        mix: LoadWeights { cpu: 1, bytes: 0, operations: 0 },
        hot_key_reads_min: 1000,
        hot_key_lease_ms: 20,
    };

    /// The default settings before feature version 6. Stored maps and logs imply them.
    const FORMER_DEFAULT: Self = Self { busy_min: 50, ..Self::DEFAULT };

    /// Returns the CPU time, in nanoseconds per second, from which a node is busy if it has
    /// `capacity` thousandths of a core.
    pub(crate) fn busy_cpu(&self, capacity: u32) -> u64 {
        let unit = if self.busy_min > 1000 { 1000 } else { capacity };
        (u64::from(self.busy_min) * u64::from(unit)).saturating_mul(1000)
    }

    /// Returns whether every setting is within its range.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.check().is_ok()
    }

    /// Checks the range of each setting.
    ///
    /// # Errors
    ///
    /// The first rule that is broken, with the setting names that operators use.
    pub fn check(&self) -> Result<(), &'static str> {
        const DAY_S: u32 = 86_400;
        let LoadWeights { cpu, bytes, operations } = self.mix;
        let lease_ms = u128::from(self.hot_key_lease_ms);
        let rules = [
            (self.threshold <= 100_000, "threshold must be at most 100"),
            ((1000..=self.threshold).contains(&self.goal), "goal must be between 1 and threshold"),
            (self.hold_s <= DAY_S, "hold_s must be at most 86400"),
            ((1..=DAY_S).contains(&self.settle_s), "settle_s must be between 1 and 86400"),
            (self.cooldown_s <= 900, "cooldown_s must be at most 900"),
            (self.copies_max <= 1024, "copies must be at most 1024"),
            (self.rate > 0, "bytes_per_s must be above 0"),
            (
                (1..=HOT_KEY_LEASE_MAX.as_millis()).contains(&lease_ms),
                "hot_key_lease_ms must be between 1 and 50",
            ),
            (cpu | bytes | operations > 0, "one of cpu, bytes and operations must be above 0"),
        ];
        rules.into_iter().try_for_each(|(holds, rule)| if holds { Ok(()) } else { Err(rule) })
    }
}

/// A set of slots whose owners override placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Override {
    /// The owners, primary first. Placement chooses any remaining replicas.
    pub owners: ArrayVec<NodeId, { REPLICAS_MAX as usize }>,
    pub slots: SlotSet,
}

encoded_struct!(Override { owners, slots });

/// The reason for a balancing decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A node has more than its share of the load.
    Load,
    /// A node's memory is nearly full while other nodes have free memory.
    Memory,
}

encoded_enum!(Cause, "cause" { 0 => Load, 1 => Memory });

/// A way to correct an imbalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// Leave all slots where they are.
    Nothing,
    /// Promote backups to primaries, which moves no data.
    HandOvers,
    /// Also copy slots to other nodes.
    Copies,
    /// Have clients send requests to the key's owner, or evenly to all nodes, because the busiest
    /// node is forwarding requests. Only the clients can make this change.
    Clients,
}

encoded_enum!(Strategy, "strategy" { 0 => Nothing, 1 => HandOvers, 2 => Copies, 3 => Clients });

/// The predicted result of one strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alternative {
    pub strategy: Strategy,
    /// Predicted level of the most loaded node.
    pub level: Level,
    /// Amount of data that would move, in bytes.
    pub len: u64,
}

encoded_struct!(Alternative { strategy, level, len });

/// A node's level before a decision and its predicted level afterward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLevels {
    pub node: NodeId,
    pub before: Level,
    pub predicted: Level,
}

encoded_struct!(NodeLevels { node, before, predicted });

/// A set of slots that move from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMove {
    pub from: NodeId,
    pub to: NodeId,
    /// Whether the data must be copied. If not, the destination already has a replica.
    pub is_copied: bool,
    pub slots: SlotSet,
}

encoded_struct!(SlotMove { from, to, is_copied, slots });

/// A balancer decision and the measurements behind it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Sequence number, starting at 1.
    pub number: u64,
    /// Time of the decision, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub cause: Cause,
    /// The chosen strategy and its predicted result. [`Strategy::Nothing`] if no strategy helps.
    pub chosen: Alternative,
    /// The strategies that were considered and rejected.
    pub rejected: Vec<Alternative>,
    /// Levels of the nodes involved.
    pub node_levels: Vec<NodeLevels>,
    pub moves: Vec<SlotMove>,
    /// The busiest node's heaviest slot, if it prevents balancing. A slot cannot be split.
    pub heaviest: Option<Slot>,
    /// The result, or `None` if it is not known yet.
    pub outcome: Option<Outcome>,
}

/// The result of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The decision was carried out and its effect was measured.
    Measured {
        /// Level of the most loaded node afterward.
        level: Level,
    },
    /// Nodes joined or left in the meantime, so the levels are not comparable.
    Disturbed,
    /// The moves stalled. Slots that had not moved stay where they are.
    GivenUp,
    /// The balancer was paused before the moves finished. Slots that had not moved stay where they
    /// are.
    Cancelled,
}

encoded_enum!(Outcome, "outcome" {
    0 => Measured { level },
    1 => Disturbed,
    2 => GivenUp,
    3 => Cancelled,
});

encoded_struct!(Decision {
    number,
    at_ms,
    cause,
    chosen,
    rejected,
    node_levels,
    moves,
    heaviest,
    outcome,
});

impl Decision {
    /// Returns the level of the most loaded node at the time of the decision.
    #[must_use]
    pub fn before(&self) -> Level {
        self.node_levels.iter().map(|levels| levels.before).max().unwrap_or_default()
    }

    #[must_use]
    pub fn has_moved(&self, slot: Slot) -> bool {
        self.moves.iter().any(|slot_move| slot_move.slots.contains(slot))
    }

    #[must_use]
    pub fn involves(&self, node: NodeId) -> bool {
        self.node_levels.iter().any(|levels| levels.node == node)
    }

    fn is_bounded(&self) -> bool {
        [self.rejected.len(), self.node_levels.len(), self.moves.len()]
            .iter()
            .all(|&len| len <= DECISION_ITEMS_MAX)
    }
}

/// The balancer's state in the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Balancing {
    pub tuning: Tuning,
    /// Placement overrides, sorted by owner list. Each slot appears at most once.
    pub overrides: Vec<Override>,
    /// The most recent decisions, oldest first.
    pub decisions: Vec<Decision>,
}

encoded_struct!(Balancing { tuning, overrides, decisions });

impl Default for Balancing {
    /// Returns the state of a map whose encoding omits it.
    fn default() -> Self {
        Self { tuning: Tuning::FORMER_DEFAULT, overrides: Vec::new(), decisions: Vec::new() }
    }
}

impl Balancing {
    /// Replaces the former default of `busy_min` with the current one.
    pub(super) fn upgrade_tuning(&mut self) {
        if self.tuning.busy_min == Tuning::FORMER_DEFAULT.busy_min {
            self.tuning.busy_min = Tuning::DEFAULT.busy_min;
        }
    }

    /// Returns the overriding owners of `slot`, primary first, or an empty slice if placement
    /// decides.
    #[must_use]
    pub fn owners_of(&self, slot: Slot) -> &[NodeId] {
        let entry = self.overrides.iter().find(|entry| entry.slots.contains(slot));
        entry.map_or(&[], |entry| &entry.owners)
    }

    /// Returns the slots whose override differs from `older`.
    #[must_use]
    pub(crate) fn changed_since(&self, older: &Self) -> SlotSet {
        let mut changed = SlotSet::default();
        for (one, other) in [(self, older), (older, self)] {
            for entry in &one.overrides {
                if !other.overrides.contains(entry) {
                    let differs = |slot: &Slot| self.owners_of(*slot) != older.owners_of(*slot);
                    changed.extend(&entry.slots.iter().filter(differs).collect());
                }
            }
        }
        changed
    }

    /// Returns the number of the next decision.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.decisions.last().map_or(1, |last| last.number + 1)
    }

    /// Overrides the owners of `slots`. An empty `owners` removes the override.
    pub(crate) fn set_override(&mut self, slots: &SlotSet, owners: &[NodeId]) {
        for entry in &mut self.overrides {
            slots.iter().for_each(|slot| entry.slots.remove(slot));
        }
        self.overrides.retain(|entry| !entry.slots.is_empty());
        let owners: ArrayVec<NodeId, { REPLICAS_MAX as usize }> =
            owners.iter().copied().take(REPLICAS_MAX.into()).collect();
        if owners.is_empty() || slots.is_empty() {
            return;
        }
        match self.overrides.binary_search_by(|entry| entry.owners.cmp(&owners)) {
            Ok(at) => self.overrides[at].slots.extend(slots),
            Err(at) => self.overrides.insert(at, Override { owners, slots: slots.clone() }),
        }
        if self.overrides.len() > OVERRIDES_MAX {
            let others =
                self.overrides.iter().enumerate().filter(|(_, entry)| entry.slots != *slots);
            let least = others.min_by_key(|(_, entry)| entry.slots.len()).map(|(at, _)| at);
            least.into_iter().for_each(|at| drop(self.overrides.remove(at)));
        }
    }

    /// Appends a decision to the history if it has the next sequence number.
    pub(crate) fn record_decision(&mut self, decision: &Decision) {
        if decision.number != self.next_number() || !decision.is_bounded() {
            return;
        }
        // Of consecutive decisions to do nothing, keep only the latest.
        let is_nothing = |it: &Decision| it.chosen.strategy == Strategy::Nothing;
        self.decisions.pop_if(|last| is_nothing(last) && is_nothing(decision));
        if self.decisions.len() >= DECISIONS_MAX {
            self.decisions.remove(0);
        }
        self.decisions.push(decision.clone());
    }

    /// Records the outcome of a decision, unless it already has one.
    pub(crate) fn record_outcome(&mut self, number: u64, outcome: Outcome) {
        let decision = self.decisions.iter_mut().find(|decision| decision.number == number);
        if let Some(decision) = decision {
            decision.outcome.get_or_insert(outcome);
        }
    }
}

impl Map {
    /// Returns by how many thousandths overrides have raised the primaries of `member` above the
    /// share of its weight. O(slots) if there are overrides.
    #[must_use]
    pub fn extra_primaries_permille(&self, member: Member) -> u64 {
        let is_own = |slot: &Slot| self.slot(*slot).primary == Some(member);
        let overrides = self.balancing.overrides.iter();
        let given = overrides.filter(|it| it.owners.first() == Some(&member.node));
        let given_count = given.flat_map(|it| it.slots.iter()).filter(is_own).count() as u64;
        let Some(record) = self.node(member.node).filter(|_| given_count > 0) else { return 0 };
        let weight_of = |it: &NodeRecord| u64::from(it.announced.weight.hundredths());
        let data_nodes = self.nodes().map(|it| it.1).filter(|it| it.is_live_data_node());
        let total = data_nodes.map(weight_of).sum::<u64>().max(1);
        let fair_count = (self.slots().count() as u64 * weight_of(record) / total).max(1);
        let own_count = self.slots().filter(is_own).count() as u64;
        1000 * own_count.saturating_sub(fair_count).min(given_count) / fair_count
    }
}
