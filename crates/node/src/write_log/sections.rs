//! Decides where the marks go between the sections of all shards.
//!
//! A replay may end at any mark, so none lies within the rewrite of an entry. The sections of those
//! points are *joined* to the next one.

use std::mem;

use ringhold_cluster::testing::coverage::mark;
use ringhold_shard::write_log::Section;
use ringhold_types::time::Instant;

/// The next thing to append.
#[derive(Debug)]
pub(super) enum Piece {
    Records(Vec<u8>),
    /// A mark, with the start of its section if that has transactions.
    Mark {
        point: u64,
        transactions_since: Option<Instant>,
    },
}

/// The end of the log after its last mark.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// No earlier point may have a mark.
    whole_from: u64,
    /// Whether a point has ended without a mark.
    pub(super) is_open: bool,
    /// When the first section with transactions began.
    transactions_since: Option<Instant>,
    /// The last mark of joined sections with transactions. They count only together.
    pub(super) joined: u64,
}

impl Tail {
    /// Adds the marks up to `last_point` to `sections`, which are in order and began at `began_at`.
    pub(super) fn divide(
        &mut self,
        sections: Vec<Section>,
        last_point: u64,
        began_at: Instant,
    ) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut sections = sections.into_iter().peekable();
        while let Some(Section { point, whole_from, has_transactions, records }) = sections.next() {
            self.whole_from = self.whole_from.max(whole_from);
            if has_transactions {
                self.transactions_since.get_or_insert(began_at);
            }
            if !records.is_empty() {
                pieces.push(Piece::Records(records));
            }
            if point < last_point && sections.peek().is_none_or(|next| next.point > point) {
                pieces.extend(self.end(point));
            }
        }
        pieces.extend(self.end(last_point));
        pieces
    }

    fn end(&mut self, point: u64) -> Option<Piece> {
        let was_open = mem::replace(&mut self.is_open, point < self.whole_from);
        if self.is_open {
            return None;
        }
        if was_open && self.transactions_since.is_some() {
            mark("log.joined");
            self.joined = point;
        }
        Some(Piece::Mark { point, transactions_since: self.transactions_since.take() })
    }
}
