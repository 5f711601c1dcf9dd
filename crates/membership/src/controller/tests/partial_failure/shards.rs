//! Extends the simulation with shards that each apply new maps after their own delay. The delay
//! must never cause a stale read.
//!
//! Each slot holds one number, replicated by the production code. A replica that may write sets the
//! number to its epoch, and a replica that may read must have the last acknowledged value.

use std::collections::VecDeque;
use std::sync::Arc;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::effect_buffer::EffectBytes;
use ringhold_cluster::replication::message::{ScanRange, Stamp};
use ringhold_cluster::replication::{
    Additions, ApplyError, Digest, Event, Executed, Outbox, Proposals, Release, Replicas,
    SlotStore, StoreRole, Ticket, WaitingReply,
};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::{Input, Output, SLOTS, World};

const NODES: usize = 3;
const SHARDS: usize = 2;

#[derive(Default)]
struct Numbers([u64; SLOTS as usize]);

impl Numbers {
    fn effect(&self, slot: Slot) -> EffectBytes {
        self.0[slot.index()].to_le_bytes().to_vec().into()
    }
}

impl SlotStore for Numbers {
    fn apply(&mut self, slot: Slot, effect: &[u8]) -> Result<(), ApplyError> {
        self.0[slot.index()] =
            u64::from_le_bytes(*effect.first_chunk().ok_or(ApplyError::Malformed)?);
        Ok(())
    }

    fn clear(&mut self, slot: Slot) {
        self.0[slot.index()] = 0;
    }

    fn set_role(&mut self, _slot: Slot, _kept: StoreRole) {}

    fn remove_range(&mut self, slot: Slot, _range: ScanRange) {
        self.clear(slot);
    }

    fn digest(&self, slot: Slot, range: ScanRange, _len_max: usize) -> Digest {
        Digest { end: range.end, hash: self.0[slot.index()], len: size_of::<u64>() }
    }

    fn scan(
        &mut self,
        slot: Slot,
        _range: ScanRange,
        emit: &mut dyn FnMut(EffectBytes),
    ) -> Option<u64> {
        emit(self.effect(slot));
        None
    }

    fn stamp(&self, _slot: Slot) -> Stamp {
        Stamp::default()
    }

    fn observe(&mut self, _slot: Slot, _stamp: Stamp) {}
}

struct Shard {
    replicas: Replicas,
    store: Numbers,
    out: Outbox,
    /// Views not yet applied, each with the time at which it will be.
    due: VecDeque<(Instant, Arc<View>)>,
}

impl Shard {
    /// Reads and writes every slot for which this replica is allowed to.
    fn serve(&mut self, now: Instant, acknowledged: &Numbers) {
        for slot in (0..SLOTS).filter_map(Slot::new) {
            if !self.replicas.has(slot) {
                continue;
            }
            let value = self.store.0[slot.index()];
            if self.replicas.may_reply_now(slot, now, 1) {
                assert!(value >= acknowledged.0[slot.index()], "a read of {slot:?} is stale");
            }
            // Write only once per epoch, because a pending write would block reads.
            let epoch = self.replicas.view().map.slot(slot).epoch.0;
            if value < epoch && self.replicas.may_write(slot, now).is_ok() {
                self.store.0[slot.index()] = epoch;
                let executed = Executed {
                    effect: self.store.effect(slot),
                    touched: 1,
                    stamp: Stamp::default(),
                };
                let commit_point = self.replicas.append(slot, executed, &mut self.out);
                let ticket = Ticket(epoch * u64::from(SLOTS) + u64::from(slot.number()));
                self.replicas.wait(
                    slot,
                    WaitingReply { commit_point, ticket, is_write: true },
                    &mut self.out,
                );
            }
        }
        self.replicas.flush(now, &mut self.out);
    }
}

struct Sharded {
    world: World,
    shards: [[Shard; SHARDS]; NODES],
    acknowledged: Numbers,
    /// Maximum delay in milliseconds before a shard applies a view. Each shard is delayed with
    /// probability one half.
    lag_ms: u64,
}

impl Sharded {
    fn new(seed: u64) -> Self {
        let world = World::start(seed, NODES, Some(Vec::new()));
        let unknown = world.hosts[1].controller.view();
        let shard = |idx| Shard {
            replicas: Replicas::new(Arc::clone(unknown), idx, SHARDS),
            store: Numbers::default(),
            out: Outbox::default(),
            due: VecDeque::new(),
        };
        let shards = std::array::from_fn(|_| std::array::from_fn(shard));
        Self { world, shards, acknowledged: Numbers::default(), lag_ms: 1 }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.world.run(10);
            for (host, output) in self.world.for_shards.replace(Vec::new()).unwrap_or_default() {
                self.deliver_to_shards(host, &output);
            }
            for host in 0..NODES {
                for idx in 0..SHARDS {
                    self.tick(host, idx);
                    self.handle_outputs(host, idx);
                }
            }
        }
    }

    fn deliver_to_shards(&mut self, host: usize, output: &Output) {
        if let Output::Publish { view } = output {
            for shard in &mut self.shards[host] {
                let lag_ms = self.world.prng.below(2) * self.world.prng.below(self.lag_ms);
                shard.due.push_back((
                    self.world.now.after(Duration::from_millis(lag_ms)),
                    Arc::clone(view),
                ));
            }
        } else if let Output::Migrate { order } = output {
            for slot in order.batch.slots.iter() {
                let replicas = &mut self.shards[host][slot.index() % SHARDS].replicas;
                let ver = replicas.view().map.slot(slot).ver;
                if ver <= order.batch.as_of {
                    replicas.request_migration_step(slot, ver, order.action);
                }
            }
        }
    }

    fn tick(&mut self, host: usize, idx: usize) {
        let (now, shard) = (self.world.now, &mut self.shards[host][idx]);
        let Shard { replicas, store, out, due } = shard;
        while let Some((_, view)) = due.pop_front_if(|due| due.0 <= now) {
            replicas.set_view(now, view, store, out);
        }
        replicas.tick(now, store, out);
        replicas.transfer(now, &mut 1024, store, out);
        let (mut proposals, as_of) = (Proposals::new(), replicas.view().map.idx);
        replicas.propose(now, Additions::Proposed, &mut proposals);
        shard.serve(now, &self.acknowledged);
        self.world.step(host, Input::Propose { proposals, as_of });
        let applied = self.shards[host].iter().map(|shard| shard.replicas.view().map.idx).min();
        self.world.step(host, Input::Applied { idx: applied.expect("the node has shards") });
    }

    fn handle_outputs(&mut self, host: usize, idx: usize) {
        let from = self.shards[host][idx].replicas.view().me;
        let Outbox { messages, events } = std::mem::take(&mut self.shards[host][idx].out);
        for (to, message) in messages {
            if let Some(to) =
                self.world.host_of(to).filter(|&to| !self.world.cut.contains(&(host, to)))
            {
                let Shard { replicas, store, out, .. } = &mut self.shards[to][idx];
                replicas.receive(self.world.now, from, &message, store, out);
            }
        }
        for event in events {
            if let Event::Release { ticket, release: Release::Done } = event {
                let slot =
                    usize::try_from(ticket.0 % u64::from(SLOTS)).expect("the value is small");
                self.acknowledged.0[slot] =
                    self.acknowledged.0[slot].max(ticket.0 / u64::from(SLOTS));
            }
        }
    }
}

/// Scenario: while shards are slow, a node is partitioned for about as long as failover takes.
fn shards_lag_behind_the_map(seed: u64) {
    let mut sharded = Sharded::new(seed);
    for _ in 0..3 {
        sharded.lag_ms = 1;
        sharded.run(3000);
        sharded.lag_ms = [100, 400, 1000][sharded.world.below(3)];
        let faulty = sharded.world.below(NODES);
        sharded.world.restrict_links(faulty, &[faulty]);
        let cut_for = 400 + sharded.world.prng.below(600);
        sharded.run(cut_for);
        sharded.world.heal();
        sharded.run(1500);
    }
    assert!(sharded.acknowledged.0.iter().all(|&value| value > 0), "each slot was written");
}

#[test]
fn no_read_is_stale_while_shards_lag_behind_the_map() {
    (0..16).for_each(shards_lag_behind_the_map);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_when_shards_lag() {
    use ringhold_cluster::testing::mutants::{Rule, fails_within};

    for rule in [Rule::AppliedByShards, Rule::FenceOrder] {
        fails_within(1000, rule, shards_lag_behind_the_map);
    }
}
