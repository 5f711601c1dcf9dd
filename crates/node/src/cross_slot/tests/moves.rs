//! Moves one key to the home, with a fault or a late message at a chosen point of the round.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::colocation::{
    ColocationChange, Obstacle, Phase, Preferences, Reason, Round, Rule,
};
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::replication::Admission;
use ringhold_request::client_request::ClientRequestId;
use ringhold_shard::client_records::{ClientRecord, RecordKey};
use ringhold_shard::moves::Pages;
use ringhold_types::id::Incarnation;
use ringhold_types::slot::SLOTS;

use super::*;
use crate::lifecycle::layout_driver::LayoutDriver;

const NAMESPACE: NamespaceId = NamespaceId::DEFAULT;

struct Move {
    fixture: Fixture,
    driver: LayoutDriver,
    key: Vec<u8>,
}

impl Move {
    /// Writes the key, and starts to drain it.
    fn begin(seed: u64) -> Self {
        let key = format!("q{seed}").into_bytes();
        let mut fixture = Fixture::with_request(&encode_args(&[b"INCR", &key]));
        fixture.acknowledge();
        let mut it = Self { fixture, driver: LayoutDriver::default(), key };
        it.pin();
        it.change(ColocationChange::Begin { as_of: MapIdx(u64::MAX), slot_count: SLOTS });
        it
    }

    fn pin(&mut self) {
        let pinned = [Rule::starting_with(b"q")].into_iter().collect();
        let preferences = Box::new(Preferences { pinned, ..Preferences::default() });
        self.change(ColocationChange::Configure { preferences });
    }

    fn apply(&mut self, commands: &[Command]) {
        let Fixture { map, world, shards, .. } = &mut self.fixture;
        map.apply(MapIdx(map.idx.0 + 1), 1, commands);
        self.driver.apply(map, &world.node, shards, now());
        world.node.latest_view.set(view_of(map, FIRST_MEMBER));
        self.fixture.publish();
    }

    fn change(&mut self, change: ColocationChange) {
        self.apply(&[Command::Colocate { namespace: NAMESPACE, change }]);
    }

    fn round(&self) -> Round {
        self.fixture.map.colocations().round.clone().unwrap()
    }

    fn vote(&mut self, by: Member) {
        self.change(ColocationChange::Vote { by, phase_id: self.round().phase_id, version: 0 });
    }

    fn end_phase(&mut self) {
        self.vote(self.fixture.backup.1);
        self.vote(FIRST_MEMBER);
    }

    /// Lets the mover work, with `step` between its turns. Returns whether it has voted.
    fn work(&mut self, step: fn(&mut Fixture)) -> bool {
        self.fixture.frames.borrow_mut().proposals.clear();
        for _ in 0..40 {
            self.apply(&[]);
            step(&mut self.fixture);
        }
        self.proposal(|change| matches!(change, ColocationChange::Vote { .. })).is_some()
    }

    /// Returns the first such change that the mover has proposed in its last work.
    fn proposal(&self, is_wanted: fn(&ColocationChange) -> bool) -> Option<ColocationChange> {
        for command in &self.fixture.frames.borrow().proposals {
            if let Command::Colocate { change, .. } = command
                && is_wanted(change)
            {
                return Some(change.clone());
            }
        }
        None
    }

    /// Adds a member that never replies.
    fn register_silent(&mut self) -> Member {
        let name = NodeName::new("silent").unwrap();
        let announced = Box::new(Registration::of(3, 3, "silent"));
        self.apply(&[Command::Register { name, after: Incarnation(0), announced }]);
        self.fixture.map.members().last().unwrap()
    }

    /// Finishes the round, and removes the pin.
    fn switch_and_release(&mut self) {
        self.switch();
        self.work(Fixture::acknowledge);
        let phase_id = self.round().phase_id;
        self.change(ColocationChange::Swept { phase_id, slots: SlotSet::all() });
        self.change(ColocationChange::Configure { preferences: Box::default() });
    }

    fn switch(&mut self) {
        self.end_phase();
        assert!(self.work(Fixture::acknowledge));
        (0..2).for_each(|_| self.end_phase());
        assert_eq!(self.count_at_home(), 1);
    }

    fn count_at_home(&self) -> u64 {
        self.fixture.shards.read(0).store().slot_stats(NAMESPACE, Slot::home_of(NAMESPACE)).entries
    }
}

/// Its completion record, if it has run, is in the other slot.
fn request_from_before_the_switch(seed: u64) {
    let mut it = Move::begin(seed);
    it.switch();
    it.fixture.request(2, &encode_args(&[b"DEL", &it.key]));
    assert_eq!(it.count_at_home(), 1);
}

fn client_record_of_a_moving_key(seed: u64) {
    let mut it = Move::begin(seed);
    let (slot, mut shard) = (Slot::of_key(&it.key), it.fixture.shards.write(0));
    let key = Some(RecordKey { namespace: NAMESPACE, bytes: &it.key });
    shard.begin_batch(slot);
    shard.add_client_record(
        slot,
        ClientRequestId::default(),
        ClientRecord { reply: b":1\r\n", key },
        now(),
    );
    shard.end_batches();
    drop(shard);
    it.switch();
    assert!(it.fixture.shards.read(0).client_records().any(|it| it.0 == Slot::home_of(NAMESPACE)));
}

fn copy_from_an_aborted_round(seed: u64) {
    let (mut it, mut pages) = (Move::begin(seed), Pages::default());
    it.end_phase();
    let (round, types) = (it.round(), &it.fixture.world.node.content_types);
    pages.add_entries(&it.fixture.shards.read(0), &round, Slot::of_key(&it.key), 0, types).unwrap();
    it.change(ColocationChange::GiveUp { phase_id: round.phase_id, obstacle: Obstacle::Timeout });
    it.work(Fixture::acknowledge);
    let page = pages.pop().unwrap();
    let [slot, phase] = [page.slot.to_bytes(), round.phase_id.to_bytes()];
    it.fixture.request(
        2,
        &encode_args(&[b"CLUSTER", b"MOVE-PAGE", &slot, &phase, &page.changes.finish()]),
    );
    assert_eq!(it.count_at_home(), 0);
}

/// A failover would bring the key back in a slot that has been copied.
fn uncommitted_deletion_in_a_source(seed: u64) {
    let mut it = Move::begin(seed);
    it.fixture.request(2, &encode_args(&[b"DEL", &it.key]));
    it.end_phase();
    assert!(!it.work(Fixture::run));
    assert!(it.work(Fixture::acknowledge));
}

/// The successor has voted before it had the slot, so nobody would copy the key.
fn handover_during_the_copy(seed: u64) {
    let mut it = Move::begin(seed);
    let to = it.fixture.backup.1;
    it.end_phase();
    it.vote(to);
    let batch =
        Batch { slots: SlotSet::from_iter([Slot::of_key(&it.key)]), as_of: it.fixture.map.idx };
    it.apply(&[Command::HandOver { batch, by: FIRST_MEMBER, to }]);
    it.vote(FIRST_MEMBER);
    it.end_phase();
    assert_eq!(it.fixture.map.switch_count(NAMESPACE), 0);
}

#[test]
fn late_messages_have_no_effect_after_a_round() {
    request_from_before_the_switch(0);
    copy_from_an_aborted_round(0);
}

#[test]
fn switch_needs_a_complete_and_committed_copy() {
    client_record_of_a_moving_key(0);
    uncommitted_deletion_in_a_source(0);
    handover_during_the_copy(0);
}

#[test]
fn transaction_on_other_keys_commits_across_a_switch() {
    let mut it = Move::begin(0);
    it.end_phase();
    assert!(it.work(Fixture::acknowledge));
    it.end_phase();
    let body = [b"a", b"b"].map(|key| encode_args(&[b"INCR", key])).concat();
    let is_portable = Extension(Some(true));
    let header = Header::Begin { is_multi: true, is_confined: false, is_portable };
    it.fixture.request(2, &header.request(Slot::MIN, &body));
    it.end_phase();
    assert_eq!((it.fixture.map.switch_count(NAMESPACE), it.fixture.commit_count()), (1, 0));
    it.work(Fixture::acknowledge);
    assert_eq!(it.fixture.commit_count(), 1);
}

#[test]
fn round_waits_for_a_program_on_all_keys() {
    let mut it = Move::begin(0);
    let command = encode_args(&[b"FLUSHDB"]).into();
    let query = Query { namespace: NAMESPACE, command, skipped: Vec::new(), nonce: 0 };
    let id = AttemptId {
        anchor: Slot::MIN,
        coordinator: Default::default(),
        number: 1,
        pop_epoch: None,
    };
    it.fixture.request(2, &Step::Read { id, since_us: 0, is_alone: true }.request(&[query]));
    assert!(!it.work(Fixture::acknowledge));
    it.fixture.request(3, &Step::Finish { id }.request(&[]));
    assert!(it.work(Fixture::acknowledge));
}

#[test]
fn growth_of_a_home_is_limited_only_while_it_has_a_learned_rule() {
    let (fixture, driver) = (Fixture::new(), LayoutDriver::default());
    let mut it = Move { fixture, driver, key: Vec::new() };
    let learn = |it: &mut Move, learned| {
        it.change(ColocationChange::Learn { as_of: MapIdx(u64::MAX), learned });
        it.work(Fixture::acknowledge);
    };
    let admission =
        |it: &Move| it.fixture.shards.read(0).may_write(Slot::home_of(NAMESPACE), now());
    it.fixture.map.memory = 1 << 20;
    learn(&mut it, [(Rule::starting_with(b"q"), Reason::Transactions)].into());
    assert_eq!(admission(&it), Ok(()));
    it.fixture.request(1, &encode_args(&[b"SETRANGE", b"k", b"500000", b"x"]));
    it.work(Fixture::acknowledge);
    assert_eq!(admission(&it), Err(Admission::Throttled));
    learn(&mut it, [].into());
    assert_eq!(admission(&it), Ok(()));
}

#[test]
fn round_begins_and_drains_without_a_member_that_has_been_failed_over() {
    let mut it = Move { fixture: Fixture::new(), driver: LayoutDriver::default(), key: Vec::new() };
    it.register_silent();
    it.pin();
    it.work(Fixture::acknowledge);
    let begin = it.proposal(|change| matches!(change, ColocationChange::Begin { .. }));
    it.change(begin.expect("a round begins"));
    it.work(Fixture::acknowledge);
    let excuse = it.proposal(|change| matches!(change, ColocationChange::Excuse { .. }));
    it.change(excuse.expect("the member is excused"));
    it.end_phase();
    assert_eq!(it.round().phase, Phase::Copy);
}

#[test]
fn overflowing_home_is_throttled_only_while_a_round_can_begin() {
    let mut it = Move::begin(0);
    it.fixture.request(2, &encode_args(&[b"SETRANGE", &it.key, b"500000", b"x"]));
    it.fixture.acknowledge();
    it.switch_and_release();
    it.fixture.map.memory = 1 << 20;
    let silent = it.register_silent();
    let is_throttle = |change: &_| matches!(change, ColocationChange::Throttle { .. });
    it.work(Fixture::acknowledge);
    assert_eq!(it.proposal(is_throttle), None);
    // Only the shards of the world count against the node's budget.
    it.fixture.world.check("SETRANGE other 900000 x\r\n", ":900001\r\n");
    it.work(Fixture::acknowledge);
    assert_eq!(it.proposal(is_throttle), Some(ColocationChange::Throttle { is_on: true }));
    it.change(ColocationChange::Throttle { is_on: true });

    let batch = Batch { slots: SlotSet::from_iter([Slot::MIN]), as_of: it.fixture.map.idx };
    it.apply(&[Command::SetTransferTargets { batch, members: vec![silent], term: 1 }]);
    it.work(Fixture::acknowledge);
    assert_eq!(it.proposal(is_throttle), Some(ColocationChange::Throttle { is_on: false }));
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_moves_is_needed() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};
    fails_within(10, Rule::RequestSwitchCount, request_from_before_the_switch);
    fails_within(10, Rule::CopyClientRecords, client_record_of_a_moving_key);
    fails_within(10, Rule::CopyPhase, copy_from_an_aborted_round);
    fails_within(10, Rule::WalkCommitGate, uncommitted_deletion_in_a_source);
    fails_within(10, Rule::FailoverAbortsMove, handover_during_the_copy);
}
