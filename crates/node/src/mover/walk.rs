//! Scans this member's slots in steps, and waits until what it has seen or done is committed.

use std::collections::VecDeque;

use ringhold_cluster::map::colocation::Obstacle;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::ShardState;
use ringhold_types::id::{Epoch, MapIdx, NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::cross_slot::coordinator::Context;

/// Number of slots and entries after which a worker returns to its clients.
const WORK_MAX: u64 = 2048;
/// The bytes of entries that count as one unit of that, besides their number.
const WORK_UNIT_LEN: u64 = 1024;

/// Scans a slot from a fragment on, and returns where it continues.
type Visit<'a> = &'a mut dyn FnMut(&mut ShardState, Slot, u32) -> Result<Option<u32>, Obstacle>;
type MayWrite = fn(&ShardState, Slot, Now) -> Result<(), Admission>;

#[derive(Debug, Default)]
pub(super) struct Walk {
    map_idx: Option<MapIdx>,
    open: VecDeque<Cursor>,
    done: SlotSet,
    /// Number of attempts since the last one that made progress.
    stalled_count: usize,
}

#[derive(Clone, Copy, Debug)]
struct Cursor {
    slot: Slot,
    epoch: Epoch,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Scanning(u32),
    Committing(Seq),
    Done,
}

impl Walk {
    /// Adopts those of `slots` that this member serves under `view`.
    pub(super) fn follow(
        &mut self,
        slots: impl Iterator<Item = Slot>,
        View { map, me, .. }: &View,
    ) {
        let before = self.map_idx.replace(map.idx);
        if before == self.map_idx || before.is_some() && without(Rule::SweepAfterFailover) {
            return;
        }
        self.open.retain(|it| map.slot(it.slot).epoch == it.epoch);
        let open = SlotSet::from_iter(self.open.iter().map(|it| it.slot));
        let is_new = |&slot: &Slot| !open.contains(slot) && !self.done.contains(slot);
        for slot in slots.filter(|&it| map.slot(it).primary == Some(*me)).filter(is_new) {
            self.open.push_back(Cursor {
                slot,
                epoch: map.slot(slot).epoch,
                stage: Stage::Scanning(0),
            });
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn done(&self) -> &SlotSet {
        &self.done
    }

    /// Does a bounded amount of work. Returns whether more can be done at once.
    pub(super) fn advance(
        &mut self,
        namespace: NamespaceId,
        ctx: &Context<'_>,
        visit: Visit<'_>,
    ) -> Result<bool, Obstacle> {
        let mut work = 0;
        // The map aborts a copy beside failed logs, and repeats a sweep.
        let may_write: MayWrite = if ctx.view.map.has_unlogged_slots() {
            ShardState::may_write_unlogged
        } else {
            ShardState::may_write
        };
        while work < WORK_MAX {
            let Some(mut cursor) = self.open.pop_front() else { return Ok(false) };
            let (before, shard) = (cursor.stage, &mut *ctx.shard_of(cursor.slot));
            work += 1 + cursor.advance(shard, namespace, ctx.now, may_write, visit)?;
            ctx.shards.flush(shard, ctx.now);
            match cursor.stage {
                Stage::Done => self.done.insert(cursor.slot),
                Stage::Scanning(_) | Stage::Committing(_) => self.open.push_back(cursor),
            }
            self.stalled_count = if cursor.stage == before { self.stalled_count + 1 } else { 0 };
            if self.stalled_count >= self.open.len() {
                self.stalled_count = 0;
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Cursor {
    /// Takes the next step if the slot allows it, and returns its work.
    fn advance(
        &mut self,
        shard: &mut ShardState,
        namespace: NamespaceId,
        now: Now,
        may_write: MayWrite,
        visit: Visit<'_>,
    ) -> Result<u64, Obstacle> {
        let (slot, mut work) = (self.slot, 0);
        let is_current = shard.replicas().is_some_and(|it| it.epoch(slot) == self.epoch);
        if !is_current || shard.may_read(slot, None, now).is_err() {
            return Ok(0);
        }
        if let Stage::Scanning(fragment) = self.stage {
            let count = shard.store().slot_stats(namespace, slot).entries;
            // A copy waits too, because no hot-key lease may outlast the move.
            if let (Err(admission), 1..) = (may_write(shard, slot, now), count) {
                if admission == Admission::Wait {
                    shard.recall(slot, now);
                }
                return Ok(0);
            }
            if count > 0 {
                let all = shard.store().namespace_stats(namespace);
                work = count * (1 + all.charged_bytes / all.entries.max(1) / WORK_UNIT_LEN);
            }
            let next = visit(shard, slot, fragment)?;
            let last = shard.replicas().map_or(Seq(0), |it| it.last(slot));
            self.stage = next.map_or(Stage::Committing(last), Stage::Scanning);
        }
        if let Stage::Committing(last) = self.stage
            && (shard.replicas().is_some_and(|it| it.commit(slot) >= last)
                || without(Rule::WalkCommitGate))
        {
            self.stage = Stage::Done;
        }
        Ok(work.min(WORK_MAX / 4))
    }
}
