//! Compares what the rounds out of a home visit with the keys that they move.

use std::collections::BTreeSet;

use ringhold_cluster::map::colocation::{ColocationChange, Preferences, Rule};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::{FIRST_MEMBER, Map};
use ringhold_store::entry::{Decision, Put, Value};
use ringhold_store::hash::KeyHash;
use ringhold_types::entry::{ContentType, Deadlines};
use ringhold_types::id::MapIdx;

use super::*;
use crate::shard::Key;
use crate::shard::testing::{START, bare_shard, with_newcomer};

const NAMESPACE: NamespaceId = NamespaceId::DEFAULT;

/// A home that keeps the prefix `a`, and from which `b` leaves.
struct Home {
    shard: ShardState,
    map: Map,
    keys: BTreeSet<Vec<u8>>,
}

impl Home {
    fn new() -> Self {
        let mut home = Self { shard: bare_shard(), map: with_newcomer().0, keys: BTreeSet::new() };
        home.pin(&[b"a", b"b"]);
        home.run_round(SLOTS);
        home.pin(&[b"a"]);
        home
    }

    fn change(&mut self, change: ColocationChange) {
        let command = Command::Colocate { namespace: NAMESPACE, change };
        self.map.apply(MapIdx(self.map.idx.0 + 1), 1, &[command]);
    }

    fn pin(&mut self, prefixes: &[&[u8]]) {
        let pinned = prefixes.iter().map(|prefix| Rule::starting_with(prefix)).collect();
        let preferences = Box::new(Preferences { pinned, ..Preferences::default() });
        self.change(ColocationChange::Configure { preferences });
    }

    /// Takes the map through a round, and returns that.
    fn run_round(&mut self, slot_count: u16) -> Round {
        self.change(ColocationChange::Begin { as_of: self.map.idx, slot_count });
        let first = self.map.colocations().round.clone().unwrap();
        while let Some(Round { phase_id, unswept: slots, .. }) =
            self.map.colocations().round.clone()
        {
            self.change(ColocationChange::Vote { by: FIRST_MEMBER, phase_id, version: 0 });
            self.change(ColocationChange::Swept { phase_id, slots });
        }
        first
    }

    fn write(&mut self, bytes: &[u8], decision: Decision<'_>) {
        let at = KeyHash { slot: Slot::home_of(NAMESPACE), hash: self.shard.log.seed.hash(bytes) };
        self.shard.update(Key { namespace: NAMESPACE, bytes, at }, START, |_| decision).unwrap();
    }

    fn put(&mut self, key: String) {
        let put = Put {
            value: Value::Bytes(b"v"),
            kind: 0,
            deadlines: Deadlines::NEVER,
            client_flags: 0,
            content_type: ContentType::NONE,
        };
        self.write(key.as_bytes(), Decision::Put(put));
        self.keys.insert(key.into_bytes());
    }

    fn delete(&mut self, key: &str) {
        self.write(key.as_bytes(), Decision::Delete);
        self.keys.remove(key.as_bytes());
    }

    fn index(&mut self) -> bool {
        let step = self.map.colocation(NAMESPACE).unwrap().next_step().unwrap();
        self.shard.index_leaving(NAMESPACE, &step)
    }

    /// Checks that the next round finds each of its keys once. Returns how many entries it visits.
    fn check_round(&mut self, slot_count: u16) -> usize {
        let round = self.run_round(slot_count);
        let mut visited = Vec::new();
        let mut next = Some(0);
        while let Some(start) = next {
            next = self.shard.scan_moving(&round, round.home(), start, |entry| {
                visited.push(entry.key().to_vec());
            });
        }
        let visited_count = visited.len();
        visited.retain(|key| round.step.affects(key));
        visited.sort_unstable();
        assert!(visited.iter().eq(self.keys.iter().filter(|key| round.step.affects(key))));
        visited_count
    }
}

#[test]
fn rounds_visit_each_leaving_key_once_and_few_others() {
    let mut home = Home::new();
    for idx in 0..10_000 {
        home.put(format!("a{idx}"));
        home.put(format!("b{idx}"));
        home.put(format!("{{b}}{}", idx / 3));
    }
    while !home.index() {
        let idx = home.keys.len();
        (0..100).for_each(|number| home.put(format!("b{idx}:{number}")));
    }
    let mut visited_count = 0;
    for idx in 0..16 {
        (0..100).for_each(|number| home.put(format!("b-{idx}:{number}")));
        home.delete(&format!("b{idx}"));
        home.put(format!("b{}", 100 + idx));
        assert!(home.index());
        visited_count += home.check_round(SLOTS / 16);
    }
    assert!(visited_count < home.keys.len() - 9900, "{visited_count}");
}

#[test]
fn round_scans_the_home_if_the_index_is_incomplete_or_for_other_rules() {
    let mut home = Home::new();
    for idx in 0..15_000 {
        home.put(format!("a{idx}"));
        home.put(format!("b{idx}"));
    }
    assert!(!home.index());
    assert_eq!(home.check_round(100), 30_000);
    while !home.index() {}
    home.pin(&[]);
    assert_eq!(home.check_round(100), 30_000);
}

#[test]
fn short_lived_keys_end_an_index() {
    let mut home = Home::new();
    assert!(home.index());
    for idx in 0..SPARE_COUNT + 100 {
        home.put(format!("b{idx}"));
        home.delete(&format!("b{idx}"));
    }
    assert!(home.shard.log.leaving.is_empty());
}
