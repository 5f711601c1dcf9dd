//! Tests of the rules for contended locks, and of the life of an intent on one shard.

use ringhold_cluster::map::FIRST_MEMBER;
use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_store::entry::{Eviction, KIND_BYTES, Log as _, Lookup, Put, Value};
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::MapIdx;

use super::*;
use crate::access::Access;
use crate::locks::{NoPeers, Shards};
use crate::testing::{hash_seed, later, pair, view_of, with_newcomer};

const SLOT: Slot = Slot::MIN;

fn id(number: u64) -> AttemptId {
    AttemptId { anchor: SLOT, coordinator: Origin::default(), number, pop_epoch: None }
}

fn locks(hash: Option<u64>, mode: Mode) -> Locks {
    let mut locks = Locks::default();
    locks.add(hash, mode);
    locks
}

fn apply(shard: &mut ShardState, transition: Transition) {
    shard.begin_batch(SLOT);
    shard.transition(SLOT, transition, later(Duration::ZERO));
    shard.end_batches();
}

fn holding(locks: Locks) -> ShardState {
    let (mut shard, intent) = (pair().0, Intent { since_us: 5, locks, ..Intent::default() });
    apply(&mut shard, Transition::Prepare { id: id(5), intent });
    shard
}

#[test]
fn older_attempt_waits_and_younger_one_yields_unless_both_read() {
    use Contention::{Free, Wait, Yield};
    use Mode::{Read, Write};

    for (held, wanted, conflicts) in [
        (locks(Some(1), Read), locks(Some(1), Read), false),
        (locks(Some(1), Read), locks(Some(1), Write), true),
        (locks(Some(1), Write), locks(Some(1), Read), true),
        (locks(Some(1), Write), locks(Some(2), Write), false),
        (locks(Some(1), Write), locks(None, Read), true),
        (locks(None, Read), locks(Some(2), Write), true),
    ] {
        let shard = holding(held);
        let found = [None, Some(4), Some(5), Some(6)]
            .map(|age| shard.contention(SLOT, &wanted, age.map(|it| (it, id(it))), Instant(0)));
        assert_eq!(found, if conflicts { [Wait, Wait, Free, Yield] } else { [Free; 4] });
    }
}

#[test]
fn released_key_goes_to_its_waiter_unless_that_is_gone() {
    let (key, now, newcomer) = (&locks(Some(1), Mode::Write), Instant(0), Some((6, id(6))));
    let mut shard = holding(key.clone());
    shard.await_locks(SLOT, key, None, now);
    apply(&mut shard, Transition::Resolve { id: id(5) });
    assert_eq!(shard.contention(SLOT, key, newcomer, now), Contention::Wait);
    assert_eq!(shard.contention(SLOT, key, newcomer, now.after(OVERDUE_TIME)), Contention::Free);
    assert_eq!(shard.contention(SLOT, key, None, now), Contention::Free);
    shard.end_wait(SLOT, key, None);
    assert!(!shard.has_locks(SLOT));
}

#[test]
fn flush_erases_only_the_pending_writes_of_its_namespace() {
    let (mut shard, namespaces) = (pair().0, [0, 1].map(NamespaceId));
    let write =
        |namespace| PendingWrite { number: 0, namespace, version: 0, command: [7; 99].into() };
    let intent = Intent { writes: namespaces.map(write).into(), ..Intent::default() };
    apply(&mut shard, Transition::Prepare { id: id(1), intent });
    shard.clear(namespaces[0], SLOT, later(Duration::ZERO));
    assert_eq!(namespaces.map(|it| shard.pending_write_count(it)), [0, 1]);
    apply(&mut shard, Transition::Resolve { id: id(1) });
    assert_eq!(shard.log.intents.node.len.load(Relaxed), 0);
}

fn key(bytes: &[u8]) -> Key<'_> {
    Key {
        namespace: NamespaceId::DEFAULT,
        bytes,
        at: KeyHash { slot: SLOT, hash: hash_seed().hash(bytes) },
    }
}

fn put(shard: &mut ShardState, name: &[u8], deadlines: Deadlines, now: Now) -> bool {
    let (value, content_type) = (Value::Bytes(b"v"), ContentType::NONE);
    let put = Put { value, kind: KIND_BYTES, deadlines, client_flags: 0, content_type };
    shard.update(key(name), now, |_| entry::Decision::Put(put)).is_ok()
}

#[test]
fn observed_expiry_is_final_unless_an_intent_writes_the_key() {
    let mut shard = holding(locks(Some(key(b"locked").at.hash), Mode::Write));
    let [before, after] = [2000, 2002].map(|ms| later(Duration::from_millis(ms)));
    for (name, is_kept) in [(&b"locked"[..], true), (b"free", false)] {
        assert!(put(&mut shard, name, Deadlines::until(Some(after.unix())), before));
        shard.remove_if_expired(key(name), after);
        assert_eq!(matches!(shard.peek(key(name), before), Lookup::Hit(_)), is_kept);
    }
}

#[test]
fn reserved_memory_refuses_other_writes_but_not_a_resolution() {
    let (mut shard, now) = (pair().0, later(Duration::from_secs(2)));
    shard.configure(NamespaceId::DEFAULT, None, Eviction::Off, now).unwrap();
    let intent = Intent { growth: shard.store.limit(), ..Intent::default() };
    apply(&mut shard, Transition::Prepare { id: id(1), intent });
    assert!(!put(&mut shard, b"k", Deadlines::NEVER, now));
    shard.store.set_overdraft(true);
    assert!(put(&mut shard, b"k", Deadlines::NEVER, now));
}

#[test]
fn only_the_locked_keys_of_a_slot_are_kept_from_eviction() {
    let mut shard = holding(locks(Some(key(b"read").at.hash), Mode::Read));
    shard.log.begin(later(Duration::from_secs(2)));
    assert_eq!([b"read", b"free"].map(|it| shard.log.may_evict(key(it).at)), [false, true]);
}

/// The anchor's other primary may have answered a query with `Over`, which aborts the intents.
fn regain_anchor(_: u64) {
    let ((mut shard, _, other), mut map) = (pair(), with_newcomer().1);
    shard.begin_attempt(id(1));
    assert_eq!(shard.status_of(id(1)), Status::Running);
    let batch = |idx| Batch { slots: SlotSet::all(), as_of: MapIdx(idx) };
    let (by, transfer_id) = (FIRST_MEMBER, MapIdx(3));
    let commands = [
        Command::AddReplica { batch: batch(3), by, target: other, transfer_id },
        Command::HandOver { batch: batch(4), by, to: other },
        Command::HandOver { batch: batch(5), by: other, to: by },
    ];
    (4..).zip(commands).for_each(|(idx, command)| map.apply(MapIdx(idx), 1, &[command]));
    shard.set_view(later(Duration::from_secs(2)), view_of(&map, by));
    assert!(shard.is_primary(SLOT));
    assert!(!shard.end_attempt(id(1)));
}

#[test]
fn attempt_cannot_be_decided_after_its_anchor_has_had_another_primary() {
    regain_anchor(0);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_decisions_is_needed() {
    ringhold_cluster::testing::mutants::fails_within(10, Rule::DecideInEpoch, regain_anchor);
}

#[test]
fn fence_covers_only_its_namespaces_and_outlasts_a_map_that_moves_no_primary() {
    let [fenced, other] = [0, 1].map(NamespaceId);
    let prepare = |namespace| {
        let write = PendingWrite { number: 0, namespace, version: 0, command: [7].into() };
        Transition::Prepare {
            id: id(1),
            intent: Intent { writes: vec![write], ..Intent::default() },
        }
    };
    let mut shard = pair().0;
    let mut map = (*shard.replicas().unwrap().view().map).clone();
    apply(&mut shard, prepare(other));
    let shards = Shards::new([shard], NoPeers);
    let raised = Access::holding(&shards, [0]).raise_fence(
        (5, id(5)),
        FenceScope::new(NamespaceSet::of(fenced), b""),
        map.idx,
        Instant(0),
    );
    assert_eq!(raised, Contention::Free);

    let shard = &mut *shards.write(0);
    apply(shard, prepare(other));
    map.apply(MapIdx(map.idx.0 + 1), 1, &[]);
    shard.set_view(later(Duration::ZERO), view_of(&map, FIRST_MEMBER));
    let found = [fenced, other]
        .map(|it| shard.fence_contention(&Locks::exclusive(), None, || NamespaceSet::of(it)));
    assert_eq!(found, [Contention::Wait, Contention::Free]);
    apply(shard, prepare(fenced));
    assert_eq!(shard.fenced_by(), None, "an older attempt has written");
}

#[test]
fn handover_gives_way_to_a_fence_and_to_its_retry_but_not_for_ever() {
    let shards = Shards::new([pair().0], NoPeers);
    let at = |millis| Instant(0).after(Duration::from_millis(millis));
    let defers = |millis| shards.write(0).defers_handover(at(millis));
    assert!(!defers(0));
    let map = shards.read(0).replicas().unwrap().view().map.idx;
    let raise = |millis| {
        let scope = FenceScope::new(NamespaceSet::ALL, b"");
        let raised = Access::holding(&shards, [0]).raise_fence((5, id(5)), scope, map, at(millis));
        assert_eq!(raised, Contention::Free);
    };
    raise(0);
    assert_eq!([0, 9_000, 18_000].map(defers), [true; 3], "one program may take longer");
    shards.write(0).lower_fence(id(5), at(19_000));
    raise(20_000);
    assert_eq!([20_000, 20_499, 20_500].map(defers), [false, false, true]);
    shards.write(0).lower_fence(id(5), at(21_000));
    assert!(!defers(21_000));
    shards.write(0).expect_fence(at(21_000));
    assert_eq!([21_499, 21_500].map(defers), [true, false]);
}

#[test]
fn fence_covers_the_common_prefix_of_its_commands() {
    let shards = Shards::new([pair().0], NoPeers);
    let map = shards.read(0).replicas().unwrap().view().map.idx;
    let of = |prefix: &str| FenceScope::new(NamespaceSet::ALL, prefix.as_bytes());
    for (scope, expected) in [
        (of("page:a"), Some("page:a")),
        (FenceScope::default(), Some("page:a")),
        (of("page:b:"), Some("page:")),
        (of(""), None),
        (of("page:"), None),
    ] {
        Access::holding(&shards, [0]).raise_fence((5, id(5)), scope, map, Instant(0));
        assert_eq!(shards.read(0).fenced_prefix(), expected.map(str::as_bytes));
    }
}
