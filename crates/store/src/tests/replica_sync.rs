//! Tests of syncing a slot in scan order and of reclaiming a slot that has moved away.

use alloc::format;
use alloc::vec::Vec;

use super::{Fixture, NS, plain};
use crate::entry::Eviction;
use crate::entry::Role;
use crate::shard::Target;

#[test]
fn presized_table_is_not_rebuilt_during_sync() {
    for count in [3, 120, 6000, 70_000] {
        let mut fixture = Fixture::with_limit(64 << 20);
        fixture.put("other", b"v", None).expect("enough memory is available");
        let mut keys: Vec<_> = (0..count).map(|number| format!("{{a}}{number}")).collect();
        keys.sort_by_key(|key| fixture.seed.key(key.as_bytes()).fragment());
        for part in keys.chunks(30) {
            fixture.shard.reserve(NS, fixture.seed.key(part[0].as_bytes()), count);
            part.iter().for_each(|key| assert!(fixture.put(key, b"v", None).is_ok()));
        }
        // An entry moves at most once, if its part receives more than its expected share.
        let moved = fixture.shard.work().table_entries_moved;
        assert!(moved <= count, "{moved} of {count} table entries were moved");
        let stats = fixture.shard.slot_stats(NS, fixture.seed.key(b"a").slot);
        assert!(
            stats.table_bytes <= 12 * count + 16,
            "{} table bytes for {count} entries",
            stats.table_bytes
        );
        keys.iter().for_each(|key| fixture.check(key));
        fixture.shard.check_invariants();
    }
}

#[test]
fn excessive_presize_allocates_one_part_and_is_freed_by_clear() {
    let mut fixture = Fixture::new();
    fixture.put("other", b"v", None).expect("enough memory is available");
    let (at, before) = (fixture.seed.key(b"a"), fixture.budget.used());
    fixture.shard.reserve(NS, at, u64::MAX);
    assert!((1..300 << 10).contains(&(fixture.budget.used() - before)));
    fixture.shard.check_invariants();
    fixture.shard.clear(NS, at.slot, &mut fixture.model);
    assert_eq!(fixture.budget.used(), before);
    fixture.shard.check_invariants();
}

#[test]
fn reclaiming_a_cleared_slot_is_urgent_only_when_nearly_full() {
    for (count, quota, is_needed) in
        [(9000, None, false), (9000, Some(3 << 19), true), (55_000, None, true)]
    {
        let mut fixture = Fixture::new();
        fixture
            .shard
            .configure(NS, quota, Eviction::All, fixture.now, &mut fixture.model)
            .expect("enough memory is available");
        for number in 0..count {
            fixture
                .put(&format!("{{a}}{number}"), &[0; 100], None)
                .expect("enough memory is available");
        }
        fixture.shard.clear(NS, fixture.seed.key(b"a").slot, &mut fixture.model);
        let tick = fixture.shard.tick(fixture.now, &mut fixture.model, 64);
        assert!(tick.has_more && tick.handled >= 64);
        assert_eq!(tick.is_urgent, is_needed, "{count} entries, quota {quota:?}");
        assert_eq!(tick.deferrable, if is_needed { 0 } else { tick.handled });
        fixture.shard.check_invariants();
    }
}

#[test]
fn only_new_backup_entries_take_the_insert_fast_path() {
    let mut fixture = Fixture::new();
    let add = |fixture: &mut Fixture, key: &str| {
        let put = plain(b"v", None);
        let key_hash = fixture.seed.key(key.as_bytes());
        let target = Target { ns: NS, key: key.as_bytes(), key_hash, now: fixture.now };
        let is_added =
            fixture.shard.insert_backup_entry(target, &put, &mut fixture.model).is_some();
        assert!(is_added || fixture.put(key, b"v", None).is_ok());
        fixture.check(key);
        is_added
    };
    fixture.shard.set_role(fixture.seed.key(b"a").slot, Role::Backup);
    let keys: Vec<_> = (0..5000).map(|number| format!("{{a}}{number}")).collect();
    let added = keys.iter().filter(|key| add(&mut fixture, key)).count();
    assert!(
        (4900..5000).contains(&added),
        "{added} took the fast path: the rest should open a segment or grow the table"
    );
    assert!(!keys.iter().any(|key| add(&mut fixture, key)), "existing keys take the slow path");
    assert!(
        !(0..9).any(|number| add(&mut fixture, &format!("{{b}}{number}"))),
        "primary slots take the slow path"
    );
    fixture.shard.check_invariants();
}
