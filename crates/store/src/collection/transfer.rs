//! Sends a collection to a new replica in chunks while commands keep editing it.
//!
//! Chunks and deltas travel on one stream. Edits by name are idempotent, so the later message wins.
//! For a list, the receiver holds a prefix and applies only the edits that fall within it, and the
//! sender moves its cursor by the same rule.

use alloc::boxed::Box;

use ringhold_types::time::UnixTime;

use super::delta::Edit;
use super::{Collection, DeltaWriter, Kind, Stored};

/// Number of cursors that a collection keeps. Nothing reports an abandoned transfer, so a new
/// cursor replaces the oldest one.
const CURSORS_MAX: usize = 8;

/// The progress of one transfer through one collection.
#[derive(Clone, Debug)]
pub(super) struct TransferCursor {
    id: u32,
    /// The next hash, or for a list the length of the receiver's prefix. `None` at the end.
    next: Option<usize>,
    /// For a stream, the next name and the last one to send. Later names arrive as deltas, so a
    /// fast producer cannot prolong the transfer.
    names: [Box<[u8]>; 2],
    /// Whether the receiver's copy is no longer a prefix of the list.
    is_spoiled: bool,
}

/// The next step of a transfer.
#[derive(Debug)]
pub enum Chunk {
    /// Elements for the receiver to add.
    Elements(DeltaWriter),
    /// The receiver has every element.
    Done,
    /// The cursor is spoiled or may have been replaced, so the transfer must begin again.
    Lost,
}

impl TransferCursor {
    pub(super) fn names_len(&self) -> usize {
        self.names[0].len() + self.names[1].len()
    }

    /// Notes that the list has itself received a chunk. The receiver appends that to its prefix,
    /// and so ahead of the elements that it has yet to get.
    pub(super) fn note_chunk(&mut self) {
        self.is_spoiled |= self.next.is_some();
    }

    /// Applies a list edit to the length of the receiver's prefix.
    pub(super) fn follow(&mut self, edit: &Edit<'_>) {
        let Some(len) = &mut self.next else { return };
        match edit {
            Edit::Insert(idx, _) => *len += usize::from(*idx <= *len),
            Edit::RemoveRange(range) => *len -= range.end.min(*len).saturating_sub(range.start),
            Edit::Put(_) | Edit::Remove(_) | Edit::Splice(_) | Edit::RemoveSpan(_) => {}
        }
    }
}

impl Collection {
    /// Starts transfer `id` to a receiver that has just been sent an empty collection.
    pub(crate) fn begin_transfer(&mut self, id: u32) {
        let mut cursors = core::mem::take(&mut self.cursors).into_vec();
        cursors.retain(|cursor| cursor.id != id);
        if cursors.len() == CURSORS_MAX {
            cursors.remove(0);
        }
        let last = self.view(UnixTime(0)).iter().next_back().filter(|_| self.kind == Kind::Stream);
        let names = [Box::default(), last.unwrap_or_default().name[..].into()];
        cursors.push(TransferCursor { id, next: Some(0), names, is_spoiled: false });
        self.cursors = cursors.into();
    }

    /// Returns about `len` more bytes for transfer `id`.
    ///
    /// A collection that never had this cursor was created during the transfer, so the receiver got
    /// it whole.
    pub(crate) fn next_chunk(&mut self, id: u32, len: usize) -> Chunk {
        let Some(idx) = self.cursors.iter().position(|cursor| cursor.id == id) else {
            return if self.cursors.len() == CURSORS_MAX { Chunk::Lost } else { Chunk::Done };
        };
        if self.cursors[idx].is_spoiled {
            return Chunk::Lost;
        }
        let Some(from) = self.cursors[idx].next else { return Chunk::Done };
        let (view, mut chunk) = (self.view(UnixTime(0)), DeltaWriter::new(self.kind));
        let mut add = |stored: Stored<'_>| {
            chunk.put(stored.element());
            chunk.delta().bytes().len() < len
        };
        let next = if self.kind == Kind::List {
            view.range(from..usize::MAX).position(|it| !add(it)).map(|last| from + last + 1)
        } else if self.kind == Kind::Stream {
            let [first, last] = &self.cursors[idx].names;
            let next: Option<Box<[u8]>> = {
                let mut rest =
                    view.range(view.rank_of(first)..usize::MAX).take_while(|it| *it.name <= **last);
                rest.find(|it| !add(*it)).and_then(|_| rest.next()).map(|it| it.name[..].into())
            };
            let has_more = next.is_some();
            self.cursors[idx].names[0] = next.unwrap_or_default();
            has_more.then_some(0)
        } else {
            let next = view.scan(from as u64, |element| element.is_none_or(&mut add));
            next.map(|hash| usize::try_from(hash).expect("a hash has 32 bits"))
        };
        self.cursors[idx].next = next;
        Chunk::Elements(chunk)
    }
}
