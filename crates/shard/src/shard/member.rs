//! The shards as the cluster protocol drives them.

use std::sync::Arc;

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::message::Message;
use ringhold_store::hash::HashSeed;
use ringhold_types::id::Member;
use ringhold_types::time::Now;

use super::locks::Shards;
use super::{ShardState, prefetch};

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

/// Delivers a member's replication messages to replicated shards, waiting for each lock once. `now`
/// must have been read after the messages were received, because slot clocks continue from it.
pub fn receive(now: Now, from: Member, messages: &[Message], shards: &Shards, seed: HashSeed) {
    shards.log_state().raise_point(messages.iter().map(|it| it.sync_point).max().unwrap_or(0));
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
            shard.take_delegated(|me, frame| shards.outbox.send_copy_to_self(me, frame));
            shards.flush(&mut shard, now);
        }
        start = end;
    }
}
