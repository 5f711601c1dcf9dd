//! Tests of shard replication.

mod collections;
mod copies;
mod patches;
mod removals;
mod resync;

use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::{FIRST_MEMBER, Map};
use ringhold_cluster::replication::message::ScanRange;
use ringhold_cluster::replication::{Admission, ApplyError, SlotStore as _, StoreRole};
use ringhold_request::invalidation::Invalidations;
use ringhold_store::budget::{Budget, EngineConfig, Geometry};
use ringhold_store::entry::{
    Decision, Eviction, Lookup, Outcome, Put, Role, UpdateError, Value, ValueRef,
};
use ringhold_store::shard::{Offer, Offered};
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::{Epoch, MapIdx};
use ringhold_types::prng::Prng;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Duration;

use super::super::Key;
use super::scan::{PART_LEN, SCAN_STEP_LEN};
use super::*;
use crate::shard::content_types::OwnedContentType;
use crate::shard::effect::{self, Effect};
use crate::shard::receipts::{RECEIPT_TTL, ReceiptId};
use crate::shard::testing::{
    SEED, START, bare_shard, exchange, later, pair, shard, view_of, with_newcomer,
};

fn from_cursor(cursor: Option<u64>) -> ScanRange {
    ScanRange { start: cursor.unwrap_or(0), ..ScanRange::ALL }
}

fn key(namespace: u16, bytes: &[u8]) -> Key<'_> {
    Key { namespace: NamespaceId(namespace), bytes, at: HashSeed::new(SEED).key(bytes) }
}

fn put<'a>(value: &'a [u8], deadlines: Deadlines, content_type: ContentType<'a>) -> Decision<'a> {
    Decision::Put(Put {
        value: Value::Bytes(value),
        kind: 0,
        deadlines,
        client_flags: 7,
        content_type,
    })
}

fn value_of(lookup: Lookup<'_>) -> Option<(Vec<u8>, Version, Deadlines)> {
    let Lookup::Hit(entry) = lookup else { return None };
    let bytes = match entry.value().unwrap().get() {
        ValueRef::Bytes(bytes) => bytes.to_vec(),
        ValueRef::Large(large) => large.chunks().collect::<Vec<_>>().concat(),
    };
    Some((bytes, entry.version(), entry.deadlines()))
}

fn apply(shard: &mut ShardState, slot: Slot, effect: &[u8]) -> Result<(), ApplyError> {
    let mut result = Ok(());
    shard.with_replication(START, |_, store, _| result = store.apply(slot, effect));
    result
}

#[test]
fn scan_produces_an_identical_replica() {
    let (mut from, types) = shard();
    let (mut to, other_types) = shard();
    // Make the same content type get a different id on the target.
    other_types.intern(Some(b"first/other"), None).expect("the content type is short enough");
    let css = types.intern(Some(b"text/css"), None).expect("the content type is short enough");
    let mut prng = Prng::new(1);
    let slot = Slot::of_key(b"{s}");
    let names: Vec<(u16, String)> =
        (0..500).map(|number| (number % 3 * 4, format!("{{s}}{number}"))).collect();
    for (number, (namespace, name)) in names.iter().enumerate() {
        let len = if number % 100 == 99 {
            50_000
        } else {
            usize::try_from(prng.below(300)).expect("the value is small")
        };
        let value: Vec<u8> = (0..len).map(|at| (at * 7 + number).to_le_bytes()[0]).collect();
        let hard = prng.chance(1, 3).then(|| START.unix().after(Duration::from_secs(60)));
        let content_type = if number % 2 == 0 { css.borrow() } else { ContentType::NONE };
        let decision = put(&value, Deadlines::until(hard), content_type);
        from.update(key(*namespace, name.as_bytes()), START, |_| decision)
            .expect("enough memory is free");
    }
    let mut cursor = None;
    let (mut steps, mut changes_max) = (0, 0);
    loop {
        let mut effects = Vec::new();
        from.with_replication(START, |_, store, _| {
            cursor = store.scan(slot, from_cursor(cursor), &mut |effect| effects.push(effect));
        });
        let len: usize = effects.iter().map(|effect| effect.len()).sum();
        assert!(len < SCAN_STEP_LEN + 60_000, "a scan step is bounded");
        for operation in &effects {
            let (_, changes) = effect::read(operation).expect("the effect is valid");
            let before_last = changes.len() - 1;
            let value_len = |change: &Effect<'_>| {
                if let Effect::Put { value, .. } = change { value.len() } else { 0 }
            };
            let len: usize = changes[..before_last].iter().map(value_len).sum();
            assert!(len < PART_LEN, "parts are small: {len}");
            changes_max = changes_max.max(changes.len());
        }
        to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
        effects
            .iter()
            .for_each(|effect| apply(&mut to, slot, effect).expect("enough memory is free"));
        steps += 1;
        if cursor.is_none() {
            break;
        }
    }
    assert!(steps > 5, "the scan takes several steps");
    assert!(changes_max > 5, "entries are batched");
    for (number, (namespace, name)) in names.iter().enumerate() {
        let key = key(*namespace, name.as_bytes());
        let there = value_of(to.peek(key, START));
        assert!(there.is_some() && there == value_of(from.peek(key, START)), "{name}");
        let Lookup::Hit(entry) = to.peek(key, START) else { panic!("the entry exists") };
        assert_eq!(entry.client_flags(), 7);
        let own = OwnedContentType::of(entry.content_type());
        let text = other_types.text(own.borrow()).into_owned();
        assert_eq!(text, if number % 2 == 0 { &b"text/css"[..] } else { b"" });
    }
    // The target has the source's latest version, so its later writes get higher versions.
    let stamp = |shard: &mut ShardState| {
        let mut stamp = Stamp::default();
        shard.with_replication(START, |_, store, _| stamp = store.stamp(slot));
        stamp
    };
    assert_eq!(stamp(&mut to).version, stamp(&mut from).version);
    from.check_invariants();
    to.check_invariants();
}

#[test]
fn operation_is_applied_atomically() {
    let (mut to, types) = shard();
    let slot = Slot::of_key(b"{s}");
    to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
    let value = vec![b'x'; 3000];
    let operation = |numbers: std::ops::Range<u32>| {
        let mut writer = Writer::new(START.unix());
        for number in numbers {
            let name = format!("{{s}}{number}");
            let change = Change::Put {
                key: name.as_bytes(),
                value: ChangeValue::Bytes(&value),
                kind: 0,
                deadlines: Deadlines::NEVER,
                client_flags: 0,
                content_type: ContentType::NONE,
            };
            writer.change(NamespaceId(0), &change, Version(u64::from(number) + 1), &types);
        }
        writer.finish()
    };
    let mut refused = None;
    for number in 0..200 {
        match apply(&mut to, slot, &operation(number * 30..number * 30 + 30)) {
            Ok(()) => {}
            Err(ApplyError::OutOfMemory) => {
                refused = Some(number);
                break;
            }
            Err(ApplyError::Malformed) => panic!("operation {number} was partly applied"),
        }
    }
    let refused = refused.expect("the 8 MiB fill up");
    assert!(refused * 90_000 > 6 << 20, "most of the memory is used first");
    for number in 0..refused * 30 + 30 {
        let name = format!("{{s}}{number}");
        let is_there = value_of(to.peek(key(0, name.as_bytes()), START)).is_some();
        assert_eq!(is_there, number < refused * 30, "{name}");
    }
    to.check_invariants();
}

#[test]
fn backup_ignores_local_quota_and_size_limit() {
    let (mut to, types) = shard();
    let slot = Slot::of_key(b"{s}");
    to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
    // The large value exceeds both this quota and the node's maximum value size.
    assert_eq!(to.configure(NamespaceId(0), Some(600_000), Eviction::All, START), Ok(true));
    let (small, large) = (vec![b'x'; 100], vec![b'y'; (1 << 20) + 1]);
    let mut writer = Writer::new(START.unix());
    for (name, value) in [(&b"{s}1"[..], &small), (b"{s}2", &large)] {
        let change = Change::Put {
            key: name,
            value: ChangeValue::Bytes(value),
            kind: 0,
            deadlines: Deadlines::NEVER,
            client_flags: 0,
            content_type: ContentType::NONE,
        };
        writer.change(NamespaceId(0), &change, Version(1), &types);
    }
    assert_eq!(apply(&mut to, slot, &writer.finish()), Ok(()));
    for (name, value) in [(&b"{s}1"[..], small), (b"{s}2", large)] {
        let found = value_of(to.peek(key(0, name), START)).expect("the entry exists").0;
        assert!(found == value, "the value is unchanged");
    }
    to.check_invariants();
}

#[test]
fn oldest_backup_entries_are_nominated_and_used_ones_survive() {
    let mut shard = bare_shard();
    let slot = Slot::of_key(b"{s}");
    shard.store.set_role(slot, Role::Backup);
    let write = |shard: &mut ShardState, number: usize| {
        let name = format!("{{s}}{number}");
        let decision = put(&[b'x'; 500], Deadlines::NEVER, ContentType::NONE);
        shard.update(key(0, name.as_bytes()), START, |_| decision).expect("enough memory is free");
    };
    (0..300).for_each(|number| write(&mut shard, number));
    let name = |shard: &mut ShardState| {
        let mut nominated = Vec::new();
        shard.store.offer_oldest_backup_entries(u64::MAX, |it| nominated.push(it));
        nominated
    };
    let first = name(&mut shard);
    let mut all = first.clone();
    loop {
        let next = name(&mut shard);
        if next == first {
            break;
        }
        all.extend(next);
    }
    assert_eq!(all.len(), 300, "each entry is nominated once");
    assert!(all.is_sorted_by_key(|it| it.version), "entries are nominated in write order");
    shard.store.set_role(slot, Role::Primary);
    for _ in 0..2 {
        assert!(matches!(shard.lookup(key(0, b"{s}3"), START), Lookup::Hit(_)));
    }
    write(&mut shard, 5);
    let mut evict = |idx: usize| {
        shard.store.evict_offered(all[idx], Offer::Unused, START.unix(), &mut shard.log)
    };
    assert!(evict(0) && !evict(0), "an entry is evicted only once");
    assert!(!evict(3) && evict(3), "an entry in use gets a second chance");
    assert!(!evict(5), "a rewritten entry is not evicted");
    shard.check_invariants();
}

#[test]
fn large_values_are_nominated_up_to_the_requested_size() {
    let mut shard = bare_shard();
    shard.store.set_role(Slot::of_key(b"{s}"), Role::Backup);
    let value = vec![b'x'; 20_000];
    for number in 0..10 {
        let name = format!("{{s}}{number}");
        let decision = put(&value, Deadlines::NEVER, ContentType::NONE);
        shard.update(key(0, name.as_bytes()), START, |_| decision).expect("enough memory is free");
    }
    let mut nominated = Vec::new();
    for _ in 0..3 {
        let name = |it: Offered| nominated.push(it.version);
        let len = shard.store.offer_oldest_backup_entries(50_000, name);
        assert!((60_000..61_000).contains(&len), "three values cover the requested size: {len}");
    }
    assert_eq!(nominated.len(), 9);
    assert!(
        nominated.is_sorted_by(|one, next| one < next),
        "entries are nominated once, oldest first"
    );
}

#[test]
fn operation_with_keys_of_another_slot_is_rejected() {
    let (mut to, types) = shard();
    let slot = Slot::of_key(b"a");
    let mut writer = Writer::new(START.unix());
    writer.change(NamespaceId(0), &Change::Delete { key: b"a" }, Version(1), &types);
    writer.change(NamespaceId(0), &Change::Delete { key: b"b" }, Version(1), &types);
    assert_eq!(apply(&mut to, slot, &writer.finish()), Err(ApplyError::Malformed));
    assert_eq!(apply(&mut to, slot, b"\x00\x09"), Err(ApplyError::Malformed));
}

#[test]
fn slot_clock_continues_after_failover() {
    let (mut to, _) = shard();
    let slot = Slot::of_key(b"a");
    let ahead = Duration::from_secs(2);
    let reported = later(ahead).unix_micros;
    to.with_replication(START, |_, store, _| {
        store.set_role(slot, StoreRole::Backup);
        store.observe(slot, Stamp { clock_us: reported, version: 9 });
        store.set_role(slot, StoreRole::Primary);
    });
    assert_eq!(
        to.clock(slot, START),
        later(ahead).unix(),
        "the clock continues from the reported time"
    );
    assert_eq!(to.clock(Slot::of_key(b"b"), START), START.unix(), "other slots are unaffected");
    assert_eq!(to.tick_replication(START).clock_offset, ahead, "the offset is reported");
    let mut before = to.clock(slot, START);
    for seconds in 1..400 {
        let now = later(Duration::from_secs(seconds));
        to.tick_replication(now);
        let clock = to.clock(slot, now);
        let passed = clock.0 - before.0;
        assert!((989..=1001).contains(&passed), "the clock is slewed by 1%: {passed} ms");
        before = clock;
    }
    assert_eq!(before, later(Duration::from_secs(399)).unix(), "the clock converges to the node's");
    // An absurd stamp from a faulty peer must not exhaust the version space.
    to.with_replication(START, |_, store, _| {
        store.observe(slot, Stamp { clock_us: u64::MAX, version: u64::MAX });
    });
    to.update(key(0, b"a"), START, |_| put(b"v", Deadlines::NEVER, ContentType::NONE))
        .expect("enough memory is free");
}

#[test]
fn delayed_stamp_does_not_set_the_slot_clock_back() {
    let (mut to, _) = shard();
    let (slot, reported) = (Slot::of_key(b"a"), later(Duration::from_millis(100)));
    to.with_replication(START, |_, store, _| {
        for clock_us in [reported.unix_micros, START.unix_micros] {
            store.observe(slot, Stamp { clock_us, version: 0 });
        }
        store.set_role(slot, StoreRole::Primary);
    });
    assert_eq!(to.clock(slot, START), reported.unix());
}

#[test]
fn backup_with_caught_up_clock_applies_no_offset() {
    let (mut to, _) = shard();
    let slot = Slot::of_key(b"a");
    let ms = |ms| later(Duration::from_millis(ms));
    // The backup's clock starts 100 ms behind and runs 5% faster.
    for own in (0..=2000).step_by(100) {
        let clock_us = ms(100 + own - own / 20).unix_micros;
        to.with_replication(ms(own), |_, store, _| {
            store.observe(slot, Stamp { clock_us, version: 0 });
        });
    }
    to.with_replication(ms(2000), |_, store, _| store.set_role(slot, StoreRole::Primary));
    assert_eq!(
        to.clock(slot, ms(2000)),
        ms(2000).unix(),
        "a handover must not expire entries early"
    );
}

#[test]
fn replicated_write_invalidates_a_watch() {
    let (mut to, types) = shard();
    let slot = Slot::of_key(b"{s}");
    let watched = key(0, b"{s}a");
    let token = to.watch(watched, START);
    let mut writer = Writer::new(START.unix());
    let change = Change::Put {
        key: b"{s}a",
        value: ChangeValue::Bytes(b"1"),
        kind: 0,
        deadlines: Deadlines::NEVER,
        client_flags: 0,
        content_type: ContentType::NONE,
    };
    writer.change(NamespaceId(0), &change, Version(7), &types);
    to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
    assert!(!to.is_changed(watched.at, token));
    apply(&mut to, slot, &writer.finish()).expect("enough memory is free");
    to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Primary));
    assert!(to.is_changed(watched.at, token));
}

#[test]
fn reply_waits_according_to_the_ack_mode() {
    let (mut first, mut second, other) = pair();
    let slot = Slot::of_key(b"k");
    let [strict, relaxed, confirm] = [0, 16, 17].map(|number| Some(NamespaceId(number)));
    let now = later(Duration::from_secs(3));
    let write = |first: &mut ShardState, now| {
        let decision = put(b"v", Deadlines::NEVER, ContentType::NONE);
        first.update(key(16, b"k"), now, |_| decision).expect("enough memory is free");
        first.flush(now);
    };
    write(&mut first, now);
    let commit_points = |first: &ShardState| {
        [strict, relaxed, confirm]
            .map(|namespace| first.commit_point(slot, namespace, &[key(0, b"k")]))
    };
    let [of_strict, of_relaxed, of_confirm] = commit_points(&first);
    assert!(of_strict.is_some() && of_strict == of_confirm, "the write is not committed");
    assert_eq!(of_relaxed, None, "relaxed mode does not wait for the commit");
    write(&mut first, later(Duration::from_millis(3011)));
    assert!(commit_points(&first)[1].is_some(), "relaxed mode may lose at most 10 ms of writes");
    exchange(now, &mut first, &mut second, other);
    assert_eq!(commit_points(&first), [None; 3], "the write is committed");
    // The primary holds no read lease.
    let may_read = [strict, relaxed, confirm].map(|namespace| first.may_read(slot, namespace, now));
    assert_eq!(may_read, [Err(Admission::Wait), Ok(()), Ok(())]);
    assert_eq!([strict, relaxed].map(|namespace| first.confirm(slot, namespace, now)), [None; 2]);
    let confirmed = first.confirm(slot, confirm, now).expect("the backup must confirm the read");
    assert_eq!(
        first.confirm(slot, confirm, now),
        Some(confirmed),
        "one confirmation covers a whole batch"
    );
    let replicas =
        |first: &ShardState| first.replicas().expect("replication is enabled").commit(slot);
    assert!(replicas(&first) < confirmed);
    first.flush(now);
    exchange(now, &mut first, &mut second, other);
    assert_eq!(replicas(&first), confirmed);
    first.replicas().expect("replication is enabled").check_invariants();
}

#[test]
fn step_replicates_one_operation_per_slot_without_superseded_puts() {
    let (mut first, mut second, other) = pair();
    let now = later(Duration::from_secs(3));
    let names: [&[u8]; 3] = [b"{a}1", b"{a}2", b"{b}"];
    let mut slots = [b"a", b"b"].map(|tag| Slot::of_key(tag));
    slots.sort_unstable();
    let last =
        |first: &ShardState| slots.map(|slot| first.replicas().expect("enabled").last(slot).0);
    let before = last(&first);
    slots.into_iter().for_each(|slot| first.begin_batch(slot));
    for (round, name) in (0..=u8::MAX).zip(names.into_iter().cycle()) {
        let value = vec![round; 2000 + usize::from(round)];
        let decision = put(&value, Deadlines::NEVER, ContentType::NONE);
        first.update(key(0, name), now, |_| decision).expect("enough memory is free");
    }
    first.end_batches();
    assert_eq!(last(&first), before.map(|seq| seq + 1));
    let len = first.replicas().expect("replication is enabled").logs_len();
    assert!(len < 50_000, "{len} of the 545,000 bytes written are replicated");
    first.flush(now);
    exchange(now, &mut first, &mut second, other);
    for name in names {
        let [expected, found] = [&first, &second].map(|it| value_of(it.peek(key(0, name), now)));
        assert!(expected.is_some() && found == expected);
    }
}

#[test]
fn large_operations_of_one_shard_hold_back_the_others() {
    let (single_node_map, map, _) = with_newcomer();
    let excess = bare_shard().new_log_excess();
    let [mut busy, idle] = [(); 2].map(|()| {
        let mut shard = bare_shard();
        let replicas = Replicas::standalone(view_of(&single_node_map, FIRST_MEMBER), 0, 1);
        shard.enable_replication(replicas, Arc::default(), Arc::clone(&excess));
        shard.set_view(START, view_of(&map, FIRST_MEMBER));
        shard
    });
    let slot = Slot::of_key(b"k");
    for tick in 1..200 {
        busy.tick_replication(later(Duration::from_millis(10) * tick));
        busy.transfer(later(Duration::from_millis(10) * tick), &mut (1 << 20));
    }
    assert_eq!(idle.may_write(slot, START), Ok(()));
    let value = vec![0; 1 << 20];
    let decision = put(&value, Deadlines::NEVER, ContentType::NONE);
    busy.update(key(0, b"k"), START, |_| decision).expect("enough memory is free");
    assert_eq!(idle.may_write(slot, START), Err(Admission::Throttled));
}

#[test]
fn home_that_outgrows_its_limit_is_throttled_until_the_limit_ends() {
    let (mut shard, map) = (bare_shard(), with_newcomer().0);
    let replicas = Replicas::standalone(view_of(&map, FIRST_MEMBER), 0, 1);
    shard.enable_replication(replicas, Arc::default(), Arc::default());
    let (id, end) = (NamespaceId::DEFAULT, later(Duration::from_millis(5)));
    let (home, other) = (Slot::home_of(id), Slot::of_key(b"k"));
    shard.limit_home_growth(id, 100_000, end.instant);
    assert_eq!(shard.may_write(home, START), Ok(()));
    let value = vec![0; 200_000];
    let decision = put(&value, Deadlines::NEVER, ContentType::NONE);
    shard.update(key(0, b"k"), START, |_| decision).expect("enough memory is free");
    assert_eq!(shard.may_write(home, START), Err(Admission::Throttled));
    assert_eq!(shard.may_write(other, START), Ok(()));
    assert_eq!(shard.may_write(home, end), Ok(()));
    shard.limit_home_growth(id, 100_000, end.instant);
    assert_eq!(shard.may_write(home, START), Ok(()));
}

#[test]
fn no_evict_write_is_rejected_while_a_replica_is_full() {
    let (mut first, _, other) = pair();
    let now = later(Duration::from_secs(3));
    first.configure(NamespaceId(18), None, Eviction::Off, now).expect("enough memory is free");
    let write = |first: &mut ShardState, namespace: u16, name: &[u8]| {
        let decision = put(b"v", Deadlines::NEVER, ContentType::NONE);
        first.update(key(namespace, name), now, |_| decision)
    };
    assert!(write(&mut first, 18, b"k").is_ok());
    let leases = Arc::clone(&first.replicas().expect("replication is enabled").view().leases);
    leases.set_low_on_memory(other, true);
    assert_eq!(write(&mut first, 18, b"l"), Err(UpdateError::Full { retry: false }));
    assert!(write(&mut first, 0, b"l").is_ok(), "the backup can evict for this namespace");
    let deleted = first.update(key(18, b"k"), now, |_| Decision::Delete);
    assert_eq!(deleted, Ok(Outcome::Deleted));
    leases.set_low_on_memory(other, false);
    assert!(write(&mut first, 18, b"l").is_ok());
}

#[test]
fn full_backup_without_primary_slots_gets_memory_from_the_primary() {
    let (mut first, mut second, other) = pair();
    // Other data takes most of the backup's memory, so that it is full long before the primary.
    second.store().update_charge(0, 7 << 20);
    let value = vec![b'v'; 50_000];
    let mut now = later(Duration::from_secs(3));
    for number in 0..60 {
        let name = format!("k{number}");
        let key = key(0, name.as_bytes());
        let decision = put(&value, Deadlines::NEVER, ContentType::NONE);
        first.update(key, now, |_| decision).expect("the primary has memory");
        // This is less time than a backup takes to give up.
        for _ in 0..30 {
            now.instant = now.instant.after(Duration::from_millis(10));
            first.flush(now);
            first.tick_replication(now);
            second.tick_replication(now);
            exchange(now, &mut first, &mut second, other);
        }
        let replicas = first.replicas().expect("replication is enabled");
        assert_eq!(replicas.commit(key.at.slot), replicas.last(key.at.slot), "{name}");
    }
    assert!(first.removed().evicted > 0, "the entries do not all fit");
}

/// A transfer that starts over clears its slot. If that space did not count, a returning node would
/// make its primaries evict entries for which it has memory.
#[test]
fn backup_with_nothing_to_evict_reclaims_cleared_slots_before_its_next_tick() {
    let (mut backup, value) = (shard().0, [b'v'; 2000]);
    let slots = [Slot::of_key(b"0"), Slot::of_key(b"1")];
    let names = Vec::from_iter((0..3000).map(|number| format!("{{{}}}{number}", number % 2)));
    slots.iter().for_each(|slot| backup.store.set_role(*slot, Role::Backup));
    backup.with_version(Version(1), |backup| {
        for name in &names {
            let decision = put(&value, Deadlines::NEVER, ContentType::NONE);
            backup.update(key(0, name.as_bytes()), START, |_| decision).unwrap();
        }
        backup.store.clear(NamespaceId(0), slots[1], &mut backup.log);
    });
    let need = backup.store().limit() / 3;
    assert!(!backup.store().can_fit_replicated(slots[1], need));
    while !backup.store().can_fit_replicated(slots[1], need) {
        assert!(backup.evict_one(START), "half of the memory in use is cleared");
    }
    assert_eq!(backup.store().stats().entries, 1500);
    backup.check_invariants();
}

#[test]
fn standalone_data_is_kept_and_synced_to_a_new_member() {
    let (single_node_map, both, newcomer) = with_newcomer();
    let (mut first, mut second) = (bare_shard(), shard().0);
    let names: Vec<String> = (0..300).map(|number| format!("key{number}")).collect();
    for name in &names {
        let decision = put(name.as_bytes(), Deadlines::NEVER, ContentType::NONE);
        first.update(key(0, name.as_bytes()), START, |_| decision).expect("enough memory is free");
    }
    let written: Vec<_> =
        names.iter().map(|name| value_of(first.peek(key(0, name.as_bytes()), START))).collect();
    let replicas = Replicas::standalone(view_of(&single_node_map, FIRST_MEMBER), 0, 1);
    first.enable_replication(replicas, Arc::default(), Arc::default());
    let slot = Slot::of_key(b"key0");
    assert_eq!(first.may_write(slot, START), Ok(()), "the node keeps serving");
    first.set_view(START, view_of(&both, FIRST_MEMBER));
    second.set_view(START, view_of(&both, newcomer));
    let mut proposals = Proposals::new();
    for tick in 1..200 {
        let now = later(Duration::from_millis(10) * tick);
        let leases = &first.replicas().expect("replication is enabled").view().leases;
        leases.hold(newcomer, now.instant.after(Duration::from_secs(1)));
        first.tick_replication(now);
        first.transfer(now, &mut (1 << 20));
        exchange(now, &mut first, &mut second, newcomer);
        first.propose(now, Additions::Proposed, &mut proposals);
    }
    let there: usize = proposals.values().map(SlotSet::len).sum();
    assert_eq!(there, usize::from(SLOTS), "all slots are ready to be added");
    for (name, written) in names.iter().zip(written) {
        let key = key(0, name.as_bytes());
        assert!(
            written.is_some() && value_of(first.peek(key, START)) == written,
            "{name} is still on the primary"
        );
        assert_eq!(value_of(second.peek(key, START)), written, "{name} is on the new replica");
    }
    first.replicas().expect("replication is enabled").check_invariants();
}

#[test]
fn miss_waits_until_the_removal_is_replicated() {
    let (mut first, mut second, other) = pair();
    let (slot, at) = (Slot::of_key(b"k"), later(Duration::from_secs(3)));
    let hard = Some(at.unix().after(Duration::from_millis(10)));
    let decision = put(b"v", Deadlines::until(hard), ContentType::NONE);
    first.update(key(0, b"k"), at, |_| decision).expect("enough memory is free");
    first.flush(at);
    exchange(at, &mut first, &mut second, other);
    let commit_point =
        |first: &ShardState| first.commit_point(slot, Some(NamespaceId(0)), &[key(0, b"k")]);
    assert_eq!(commit_point(&first), None);
    let after = later(Duration::from_secs(4));
    first.tick(after, 100);
    assert!(value_of(first.peek(key(0, b"k"), after)).is_none());
    assert!(commit_point(&first).is_some(), "the next primary may still have the entry");
    first.flush(after);
    exchange(after, &mut first, &mut second, other);
    assert_eq!(commit_point(&first), None);
}

#[test]
fn versions_keep_increasing_after_a_slot_is_reset() {
    let write = |shard: &mut ShardState, ms| {
        let now = later(Duration::from_millis(ms));
        let decision = put(b"v", Deadlines::NEVER, ContentType::NONE);
        shard.update(key(0, b"k"), now, |_| decision).expect("enough memory is free");
        value_of(shard.peek(key(0, b"k"), now)).expect("the entry exists").1
    };
    let mut old = bare_shard();
    let last = (0..10).map(|ms| write(&mut old, ms)).max();
    assert!(Some(write(&mut bare_shard(), 10)) > last);
}

#[test]
fn reset_repeats_no_version_although_the_clock_is_behind() {
    let slot = Slot::of_key(b"k");
    let versions_in = |epoch: Option<u64>| {
        let (mut shard, _) = shard();
        shard.with_replication(START, |_, store, _| {
            store.observe(slot, Stamp { clock_us: 0, version: START.unix_micros + 1_000_000 });
            if let Some(epoch) = epoch {
                store.skip_versions(slot, Epoch(epoch));
            }
        });
        let mut write = || {
            let decision = put(b"v", Deadlines::NEVER, ContentType::NONE);
            shard.update(key(0, b"k"), START, |_| decision).expect("enough memory is free");
            value_of(shard.peek(key(0, b"k"), START)).expect("the entry exists").1
        };
        [write(), write(), write()]
    };
    let all = [None, Some(2), Some(3)].map(versions_in).concat();
    assert!(all.is_sorted_by(|a, b| a < b), "{all:?}");
}

#[test]
fn failover_repeats_no_version_of_a_lost_relaxed_write() {
    let (mut primary, mut backup, member) = pair();
    let (key, now) = (key(16, b"k"), later(Duration::from_secs(2)));
    let ahead = Stamp { clock_us: 0, version: now.unix_micros + 60_000_000 };
    for shard in [&mut primary, &mut backup] {
        shard.with_replication(now, |_, store, _| store.observe(key.at.slot, ahead));
    }
    let decision = put(b"v", Deadlines::NEVER, ContentType::NONE);
    primary.update(key, now, |_| decision).expect("enough memory is free");
    let lost = value_of(primary.peek(key, now)).expect("the entry exists").1;

    let mut map = Map::unknown();
    backup.with_replication(now, |replicas, _, _| map.clone_from(&replicas.view().map));
    let batch = Batch { slots: SlotSet::all(), as_of: map.idx };
    map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::TakeOver { batch, by: member }]);
    backup.set_view(now, view_of(&map, member));
    let mut last = Stamp::default();
    backup.with_replication(now, |_, store, _| last = store.stamp(key.at.slot));
    assert!(last.version >= lost.0, "{last:?} precedes {lost:?}");
}

#[test]
fn promotion_invalidates_the_slot_in_near_caches() {
    let (mut shard, _) = shard();
    let poll = |shard: &mut ShardState, number: u64| {
        let mut invalidations = Invalidations::default();
        shard.collect_invalidations(number, START, number - 1, &mut invalidations);
        invalidations
    };
    assert!(poll(&mut shard, 1).is_gap);
    assert!(poll(&mut shard, 2).changed.is_empty());
    let slot = Slot::of_key(b"k");
    shard.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Primary));
    let invalidations = poll(&mut shard, 3);
    assert_eq!(invalidations.changed, [(slot, u8::MAX)]);
    assert!(
        invalidations.served.is_empty(),
        "a slot without a read lease is not reported as served"
    );
    assert!(poll(&mut shard, 4).changed.is_empty());
}

/// Each test must fail when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use ringhold_cluster::testing::mutants::{Rule, fails_without};

    fails_without(Rule::EvictionGate, miss_waits_until_the_removal_is_replicated);
    fails_without(Rule::VersionClock, versions_keep_increasing_after_a_slot_is_reset);
    fails_without(Rule::InvalidateOnServe, promotion_invalidates_the_slot_in_near_caches);
}

#[test]
fn deadline_clock_that_catches_up_does_not_push_the_slot_clock() {
    let (mut to, _) = shard();
    let slot = Slot::of_key(b"a");
    let caught_up = Now { instant: START.instant, ..later(Duration::from_secs(3600)) };
    to.with_replication(START, |_, store, _| {
        store.observe(slot, Stamp { clock_us: caught_up.unix_micros, version: 0 });
    });
    to.with_replication(caught_up, |_, store, _| store.set_role(slot, StoreRole::Primary));
    assert_eq!(to.clock(slot, caught_up), caught_up.unix());
}

#[test]
fn stamp_of_an_abandoned_timeline_is_forgotten() {
    let (mut to, _) = shard();
    let slot = Slot::of_key(b"a");
    to.with_replication(START, |_, store, _| {
        for now in [later(Duration::from_secs(3600)), START] {
            store.observe(slot, Stamp { clock_us: now.unix_micros, version: 0 });
        }
        store.set_role(slot, StoreRole::Primary);
    });
    assert_eq!(to.clock(slot, START), START.unix());
}

#[test]
fn receipt_that_is_dropped_early_leaves_its_slot_in_doubt() {
    let (mut shard, id, other) = (bare_shard(), ReceiptId::default(), Slot::of_key(b"a"));
    shard.log.receipts.insert(Slot::MIN, id, &vec![0; 1 << 20], &shard.store, START);
    shard.log.receipts.insert(other, id, b"+", &shard.store, START);
    assert_eq!([Slot::MIN, other].map(|it| shard.lacks_receipts(it)), [true, false]);
    shard.log.receipts.tick(&shard.store, &shard.log.mode, later(RECEIPT_TTL));
    assert_eq!([Slot::MIN, other].map(|it| shard.lacks_receipts(it)), [false, false]);
}

#[test]
fn new_replica_learns_of_a_receipt_that_was_dropped_early() {
    let ((mut from, _), (mut to, _)) = (shard(), shard());
    let (id, slots) = (ReceiptId::default(), [Slot::MIN, Slot::of_key(b"a")]);
    from.log.receipts.insert(slots[0], id, &vec![0; 1 << 20], &from.store, START);
    from.log.receipts.insert(slots[1], id, b"+", &from.store, START);
    for slot in slots {
        to.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
        from.with_replication(START, |_, store, _| {
            store.scan_records(slot, &mut |it| assert_eq!(apply(&mut to, slot, &it), Ok(())));
        });
    }
    assert_eq!(slots.map(|it| to.lacks_receipts(it)), [true, false]);
    assert_eq!(slots.map(|it| to.receipt(it, id)), [None, Some(&b"+"[..])]);
}
