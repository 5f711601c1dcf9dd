//! What the map keeps of balancing: how it is tuned, the slots that were moved because of it, and why.

use arrayvec::ArrayVec;
use ringhold_types::id::NodeId;
use ringhold_types::limits::REPLICAS_MAX;
use ringhold_types::slot::Slot;

use crate::codec::{encoded_enum, encoded_struct};
use crate::map::slot_set::SlotSet;
use crate::timing::HOT_KEY_LEASE_MAX;

/// So many decisions are kept; the oldest goes first.
pub const DECISIONS_MAX: usize = 64;
/// So many lists of owners can have slots of their own; the one with the fewest slots gives way to another.
const OVERRIDES_MAX: usize = 1024;
/// The most nodes, moves or alternatives that one decision names.
pub const NAMED_MAX: usize = 64;

/// How much a node has for its share, in thousandths: 1000 is its fair part of the cluster's load.
pub type Level = u32;

/// How much each measure counts in the load of a slot; at least one of them does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// Processor time.
    pub cpu: u8,
    /// Bytes of requests and answers.
    pub bytes: u8,
    /// Requests.
    pub operations: u8,
}

encoded_struct!(Mix { cpu, bytes, operations });

/// When the balancer acts, and how much it may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// Whether it does anything.
    pub is_on: bool,
    /// It begins when a node has so much.
    pub threshold: Level,
    /// It moves slots until no node has more than this: 1000 to `threshold`.
    pub goal: Level,
    /// The threshold must have been passed for so many seconds.
    pub hold_s: u32,
    /// After slots have moved nothing is concluded for so many seconds: what they cost is measured anew. At least 1.
    pub settle_s: u32,
    /// A slot that was moved stays for so many seconds, 900 at most.
    pub cooldown_s: u32,
    /// The most slots whose data moves at a time, 1024 at most; slots that are handed over to a node that has them are not counted.
    pub copies_max: u32,
    /// The most data that moves because of load, in bytes a second.
    pub rate: u64,
    /// While no node uses so many thousandths of a processor, load is no reason to move anything.
    pub busy_min: u32,
    /// What counts as load.
    pub mix: Mix,
    /// A read that clients of one worker ask so often a second of a node without the key is answered there (docs/design/hot-keys.md); 0:
    /// none is.
    pub spread_from: u32,
    /// For so many milliseconds at a time, 1 to 50; writes to the key wait for so long at most.
    pub loan_ms: u32,
}

encoded_struct!(Tuning {
    is_on,
    threshold,
    goal,
    hold_s,
    settle_s,
    cooldown_s,
    copies_max,
    rate,
    busy_min,
    mix,
    spread_from,
    loan_ms,
});

impl Tuning {
    /// Of a cluster that was told nothing.
    pub const STANDARD: Self = Self {
        is_on: true,
        threshold: 1100,
        goal: 1030,
        hold_s: 5,
        settle_s: 10,
        cooldown_s: 60,
        copies_max: 256,
        rate: 16 << 20,
        busy_min: 50,
        mix: Mix { cpu: 1, bytes: 0, operations: 0 },
        spread_from: 1000,
        loan_ms: 20,
    };

    /// Whether each is in its range.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        const DAY_S: u32 = 86_400;
        let Mix { cpu, bytes, operations } = self.mix;
        (1000..=self.threshold).contains(&self.goal)
            && self.threshold <= 100_000
            && self.hold_s <= DAY_S
            && (1..=DAY_S).contains(&self.settle_s)
            && self.cooldown_s <= 900
            && self.copies_max <= 1024
            && self.rate > 0
            && (1..=HOT_KEY_LEASE_MAX.as_millis()).contains(&self.loan_ms.into())
            && cpu | bytes | operations > 0
    }
}

impl Default for Tuning {
    fn default() -> Self {
        Self::STANDARD
    }
}

/// Slots whose owners placement does not choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Override {
    /// Their owners, the primary first; placement finds those that are missing.
    pub owners: ArrayVec<NodeId, { REPLICAS_MAX as usize }>,
    /// The slots.
    pub slots: SlotSet,
}

encoded_struct!(Override { owners, slots });

/// Why the balancer looked for something better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A node has more load than its share.
    Load,
    /// A node's memory is nearly full, and others have room.
    Memory,
}

encoded_enum!(Cause, "cause" { 0 => Load, 1 => Memory });

/// A way to make it better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Means {
    /// To leave everything where it is.
    Nothing,
    /// That backups become primaries: no data moves.
    HandOvers,
    /// That data moves, too.
    Copies,
    /// That clients ask the node that has a key, or all nodes alike: the one with most sends on what it does not have. Nobody but they can do that.
    Clients,
}

encoded_enum!(Means, "means" { 0 => Nothing, 1 => HandOvers, 2 => Copies, 3 => Clients });

/// What a way would have led to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alternative {
    /// Which way.
    pub means: Means,
    /// What the node with most would have.
    pub level: Level,
    /// The data that would move, in bytes.
    pub len: u64,
}

encoded_struct!(Alternative { means, level, len });

/// What a node has, and what it was to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Figure {
    /// The node.
    pub node: NodeId,
    /// What it had.
    pub before: Level,
    /// What it was to have.
    pub predicted: Level,
}

encoded_struct!(Figure { node, before, predicted });

/// Slots that go from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shift {
    /// Who had them.
    pub from: NodeId,
    /// Who gets them.
    pub to: NodeId,
    /// Whether their data moves; otherwise the other one has it already.
    pub is_copied: bool,
    /// The slots.
    pub slots: SlotSet,
}

encoded_struct!(Shift { from, to, is_copied, slots });

/// A decision of the balancer, with what it was made from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Its number, from 1 on.
    pub number: u64,
    /// When it was made, in milliseconds since 1970.
    pub at_ms: u64,
    /// Why.
    pub cause: Cause,
    /// What was chosen, and what it was to lead to; [`Means::Nothing`]: no way was found.
    pub chosen: Alternative,
    /// What was not.
    pub refused: Vec<Alternative>,
    /// The nodes that it is about.
    pub figures: Vec<Figure>,
    /// What moves.
    pub shifts: Vec<Shift>,
    /// The slot with most load at the node with most, when it stands in the way: it cannot be divided.
    pub heaviest: Option<Slot>,
    /// What came of it; `None`: that is not known yet.
    pub outcome: Option<Outcome>,
}

/// What came of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node with most had this once it was carried out.
    Measured {
        /// So much.
        level: Level,
    },
    /// Nodes came or went meanwhile: it is not to be compared.
    Disturbed,
    /// Slots did not get to where they were to go; those stay where they are.
    GivenUp,
    /// The balancer was paused before all slots were where they were to go; the others stay where they are.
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
    refused,
    figures,
    shifts,
    heaviest,
    outcome,
});

impl Decision {
    /// What the node with most had when it was made.
    #[must_use]
    pub fn before(&self) -> Level {
        self.figures.iter().map(|figure| figure.before).max().unwrap_or_default()
    }

    /// Whether it moved `slot`.
    #[must_use]
    pub fn has_moved(&self, slot: Slot) -> bool {
        self.shifts.iter().any(|shift| shift.slots.contains(slot))
    }

    /// Whether it is about `node`.
    #[must_use]
    pub fn names(&self, node: NodeId) -> bool {
        self.figures.iter().any(|figure| figure.node == node)
    }

    fn is_bounded(&self) -> bool {
        [self.refused.len(), self.figures.len(), self.shifts.len()]
            .iter()
            .all(|&len| len <= NAMED_MAX)
    }
}

/// What the map has of balancing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balancing {
    /// When the balancer acts.
    pub tuning: Tuning,
    /// The slots that it placed, each at most once; in the order of their owners.
    pub overrides: Vec<Override>,
    /// Its last decisions, the oldest first.
    pub decisions: Vec<Decision>,
}

encoded_struct!(Balancing { tuning, overrides, decisions });

impl Balancing {
    /// The owners that `slot` is to have whatever placement wants, the primary first; empty: placement decides.
    #[must_use]
    pub fn owners_of(&self, slot: Slot) -> &[NodeId] {
        let of = self.overrides.iter().find(|of| of.slots.contains(slot));
        of.map_or(&[], |of| &of.owners)
    }

    /// The slots that have other owners here than in `older`.
    #[must_use]
    pub fn changed_since(&self, older: &Self) -> SlotSet {
        let mut changed = SlotSet::default();
        for (one, other) in [(self, older), (older, self)] {
            for of in &one.overrides {
                if !other.overrides.contains(of) {
                    let differs = |slot: &Slot| self.owners_of(*slot) != older.owners_of(*slot);
                    changed.extend(&of.slots.iter().filter(differs).collect());
                }
            }
        }
        changed
    }

    /// The number of the next decision.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.decisions.last().map_or(1, |last| last.number + 1)
    }

    /// Has these slots have these owners; none: placement decides again.
    pub(crate) fn place(&mut self, slots: &SlotSet, owners: &[NodeId]) {
        for of in &mut self.overrides {
            slots.iter().for_each(|slot| of.slots.remove(slot));
        }
        self.overrides.retain(|of| !of.slots.is_empty());
        let owners: ArrayVec<NodeId, { REPLICAS_MAX as usize }> =
            owners.iter().copied().take(REPLICAS_MAX.into()).collect();
        if owners.is_empty() || slots.is_empty() {
            return;
        }
        match self.overrides.binary_search_by(|of| of.owners.cmp(&owners)) {
            Ok(at) => self.overrides[at].slots.extend(slots),
            Err(at) => self.overrides.insert(at, Override { owners, slots: slots.clone() }),
        }
        if self.overrides.len() > OVERRIDES_MAX {
            let others = self.overrides.iter().enumerate().filter(|(_, of)| of.slots != *slots);
            let least = others.min_by_key(|(_, of)| of.slots.len()).map(|(at, _)| at);
            least.into_iter().for_each(|at| drop(self.overrides.remove(at)));
        }
    }

    /// Keeps a decision, if it is the next one.
    pub(crate) fn note(&mut self, decision: &Decision) {
        if decision.number != self.next() || !decision.is_bounded() {
            return;
        }
        // That nothing could be done is told once.
        let is_nothing = |it: &Decision| it.chosen.means == Means::Nothing;
        self.decisions.pop_if(|last| is_nothing(last) && is_nothing(decision));
        if self.decisions.len() >= DECISIONS_MAX {
            self.decisions.remove(0);
        }
        self.decisions.push(decision.clone());
    }

    /// Notes what came of a decision; it is said once.
    pub(crate) fn conclude(&mut self, number: u64, outcome: Outcome) {
        let decision = self.decisions.iter_mut().find(|decision| decision.number == number);
        if let Some(decision) = decision {
            decision.outcome.get_or_insert(outcome);
        }
    }
}
