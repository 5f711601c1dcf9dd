//! A slot that is filled in the order of a scan.

use alloc::format;
use alloc::vec::Vec;

use super::{Bench, NS};

#[test]
fn a_reserved_table_is_not_built_again_while_it_is_filled() {
    for count in [3, 120, 6000, 70_000] {
        let mut bench = Bench::of(64 << 20);
        bench.put("other", b"v", None).expect("there is room");
        let mut keys: Vec<_> = (0..count).map(|number| format!("{{a}}{number}")).collect();
        keys.sort_by_key(|key| bench.seed.key(key.as_bytes()).fragment());
        for part in keys.chunks(30) {
            bench.shard.reserve(NS, bench.seed.key(part[0].as_bytes()), count);
            part.iter().for_each(|key| assert!(bench.put(key, b"v", None).is_ok()));
        }
        // Once at most, for a part that has more than its share.
        let moved = bench.shard.work().words_moved;
        assert!(moved <= count, "{moved} words of {count} were moved");
        let stats = bench.shard.slot_stats(NS, bench.seed.key(b"a").slot);
        assert!(stats.table_bytes <= 12 * count + 16, "{} bytes for {count}", stats.table_bytes);
        keys.iter().for_each(|key| bench.check(key));
        bench.shard.check_invariants();
    }
}

#[test]
fn a_reserve_beyond_reason_takes_one_part_and_goes_with_its_slot() {
    let mut bench = Bench::new();
    bench.put("other", b"v", None).expect("there is room");
    let (at, before) = (bench.seed.key(b"a"), bench.budget.used());
    bench.shard.reserve(NS, at, u64::MAX);
    assert!((1..300 << 10).contains(&(bench.budget.used() - before)));
    bench.shard.check_invariants();
    bench.shard.clear(NS, at.slot, &mut bench.twin);
    assert_eq!(bench.budget.used(), before);
    bench.shard.check_invariants();
}
