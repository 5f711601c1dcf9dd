//! Executes keyless commands, such as `SCAN` and `FLUSHDB`, on the slots for which this member is
//! the primary.

use ringhold_cluster::replication::Admission;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::route::{Gated, Gates, RouteContext};
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::error::Fault;
use crate::session::Session;
use crate::shard::access::{Access, ShardLocks};
use crate::shard::slot_walk::SlotWalk;

impl RequestBatch {
    /// Executes a keyless command on all slots for which this member is the primary.
    pub(super) fn walk<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        is_write: bool,
        with: RouteContext<'_, C>,
    ) -> Result<(), Admission> {
        let RouteContext { cells, node, now, view } = with;
        if is_write {
            (0..cells.count()).for_each(|idx| cells.write(idx).suspend_loans(now));
        }
        if matches!(
            self.requests[idx].what,
            RequestKind::Resp { command: Some(CommandId::Exec), .. }
        ) {
            return self.execute_at_once(idx, (read, session), is_write, with);
        }
        if is_write {
            // Check all slots first, so that a write that cannot complete is never started.
            let mut tour = SlotWalk::new(view, now, is_write);
            Access::each(cells).read_each(|cell| tour.look_at(cell));
            tour.refused.map_or(Ok(()), Err)?;
        }
        let from = (self.output.bytes.len(), self.output.inserts.len());
        let mut access = Access::touring(cells, SlotWalk::new(view, now, is_write));
        self.execute_one(idx, session, &mut access, (node, now));
        let Some(SlotWalk { refused, gates, .. }) = access.end_tour() else { return Ok(()) };
        // A client that has turned replies off gets no error for a partial result either.
        let is_told = from != (self.output.bytes.len(), self.output.inserts.len());
        let gates = match refused.filter(|_| is_told) {
            None => gates,
            Some(admission) => {
                self.output.truncate(from.0, from.1);
                if !is_write {
                    return Err(admission);
                }
                self.refuse(idx, session, Fault::InDoubt, with);
                Gates::new()
            }
        };
        if is_write || !gates.is_empty() {
            (0..cells.count()).for_each(|shard| self.dirty.insert(shard));
        }
        let gated = Gated { gates, is_write, again: None };
        self.await_commits(read.connection, from, gated, &mut access);
        Ok(())
    }

    /// Executes a transaction that contains a keyless command. Locks all shards to make it atomic.
    fn execute_at_once<C: ShardLocks>(
        &mut self,
        idx: usize,
        (read, session): (&ConnectionInput, &mut Session),
        is_write: bool,
        with: RouteContext<'_, C>,
    ) -> Result<(), Admission> {
        let RouteContext { cells, node, now, view } = with;
        let mut access = Access::holding(cells, (0..cells.count()).collect());
        let mut tour = SlotWalk::new(view, now, is_write);
        access.read_each(|cell| tour.look_at(cell));
        tour.refused.map_or(Ok(()), Err)?;
        let from = (self.output.bytes.len(), self.output.inserts.len());
        self.execute_one(idx, session, &mut access, (node, now));
        let is_mine = |slot: &Slot| tour.has(*slot);
        let gate =
            |slot| access.read(slot, |cell| cell.gate(slot, None, &[])).map(|gate| (slot, gate));
        let gates: Gates = Slot::all().filter(is_mine).filter_map(gate).collect();
        (0..cells.count()).for_each(|shard| self.dirty.insert(shard));
        let gated = Gated { gates, is_write, again: None };
        self.await_commits(read.connection, from, gated, &mut access);
        Ok(())
    }
}
