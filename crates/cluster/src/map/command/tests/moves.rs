//! Tests of the rounds in which keys move.

use ringhold_types::id::NamespaceId;

use super::*;
use crate::map::colocation::{ColocationChange, Obstacle, Phase, Preferences, Rule};
use crate::map::write_logs::{LogChange, LogStatus};

impl Log {
    fn moving() -> Self {
        let mut log = Self::of(2);
        log.begin_move();
        log
    }

    fn begin_move(&mut self) {
        let pinned = [Rule::starting_with(b"q:")].into_iter().collect();
        self.colocate(ColocationChange::Configure {
            preferences: Box::new(Preferences { pinned, ..Preferences::default() }),
        });
        self.colocate(ColocationChange::Begin { as_of: self.map.idx, slot_count: u16::MAX });
    }

    fn colocate(&mut self, change: ColocationChange) -> Option<Phase> {
        self.apply(Command::Colocate { namespace: NamespaceId::DEFAULT, change });
        self.map.colocations().round.as_ref().map(|it| it.phase)
    }

    fn phase_id(&self) -> MapIdx {
        self.map.colocations().round.as_ref().unwrap().phase_id
    }

    fn finish(&mut self, node: u32, phase_id: MapIdx) -> Option<Phase> {
        self.colocate(ColocationChange::Vote { by: member(node), phase_id, version: node.into() })
    }
}

#[test]
fn each_phase_needs_its_own_vote_of_every_member() {
    let (mut log, mut earlier) = (Log::moving(), MapIdx(0));
    for phase in [Phase::Drain, Phase::Copy, Phase::Confirm] {
        let id = log.phase_id();
        assert_eq!(
            [log.finish(2, id), log.finish(2, id), log.finish(1, earlier)],
            [Some(phase); 3]
        );
        assert_eq!(log.map.switch_count(NamespaceId::DEFAULT), 0);
        log.finish(1, id);
        earlier = id;
    }
    let switch = log.map.colocation(NamespaceId::DEFAULT).unwrap().switch;
    assert_eq!((switch.count, switch.version), (1, 2));
    let phase_id = log.phase_id();
    assert_eq!(
        log.colocate(ColocationChange::Swept { phase_id, slots: Slot::all().skip(1).collect() }),
        Some(Phase::Sweep)
    );
    assert_eq!(
        log.colocate(ColocationChange::Swept { phase_id, slots: Slot::all().take(1).collect() }),
        None
    );
}

fn report(status: LogStatus) -> Command {
    let change = LogChange::Report { status, synced: 1, joined: 0, wanted: 0 };
    Command::WriteLog { by: member(1), change }
}

fn sweep_all(log: &mut Log) -> Option<Phase> {
    log.colocate(ColocationChange::Swept { phase_id: log.phase_id(), slots: Slot::all().collect() })
}

#[test]
fn no_round_holds_keys_while_a_slot_has_no_current_log() {
    let mut log = Log::moving();
    log.apply(Command::EnableVersion6);
    log.apply(report(LogStatus::Stalled));
    assert_eq!(sweep_all(&mut log), None);
    assert_eq!(log.map.switch_count(NamespaceId::DEFAULT), 0);
    assert!(!log.map.may_move_keys(NamespaceId::DEFAULT));

    log.apply(report(LogStatus::Current));
    assert!(!log.map.may_move_keys(NamespaceId::DEFAULT), "the sweep is repeated first");
    assert_eq!(sweep_all(&mut log), None);
    assert!(log.map.may_move_keys(NamespaceId::DEFAULT));
}

#[test]
fn sweep_of_a_deleted_namespace_is_not_repeated() {
    let mut log = Log::moving();
    log.apply(Command::EnableVersion6);
    log.apply(report(LogStatus::Stalled));
    log.map.drop_colocation(NamespaceId::DEFAULT);
    log.apply(report(LogStatus::Current));
    assert_eq!(log.map.colocations().round, None);
    assert!(log.map.may_move_keys(NamespaceId::DEFAULT));
}

#[test]
fn sweep_beside_failed_logs_is_repeated_when_a_slot_changes() {
    let mut log = Log::of(2);
    log.begin_move();
    log.apply(Command::EnableVersion6);
    log.apply(report(LogStatus::Stalled));
    let first = log.map.colocations().round.clone().unwrap();
    assert_eq!(sweep_all(&mut log), None);

    log.start_transfer();
    let again = log.map.colocations().round.clone().unwrap();
    assert!(again.phase_id > first.phase_id && again.unswept == first.unswept);
    assert_eq!(sweep_all(&mut log), None);
    log.apply(report(LogStatus::Current));
    assert_eq!(log.map.colocations().round.as_ref().unwrap().unswept, first.unswept);
}

#[test]
fn interrupted_round_switches_only_if_its_copies_are_complete() {
    for (finished_count, is_timeout) in (0..3).flat_map(|it| [(it, false), (it, true)]) {
        // Only in a log from before version 5 does a transfer interrupt a round.
        let mut log = Log::of(2);
        log.map.reset_version();
        log.begin_move();
        for node in [1, 2].repeat(finished_count) {
            log.finish(node, log.phase_id());
        }
        if is_timeout {
            log.colocate(ColocationChange::GiveUp {
                phase_id: log.phase_id(),
                obstacle: Obstacle::Timeout,
            });
        } else {
            log.start_transfer();
        }
        assert_eq!(log.map.switch_count(NamespaceId::DEFAULT), u32::from(finished_count == 2));
        assert_eq!(
            log.colocate(ColocationChange::Begin { as_of: log.map.idx, slot_count: 1 }),
            Some(Phase::Sweep)
        );
    }
}

#[test]
fn round_goes_on_without_an_excused_member_while_that_holds_no_slots() {
    let mut log = Log::moving();
    let (since, phase_id) = (log.map.idx, log.phase_id());
    for (node, phase_id) in [(1, phase_id), (2, MapIdx(0))] {
        log.colocate(ColocationChange::Excuse { phase_id, member: member(node) });
        assert!(!log.map.is_excused(member(node)));
    }
    log.colocate(ColocationChange::Excuse { phase_id, member: member(2) });
    assert_eq!(log.finish(1, phase_id), Some(Phase::Copy));
    assert_eq!(log.finish(1, log.phase_id()), Some(Phase::Confirm));

    log.add(SLOT, member(2));
    assert_eq!(log.finish(1, log.phase_id()), Some(Phase::Confirm));
    assert!(!log.map.has_missed_switch(member(2), since));
    assert_eq!(log.finish(2, log.phase_id()), Some(Phase::Sweep));
    assert!(log.map.has_missed_switch(member(2), since), "its requests have not drained");
    assert!(!log.map.has_missed_switch(member(2), log.map.idx));
    assert!(!log.map.has_missed_switch(member(1), since));
}
