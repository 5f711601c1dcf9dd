//! One round of a move between hashed slots and a home.
//!
//! ```text
//!  Begin ─▶ Drain ─ votes ─▶ Copy ─ votes ─▶ Confirm ─ switch ─▶ Sweep ─ all swept ─▶ (none)
//!             └────────────────┴──────────── abort ────────────────▲
//! ```
//!
//! A timeout, a new primary of a source or a lost slot aborts before `Confirm`, and switches in it.
//! Every member with slots sees `Confirm` before any serves under the new rules, so the survivor
//! that takes over the metadata log also knows which copy to keep.

use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::slot::Slot;

use super::{Colocation, Reason, Rule, Step};
use crate::codec::{encoded_enum, encoded_struct};
use crate::map::slot_set::SlotSet;
use crate::map::{Map, SlotConfig};
use crate::testing::mutants::{Rule as Protocol, without};

/// Consecutive slots. `end` is exclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotRange {
    pub start: u16,
    pub end: u16,
}
encoded_struct!(SlotRange { start, end });

impl SlotRange {
    #[must_use]
    pub fn of(slot: Slot) -> Self {
        Self { start: slot.number(), end: slot.number() + 1 }
    }

    #[must_use]
    pub fn contains(self, slot: Slot) -> bool {
        (self.start..self.end).contains(&slot.number())
    }

    #[must_use]
    pub fn count(self) -> u16 {
        self.end.saturating_sub(self.start)
    }

    pub fn slots(self) -> impl Iterator<Item = Slot> {
        (self.start..self.end).filter_map(Slot::new)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Members hold their clients' new requests on the moving keys, and finish the earlier ones.
    Drain,
    /// Primaries refuse those keys too, and copy them.
    Copy,
    /// The copies are complete, and the round can no longer abort.
    Confirm,
    /// The keys are served again. Primaries delete the entries that are in the wrong slot.
    Sweep,
}
encoded_enum!(Phase, "phase" { 0 => Drain, 1 => Copy, 2 => Confirm, 3 => Sweep });

/// The cause of an abort.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A slot has changed its primary, or lost its replicas.
    Reconfiguration,
    Timeout,
    /// A target has refused a copy.
    Memory,
    /// A key of this rule is too large to move.
    LargeKey {
        rule: Rule,
    },
}
encoded_enum!(Obstacle, "obstacle" {
    0 => Reconfiguration, 1 => Timeout, 2 => Memory, 3 => LargeKey { rule },
});

/// The last change of a namespace's rules in force.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Switch {
    /// Number of such changes.
    pub count: u32,
    /// The slots that have gained keys, and the least version of their next writes.
    pub targets: SlotRange,
    pub version: u64,
}
encoded_struct!(Switch { count, targets, version });

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub namespace: NamespaceId,
    pub step: Step,
    pub phase: Phase,
    /// Log index at which the phase began.
    pub phase_id: MapIdx,
    /// The members that have finished the phase.
    pub votes: Vec<Member>,
    /// The highest version of the source slots.
    version: u64,
    pub unswept: SlotSet,
}
encoded_struct!(Round { namespace, step, phase, phase_id, votes, version, unswept });

impl Round {
    #[must_use]
    pub fn home(&self) -> Slot {
        Slot::home_of(self.namespace)
    }

    /// Returns whether `key` is about to change its slot.
    #[must_use]
    pub fn moves(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        namespace == self.namespace
            && self.phase != Phase::Sweep
            && self.step.affects(key)
            && Slot::of_key(key) != self.home()
    }

    #[must_use]
    pub fn sources(&self) -> SlotRange {
        if self.step.is_inbound() { self.step.range } else { SlotRange::of(self.home()) }
    }

    #[must_use]
    pub fn targets(&self) -> SlotRange {
        if self.step.is_inbound() { SlotRange::of(self.home()) } else { self.step.range }
    }
}

impl Map {
    /// Returns whether a round in `namespace` can begin, and is likely to finish.
    #[must_use]
    pub fn may_move_keys(&self, namespace: NamespaceId) -> bool {
        let is_over =
            |it: &Round| it.phase == Phase::Sweep && without(Protocol::SweepBeforeNextMove);
        self.colocations().round.as_ref().is_none_or(is_over) && self.allows_rounds(namespace)
    }

    /// Like [`Self::may_move_keys`], but ignores the open round.
    #[must_use]
    pub fn allows_rounds(&self, namespace: NamespaceId) -> bool {
        let is_stable = |(config, _): (&SlotConfig, u16)| {
            (config.transfer_targets.is_empty() || self.has_version_5())
                && config.isr.iter().chain(&config.primary).all(|it| self.is_alive(*it))
        };
        (self.has_version_6() || !self.is_single(namespace) && !self.has_vote(namespace))
            && self.slot(Slot::home_of(namespace)).primary.is_some()
            && self.configs().all(is_stable)
            && !self.has_unlogged_slots()
            && !self.has_unlogged_sweep()
    }

    pub(super) fn begin_round(
        &mut self,
        namespace: NamespaceId,
        record: &Colocation,
        slot_count: u16,
    ) {
        let Some(mut step) = record.next_step().filter(|_| self.may_move_keys(namespace)) else {
            return;
        };
        step.range.end = step.range.start + slot_count.max(1).min(step.range.count());
        let round = Round {
            namespace,
            step,
            phase: Phase::Drain,
            phase_id: self.idx,
            votes: Vec::new(),
            version: 0,
            unswept: SlotSet::default(),
        };
        let epochs = self.source_epochs(&round);
        self.move_history_mut().into_iter().for_each(|it| it.source_epochs = Some(epochs));
        self.end_excuses();
        self.set_round(Some(round));
    }

    fn source_epochs(&self, round: &Round) -> u64 {
        round.sources().slots().fold(0, |sum, it| sum.wrapping_add(self.slot(it).epoch.0))
    }

    /// Returns whether a change of the slots may have left the round's copy incomplete.
    ///
    /// The new primary of a source may have voted before it had the slot. A copy is an ordinary
    /// write to its target, which survives transfers and failovers.
    fn is_disturbed(&self, round: &Round) -> bool {
        let epochs = self.move_history().and_then(|it| it.source_epochs);
        self.configs().any(|(it, _)| it.ver >= round.phase_id)
            && epochs.is_none_or(|it| {
                it != self.source_epochs(round)
                    || self.version_3().records_lost_at >= round.phase_id
            })
    }

    pub(super) fn count_vote(&mut self, by: Member, phase_id: MapIdx, version: u64) {
        let is_open = |it: &Round| {
            (it.phase_id == phase_id || without(Protocol::MoveVotePhase))
                && it.phase != Phase::Sweep
        };
        if let Some(mut round) = self.colocations().round.clone().filter(is_open)
            && self.is_alive(by)
            && !round.votes.contains(&by)
        {
            round.votes.push(by);
            round.version = round.version.max(version);
            self.set_round(Some(round));
        }
    }

    /// Advances the round after all commands of a log entry.
    pub(in crate::map) fn settle_round(&mut self) {
        self.settle_phase();
        self.settle_sweep();
    }

    /// A sweep does not wait for logs that have failed, because the commands on all keys would wait
    /// too. It is repeated once the logs work, and whenever a slot may have returned from them.
    fn settle_sweep(&mut self) {
        let has_changed = || self.configs().any(|(config, _)| config.ver == self.idx);
        if self.has_unlogged_sweep() && (!self.has_unlogged_slots() || has_changed()) {
            let phase_id = self.idx;
            let due = self.write_logs_mut().and_then(|logs| logs.unlogged_sweep.take());
            self.set_round(due.map(|round| Round { phase_id, ..round }));
        }
        let sweep = self.colocations().round.as_ref().filter(|round| round.phase == Phase::Sweep);
        if sweep.is_some() && self.has_unlogged_slots() && !self.has_unlogged_sweep() {
            let sweep = sweep.cloned();
            if let Some(logs) = self.write_logs_mut() {
                logs.unlogged_sweep = sweep;
            }
        }
    }

    fn settle_phase(&mut self) {
        let Some(round) = self.colocations().round.as_ref().filter(|it| it.phase != Phase::Sweep)
        else {
            return;
        };
        // The copy would hold its keys for as long as a primary holds back writes.
        let is_held_up = round.phase != Phase::Confirm && self.has_unlogged_slots();
        if is_held_up || self.is_disturbed(round) && !without(Protocol::FailoverAbortsMove) {
            return self.give_up(round.phase_id, &Obstacle::Reconfiguration);
        }
        let primaries = self.configs().filter_map(|(config, _)| config.primary);
        let has_voted = |member| {
            round.votes.contains(&member)
                || self.is_excused(member)
                || without(Protocol::AllMembersDrain)
                    && round.phase == Phase::Drain
                    && !round.votes.is_empty()
        };
        if !self.members().chain(primaries).all(has_voted) {
            return;
        }
        let phase = match round.phase {
            Phase::Drain => Phase::Copy,
            Phase::Copy => Phase::Confirm,
            Phase::Confirm | Phase::Sweep => return self.switch(round.clone()),
        };
        self.set_round(Some(Round {
            phase,
            phase_id: self.idx,
            votes: Vec::new(),
            ..round.clone()
        }));
    }

    pub(super) fn give_up(&mut self, phase_id: MapIdx, obstacle: &Obstacle) {
        let Some(round) = self.round_in(phase_id) else { return };
        match round.phase {
            Phase::Drain | Phase::Copy => self.abort(round, obstacle),
            Phase::Confirm => self.switch(round),
            Phase::Sweep => {}
        }
    }

    fn switch(&mut self, round: Round) {
        let count = self.switch_count(round.namespace);
        match self.move_history_mut().map(|it| &mut it.inbound_since) {
            Some(all) if round.step.is_inbound() => _ = all.entry(round.namespace).or_insert(count),
            Some(all) => _ = all.remove(&round.namespace),
            None => {}
        }
        self.colocations_mut()
            .into_iter()
            .for_each(|it| it.switch_count = it.switch_count.wrapping_add(1));
        self.change_record(round.namespace, |record| {
            record.take_step(&round.step);
            let count = record.switch.count.wrapping_add(1);
            record.switch = Switch { count, targets: round.targets(), version: round.version };
            record.obstacle = None;
            record.failure_count = 0;
        });
        self.note_missed_switch();
        self.begin_sweep(round.sources(), round);
    }

    fn abort(&mut self, round: Round, obstacle: &Obstacle) {
        self.change_record(round.namespace, |record| {
            if let (Obstacle::LargeKey { rule }, false) = (obstacle, round.step.is_inbound()) {
                record.learned.insert(rule.clone(), Reason::LargeKey);
            } else {
                record.obstacle = Some(obstacle.clone());
                record.failure_count = record.failure_count.saturating_add(1);
            }
        });
        // Even in `Drain` there may be copies, if this map is the start of a replacement log.
        self.begin_sweep(round.targets(), round);
    }

    fn begin_sweep(&mut self, range: SlotRange, round: Round) {
        let unswept =
            SlotSet::from_iter(range.slots().filter(|&it| self.slot(it).primary.is_some()));
        let round =
            Round { phase: Phase::Sweep, phase_id: self.idx, votes: Vec::new(), unswept, ..round };
        self.set_round(Some(round).filter(|it| !it.unswept.is_empty()));
    }

    /// A failover does not undo this. Every replica has the deletions, and none takes a copy now.
    pub(super) fn note_swept(&mut self, phase_id: MapIdx, slots: &SlotSet) {
        if let Some(mut round) = self.round_in(phase_id).filter(|it| it.phase == Phase::Sweep) {
            slots.iter().for_each(|slot| round.unswept.remove(slot));
            self.set_round(Some(round).filter(|it| !it.unswept.is_empty()));
        }
    }

    fn round_in(&self, phase_id: MapIdx) -> Option<Round> {
        self.colocations().round.clone().filter(|it| it.phase_id == phase_id)
    }

    fn set_round(&mut self, round: Option<Round>) {
        if let Some(all) = self.colocations_mut() {
            all.round = round;
        }
    }

    fn change_record(&mut self, namespace: NamespaceId, change: impl FnOnce(&mut Colocation)) {
        let idx = self.idx;
        if let Some(record) =
            self.colocations_mut().and_then(|it| it.namespaces.get_mut(&namespace))
        {
            record.ver = idx;
            change(record);
        }
    }
}
