//! A backup that is failed over and returns.

use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::{FIRST_MEMBER, Map};

use super::*;
use crate::shard::testing::NoOthers;

/// Number of keys in each namespace. They fill more than one page of digests.
const KEYS: u64 = 1500;
const VALUE: [u8; 1000] = [7; 1000];
const NAMESPACES: [u16; 2] = [0, 3];

struct Pair {
    primary: ShardState,
    backup: ShardState,
    member: Member,
    map: Map,
    now: Now,
    prng: Prng,
}

fn slot() -> Slot {
    Slot::of_key(b"{s}")
}

fn contents(shard: &ShardState) -> Vec<Option<(Vec<u8>, Version, Deadlines)>> {
    let names = NAMESPACES
        .into_iter()
        .flat_map(|ns| (0..2 * KEYS).map(move |it| (ns, format!("{{s}}{it}"))));
    names.map(|(ns, name)| value_of(shard.peek(key(ns, name.as_bytes()), START))).collect()
}

impl Pair {
    /// Returns a filled pair whose backup has just been removed.
    fn after_failover(seed: u64) -> Self {
        let (primary, backup, member) = pair();
        let map = Map::clone(&primary.replicas().unwrap().view().map);
        let (now, prng) = (later(Duration::from_secs(2)), Prng::new(seed));
        let mut pair = Self { primary, backup, member, map, now, prng };
        for (ns, number) in NAMESPACES.into_iter().flat_map(|ns| (0..KEYS).map(move |it| (ns, it)))
        {
            pair.update(ns, number, put(&VALUE, Deadlines::NEVER, ContentType::NONE));
            exchange(now, &mut pair.primary, &mut pair.backup, member);
        }
        pair.commit(|batch| Command::RemoveReplica {
            batch,
            by: FIRST_MEMBER,
            victim: member,
            is_planned: false,
        });
        pair
    }

    fn commit(&mut self, command: impl FnOnce(Batch) -> Command) {
        let command = command(Batch { slots: [slot()].into_iter().collect(), as_of: self.map.idx });
        self.map.apply(MapIdx(self.map.idx.0 + 1), 1, &[command]);
        self.primary.set_view(self.now, view_of(&self.map, FIRST_MEMBER));
        self.backup.set_view(self.now, view_of(&self.map, self.member));
    }

    fn update(&mut self, ns: u16, number: u64, decision: Decision<'_>) {
        self.primary
            .update(key(ns, format!("{{s}}{number}").as_bytes()), self.now, |_| decision)
            .unwrap();
        self.primary.flush(self.now);
    }

    /// Overwrites, adds or deletes keys, or changes their deadlines.
    fn change(&mut self, count: u64) {
        for _ in 0..count {
            let (ns, number) =
                (NAMESPACES[usize::from(self.prng.chance(1, 2))], self.prng.below(KEYS));
            let hard = Some(START.unix().after(Duration::from_secs(100 + self.prng.below(100))));
            match self.prng.below(4) {
                0 => self.update(ns, number, put(&[8; 1000], Deadlines::NEVER, ContentType::NONE)),
                1 => {
                    self.update(
                        ns,
                        KEYS + number,
                        put(b"new", Deadlines::NEVER, ContentType::NONE),
                    );
                }
                2 => self.update(ns, number, Decision::Delete),
                _ => self.update(ns, number, Decision::Touch(Deadlines::until(hard))),
            }
        }
    }

    /// Syncs the backup, and returns the bytes of all messages. `meanwhile` gets the number of each
    /// round, while the backup's replies are in flight.
    fn resync(&mut self, mut meanwhile: impl FnMut(&mut Self, u32)) -> usize {
        let (member, mut len) = (self.member, 0);
        self.commit(|batch| Command::SetTransferTargets { batch, members: vec![member], term: 1 });
        for round in 0..1000 {
            self.now = later(Duration::from_secs(2) + Duration::from_millis(10) * round);
            self.primary.tick_replication(self.now);
            self.primary.transfer(self.now, &mut 50_000);
            len += deliver(&mut self.primary, FIRST_MEMBER, &mut self.backup, self.now);
            if self.backup.replicas().unwrap().role(slot()) == ReplicaRole::Backup {
                assert!(contents(&self.primary) == contents(&self.backup), "the replicas differ");
                self.backup.check_invariants();
                return len;
            }
            meanwhile(self, round);
            len += deliver(&mut self.backup, member, &mut self.primary, self.now);
        }
        panic!("the resync does not end");
    }
}

fn deliver(source: &mut ShardState, from: Member, target: &mut ShardState, now: Now) -> usize {
    let messages = mem::take(source.outbox().unwrap()).messages;
    target.receive(now, from, messages.iter().map(|it| (&it.1, &Probe::NONE)), &NoOthers);
    messages.iter().map(|it| it.1.to_bytes().len()).sum()
}

#[test]
fn unchanged_slot_needs_no_digests() {
    assert!(Pair::after_failover(0).resync(|_, _| {}) < 200);
}

#[test]
fn bytes_that_travel_follow_the_changes() {
    for (changed_percent, sent_percent_max) in [(1, 3), (20, 20)] {
        let mut pair = Pair::after_failover(changed_percent);
        pair.change(2 * KEYS * changed_percent / 100);
        let len = pair.resync(|_, _| {}) as u64;
        assert!(len < 2 * KEYS * VALUE.len() as u64 * sent_percent_max / 100, "{len}");
    }
}

#[test]
fn writes_and_a_flush_at_any_point_of_a_resync_reach_the_backup() {
    for flush_round in 0..8 {
        let mut pair = Pair::after_failover(flush_round.into());
        pair.change(u64::from(flush_round) * 20);
        pair.resync(|pair, round| {
            pair.change(20);
            if round == flush_round {
                let namespace = NamespaceId(NAMESPACES[round as usize / 2 % 2]);
                pair.primary.clear(namespace, slot(), pair.now);
            }
        });
    }
}

#[test]
fn resync_continues_with_the_retained_entries_after_lost_messages() {
    for lost_round in 0..4 {
        let mut pair = Pair::after_failover(lost_round.into());
        pair.change(30);
        let len = pair.resync(|pair, round| {
            if round == lost_round {
                pair.change(5);
                let side = if round % 2 == 0 { &mut pair.backup } else { &mut pair.primary };
                side.outbox().unwrap().messages.clear();
            }
        });
        assert!(len < 200_000, "{len}");
    }
}

#[test]
fn released_slot_is_discarded() {
    let mut pair = Pair::after_failover(0);
    assert_eq!(pair.backup.store().stats().entries, 2 * KEYS);
    assert_eq!(pair.backup.retained_entry_count(NamespaceId::DEFAULT), KEYS);
    assert!(pair.backup.may_read(slot(), None, pair.now).is_err());
    let node = pair.member.node;
    pair.commit(|batch| Command::ReleaseRetained { node, slots: batch.slots });
    assert_eq!(pair.backup.store().stats().entries, 0);
}
