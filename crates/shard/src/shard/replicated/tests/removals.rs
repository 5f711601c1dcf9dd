//! Tests of the record of removals on primaries and backups.

use super::*;
use crate::diagnostics::{Cause, Finding};

fn write(shard: &mut ShardState, name: &[u8], hard: Option<UnixTime>) {
    let decision = put(&[0; 2000], Deadlines::until(hard), ContentType::NONE);
    shard.update(key(0, name), START, |_| decision).unwrap();
}

fn delete(shard: &mut ShardState, name: &[u8]) {
    shard.update(key(0, name), START, |_| Decision::Delete).unwrap();
}

fn cause_of(shard: &ShardState, key: Key<'_>) -> Option<Cause> {
    let Finding::Missing { removal, .. } = shard.explain(key, START) else { return None };
    removal.map(|removal| removal.cause)
}

#[test]
fn backup_tells_the_causes_apart_until_it_is_synced_again() {
    let (name, deadline) = (&b"k"[..], START.unix().after(Duration::from_secs(1)));
    let (slot, deadlines) = (Slot::of_key(name), Deadlines::until(Some(deadline)));
    for (removal, clock, expected) in [
        (Change::Delete { key: name }, START.unix(), Cause::Deleted),
        (Change::Evict { key: name }, START.unix(), Cause::Evicted),
        (Change::Expire { key: name }, deadline, Cause::Expired),
        (Change::Clear, START.unix(), Cause::Cleared),
    ] {
        let (backup, types) = shard();
        let mut backup = backup.with_diagnostics();
        backup.with_replication(START, |_, store, _| store.set_role(slot, StoreRole::Backup));
        let (value, content_type) = (ChangeValue::Bytes(b"v"), ContentType::NONE);
        let put =
            Change::Put { key: name, value, kind: 0, deadlines, client_flags: 0, content_type };
        for (change, clock) in [(put, START.unix()), (removal, clock)] {
            let mut writer = Writer::new(clock);
            writer.change(NamespaceId(0), &change, Version(1), &types);
            apply(&mut backup, slot, &writer.finish()).unwrap();
        }
        assert_eq!(cause_of(&backup, key(0, name)), Some(expected));
        assert_eq!(cause_of(&backup, key(1, name)), None);
        backup.with_replication(later(Duration::from_secs(2)), |_, store, _| store.clear(slot));
        let finding = backup.explain(key(0, name), later(Duration::from_secs(5)));
        assert_eq!(finding, Finding::Missing { removal: None, window_ms: Some(3000) });
        backup.check_invariants();
    }
}

#[test]
fn every_evicted_key_is_reported_as_evicted() {
    let mut shard = bare_shard().with_diagnostics();
    let names = (0..4000u32).map(u32::to_le_bytes);
    names.clone().for_each(|name| write(&mut shard, &name, None));
    let evicted = names.filter(|name| cause_of(&shard, key(0, name)) == Some(Cause::Evicted));
    assert!(shard.removed().evicted > 0);
    assert_eq!(evicted.count() as u64, shard.removed().evicted);
    shard.check_invariants();
}

#[test]
fn forgotten_removal_is_not_blamed_on_an_earlier_clear() {
    let mut shard = bare_shard().with_diagnostics();
    shard.clear(NamespaceId(0), Slot::of_key(b"k"), START);
    write(&mut shard, b"k", None);
    delete(&mut shard, b"k");
    for _ in 0..1024 {
        assert_eq!(cause_of(&shard, key(0, b"k")), Some(Cause::Deleted));
        write(&mut shard, b"other", None);
        delete(&mut shard, b"other");
    }
    let expected = Finding::Missing { removal: None, window_ms: Some(0) };
    assert_eq!(shard.explain(key(0, b"k"), START), expected);
    shard.check_invariants();
}

#[test]
fn key_is_expired_from_its_deadline_on() {
    let (mut shard, deadline) = (bare_shard().with_diagnostics(), later(Duration::from_secs(1)));
    write(&mut shard, b"k", Some(deadline.unix()));
    assert_eq!(shard.explain(key(0, b"k"), START), Finding::Present { ttl_ms: Some(1000) });
    assert_eq!(shard.explain(key(0, b"k"), deadline), Finding::PastDeadline { age_ms: 0 });
    shard.remove_if_expired(key(0, b"k"), deadline);
    assert_eq!(cause_of(&shard, key(0, b"k")), Some(Cause::Expired));
    shard.check_invariants();
}
