//! Reads a slot into [pages](super::page), as of one moment.

use ringhold_cluster::codec::Encode;
use ringhold_shard::ShardState;
use ringhold_store::shard::capture::{Capture, Piece, Stage};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::page::{PageHeader, Part, Record};
use crate::state::NodeState;

/// One slot of one namespace.
#[derive(Clone, Copy)]
pub(crate) struct Export<'a> {
    pub(crate) shard: &'a ShardState,
    pub(crate) node: &'a NodeState,
    pub(crate) namespace: NamespaceId,
    pub(crate) slot: Slot,
    pub(crate) now: Now,
}

impl Export<'_> {
    /// Starts to read the slot as it is now.
    pub(crate) fn begin(&self) -> Capture {
        Capture::new(
            [self.namespace].into(),
            [(self.slot, self.shard.moment(self.slot, self.now))].into(),
        )
    }

    pub(crate) fn header(&self) -> PageHeader {
        let Self { shard, node, namespace, slot, now } = *self;
        let slot_entry_count = shard.store().slot_stats(namespace, slot).entries;
        let (clock_ms, wall_ms) = (shard.clock(slot, now).0, node.clock.wall(now).unix().0);
        PageHeader { namespace, slot, slot_entry_count, clock_ms, wall_ms }
    }

    /// Replaces `page` with the next one, or empties it if that has no records. Returns whether
    /// more may follow.
    pub(crate) fn read_page(&self, capture: &mut Capture, page: &mut Vec<u8>) -> bool {
        page.clear();
        capture.read(self.shard.store(), Stage::Scan, |piece| {
            if page.is_empty() {
                self.header().encode(page);
            }
            encode_piece(piece, self.node, page);
        });
        capture.has_more(Stage::Scan)
    }
}

/// Appends the record of `piece` to a page.
#[inline]
pub(super) fn encode_piece(
    piece @ Piece { key, offset, contents, .. }: Piece<'_>,
    node: &NodeState,
    page: &mut Vec<u8>,
) {
    let (version, deadlines, client_flags, content_type) = piece.metadata();
    let (part, content_type) =
        (offset.map_or(Part::First, Part::After), &node.content_types.text(content_type));
    Record { key, part, version, deadlines, client_flags, content_type, contents }.encode(page);
}
