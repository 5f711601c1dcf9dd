//! Tests of the replication and transfer of collections.

use ringhold_cluster::replication::message::Body;
use ringhold_store::collection::{Built, Collection, DeltaWriter, Element, Kind};

use super::*;
use crate::shard::collections::NewCollection;
use crate::shard::effect::{Base, CollectionEffect};

const KINDS: [Kind; 5] = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream];
pub(super) const NOW: Now =
    Now { instant: Instant(2_000_000_000), unix_micros: START.unix_micros + 2_000_000 };

fn create(shard: &mut ShardState, key: Key<'_>, kind: Kind, count: u32) {
    let mut contents = DeltaWriter::new(kind);
    for number in 0..count {
        contents.put(Element {
            score: number.into(),
            ..Element::named(&u64::from(number).to_le_bytes())
        });
    }
    let trees = Collection::of(contents.delta(), &HashSeed::new(SEED));
    let mut new = NewCollection::new(kind, Built::Trees(trees));
    let put = new.put(Deadlines::NEVER);
    shard.update(key, NOW, |_| Decision::Put(put)).unwrap();
}

fn random_edit(kind: Kind, prng: &mut Prng) -> DeltaWriter {
    let mut delta = DeltaWriter::new(kind);
    let [one, other] = [(); 2].map(|()| usize::try_from(prng.below(4000)).unwrap());
    if kind == Kind::List {
        delta.insert(one, b"new");
        delta.remove_range(other..other + 2);
    } else {
        delta.put(Element { value: b"v", ..Element::named(&(one * 3).to_le_bytes()) });
        delta.remove(&other.to_le_bytes());
    }
    delta
}

fn state_of(shard: &ShardState, key: Key<'_>) -> Option<(Version, Vec<u8>)> {
    let Lookup::Hit(entry) = shard.peek(key, NOW) else { return None };
    Some((entry.version(), entry.collection(UnixTime(0))?.contents().delta().bytes().to_vec()))
}

fn edit_effect(key: Key<'_>, previous: Version, version: Version, delta: &DeltaWriter) -> Vec<u8> {
    let (namespace, key, base) = (key.namespace, key.bytes, Base::Version(previous));
    let mut writer = Writer::new(NOW.unix());
    writer.collection(&CollectionEffect { namespace, key, version, base, delta: delta.delta() });
    writer.finish().to_vec()
}

#[test]
fn edit_replicates_as_a_short_delta() {
    let ((mut primary, mut backup, member), prng) = (pair(), &mut Prng::new(1));
    for kind in KINDS {
        create(&mut primary, key(0, b"k"), kind, 5000);
        primary.flush(NOW);
        exchange(NOW, &mut primary, &mut backup, member);
        primary.edit_collection(key(0, b"k"), random_edit(kind, prng).delta(), NOW).unwrap();
        primary.flush(NOW);
        let sent = &primary.outbox().unwrap().messages.last().unwrap().1.body;
        assert!(
            matches!(sent, Body::Replicate { operations, .. } if operations[0].effect.len() < 64)
        );
        exchange(NOW, &mut primary, &mut backup, member);
        assert!(state_of(&backup, key(0, b"k")) == Some(state_of(&primary, key(0, b"k")).unwrap()));
        backup.check_invariants();
    }
}

#[test]
fn collections_are_transferred_in_chunks_while_they_are_edited() {
    let (mut source, mut target, prng) = (shard().0, shard().0, &mut Prng::new(2));
    let keys =
        [key(0, b"{t}h"), key(0, b"{t}s"), key(3, b"{t}z"), key(3, b"{t}l"), key(3, b"{t}x")];
    let (slot, mut cursor) = (keys[0].at.slot, Some(0));
    keys.iter().zip(KINDS).for_each(|(key, kind)| create(&mut source, *key, kind, 5000));
    while cursor.is_some() {
        let mut parts = Vec::new();
        for (key, kind) in keys.into_iter().zip(KINDS) {
            let (previous, delta) = (state_of(&source, key).unwrap().0, random_edit(kind, prng));
            source.edit_collection(key, delta.delta(), NOW).unwrap();
            parts.push(edit_effect(key, previous, state_of(&source, key).unwrap().0, &delta));
        }
        source.with_replication(NOW, |_, store, _| {
            cursor = store.scan(slot, from_cursor(cursor), &mut |part| parts.push(part.to_vec()));
        });
        for part in parts {
            assert!(part.len() < 2 * PART_LEN);
            target.with_replication(NOW, |_, store, _| {
                store.apply_part(slot, &part, u64::MAX).unwrap();
            });
        }
    }
    assert!(keys.iter().all(|key| state_of(&source, *key) == state_of(&target, *key)));
    [source, target].iter().for_each(ShardState::check_invariants);
}

/// Delivers numbered deltas in a random order with repeats. Only the next one may be applied.
fn deliver_out_of_order(seed: u64) {
    let (mut backup, key, prng) = (shard().0, key(0, b"k"), &mut Prng::new(seed));
    let delta = random_edit(Kind::List, prng);
    let effect = |previous| edit_effect(key, Version(previous), Version(previous + 1), &delta);
    assert_eq!(apply(&mut backup, key.at.slot, &effect(1)), Err(ApplyError::Malformed));
    create(&mut backup, key, Kind::List, 100);
    for _ in 0..20 {
        let (current, offset) = (state_of(&backup, key).unwrap().0.0, prng.below(3));
        assert_eq!(
            apply(&mut backup, key.at.slot, &effect(current + offset - 1)).is_ok(),
            offset == 1
        );
    }
}

#[test]
fn repeated_or_skipped_delta_is_rejected() {
    deliver_out_of_order(0);
}

#[test]
fn only_the_primary_removes_expired_fields() {
    let ((mut primary, mut backup, member), key) = (pair(), key(0, b"k"));
    create(&mut primary, key, Kind::Hash, 0);
    let mut field = DeltaWriter::new(Kind::Hash);
    field.put(Element { deadline: Some(UnixTime(NOW.unix().0 + 1)), ..Element::named(b"f") });
    primary.edit_collection(key, field.delta(), NOW).unwrap();
    let now = later(Duration::from_millis(2001));
    for is_removed in [false, true] {
        primary.flush(now);
        exchange(now, &mut primary, &mut backup, member);
        backup.tick(now, 100);
        assert_eq!(state_of(&backup, key).is_none(), is_removed);
        primary.tick(now, 100);
    }
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_for_deltas_is_needed() {
    use ringhold_cluster::testing::mutants::{fails_within, fails_without};

    fails_within(10, Rule::DeltaVersion, deliver_out_of_order);
    fails_without(
        Rule::DeltaInTransfer,
        collections_are_transferred_in_chunks_while_they_are_edited,
    );
}

#[test]
fn operation_of_many_small_deltas_fits_on_the_backup() {
    let ((mut primary, mut backup, member), key, prng) = (pair(), key(0, b"k"), &mut Prng::new(1));
    primary.begin_batch(key.at.slot);
    create(&mut primary, key, Kind::SortedSet, 1000);
    for _ in 0..10_000 {
        primary.edit_collection(key, random_edit(Kind::SortedSet, prng).delta(), NOW).unwrap();
    }
    primary.end_batches();
    primary.flush(NOW);
    exchange(NOW, &mut primary, &mut backup, member);
    assert!(state_of(&backup, key) == Some(state_of(&primary, key).unwrap()));
}

fn put_packed(shard: &mut ShardState, key: Key<'_>, kind: Kind, number: u64) {
    let (mut delta, name) = (DeltaWriter::new(kind), format!("1{number:08}"));
    delta.put(Element { value: b"77", score: 0.5, ..Element::named(name.as_bytes()) });
    let old = match shard.peek(key, NOW) {
        Lookup::Hit(entry) => entry.collection(UnixTime(0)).unwrap(),
        Lookup::Miss | Lookup::Expired => ringhold_store::collection::View::empty(kind),
    };
    let mut new = NewCollection::new(kind, old.with_delta(delta.delta(), &HashSeed::new(SEED)).0);
    shard.store_edited(key, Decision::Put(new.put(Deadlines::NEVER)), delta.delta(), NOW).unwrap();
}

#[test]
fn packed_edit_replicates_as_a_delta() {
    let (mut primary, mut backup, member) = pair();
    // A long key moves the value out of the log.
    for name in KINDS.into_iter().flat_map(|kind| [1, 9000].map(|len| vec![kind as u8; len])) {
        let (key, kind) = (key(0, &name), Kind::of(name[0]).unwrap());
        for number in 0..40 {
            put_packed(&mut primary, key, kind, number * 7 % 30);
            primary.flush(NOW);
            let sent = &primary.outbox().unwrap().messages.last().unwrap().1.body;
            let Body::Replicate { operations, .. } = sent else { panic!("{sent:?}") };
            let is_short = operations[0].effect.len() < name.len() + 64;
            assert!(number < 10 || is_short);
            exchange(NOW, &mut primary, &mut backup, member);
            assert!(state_of(&backup, key) == Some(state_of(&primary, key).unwrap()));
        }
    }
    backup.check_invariants();
}

#[test]
fn packed_deltas_are_dropped_with_their_superseded_put() {
    let ((mut primary, mut backup, member), key) = (pair(), key(0, b"k"));
    primary.begin_batch(key.at.slot);
    for number in 0..6000 {
        if number % 20 == 0 {
            primary.update(key, NOW, |_| Decision::Delete).unwrap();
        }
        put_packed(&mut primary, key, Kind::Hash, number);
    }
    primary.end_batches();
    primary.flush(NOW);
    exchange(NOW, &mut primary, &mut backup, member);
    assert!(state_of(&backup, key) == Some(state_of(&primary, key).unwrap()));
}
