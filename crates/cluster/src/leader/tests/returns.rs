//! Nodes that are failed over and return.

use super::*;
use crate::leader::{ABSENT_AFTER, POLL_INTERVAL, Returns};
use crate::map::snapshots::SnapshotChange;
use crate::map::stops::StopScope;

const REBUILD_DELAY: Duration = Duration::from_secs(20);
const AWAY: Member = member(2);

/// Returns a settled cluster with feature version 4, and its members other than [`AWAY`].
fn cluster(nodes: u32) -> (Fixture, Vec<Member>) {
    let mut fixture = Fixture::with_slots(nodes, 600);
    fixture.apply(Command::EnableVersion4);
    fixture.settle(&Vec::from_iter((1..=nodes).map(member)));
    fixture.leader.returns = Returns::new(REBUILD_DELAY);
    (fixture, (1..=nodes).map(member).filter(|it| *it != AWAY).collect())
}

fn fail_over(fixture: &mut Fixture, others: &[Member]) {
    for &by in others {
        let slots = fixture.map.slots_where(|it| it.primary == Some(AWAY));
        fixture.apply(Command::TakeOver { batch: Batch { slots, as_of: fixture.map.idx }, by });
        let batch = Batch { slots: SlotSet::all(), as_of: fixture.map.idx };
        fixture.apply(Command::RemoveReplica { batch, by, victim: AWAY, is_planned: false });
    }
}

fn starts_transfers(out: &LeaderOutput) -> bool {
    out.commands.iter().any(|it| matches!(it, Command::SetTransferTargets { .. }))
}

#[test]
fn node_gets_its_own_slots_back_even_after_a_rebuild() {
    for nodes in [3, 5] {
        let (mut fixture, others) = cluster(nodes);
        let own = fixture.map.slots_where(|it| it.isr.contains(&AWAY));
        fail_over(&mut fixture, &others);
        assert_eq!(fixture.map.retentions()[&AWAY.node].slots, own);
        fixture.advance(ABSENT_AFTER + POLL_INTERVAL, &others);
        assert!(!starts_transfers(&fixture.advance(Duration::from_millis(1800), &others)));
        assert!(starts_transfers(&fixture.advance(Duration::from_millis(400), &others)));
        fixture.settle(&others);
        fixture.settle(&[&others[..], &[AWAY]].concat());
        assert_eq!(fixture.map.slots_where(|it| it.isr.contains(&AWAY)), own);
        assert!(fixture.map.retentions().is_empty());
    }
}

#[test]
fn rebuild_waits_for_an_announced_restart_but_not_beyond_the_delay() {
    let (mut fixture, others) = cluster(3);
    fixture.apply(Command::Snapshot { by: AWAY, change: SnapshotChange::Set { is_saving: true } });
    fixture.apply(Command::Stop { by: AWAY, scope: StopScope::Restart });
    fixture.apply(Command::DeclareDead { member: AWAY, term: None });
    fail_over(&mut fixture, &others);
    assert!(!starts_transfers(&fixture.advance(REBUILD_DELAY - Duration::from_secs(1), &others)));
    assert!(starts_transfers(&fixture.advance(Duration::from_secs(2), &others)));
    fixture.settle(&others);
    assert!(fixture.map.retentions().is_empty());
}

#[test]
fn silence_never_erases_entries_that_may_not_be_evicted() {
    let (mut fixture, heard) = (with_stalled_last_replica(), [FIRST_MEMBER, member(2)]);
    fixture.apply(Command::EnableVersion4);
    fixture.apply(Command::MarkProtected { by: member(3) });
    fixture.leader.on_connection_refused(member(3), &mut LeaderOutput::default());
    assert!(!declares_any_dead(&fixture.advance(5 * META_DEAD, &heard)));
    assert_eq!(fixture.leader.undeclared(), [member(3)]);
    fixture.leader.set_proven_exits([member(3)].into());
    assert!(declares_any_dead(&fixture.advance(Duration::from_millis(100), &heard)));
}

#[test]
fn refusal_alone_does_not_cost_a_member_what_it_retains() {
    let (mut fixture, others) = cluster(3);
    fail_over(&mut fixture, &others);
    fixture.leader.on_connection_refused(AWAY, &mut LeaderOutput::default());
    assert!(!declares_any_dead(&fixture.advance(Duration::from_secs(5), &others)));
    fixture.leader.set_proven_exits([AWAY].into());
    assert!(declares_any_dead(&fixture.advance(Duration::from_millis(100), &others)));
}
