//! Collects the changes that one request makes to a slot into one operation.
//!
//! A put carries the whole value, so a transaction that keeps rewriting a large value would produce
//! an operation many times its own size. Only the last put of each key matters, because a backup
//! applies the operation atomically. Once an operation is long, superseded puts are dropped,
//! together with the patches that build on them.

use std::collections::BTreeMap;
use std::ops::Range;

use ringhold_cluster::replication::message::Stamp;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::Touched;
use crate::shard::effect::Writer;

/// Puts that start within this many bytes of an operation are not tracked, so that ordinary
/// commands pay nothing.
const UNTRACKED_LEN: usize = 16 * 1024;

/// Changes to one slot that are applied atomically.
#[derive(Debug)]
pub(super) struct AtomicBatch {
    pub(super) slot: Slot,
    /// `None` before the first change.
    pub(super) writer: Option<Writer>,
    pub(super) touched: Touched,
    pub(super) stamp: Stamp,
    puts: Option<Box<Puts>>,
}

type TrackedKey = (NamespaceId, Box<[u8]>);

/// The byte ranges of the tracked puts of an operation.
#[derive(Debug, Default)]
struct Puts {
    /// Each key's last put, and the patches since.
    latest: BTreeMap<TrackedKey, Vec<Range<usize>>>,
    superseded: Vec<Range<usize>>,
    superseded_len: usize,
}

impl AtomicBatch {
    pub(super) fn new(slot: Slot) -> Self {
        Self { slot, writer: None, touched: Touched::None, stamp: Stamp::default(), puts: None }
    }

    /// Records that the bytes from offset `start` to the end of the operation are a put of `key`.
    #[inline]
    pub(super) fn note_put(&mut self, namespace: NamespaceId, key: &[u8], start: usize) {
        if let Some(writer) = self.writer.as_mut().filter(|_| start >= UNTRACKED_LEN) {
            self.puts.get_or_insert_default().add((namespace, key.into()), start, writer);
        }
    }

    /// Like [`AtomicBatch::note_put`], for a patch.
    pub(super) fn note_patch(&mut self, namespace: NamespaceId, key: &[u8], start: usize) {
        if let (Some(puts), Some(writer)) = (&mut self.puts, &self.writer)
            && let Some(ranges) = puts.latest.get_mut(&(namespace, key.into()))
        {
            ranges.push(start..writer.len());
        }
    }

    /// Drops all changes except evictions and expiries, which a rollback does not undo.
    pub(super) fn roll_back(&mut self) {
        self.puts = None;
        self.writer = self.writer.take().map(|it| it.removals()).filter(|it| !it.is_empty());
    }

    /// Removes and returns the encoded changes, if there are any.
    pub(super) fn take_writer(&mut self) -> Option<Writer> {
        let mut writer = self.writer.take()?;
        if let Some(mut puts) = self.puts.take() {
            puts.compact(&mut writer);
        }
        Some(writer)
    }
}

impl Puts {
    #[cold]
    fn add(&mut self, key: TrackedKey, start: usize, writer: &mut Writer) {
        let ranges = self.latest.entry(key).or_default();
        self.superseded_len += ranges.iter().map(Range::len).sum::<usize>();
        self.superseded.append(ranges);
        ranges.push(start..writer.len());
        // Waiting for half of the bytes keeps the total cost linear.
        if self.superseded_len > writer.len() / 2 {
            self.compact(writer);
        }
    }

    /// Removes the superseded puts from `writer`.
    fn compact(&mut self, writer: &mut Writer) {
        let mut gaps = std::mem::take(&mut self.superseded);
        self.superseded_len = 0;
        gaps.sort_unstable_by_key(|gap| gap.start);
        writer.remove(&gaps);
        let mut removed_lens = vec![0];
        for gap in &gaps {
            removed_lens.push(removed_lens[removed_lens.len() - 1] + gap.len());
        }
        for range in self.latest.values_mut().flatten() {
            let shift = removed_lens[gaps.partition_point(|gap| gap.start < range.start)];
            *range = range.start - shift..range.end - shift;
        }
    }
}
