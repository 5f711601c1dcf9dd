//! Adds a request's reply to the operation with its changes, so that a request which is sent again
//! is not executed again (docs/design/exactly-once.md).

use ringhold_request::forward_frame::SHORT_LEN_MAX;
use ringhold_request::output::OutputPosition;
use ringhold_shard::ShardState;
use ringhold_shard::effect::Record;
use ringhold_shard::records::{RequestId, UNRECORDED};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::connection::ConnectionState;
use crate::forward::replies::ReplyBuffer;
use crate::forward::scripts;
use crate::state::NodeState;

/// A request that has run in the open atomic batch of its slot.
#[derive(Clone, Copy)]
pub(super) struct Completion {
    pub(super) slot: Slot,
    pub(super) id: RequestId,
    /// The start of its reply.
    pub(super) from: OutputPosition,
    pub(super) now: Now,
}

impl Completion {
    /// Returns false if the reply shows that nothing has run, and that the request will come again
    /// with its script.
    #[inline]
    pub(super) fn record(
        self,
        state: &mut ConnectionState,
        replies: &ReplyBuffer,
        shard: &mut ShardState,
        node: &NodeState,
    ) -> bool {
        let Self { slot, id, from, now } = self;
        state.mark_conclusive();
        let record = Record { id, reply: &replies.output.bytes[from.bytes..], connection: None };
        if replies.output.len_since(from) > shard.record_len_max() {
            shard.record_reply(slot, Record { reply: UNRECORDED, ..record }, now);
        } else if replies.output.inserts.len() > from.inserts {
            shard.record_reply(slot, Record { reply: &replies.copy_output(from), ..record }, now);
        } else if scripts::is_missing(record.reply) {
            return false;
        } else {
            let is_short = record.reply.len() <= SHORT_LEN_MAX;
            let connection = if is_short { delegate(state, slot, shard, node) } else { None };
            shard.record_reply(slot, Record { connection, ..record }, now);
        }
        true
    }
}

/// Leaves the reply to the requester if that is the only backup of `slot`, and if the reply waits
/// for the commit and nothing else. Returns the index of the client's connection if so.
#[inline]
fn delegate(
    state: &mut ConnectionState,
    slot: Slot,
    shard: &ShardState,
    node: &NodeState,
) -> Option<u32> {
    // Messages and invalidations leave the primary at the commit, ahead of the reply.
    let has_messages = state.messaging.is_some() || node.broker.is_observing();
    let peer = state.peer_mut().filter(|_| !has_messages)?;
    let connection = peer.connection.filter(|_| shard.may_delegate(slot, peer.from))?;
    peer.delegated_at = Some(node.settlements.view_count());
    Some(connection)
}
