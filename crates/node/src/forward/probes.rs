//! Finds a lost reply before its connection is known to be broken (docs/design/exactly-once.md).
//!
//! A probe follows its request on the same lane, and its answer follows the reply. So an answer
//! that finds its request still waiting proves that the request or the reply is lost. Resending on
//! a timer instead would discard the replies that are merely slow.

use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Ticket;
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, Member};

/// One send of a forwarded request: its sender, its ticket, and what its reply echoes.
pub(crate) type SendId = (Member, Ticket, MapIdx);

/// Sends a probe or its answer to its member, if there is one.
pub(crate) fn send(frame: Option<(Member, Vec<u8>)>, view: &View, shards: &Shards) {
    match frame {
        Some((to, frame)) if to == view.me => shards.outbox.send_copy_to_self(to, &frame),
        Some((to, frame)) => shards.outbox.send_copy(to, &frame),
        None => {}
    }
}
