//! Tests of syncing a slot in scan order and of reclaiming a slot that has moved away.

use alloc::format;
use alloc::vec::Vec;

use super::{Bench, NS, plain};
use crate::entry::Role;

#[test]
fn a_reserved_table_is_not_built_again_while_it_is_filled() {
    for count in [3, 120, 6000, 70_000] {
        let mut bench = Bench::of(64 << 20);
        bench.put("other", b"v", None).expect("enough memory is available");
        let mut keys: Vec<_> = (0..count).map(|number| format!("{{a}}{number}")).collect();
        keys.sort_by_key(|key| bench.seed.key(key.as_bytes()).fragment());
        for part in keys.chunks(30) {
            bench.shard.reserve(NS, bench.seed.key(part[0].as_bytes()), count);
            part.iter().for_each(|key| assert!(bench.put(key, b"v", None).is_ok()));
        }
        // An entry moves at most once, if its part receives more than its expected share.
        let moved = bench.shard.work().words_moved;
        assert!(moved <= count, "{moved} of {count} table entries were moved");
        let stats = bench.shard.slot_stats(NS, bench.seed.key(b"a").slot);
        assert!(
            stats.table_bytes <= 12 * count + 16,
            "{} table bytes for {count} entries",
            stats.table_bytes
        );
        keys.iter().for_each(|key| bench.check(key));
        bench.shard.check_invariants();
    }
}

#[test]
fn a_reserve_beyond_reason_takes_one_part_and_goes_with_its_slot() {
    let mut bench = Bench::new();
    bench.put("other", b"v", None).expect("enough memory is available");
    let (at, before) = (bench.seed.key(b"a"), bench.budget.used());
    bench.shard.reserve(NS, at, u64::MAX);
    assert!((1..300 << 10).contains(&(bench.budget.used() - before)));
    bench.shard.check_invariants();
    bench.shard.clear(NS, at.slot, &mut bench.twin);
    assert_eq!(bench.budget.used(), before);
    bench.shard.check_invariants();
}

#[test]
fn what_was_cleared_can_wait_unless_the_engine_or_the_namespace_is_nearly_full() {
    for (count, quota, is_needed) in
        [(9000, None, false), (9000, Some(3 << 19), true), (55_000, None, true)]
    {
        let mut bench = Bench::new();
        bench
            .shard
            .configure(NS, quota, true, bench.now, &mut bench.twin)
            .expect("enough memory is available");
        for number in 0..count {
            bench
                .put(&format!("{{a}}{number}"), &[0; 100], None)
                .expect("enough memory is available");
        }
        bench.shard.clear(NS, bench.seed.key(b"a").slot, &mut bench.twin);
        let tick = bench.shard.tick(bench.now, &mut bench.twin, 64);
        assert!(tick.more && tick.handled >= 64);
        assert_eq!(tick.is_urgent, is_needed, "{count} entries, quota {quota:?}");
        assert_eq!(tick.unneeded, if is_needed { 0 } else { tick.handled });
        bench.shard.check_invariants();
    }
}

#[test]
fn most_new_entries_of_a_copy_are_added_the_short_way_and_no_others() {
    let mut bench = Bench::new();
    let add = |bench: &mut Bench, key: &str| {
        let put = plain(b"v", None);
        let entry = (NS, key.as_bytes(), bench.seed.key(key.as_bytes()));
        let is_added = bench.shard.add_copy(entry, &put, bench.now, &mut bench.twin).is_some();
        assert!(is_added || bench.put(key, b"v", None).is_ok());
        bench.check(key);
        is_added
    };
    bench.shard.set_role(bench.seed.key(b"a").slot, Role::Backup);
    let keys: Vec<_> = (0..5000).map(|number| format!("{{a}}{number}")).collect();
    let added = keys.iter().filter(|key| add(&mut bench, key)).count();
    assert!(
        (4900..5000).contains(&added),
        "{added} took the fast path: the rest should open a segment or grow the table"
    );
    assert!(!keys.iter().any(|key| add(&mut bench, key)), "existing keys take the slow path");
    assert!(
        !(0..9).any(|number| add(&mut bench, &format!("{{b}}{number}"))),
        "primary slots take the slow path"
    );
    bench.shard.check_invariants();
}
