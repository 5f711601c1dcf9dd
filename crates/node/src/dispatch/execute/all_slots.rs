//! Executes keyless commands, such as `SCAN` and `FLUSHDB`, on the slots for which this member is
//! the primary.

use ringhold_cluster::replication::Admission;
use ringhold_request::error::Fault;
use ringhold_shard::access::Access;
use ringhold_shard::intents::{Contention, NamespaceSet};
use ringhold_shard::slot_walk::SlotWalk;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::Executor;
use crate::cross_slot::key_locks;
use crate::dispatch::env::Env;
use crate::dispatch::stop::{Flow, Stop};
use crate::session::wait::Wait;

impl Executor<'_, '_> {
    #[inline(never)]
    pub(super) fn on_all_slots(&mut self) -> Flow {
        let Env { shards, now, .. } = *self.env;
        let view = self.env.cluster();
        let is_write = self.footprint().is_write;
        // A Redis Cluster client that visits every primary would miss the slots being restored.
        Wait::Primary
            .when(view.map.configs().any(|(it, _)| view.map.next_snapshot_of(it).is_some()))?;
        if is_write {
            (0..shards.count()).for_each(|idx| shards.write(idx).suspend_hot_key_leases(now));
        }
        let written = match self.request.is(CommandId::FlushDb) {
            true => NamespaceSet::of(self.state.namespace),
            false => NamespaceSet::ALL,
        };
        let new_walk = || SlotWalk::new(view, now, is_write.then_some(written));
        // A handover can interrupt a walk. A member that forwarded the write repeats it, but a
        // Redis Cluster client would get an error.
        if self.request.is(CommandId::Exec) || is_write && !self.state.is_peer() {
            return self.on_all_shards(new_walk());
        }
        if is_write {
            // Check all slots first, so that a write that cannot complete is never started.
            let mut walk = new_walk();
            Access::each(shards).read_each(|shard| walk.check_shard(shard));
            walk.refused.map_or(Ok(()), Err)?;
        }
        Wait::KeyLock.when(key_locks::awaits_fence(self.request, shards, view.map.idx))?;
        let from = self.replies.output.position();
        let access = &mut Access::with_slot_walk(shards, new_walk());
        self.run(access, now)?;
        let Some(SlotWalk { refused, commit_points, .. }) = access.take_slot_walk() else {
            return Ok(());
        };
        // A client that has turned replies off gets no error for a partial result either.
        let refused = refused.filter(|_| from != self.replies.output.position());
        if is_write || refused.is_none() && !commit_points.is_empty() {
            (0..shards.count()).for_each(|shard| self.effects.dirty.insert(shard));
        }
        if let Some(admission) = refused {
            self.replies.output.truncate(from.bytes, from.inserts);
            return Err(if is_write { Stop::Fault(Fault::InDoubt) } else { admission.into() });
        }
        self.replies.await_commits(from, &commit_points, is_write, access);
        Ok(())
    }

    /// Executes a keyless command, or a transaction that contains one, with all shards locked.
    fn on_all_shards(&mut self, mut walk: SlotWalk<'_>) -> Flow {
        let Env { shards, node, now, .. } = *self.env;
        let access = &mut Access::holding(shards, 0..shards.count());
        // Like a command on its own, a read of all keys does not wait for transactions in flight.
        let locks = key_locks::of_transaction(self.state, node.hash_seed, |it| {
            it.is_write() || !it.keys.is_empty()
        });
        access.read_each(|shard| {
            walk.check_shard(shard);
            // A shard with a newer map may be the primary of slots that the walk does not check.
            if shard.replicas().is_some_and(|it| it.view().map.idx != self.env.cluster().map.idx)
                || shard.open_attempts().any(|(_, slot, _)| {
                    shard.is_primary(slot)
                        && shard.contention(slot, &locks, None, now.instant) != Contention::Free
                })
            {
                walk.refused = Some(Admission::Wait);
            }
        });
        walk.refused.map_or(Ok(()), Err)?;
        let from = self.replies.output.position();
        let slots = || Slot::all().filter(|slot| walk.includes(*slot));
        access.begin_batches(slots());
        let result = self.run(access, now);
        access.end_batches();
        let point =
            |slot| Some((slot, access.read(slot, |shard| shard.commit_point(slot, None, &[]))?));
        let points = Vec::from_iter(slots().filter_map(point));
        (0..shards.count()).for_each(|shard| self.effects.dirty.insert(shard));
        let is_write = self.footprint().is_write;
        self.replies.await_commits(from, &points, is_write, access);
        result
    }
}
