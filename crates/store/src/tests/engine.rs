//! Tests of a whole engine: scans, expiry, compaction, table growth and limits.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::id::NamespaceId;
use ringhold_types::prng::Prng;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use super::{Fixture, Model, MultiShard, NS, START, key, plain};
use crate::entry::{Change, Decision, Eviction, Log, Lookup, Put, UpdateError, Value};
use crate::large::{IncomingValue, Patch};
use crate::shard::{PatchLog, Target};

#[test]
fn engine_matches_model_under_random_operations() {
    for seed in 0..4 {
        let mut prng = Prng::new(seed);
        let mut fixture = Fixture::new();
        for step in 0..30_000 {
            let name = key(prng.below(4000));
            match prng.below(100) {
                0..=54 => {
                    let most = if prng.chance(1, 40) { 50_000 } else { 4000 };
                    let len = usize::try_from(prng.below(most)).expect("length is in range");
                    let byte = prng.next_u64().to_le_bytes()[0];
                    let ttl = prng.below(100_000);
                    let hard = prng.chance(1, 3).then_some(UnixTime(fixture.now.0 + ttl));
                    let result = fixture.put(&name, &vec![byte; len], hard);
                    assert!(
                        fixture.model.is_removal_blocked || result.is_ok(),
                        "{result:?} at {step}"
                    );
                }
                55..=62 => {
                    let _ignored = fixture.update(&name, Decision::Delete);
                }
                63..=69 => {
                    let hard = Some(UnixTime(fixture.now.0 + prng.below(100_000)));
                    let hard = hard.filter(|_| prng.chance(2, 3));
                    let touch = Decision::Touch(Deadlines::until(hard));
                    let is_gone = matches!(
                        fixture.shard.peek(
                            NS,
                            name.as_bytes(),
                            fixture.seed.key(name.as_bytes()),
                            fixture.now
                        ),
                        Lookup::Expired
                    );
                    if !is_gone {
                        let _ignored = fixture.update(&name, touch);
                    }
                }
                70 => fixture.now.0 += prng.below(5_000),
                71 => {
                    fixture.shard.tick(fixture.now, &mut fixture.model, 64);
                }
                72 => {
                    let slot = Slot::of_key(name.as_bytes());
                    fixture.shard.clear(NS, slot, &mut fixture.model);
                }
                73 => fixture.model.is_removal_blocked = prng.chance(1, 10),
                _ => fixture.check_staged_lookup(&name),
            }
            fixture.check(&name);
            assert!(fixture.budget.used() <= fixture.budget.limit(), "usage is within the limit");
            if step % 500 == 0 {
                fixture.shard.check_invariants();
            }
        }
        for n in 0..4000 {
            fixture.check(&key(n));
        }
        fixture.shard.check_invariants();
        let budget = fixture.budget;
        drop(fixture.shard);
        assert_eq!(budget.used(), 0, "all memory is released");
    }
}

#[test]
fn scan_returns_every_entry_of_a_slot_once() {
    let mut fixture = Fixture::new();
    for n in 0..3000 {
        fixture.put(&format!("{{tag}}{n}"), b"value", None).expect("enough memory is available");
    }
    let (mut seen, mut from) = (Vec::new(), Some(0));
    while let Some(at) = from {
        let slot = Slot::of_key(b"tag");
        from = fixture
            .shard
            .scan(NS, slot, at, 1000, fixture.now, |entry| seen.push(entry.key().to_vec()));
    }
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 3000);
    fixture.shard.check_invariants();
}

#[test]
fn ticks_reclaim_expired_entries() {
    let mut fixture = Fixture::new();
    for n in 0..20_000 {
        fixture
            .put(&key(n), &[1; 100], Some(fixture.now.after(core::time::Duration::from_secs(10))))
            .expect("room");
    }
    fixture.now.0 += 10_000;
    while fixture.shard.tick(fixture.now, &mut fixture.model, 64).has_more {}
    assert_eq!(fixture.shard.stats().entries, 0);
    fixture.shard.check_invariants();
}

#[test]
fn one_search_finds_expired_keys_among_many_without_a_ttl() {
    let mut fixture = Fixture::new();
    for n in 0..30_000 {
        let ttl_ms = if n % 600 == 0 { 10_000 } else { 60_000 };
        let deadline = (n % 100 == 0).then_some(UnixTime(fixture.now.0 + ttl_ms));
        fixture.put(&key(n), &[1; 20], deadline).expect("memory is free");
    }
    // The item with the earliest deadline is dead.
    fixture.put(&key(0), &[1; 40], None).expect("memory is free");
    let mut expired_after = |ms| {
        let found = fixture.shard.expired_keys(UnixTime(fixture.now.0 + ms), &fixture.model);
        Vec::from_iter(found.into_iter().map(|it| it.key.into_vec()))
    };
    assert!(expired_after(9_999).is_empty());
    let expected = Vec::from_iter((1..50).map(|n| key(600 * n).into_bytes()));
    assert_eq!(expired_after(10_000), expected);
    assert_eq!(expired_after(10_100), expected, "they have not been removed");
    fixture.shard.check_invariants();
}

/// Returns a shard whose 2,000 entries were written while their slot was a backup.
fn promoted() -> Fixture {
    let (mut fixture, slot) = (Fixture::new(), Slot::of_key(b"tag"));
    fixture.shard.set_role(slot, crate::entry::Role::Backup);
    for n in 0..2000 {
        let deadline = UnixTime(fixture.now.0 + 10_000);
        fixture.put(&format!("{{tag}}{n}"), &[1; 1000], Some(deadline)).expect("memory is free");
    }
    fixture.shard.set_role(slot, crate::entry::Role::Primary);
    fixture
}

#[test]
fn ticks_reclaim_expired_entries_of_a_promoted_slot() {
    let mut fixture = promoted();
    fixture.now.0 += 10_000;
    while fixture.shard.tick(fixture.now, &mut fixture.model, 64).has_more {}
    assert_eq!(fixture.shard.stats().entries, 0);
    fixture.shard.check_invariants();
}

#[test]
fn promoted_entries_count_toward_the_quota() {
    let mut fixture = promoted();
    let Fixture { shard, model, now, .. } = &mut fixture;
    shard.configure(NS, Some(2_000_000), Eviction::Off, *now, model).unwrap();
    while shard.tick(*now, model, 64).has_more {}
    assert_eq!(shard.stats().entries, 2000);
    assert!(fixture.put("new", &[1; 1000], None).is_err());
    fixture.shard.check_invariants();
}

#[test]
fn content_type_text_survives_evacuation_and_touch() {
    let mut fixture = Fixture::new();
    let small = |n: u64| usize::try_from(n).expect("small");
    let text = |n: u64| format!("application/x.{n}{}", "t".repeat(small(n % 230)));
    let deadlines = Deadlines::until(Some(UnixTime(fixture.now.0 + 1_000_000)));
    for n in 0..20_000 {
        let (value, text) = (vec![1; if n % 50 == 0 { 70_000 } else { small(n % 700) }], text(n));
        let put = Put {
            value: Value::Bytes(&value),
            kind: 0,
            deadlines: Deadlines::NEVER,
            client_flags: 0,
            content_type: ContentType::Text(text.as_bytes()),
        };
        fixture.update(&key(n), Decision::Put(put)).expect("eviction frees enough memory");
        // Adding a deadline rewrites the item, because its header has no field for one.
        if n % 3 == 0 {
            fixture
                .update(&key(n), Decision::Touch(deadlines))
                .expect("enough memory is available");
        }
    }
    fixture.shard.check_invariants();
    let mut found = 0;
    for n in 0..20_000 {
        let name = key(n);
        fixture.check(&name);
        let at = fixture.seed.key(name.as_bytes());
        if let Lookup::Hit(entry) = fixture.shard.peek(NS, name.as_bytes(), at, fixture.now) {
            assert_eq!(entry.content_type(), ContentType::Text(text(n).as_bytes()), "{name}");
            found += 1;
        }
    }
    assert!(found > 5000 && found < 20_000, "{found} entries remain, so segments were evacuated");
}

#[test]
fn backup_entries_are_kept_while_primaries_are_evicted() {
    let mut fixture = Fixture::new();
    let slot = Slot::of_key(b"{kept}");
    let kept = Slot::of_key(b"kept");
    assert_eq!(slot, kept);
    fixture.shard.set_role(kept, crate::entry::Role::Backup);
    for n in 0..500 {
        fixture.put(&format!("{{kept}}{n}"), &[1; 1000], None).expect("enough memory is available");
    }
    for n in 0..40_000 {
        fixture.put(&key(n), &[2; 500], None).expect("primary entries are evicted");
    }
    fixture.shard.check_invariants();
    for n in 0..500 {
        let name = format!("{{kept}}{n}");
        fixture.check(&name);
        assert!(
            fixture.model.entries.contains_key(name.as_bytes()),
            "backup entries are not evicted"
        );
    }
    fixture.shard.set_role(kept, crate::entry::Role::Primary);
    for n in 0..60_000 {
        fixture.put(&key(n), &[3; 500], None).expect("primary entries are evicted");
    }
    fixture.shard.check_invariants();
}

#[test]
fn lowered_limit_is_reached_by_ticks() {
    let mut fixture = Fixture::new();
    for n in 0..40_000 {
        fixture.put(&key(n), &[2; 500], None).expect("primary entries are evicted");
    }
    let limit = 6 << 20;
    fixture.budget.set_limit(limit).expect("the limit is within the engine's range");
    for _ in 0..200 {
        fixture.shard.tick(fixture.now, &mut fixture.model, 64);
    }
    assert!(fixture.budget.used() <= limit, "{} bytes are in use", fixture.budget.used());
    fixture.shard.check_invariants();
}

#[test]
fn full_engine_rejects_writes_while_removal_is_blocked() {
    let mut fixture = Fixture::new();
    fixture.model.is_removal_blocked = true;
    let mut refused = 0;
    for n in 0..40_000 {
        match fixture.put(&key(n), &[2; 500], None) {
            Ok(_) => {}
            Err(error) => {
                assert_eq!(error, UpdateError::Full { retry: true });
                refused += 1;
            }
        }
    }
    assert!(refused > 0, "some writes are rejected");
    assert_eq!(fixture.shard.stats().entries, 40_000 - refused);
    fixture.shard.check_invariants();
    fixture.model.is_removal_blocked = false;
    fixture.put("after", b"value", None).expect("eviction works again");
}

#[test]
fn small_writes_succeed_while_large_values_are_in_flight() {
    let mut engine = MultiShard::new(32 << 20);
    assert!(engine.shards.len() >= 8, "the value is much larger than a shard's share");
    for n in 0..100_000 {
        engine.put(&key(n), &[1; 400]).expect("enough memory is available");
    }
    // Use up the whole allowance for incoming values through a single shard.
    let writer = engine.with_eviction(0, |shard, log| {
        shard.begin_large(NS, IncomingValue::streamed(4_100_000), START, log)
    });
    let writer = writer.expect("enough memory is available");
    for n in 0..50_000 {
        engine.put(&key(n), &[2; 400 + 16]).expect("a small write succeeds");
    }
    engine.check();
    let before = engine.budget.used();
    drop(writer);
    assert!(before - engine.budget.used() >= 4_100_000, "dropping the writer releases its charge");
    engine.check();
}

#[test]
fn namespaces_are_bounded() {
    let mut engine = MultiShard::new(32 << 20);
    let at = engine.seed.key(b"key");
    let idx = at.slot.index() % engine.shards.len();
    let mut put = |ns| {
        engine.with_eviction(idx, |shard, log| {
            let put = Put {
                value: Value::Bytes(b"value"),
                kind: 0,
                deadlines: Deadlines::NEVER,
                client_flags: 0,
                content_type: ContentType::NONE,
            };
            shard.update(NamespaceId(ns), b"key", at, START, log, |_| Decision::Put(put))
        })
    };
    for ns in 0..64 {
        put(ns).expect("enough memory is available");
    }
    assert_eq!(put(64), Err(UpdateError::TooManySpaces { max: 64 }));
    put(63).expect("existing namespaces remain writable");
    engine.check();
}

#[test]
fn large_table_is_rebuilt_in_bounded_steps() {
    let mut fixture = Fixture::new();
    let name = |n: u64| format!("{{t}}{n}");
    let mut most = 0;
    for n in 0..110_000 {
        let before = fixture.shard.work().table_entries_moved;
        fixture.put(&name(n), b"v", None).expect("enough memory is available");
        most = most.max(fixture.shard.work().table_entries_moved - before);
    }
    fixture.shard.check_invariants();
    assert!((1..=32 * 1024).contains(&most), "one write moved {most} table entries");
    let slot = Slot::of_key(b"{t}");
    let kept = fixture.shard.slot_stats(NS, slot).entries;
    assert!(kept > 70_000, "{kept} entries");
    // A scan returns each entry once and in order, however the table is split.
    let (mut from, mut seen, mut before) = (Some(0), 0, 0);
    while let Some(at) = from {
        from = fixture.shard.scan(NS, slot, at, 3000, fixture.now, |entry| {
            assert!(entry.fragment() >= before, "entries are in fragment order");
            (before, seen) = (entry.fragment(), seen + 1);
        });
    }
    assert_eq!(seen, kept);
    for n in 0..110_000 {
        fixture.check(&name(n));
        if n % 50 != 0 {
            let _ignored = fixture.update(&name(n), Decision::Delete);
        }
    }
    fixture.shard.check_invariants();
    for n in 0..20_000 {
        fixture.check(&name(n));
        fixture.put(&name(n), b"w", None).expect("enough memory is available");
    }
    fixture.shard.clear(NS, slot, &mut fixture.model);
    while fixture.shard.tick(fixture.now, &mut fixture.model, 1000).has_more {}
    fixture.shard.check_invariants();
    let budget = fixture.budget;
    drop(fixture.shard);
    assert_eq!(budget.used(), 0, "all memory is released");
}

#[test]
fn empty_tables_are_freed() {
    let mut fixture = Fixture::new();
    fixture.put("warm", b"", None).expect("enough memory is available");
    let before = fixture.shard.namespace_stats(NS).table_bytes;
    for round in 0..3 {
        let until = fixture.now.after(core::time::Duration::from_secs(10));
        for n in 0..5000 {
            // Each round writes to a single, different slot.
            fixture
                .put(&format!("{{{round}}}{n}"), b"value", Some(until))
                .expect("enough memory is available");
        }
        fixture.now = until;
        while fixture.shard.tick(fixture.now, &mut fixture.model, 512).has_more {}
        assert_eq!(fixture.shard.stats().entries, 1, "all but one entry have expired");
        assert_eq!(fixture.shard.namespace_stats(NS).table_bytes, before);
    }
    fixture.shard.check_invariants();
}

#[test]
fn persisted_entry_does_not_retain_expired_neighbors() {
    let mut fixture = Fixture::new();
    let until = fixture.now.after(core::time::Duration::from_secs(10));
    for n in 0..100 {
        fixture.put(&key(n), b"value", Some(until)).expect("enough memory is available");
    }
    fixture
        .update(&key(50), Decision::Touch(Deadlines::NEVER))
        .expect("the operation allocates nothing");
    fixture.now = until.after(core::time::Duration::from_secs(1));
    while fixture.shard.tick(fixture.now, &mut fixture.model, 512).has_more {}
    assert_eq!(fixture.shard.stats().entries, 1);
    fixture.check(&key(50));
}

#[test]
fn extended_deadline_does_not_trigger_a_sweep() {
    let mut fixture = Fixture::new();
    for round in 0..20 {
        let until = fixture.now.after(core::time::Duration::from_secs(20));
        for n in 0..100 {
            fixture.put(&key(n), b"value", Some(until)).expect("enough memory is available");
        }
        fixture.now = fixture.now.after(core::time::Duration::from_secs(5));
        let moved = fixture.shard.work().items_moved;
        while fixture.shard.tick(fixture.now, &mut fixture.model, 512).has_more {}
        assert_eq!(fixture.shard.work().items_moved, moved, "nothing expired in round {round}");
    }
    assert_eq!(fixture.shard.stats().entries, 100);
}

#[test]
fn sweep_pass_ends_for_any_segment_count() {
    let mut fixture = Fixture::with_limit(16 << 20);
    let until = fixture.now.after(core::time::Duration::from_secs(3600));
    let mut names = (0..).map(key);
    // One tick examines 256 segments.
    for (segments, ticks) in [(255, 1), (256, 1), (257, 2), (512, 2)] {
        while fixture.shard.segments() < segments {
            let name = names.next().expect("the key iterator is infinite");
            fixture.put(&name, &[1; 1000], Some(until)).expect("enough memory is available");
        }
        fixture.now = fixture.now.after(core::time::Duration::from_millis(100));
        let mut more = || fixture.shard.tick(fixture.now, &mut fixture.model, 512).has_more;
        let taken = (1..=4).find(|_| !more());
        assert_eq!(taken, Some(ticks), "a pass over {segments} segments");
    }
}

#[test]
fn overlapping_staged_lookups_each_count_a_hit() {
    let mut fixture = Fixture::new();
    fixture.put("k", b"v", None).expect("enough memory is available");
    let at = fixture.seed.key(b"k");
    let probes = [(); 3].map(|()| fixture.probe(at));
    for (hits, probe) in (1..).zip(&probes) {
        assert!(matches!(fixture.shard.finish(probe, b"k", fixture.now), Lookup::Hit(_)));
        let Lookup::Hit(entry) = fixture.shard.peek(NS, b"k", at, fixture.now) else {
            panic!("the entry exists")
        };
        assert_eq!(entry.freq(), hits);
    }
}

#[test]
fn dead_space_is_compacted_without_memory_pressure() {
    let mut fixture = Fixture::new();
    for n in 0..10_000 {
        fixture.put(&key(n), &[1; 100], None).expect("enough memory is available");
    }
    let fresh = fixture.budget.used();
    for n in (0..10_000).step_by(2) {
        // The longer value cannot be written in place, so half of every segment becomes dead.
        fixture.put(&key(n), &[2; 104], None).expect("enough memory is available");
    }
    let before = fixture.shard.work().evacuations;
    for tick in 1..=100 {
        let result = fixture.shard.tick(fixture.now, &mut fixture.model, 512);
        assert!(!result.has_more, "compaction is not urgent");
        let evacuations = fixture.shard.work().evacuations - before;
        assert!(evacuations <= 4 * tick, "{evacuations} evacuations in {tick} ticks");
    }
    let after = fixture.budget.used();
    assert!(
        after < fresh + fresh / 4,
        "{after} bytes after compaction, {fresh} before the overwrites"
    );
    fixture.shard.check_invariants();
}

#[test]
fn namespace_without_eviction_is_compacted() {
    let mut fixture = Fixture::new();
    let model = &mut fixture.model;
    fixture
        .shard
        .configure(NS, None, Eviction::Off, fixture.now, model)
        .expect("enough memory is available");
    let mut filled = 0;
    while fixture.put(&key(filled), &[1; 100], None).is_ok() {
        filled += 1;
    }
    for n in (0..filled).step_by(2) {
        fixture.update(&key(n), Decision::Delete).expect("a deletion needs no memory");
    }
    for n in 0..filled / 4 {
        fixture
            .put(&key(filled + n), &[1; 100], None)
            .expect("compaction frees the dead half of memory");
    }
    fixture.shard.check_invariants();
}

#[test]
fn longest_value_fits_the_in_flight_limit() {
    let mut fixture = Fixture::new();
    let len = (8 << 20) / 8;
    let writer = fixture.shard.begin_large(
        NS,
        IncomingValue::streamed(len),
        fixture.now,
        &mut fixture.model,
    );
    drop(writer.expect("no other value is in flight"));
    fixture.budget.set_limit(4 << 20).expect("the limit is enough for one shard");
    let refused = fixture.shard.begin_large(
        NS,
        IncomingValue::streamed(len),
        fixture.now,
        &mut fixture.model,
    );
    assert!(matches!(refused, Err(UpdateError::TooLarge { .. })), "the error is permanent");
}

#[test]
fn value_larger_than_quota_is_rejected_without_eviction() {
    let mut fixture = Fixture::new();
    let quota: u32 = 1 << 20;
    let model = &mut fixture.model;
    fixture
        .shard
        .configure(NS, Some(quota.into()), Eviction::All, fixture.now, model)
        .expect("enough memory is available");
    for n in 0..1000 {
        fixture.put(&key(n), &[1; 100], None).expect("enough memory is available");
    }
    let evicted = fixture.shard.work().evicted;
    let value = vec![2; quota as usize - 100_000];
    let refused = fixture.put("large", &value, None);
    assert!(matches!(refused, Err(UpdateError::TooLarge { .. })), "{refused:?}");
    assert_eq!(fixture.shard.work().evicted, evicted);
}

#[test]
fn directories_are_limited_to_half_of_memory() {
    let fixture = Fixture::new();
    let half = fixture.budget.limit() / 2;
    assert!(fixture.budget.add_directory(half));
    assert!(!fixture.budget.add_directory(1));
    fixture.budget.drop_directory(half);
    assert!(fixture.budget.add_directory(1));
}

#[test]
fn configuring_an_empty_namespace_uses_no_memory() {
    let mut fixture = Fixture::new();
    let used = fixture.budget.used();
    let model = &mut fixture.model;
    for evicts in [false, true, false] {
        fixture
            .shard
            .configure(
                NS,
                None,
                if evicts { Eviction::All } else { Eviction::Off },
                fixture.now,
                model,
            )
            .expect("the operation allocates nothing");
    }
    assert_eq!(fixture.budget.used(), used);
    while fixture.put(&key(fixture.model.version), &[1; 1000], None).is_ok() {}
    assert_eq!(fixture.shard.work().evicted, 0);
    assert!(fixture.model.entries.len() > 1000);
}

#[test]
fn shrunk_len_is_a_lower_bound_on_the_shrink_plan() {
    let mut table = crate::table::Table::default();
    let location = crate::table::Location::new(1, 0);
    for fragment in 0..1000 {
        while !table.has_capacity(fragment << 16) {
            let plan = table.plan_growth(fragment << 16);
            table.rebuild(plan);
        }
        assert!(table.insert(crate::table::TableEntry::new(fragment << 16, 0, location)));
    }
    let mut plans = 0;
    for fragment in 0..1000 {
        let (idx, _) = table.find(fragment << 16, |_| true).expect("the entry exists");
        table.remove(idx);
        let (lower_bound, plan) =
            (table.shrunk_len(fragment << 16), table.plan_shrinking(fragment << 16));
        assert_eq!(lower_bound.is_some(), plan.is_some());
        if let (Some(lower_bound), Some(plan)) = (lower_bound, plan) {
            assert!(lower_bound <= plan.positions() && 8 * lower_bound as u64 <= plan.charge());
            plans += 1;
        }
    }
    assert!(plans > 100, "the table never shrinks in this test");
}

#[test]
fn new_namespace_is_rejected_at_the_directory_limit() {
    let mut fixture = Fixture::new();
    let mut made = 0;
    for n in 0..64 {
        let ns = NamespaceId(n);
        let at = fixture.seed.key(b"k");
        let put = plain(b"v", None);
        let model = &mut Model::default();
        match fixture.shard.update(ns, b"k", at, fixture.now, model, |_| Decision::Put(put)) {
            Ok(_) => made += 1,
            Err(error) => assert_eq!(error, UpdateError::Full { retry: false }),
        }
    }
    assert_eq!(made, 7, "half of 8 MiB fits 7 directories of 512 KiB plus metadata");
    assert_eq!(fixture.shard.work().evicted, 0);
}

#[test]
fn removal_in_scan_order_does_not_crowd_the_remaining_entries() {
    remove_in_order(|idx| idx);
    remove_in_order(|idx| 19_999 - idx);
    remove_in_order(|idx| idx / 500 * 500 + idx * 7 % 500);
}

fn remove_in_order(order: fn(u32) -> u32) {
    const COUNT: u32 = 20_000;
    let fragments = (0..COUNT).map(|idx| order(idx) * ((1 << crate::hash::FRAGMENT_BITS) / COUNT));
    let mut table = crate::table::Table::default();
    table.rebuild(table.plan_reserve(0, COUNT.into()).expect("the table is empty"));
    let location = crate::table::Location::new(1, 0);
    for fragment in fragments.clone() {
        assert!(table.insert(crate::table::TableEntry::new(fragment, 0, location)));
    }
    for fragment in fragments {
        let (idx, _) = table.find(fragment, |_| true).expect("the entry exists");
        table.remove(idx);
        table.plan_shrinking(fragment).into_iter().for_each(|plan| _ = table.rebuild(plan));
        // The remaining entries are as close together as at first, so they need as many positions.
        assert!(table.len() < 1000 || table.charge() >= 8 * u64::from(COUNT), "{}", table.len());
    }
    assert!(table.charge() < 1000, "the table shrinks in the end");
}

impl PatchLog for Model {
    fn append_patch(
        &mut self,
        at: Target<'_>,
        put: Change<'_>,
        _: Version,
        _: Patch<'_>,
    ) -> Version {
        self.append(at.ns, at.key_hash.slot, put)
    }
}

/// The first two spared values take the spare buffers, and their short segments return none.
#[test]
fn spared_value_that_cannot_be_copied_does_not_shield_the_entries_behind_it() {
    let (mut fixture, value) = (Fixture::new(), vec![1; 100_000]);
    let deadlines =
        [Some(100_000), Some(100_000_000), None].map(|ms| ms.map(|it| UnixTime(START.0 + it)));
    for (number, deadline) in (0..).zip(deadlines) {
        let name = key(number);
        fixture.put(&name, &value, deadline).unwrap();
        let key_hash = fixture.seed.key(name.as_bytes());
        let target = Target { ns: NS, key: name.as_bytes(), key_hash, now: START };
        let patch = Patch { growth: 0, spans: &[(0, b"x")] };
        assert_eq!(fixture.shard.patch(target, patch, &mut fixture.model), Ok(true));
    }
    (3..13).for_each(|number| _ = fixture.put(&key(number), &value, None).unwrap());
    fixture.shard.update_charge(0, 2 * fixture.budget.limit());
    for _ in 0..100 {
        fixture.shard.evict_one(START, &mut fixture.model);
    }
    assert!(fixture.shard.stats().entries <= 3, "{}", fixture.shard.stats().entries);
}
