//! Runs multi-key commands and transactions with all their shards locked.

use ringhold_types::slot::Slot;
use ringhold_wire::resp::table::CommandId;

use super::Call;
use crate::layout::locator::Locator;
use crate::routing::split;
use crate::session::queue::Queue;
use crate::shard::access::{Access, ShardLocks};

/// The keys that [`Call::atomically`] locks.
#[derive(Clone, Copy, Debug)]
pub(super) enum LockScope<'q> {
    /// The keys among the call's arguments, by the row of this command.
    Command(CommandId),
    /// The keys of all queued commands, and the watched keys.
    Transaction(&'q Queue),
    /// The keys of one slot.
    Slot(Slot),
    /// All keys.
    AllShards,
}

impl<'c, C: ShardLocks> Call<'_, 'c, C> {
    /// Runs `body` with the shards of `scope` locked, so that other clients see all of its writes
    /// or none. Inside a transaction the shards are already locked.
    pub(super) fn atomically<R>(
        &mut self,
        scope: LockScope<'_>,
        body: impl FnOnce(&mut Call<'_, 'c, C>) -> R,
    ) -> R {
        if self.access.is_holding() {
            return body(self);
        }
        let mut locked = Access::holding(self.access.shards(), self.shards_of(scope));
        let result = body(&mut Call {
            node: self.node,
            session: &mut *self.session,
            access: &mut locked,
            now: self.now,
            args: self.args,
            large: &mut *self.large,
            may_exceed_budget: self.may_exceed_budget,
            counts: &mut *self.counts,
            out: &mut *self.out,
        });
        self.access.add_work(locked.take_work());
        result
    }

    /// Returns the shard indices of `scope`, unordered and with repeats.
    fn shards_of(&self, scope: LockScope<'_>) -> Vec<usize> {
        let shards = self.access.shards();
        let (locator, shard_of) = (self.locator(), |slot| shards.shard_of(slot));
        let queue = match scope {
            LockScope::Command(id) => return locator.slots(id, self.args).map(shard_of).collect(),
            LockScope::Transaction(queue) => queue,
            LockScope::Slot(slot) => return vec![shard_of(slot)],
            LockScope::AllShards => return (0..shards.count()).collect(),
        };
        let watched = self.session.watched.values();
        let mut idxs: Vec<usize> = watched.map(|key| shards.shard_of(key.at.slot)).collect();
        // A standalone node lets a script use any key.
        let may_use_any_key = |(id, _, locator): (CommandId, _, Locator<'_>)| {
            id.runs_script() && locator.home().is_none()
        };
        if queue.locks_all_shards()
            || locator.through(queue).any(may_use_any_key) && self.access.is_standalone()
        {
            return (0..shards.count()).collect();
        }
        for (id, args, locator) in locator.through(queue) {
            idxs.extend(split::scope(id, args, locator).slots().iter().copied().map(shard_of));
        }
        if idxs.is_empty() {
            // A transaction without keys also holds a lock, so that it runs as one step.
            idxs.push(0);
        }
        idxs
    }
}
