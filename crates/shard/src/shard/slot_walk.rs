//! Admission for keyless commands that visit slot after slot on a cluster member (`SCAN`, `KEYS`,
//! `DBSIZE`, `FLUSHALL` and others).
//!
//! For each slot, under its shard's lock, the command checks whether this member may serve the slot
//! and what the reply must wait for. No shard waits for another, so other clients see the command
//! take effect one slot at a time. Once a slot is rejected, the remaining slots are skipped. The
//! command must then be retried, or is in doubt if it modifies data.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Admission;
use ringhold_types::id::Seq;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::locks::Shards;
use crate::shard::ShardState;
use crate::shard::intents::NamespaceSet;

/// The state of one command as it visits the slots.
#[derive(Debug)]
pub struct SlotWalk<'a> {
    view: &'a View,
    now: Now,
    /// The namespaces that the command may change, or `None` if it only reads.
    written: Option<NamespaceSet>,
    /// The slots that the walk leaves out, in ascending order.
    pub skipped: Vec<Slot>,
    /// The reason why a slot was rejected, if one was.
    pub refused: Option<Admission>,
    /// The operations that must commit before the reply is sent.
    pub commit_points: Vec<(Slot, Seq)>,
}

impl<'a> SlotWalk<'a> {
    /// Starts a walk over the slots whose primary in `view` is this member.
    pub fn new(view: &'a View, now: Now, written: Option<NamespaceSet>) -> Self {
        Self { view, now, written, skipped: Vec::new(), refused: None, commit_points: Vec::new() }
    }

    /// Returns whether the walk should visit `slot`.
    pub fn includes(&self, slot: Slot) -> bool {
        self.refused.is_none()
            && self.view.map.slot(slot).primary == Some(self.view.me)
            && self.skipped.binary_search(&slot).is_err()
    }

    /// Returns whether the command may access `slot`. The result holds until the lock on `shard` is
    /// released.
    pub(crate) fn enter(&mut self, shard: &ShardState, slot: Slot) -> bool {
        if !self.includes(slot) {
            return false;
        }
        let may_write = match self.written {
            Some(written) if shard.fence_over(|| written).is_some() => Err(Admission::Wait),
            Some(_) => shard.may_write(slot, self.now),
            None => Ok(()),
        };
        self.refused = may_write.and_then(|()| shard.may_read(slot, None, self.now)).err();
        self.refused.is_none()
    }

    /// Reads each shard as a whole. Returns `None` if a slot of this member may not be served, in
    /// which case the command must visit them one by one.
    pub(crate) fn visit_shards(
        &mut self,
        shards: &Shards,
        mut read: impl FnMut(&ShardState),
    ) -> Option<()> {
        let (View { map, me, leases }, now) = (self.view, self.now.instant);
        let (mut missing_count, mut commit_points) = (0, Vec::new());
        for (config, count) in map.configs().filter(|it| it.0.primary == Some(*me)) {
            let targets = config.transfer_targets.iter().map(|it| &it.member);
            let is_leased =
                config.isr.iter().chain(targets).all(|it| it == me || now < leases.held_until(*it));
            missing_count += is_leased.then_some(usize::from(count))?;
        }
        for shard in shards.read_each() {
            let replicas = shard.replicas().filter(|it| it.view().map.idx == map.idx)?;
            missing_count =
                missing_count.checked_sub(replicas.count_served(now, &mut commit_points)?)?;
            read(&shard);
        }
        (missing_count == 0 && self.skipped.is_empty())
            .then(|| self.commit_points.append(&mut commit_points))
    }

    /// Checks admission for all slots of a shard.
    pub fn check_shard(&mut self, shard: &ShardState) {
        for slot in shard.slots() {
            self.enter(shard, slot);
        }
    }

    /// Records that the reply depends on the current state of `slot`.
    pub(crate) fn leave(&mut self, shard: &ShardState, slot: Slot) {
        self.commit_points
            .extend(shard.commit_point(slot, None, &[]).map(|commit_point| (slot, commit_point)));
    }
}
