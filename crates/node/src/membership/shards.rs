//! The member machine's access to the shards, which never waits for a long request.
//!
//! | Work for a locked shard | Is |
//! |---|---|
//! | Ticks, transfers and migration orders | skipped, because they are repeated |
//! | Views and reconnections | [`Postponed`], and retried on every tick |
//! | Replication messages | left to the owner of the shards ([`MemberShards::receive`]) |

use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_cluster::leader::MigrationOrder;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::message::Message;
use ringhold_store::hash::HashSeed;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Now;

use super::controller::Input;
use crate::dispatch::prefetch;
use crate::shard::ShardState;
use crate::shard::locks::Shards;

/// A node's shards, which workers may keep locked for a long time.
pub trait MemberShards {
    /// Returns the number of replicated shards: a power of two, or 0 while the node is standalone.
    fn count(&self) -> usize;

    /// Calls `step` on shard `idx` under its lock, then collects the shard's outputs. Does nothing
    /// and returns false if the shard stays locked.
    fn try_step(&mut self, now: Now, idx: usize, step: impl FnOnce(&mut ShardState)) -> bool;

    /// Applies `view` to the shards that are not locked. Returns true once no shard and no request
    /// uses an older view. Otherwise the call is repeated, with this view or a newer one.
    fn try_publish(&mut self, now: Now, view: &Arc<View>) -> bool;

    /// Delivers replication messages now or later, but in order for each slot.
    fn receive(&mut self, now: Now, from: Member, messages: Vec<Message>);
}

/// The work that waits for locked shards.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    view: Option<Arc<View>>,
    /// The members with a new connection, each with a shard that has not been told.
    reconnections: BTreeSet<(Member, usize)>,
}

impl Postponed {
    /// Applies or postpones `view`, and returns the outcome for the controller.
    pub(super) fn publish(
        &mut self,
        now: Now,
        view: Arc<View>,
        shards: &mut impl MemberShards,
    ) -> Input {
        let idx = view.map.idx;
        self.view = (!shards.try_publish(now, &view)).then_some(view);
        if self.view.is_some() { Input::Postponed } else { Input::Applied { idx } }
    }

    /// Tells the shards that messages to `member` may have been lost with a connection.
    pub(super) fn reconnected(&mut self, now: Now, member: Member, shards: &mut impl MemberShards) {
        self.reconnections.extend((0..shards.count()).map(|idx| (member, idx)));
        self.report_reconnections(now, shards);
    }

    /// Tries all work again. Returns the outcome for the controller if a view was waiting.
    pub(super) fn retry(&mut self, now: Now, shards: &mut impl MemberShards) -> Option<Input> {
        self.report_reconnections(now, shards);
        self.view.take().map(|view| self.publish(now, view, shards))
    }

    fn report_reconnections(&mut self, now: Now, shards: &mut impl MemberShards) {
        self.reconnections.retain(|&(member, idx)| {
            !shards.try_step(now, idx, |shard| shard.reconnected(now, member))
        });
    }
}

/// Passes a migration order to the shards of its slots.
pub(super) fn migrate(now: Now, order: &MigrationOrder, shards: &mut impl MemberShards) {
    let Some(mask) = shards.count().checked_sub(1) else { return };
    for slot in order.batch.slots.iter() {
        shards.try_step(now, slot.index() & mask, |shard| {
            let ver = shard.replicas().map_or(MapIdx(0), |it| it.view().map.slot(slot).ver);
            if ver <= order.batch.as_of {
                shard.want(slot, ver, order.action);
            }
        });
    }
}

/// Delivers a member's replication messages to replicated shards, waiting for each lock once. `now`
/// must have been read after the messages were received, because slot clocks continue from it.
pub fn receive(now: Now, from: Member, messages: &[Message], shards: &Shards, seed: HashSeed) {
    let probes = prefetch::probe_messages(shards, seed, messages);
    // Group the messages by shard, preserving their order. Counting sort is used because messages
    // outnumber shards.
    let count = shards.count();
    let mut ends = vec![0; count];
    let shard_of = |message: &Message| message.slot.index() & (count - 1);
    messages.iter().for_each(|message| ends[shard_of(message)] += 1);
    let mut end = 0;
    for own in &mut ends {
        end += std::mem::replace(own, end);
    }
    let mut order = vec![0; messages.len()];
    for (number, message) in messages.iter().enumerate() {
        let at = &mut ends[shard_of(message)];
        order[*at] = number;
        *at += 1;
    }
    let mut start = 0;
    for (idx, &end) in ends.iter().enumerate() {
        if start < end {
            let own = order[start..end].iter().map(|&number| (&messages[number], &probes[number]));
            let mut shard = shards.write(idx);
            shard.receive(now, from, own, &shards);
            shards.flush(&mut shard, now);
        }
        start = end;
    }
}
