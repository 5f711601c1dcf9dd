//! Executes keyless commands, such as `SCAN` and `FLUSHDB`, on the slots for which this member is
//! the primary.

use ringhold_cluster::replication::Admission;
use ringhold_request::error::Fault;
use ringhold_shard::access::Access;
use ringhold_shard::intents::Contention;
use ringhold_shard::slot_walk::SlotWalk;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::key_locks::queue_locks;
use super::pending::{Gated, Gates};
use super::route::RouteContext;
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::session::Session;

impl RequestBatch {
    /// Executes a keyless command on all slots for which this member is the primary.
    pub(super) fn execute_keyless(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        is_write: bool,
        ctx: RouteContext<'_>,
    ) -> Result<(), Admission> {
        let RouteContext { shards, node, now, view } = ctx;
        // A Redis Cluster client that visits every primary would miss the slots being restored.
        if view.map.configs().any(|(config, _)| view.map.next_snapshot_of(config).is_some()) {
            return Err(Admission::Held);
        }
        if is_write {
            (0..shards.count()).for_each(|idx| shards.write(idx).suspend_hot_key_leases(now));
        }
        let is_transaction = matches!(
            self.requests[idx].kind,
            RequestKind::Resp { command: Some(CommandId::Exec), .. }
        );
        // A handover can interrupt a walk. A member that forwarded the write repeats it, but a
        // Redis Cluster client would get an error.
        if is_transaction || is_write && session.forwarded.is_none() {
            return self.execute_keyless_atomically(idx, read, session, is_write, ctx);
        }
        if is_write {
            // Check all slots first, so that a write that cannot complete is never started.
            let mut slot_walk = SlotWalk::new(view, now, is_write);
            Access::each(shards).read_each(|shard| slot_walk.check_shard(shard));
            slot_walk.refused.map_or(Ok(()), Err)?;
        }
        self.admit_to_all_keys(idx, ctx)?;
        let from = self.output.position();
        let mut access = Access::with_slot_walk(shards, SlotWalk::new(view, now, is_write));
        self.execute_one(idx, session, &mut access, node, now);
        let slot_walk = access.take_slot_walk().filter(|_| !session.is_deferred);
        let Some(SlotWalk { refused, gates, .. }) = slot_walk else { return Ok(()) };
        // A client that has turned replies off gets no error for a partial result either.
        let has_reply = from != self.output.position();
        let gates = match refused.filter(|_| has_reply) {
            None => gates.into(),
            Some(admission) => {
                self.output.truncate(from.bytes, from.inserts);
                if !is_write {
                    return Err(admission);
                }
                self.reject(idx, session, Fault::InDoubt, ctx);
                Gates::new()
            }
        };
        if is_write || !gates.is_empty() {
            (0..shards.count()).for_each(|shard| self.dirty.insert(shard));
        }
        let gated = Gated { gates, is_write };
        self.await_commits(read.connection, from, gated, &mut access);
        Ok(())
    }

    /// Executes a keyless command, or a transaction that contains one, with all shards locked.
    fn execute_keyless_atomically(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        is_write: bool,
        ctx: RouteContext<'_>,
    ) -> Result<(), Admission> {
        let RouteContext { shards, node, now, view } = ctx;
        let mut access = Access::holding(shards, 0..shards.count());
        // Like a command on its own, a read of all keys does not wait for transactions in flight.
        let locks = queue_locks(session, node, |it| it.is_write() || !it.keys.is_empty());
        let mut slot_walk = SlotWalk::new(view, now, is_write);
        access.read_each(|shard| {
            slot_walk.check_shard(shard);
            // A shard with a newer map may be the primary of slots that the walk does not check.
            if shard.replicas().is_some_and(|it| it.view().map.idx != view.map.idx)
                || shard.open_attempts().any(|(_, slot, _)| {
                    shard.is_primary(slot)
                        && shard.contention(slot, &locks, None, now.instant) != Contention::Free
                })
            {
                slot_walk.refused = Some(Admission::Held);
            }
        });
        slot_walk.refused.map_or(Ok(()), Err)?;
        let from = self.output.position();
        let is_mine = |slot: &Slot| slot_walk.includes(*slot);
        access.begin_steps(Slot::all().filter(is_mine));
        self.execute_one(idx, session, &mut access, node, now);
        access.end_steps();
        let gate =
            |slot| access.read(slot, |shard| shard.gate(slot, None, &[])).map(|gate| (slot, gate));
        let gates: Gates = Slot::all().filter(is_mine).filter_map(gate).collect();
        (0..shards.count()).for_each(|shard| self.dirty.insert(shard));
        let gated = Gated { gates, is_write };
        self.await_commits(read.connection, from, gated, &mut access);
        Ok(())
    }
}
