//! Tests of the replication of patches, and of the versions that readers keep.

use ringhold_cluster::replication::message::Body;
use ringhold_store::large::Patch;

use super::collections::NOW;
use super::*;
use crate::shard::effect::{PatchEffect, encode_spans};

fn store(shard: &mut ShardState, key: Key<'_>, value: &[u8]) {
    shard.update(key, NOW, |_| put(value, Deadlines::NEVER, ContentType::NONE)).unwrap();
}

fn patch_effect(previous: Version, patch: Patch<'_>) -> Vec<u8> {
    let (namespace, version) = (NamespaceId(0), Version(previous.0 + 1));
    let (mut writer, spans) = (Writer::new(NOW.unix()), &encode_spans(patch.spans));
    writer.patch(&PatchEffect {
        namespace,
        key: b"k",
        version,
        previous,
        growth: patch.growth,
        spans,
    });
    writer.finish().to_vec()
}

#[test]
fn patch_replicates_without_the_value() {
    let ((mut primary, mut backup, member), key) = (pair(), key(0, b"k"));
    for (len, growth) in [(500, 0), (100_000, 0), (100_000, 200_000)] {
        store(&mut primary, key, &vec![1; len]);
        primary.flush(NOW);
        exchange(NOW, &mut primary, &mut backup, member);
        let patch = Patch { growth, spans: &[(3, b"ab"), (len + growth - 1, b"c")] };
        assert_eq!(primary.patch(key, patch, NOW), Ok(true));
        primary.flush(NOW);
        let sent = &primary.outbox().unwrap().messages.last().unwrap().1.body;
        assert!(
            matches!(sent, Body::Replicate { operations, .. } if operations[0].effect.len() < 64)
        );
        exchange(NOW, &mut primary, &mut backup, member);
        let replicated = value_of(backup.peek(key, NOW));
        assert!(replicated == value_of(primary.peek(key, NOW)));
        assert!(replicated.unwrap().0 == patch.applied_to(&vec![1; len]));
        backup.check_invariants();
    }
}

#[test]
fn superseded_put_takes_its_patches_with_it() {
    let ((mut primary, mut backup, member), key) = (pair(), key(0, b"k"));
    primary.begin_batch(key.at.slot);
    for byte in 0..20 {
        store(&mut primary, key, &vec![byte; 20_000]);
        primary.patch(key, Patch { growth: 1, spans: &[(5, b"x")] }, NOW).unwrap();
    }
    assert!(primary.batch_len(key.at.slot) < 100_000);
    primary.end_batches();
    primary.flush(NOW);
    exchange(NOW, &mut primary, &mut backup, member);
    assert!(value_of(backup.peek(key, NOW)) == value_of(primary.peek(key, NOW)));
}

#[test]
fn backup_applies_only_a_patch_that_fits_its_version() {
    let (mut backup, key) = (shard().0, key(0, b"k"));
    let (slot, patch) = (key.at.slot, Patch { growth: 2, spans: &[(2, b"c")] });
    let early = patch_effect(Version(1), patch);
    assert_eq!(apply(&mut backup, slot, &early), Err(ApplyError::Malformed));
    // A transfer has yet to reach the key.
    backup.with_replication(NOW, |_, store, _| store.apply_part(slot, &early, u64::MAX).unwrap());
    assert_eq!(value_of(backup.peek(key, NOW)), None);
    store(&mut backup, key, b"a");
    let version = value_of(backup.peek(key, NOW)).unwrap().1;
    for (growth, is_applied) in [(1, false), (2, true), (2, false)] {
        let effect = patch_effect(version, Patch { growth, ..patch });
        assert_eq!(apply(&mut backup, slot, &effect).is_ok(), is_applied);
    }
    let expected = (b"a\0c".to_vec(), Version(version.0 + 1), Deadlines::NEVER);
    assert_eq!(value_of(backup.peek(key, NOW)), Some(expected));
}

#[test]
fn readers_keep_their_version_and_only_copied_pages_are_charged() {
    let config = EngineConfig { limit: 16 << 20, cores: 1, value_len_max: None };
    let geometry = Geometry { shards: 1, ..Geometry::new(&config).unwrap() };
    let (budget, key, mut prng) = (Budget::new(&geometry), key(0, b"k"), Prng::new(1));
    let mut shard = ShardState::new(0, &geometry, HashSeed::new(SEED), &budget);
    let mut below = |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap();
    let (mut model, mut readers) = (vec![1; 500_000], Vec::new());
    store(&mut shard, key, &model);
    for byte in 0..100 {
        let Lookup::Hit(entry) = shard.peek(key, NOW) else { panic!("the entry exists") };
        if let (ValueRef::Large(large), 0) = (entry.value().unwrap().get(), below(2)) {
            readers.push((Arc::clone(large), model.clone()));
        }
        let (bytes, growth, before) =
            (vec![byte; below(30_000)], below(2) * below(9000), budget.used());
        let patch = Patch { growth, spans: &[(below(model.len() - bytes.len()), &bytes)] };
        assert_eq!(shard.patch(key, patch, NOW), Ok(true));
        assert!(budget.used() - before < 220_000);
        model = patch.applied_to(&model);
        if readers.len() == 4 {
            let (large, expected) = readers.swap_remove(below(4));
            assert!(large.chunks().collect::<Vec<_>>().concat() == expected);
        }
    }
    assert!(value_of(shard.peek(key, NOW)).unwrap().0 == model);
    shard.check_invariants();
    shard.update(key, NOW, |_| Decision::Delete).unwrap();
    assert!(budget.used() > budget.shard_bytes(0) + 500_000);
    drop(readers);
    assert_eq!(budget.used(), budget.shard_bytes(0));
}
