//! Fault injection tests: failed charges at every point, a panicking closure and a log that blocks
//! removals.

extern crate std;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::sync::atomic::Ordering::Relaxed;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringhold_types::entry::{ContentTypeId, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::harness::{CallKind, Harness, Key, SMALL, bytes_of};
use super::reference_model::Content;
use crate::entry::{Decision, Eviction, Outcome, Role};

/// Creates a harness with `left` bytes of free memory.
fn harness_with_free(left: u64) -> Harness {
    let mut harness = Harness::new(SMALL);
    let charged = harness.budget.limit() - harness.budget.used() - left;
    harness.charge(charged);
    harness
}

/// Returns the nth key. All keys are in one slot and are spread over two namespaces.
fn key(harness: &Harness, n: u64) -> Key {
    let ns = NamespaceId(u16::from(n.is_multiple_of(5)));
    harness.key(ns, format!("{{tag}}{n}").into_bytes())
}

fn content(harness: &Harness, n: u64, len: usize) -> Content {
    let hard = n.is_multiple_of(3).then_some(UnixTime(harness.model.now.0 + 10 * n + 1));
    Content {
        value: bytes_of(n, len),
        kind: 0,
        deadlines: Deadlines::until(hard),
        client_flags: 0,
        content_type: ContentTypeId::NONE,
        version: Version(0),
    }
}

/// Runs every operation that allocates memory, some under memory pressure. Any call may fail,
/// because the test injects one failed charge.
fn script(harness: &mut Harness) {
    let slot = key(harness, 0).at.slot;
    let idx = harness.shard_of(slot);
    for n in 0..160 {
        let len = if n % 7 == 0 { 900 } else { 300 };
        let (key, content) = (key(harness, n), content(harness, n, len));
        let _result = harness.put(&key, &content);
    }
    for n in 0..40 {
        let (key, content) = (key(harness, 3 * n), content(harness, n, 5000));
        let _result = match n % 8 {
            0 => harness.put(&key, &content),
            1 => harness.update(&key, CallKind::Update, |_| Decision::Touch(content.deadlines)),
            2 => harness.update(&key, CallKind::Update, |_| Decision::Delete),
            _ => Ok(Outcome::Kept),
        };
        harness.read(&key);
        let now = harness.model.now;
        match n {
            5 | 30 => harness.set_role(slot, Role::Backup),
            8 | 38 => harness.set_role(slot, Role::Primary),
            10 | 20 => {
                harness.begin(key.ns, slot, content.value.clone());
                if let Some(mut incoming) = harness.incoming.pop() {
                    let mut writer = incoming.writer.take().expect("the writer was just created");
                    writer.write(&incoming.value);
                    let _result = harness.commit(&key, writer, &content);
                }
            }
            12 => {
                let quota = Some(SMALL.quota_min() / 16);
                harness.call(idx, CallKind::Configure, |shard, model| {
                    let _result = shard.configure(key.ns, quota, Eviction::All, now, model);
                });
            }
            15 | 25 => {
                harness.model.now.0 += 300;
                let now = harness.model.now;
                harness.call(idx, CallKind::Tick, |shard, model| shard.tick(now, model, 50));
            }
            28 => {
                harness.call(idx, CallKind::Evict, |shard, model| shard.evict_one(now, model));
            }
            35 => harness.clear(NamespaceId(0), slot),
            _ => {}
        }
    }
    for n in 0..160 {
        let key = key(harness, n);
        if n % 4 != 0 {
            let done = harness.update(&key, CallKind::Update, |_| Decision::Delete);
            assert!(done.is_ok(), "a deletion needs no memory");
        }
        harness.check_key(&key, false);
    }
}

#[test]
fn failed_charge_at_any_point_loses_and_leaks_nothing() {
    // Run once with ample memory and once with full memory, where most failed charges are for
    // segments.
    for left in [600 * 1024, 120 * 1024] {
        let mut nth = 0;
        loop {
            nth += 1;
            let mut harness = harness_with_free(left);
            harness.budget.fail_countdown.store(nth, Relaxed);
            script(&mut harness);
            harness.check_all();
            let is_last_run = harness.budget.fail_countdown.swap(0, Relaxed) > 0;
            // The engine must still accept writes after the failure.
            let (key, content) = (key(&harness, 1), content(&harness, 1, 100));
            harness.put(&key, &content).expect("writes succeed after the fault");
            harness.finish();
            if is_last_run {
                break;
            }
        }
        assert!(nth > 60, "the script made {nth} charges");
    }
}

#[test]
fn panic_in_update_closure_leaves_state_unchanged() {
    let mut harness = harness_with_free(400 * 1024);
    let mut prng = Prng::new(1);
    let names = 300;
    for n in 0..names {
        let len = usize::try_from(prng.below(1500)).expect("length is in range");
        let (key, content) = (key(&harness, n), content(&harness, n, len));
        harness.put(&key, &content).expect("enough memory is available");
    }
    harness.model.now.0 += 1000;
    let (tables, used) = (harness.model.tables.clone(), harness.budget.used());
    for n in (0..names + 20).step_by(29) {
        let key = key(&harness, n);
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            harness.update(&key, CallKind::Update, |_| panic!("injected panic"))
        }));
        assert!(panicked.is_err(), "the panic propagates to the caller");
        harness.check_all();
    }
    assert!(
        harness.model.tables == tables && harness.budget.used() == used,
        "the state is unchanged"
    );
    for n in 0..names {
        let (key, content) = (key(&harness, n), content(&harness, n, 700));
        harness.put(&key, &content).expect("enough memory is available");
    }
    harness.finish();
}

#[test]
fn randomly_blocked_removals_lose_no_entries() {
    for seed in 0..6 {
        let mut harness = harness_with_free(300 * 1024);
        let mut prng = Prng::new(seed);
        let keys: Vec<Key> = (0..2000)
            .map(|n| harness.key(NamespaceId(0), format!("{{{}}}{n}", n % 40).into_bytes()))
            .filter(|key| SMALL.shard_of(key.at.slot) < 4)
            .collect();
        let slots: BTreeSet<Slot> = keys.iter().map(|key| key.at.slot).collect();
        let (mut stored, mut refused) = (0, 0);
        for _ in 0..3000 {
            // Choose a new random set of slots whose entries may not be removed for every call.
            let odds = 1 + prng.below(8);
            harness.model.blocked_slots.clear();
            harness.model.blocked_slots.extend(slots.iter().filter(|_| prng.chance(odds, 8)));
            let at =
                usize::try_from(prng.below(u64::try_from(keys.len()).expect("count is in range")));
            let key = &keys[at.expect("index is in range")];
            let len = usize::try_from(prng.below(900)).expect("length is in range");
            let content = content(&harness, prng.below(50), len);
            match harness.put(key, &content) {
                Ok(_) => stored += 1,
                Err(_) => refused += 1,
            }
            if prng.chance(1, 10) {
                harness.model.now.0 += prng.below(200);
                let (idx, now) = (harness.shard_of(key.at.slot), harness.model.now);
                harness.call(idx, CallKind::Tick, |shard, model| shard.tick(now, model, 64));
            }
            harness.check_accounts();
        }
        assert!(stored > 4 * refused, "{stored} stored, {refused} rejected");
        let evicted = harness.model.removals.evicted;
        assert!(evicted > 300, "removable entries are evicted: {evicted} of {stored}");
        harness.finish();
    }
}

#[test]
fn unremovable_expired_entries_do_not_block_eviction() {
    let mut harness = harness_with_free(900 * 1024);
    let kept = harness.key(NamespaceId(0), b"{tag}".to_vec()).at.slot;
    let idx = harness.shard_of(kept);
    for n in 0..60 {
        let content = content(&harness, 3 * n, 300);
        let key = harness.key(NamespaceId(0), format!("{{tag}}{n}").into_bytes());
        harness.put(&key, &content).expect("enough memory is available");
    }
    harness.model.blocked_slots.insert(kept);
    harness.model.now.0 += 10_000;
    let others = (0..).map(|n| harness.key(NamespaceId(0), format!("other:{n}").into_bytes()));
    let others = others.filter(|key| key.at.slot != kept && harness.shard_of(key.at.slot) == idx);
    let others: Vec<Key> = others.take(6000).collect();
    for key in &others {
        let content = Content { deadlines: Deadlines::NEVER, ..content(&harness, 1, 300) };
        harness.put(key, &content).expect("other entries are evicted");
    }
    assert!(harness.model.removals.evicted > 3000, "memory is full");
    let table = &harness.model.tables[&(NamespaceId(0), kept)];
    assert_eq!(table.len(), 60, "unremovable entries remain");
    harness.finish();
}
