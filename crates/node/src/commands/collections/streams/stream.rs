//! The header and the entries of one stream.

use std::ops::RangeInclusive;

use ringhold_request::args::stream_id::StreamId;
use ringhold_request::error::Failure;
use ringhold_store::collection::View;

use super::block::{
    Block, Entry, {self},
};
use super::records::{
    BLOCKS, HEADER, {self},
};
use crate::commands::CommandResult;
use crate::commands::collections::Task;

/// A stream during one command. The fields follow the command's edits, and the view does not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stream<'a> {
    pub(super) view: View<'a>,
    /// New entries get a greater ID. It is `0-0` for a missing key.
    pub(super) last_id: StreamId,
    /// The greatest ID that `XDEL` has removed.
    pub(super) deleted_id_max: StreamId,
    pub(super) len: u64,
    /// The number of entries that were ever added.
    pub(super) added_count: u64,
    pub(super) groups_added: u64,
}

/// The oldest entries of a stream: at most `count`, and only those below `id_min`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Oldest {
    pub(super) count: u64,
    pub(super) id_min: Option<StreamId>,
}

impl Oldest {
    pub(super) fn covers(self, id: StreamId) -> bool {
        self.id_min.is_none_or(|min| id < min)
    }
}

impl<'a> Stream<'a> {
    pub(crate) fn of(view: View<'a>) -> Self {
        let [ms, seq, deleted_ms, deleted_seq, len, added_count, groups_added] =
            records::numbers(view.record(0).unwrap_or_default().value);
        let deleted_id_max = StreamId { ms: deleted_ms, seq: deleted_seq };
        Self { view, last_id: StreamId { ms, seq }, deleted_id_max, len, added_count, groups_added }
    }

    /// Returns whether the key exists. A stream without entries does.
    pub(super) fn exists(&self) -> bool {
        !self.view.is_empty()
    }

    /// Writes the header, which creates a missing stream.
    pub(super) fn save(&self, task: &mut Task<'_>) -> CommandResult {
        let Self { last_id: last, deleted_id_max: deleted, len, added_count, groups_added, view } =
            *self;
        let value = [last.ms, last.seq, deleted.ms, deleted.seq, len, added_count, groups_added]
            .map(u64::to_be_bytes);
        records::write(&HEADER, view.record(0).map(|it| it.value), value.as_flattened(), task)
    }

    pub(super) fn block_count(&self) -> usize {
        self.view.stored_len() - self.view.rank_of(&[BLOCKS])
    }

    pub(super) fn last_block(&self) -> Option<Block<'a>> {
        self.block_at(self.view.stored_len().checked_sub(1)?)
    }

    fn block_at(&self, rank: usize) -> Option<Block<'a>> {
        self.view.record(rank).filter(|it| it.name[0] == BLOCKS).map(Block::of)
    }

    /// Returns the rank of the block that would hold `id`, or of the record before all blocks.
    fn rank_of(&self, id: StreamId) -> usize {
        let end = id.next().map(|next| self.view.rank_of(&block::name_of(next)));
        end.unwrap_or_else(|| self.view.stored_len()).saturating_sub(1)
    }

    /// Iterates over the blocks that may hold `ids`.
    fn blocks(
        &self,
        ids: &RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Block<'a>> + use<'a> {
        let records = self.view.records(self.rank_of(*ids.start())..self.rank_of(*ids.end()) + 1);
        records.filter(|it| it.name[0] == BLOCKS).map(Block::of)
    }

    pub(super) fn entries(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        self.blocks(&ids).flat_map(Block::entries).filter(move |it| ids.contains(&it.id))
    }

    pub(super) fn entries_reversed(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let all = self.blocks(&ids).flat_map(|block| block.entries().collect::<Vec<_>>());
        all.rev().filter(move |it| ids.contains(&it.id))
    }

    /// Iterates over entries and their cursors, which number the block and the entry within it.
    pub(crate) fn entries_from_cursor(
        &self,
        cursor: u64,
    ) -> impl Iterator<Item = (u64, Entry<'a>)> + use<'a> {
        let skipped = usize::try_from(cursor >> u8::BITS).unwrap_or(usize::MAX);
        let blocks =
            self.view.records(self.view.rank_of(&[BLOCKS]).saturating_add(skipped)..usize::MAX);
        blocks
            .zip(cursor >> u8::BITS..)
            .flat_map(|(record, idx)| (idx << u8::BITS..).zip(Block::of(record).entries()))
            .skip_while(move |(at, _)| *at < cursor)
    }

    pub(super) fn entry(&self, id: StreamId) -> Option<Entry<'a>> {
        self.block_at(self.rank_of(id))?.entries().find(|it| it.id == id)
    }

    pub(super) fn first_entry(&self) -> Option<Entry<'a>> {
        self.entries(StreamId::ALL).next()
    }

    pub(super) fn last_entry(&self) -> Option<Entry<'a>> {
        self.last_block()?.entries().last()
    }

    /// Returns the ID of the first entry, or `0-0`.
    pub(super) fn first_id(&self) -> StreamId {
        self.first_entry().map_or(StreamId::ZERO, |it| it.id)
    }

    /// Removes the entries with these IDs.
    pub(super) fn delete(&mut self, mut ids: Vec<StreamId>, task: &mut Task<'_>) -> CommandResult {
        task.search(ids.len())?;
        ids.sort_unstable();
        ids.dedup();
        let mut current: Option<Block<'_>> = None;
        for id in ids.into_iter().rev() {
            current =
                current.filter(|it| it.base <= id).or_else(|| self.block_at(self.rank_of(id)));
            let Some(block) = &mut current else { break };
            if let Some(entry) = block.entries().find(|it| it.id == id) {
                block.remove(entry.span, 1, task)?;
                self.len = self.len.saturating_sub(1);
                self.deleted_id_max = self.deleted_id_max.max(id);
            }
        }
        Ok(())
    }

    /// Removes the `oldest` entries, and returns the last block as it is afterward. The delta has
    /// constant size.
    pub(super) fn trim(
        &mut self,
        oldest: Oldest,
        task: &mut Task<'_>,
    ) -> Result<Option<Block<'a>>, Failure> {
        if oldest.count == 0 {
            return Ok(self.last_block());
        }
        let (mut blocks, mut left) = (self.blocks(&StreamId::ALL).peekable(), oldest.count);
        let Some(mut block) = blocks.next() else { return Ok(None) };
        while let Some(next) =
            blocks.next_if(|next| u64::from(block.count) <= left && oldest.covers(next.base))
        {
            task.visit(1)?;
            (left, block) = (left - u64::from(block.count), next);
        }
        if left < oldest.count {
            task.remove_span(&[BLOCKS][..]..&block::name_of(block.base))?;
        }
        let mut covered = (1..=u8::MAX)
            .zip(block.entries())
            .take_while(|(count, it)| u64::from(*count) <= left && oldest.covers(it.id))
            .peekable();
        if let (Some(start), Some((count, last))) =
            (covered.peek().map(|(_, it)| it.span.start), covered.last())
        {
            block.remove(start..last.span.end, count, task)?;
            left -= u64::from(count);
        }
        self.len = self.len.saturating_sub(oldest.count - left);
        Ok(blocks.next_back().or_else(|| (block.count > 0).then_some(block)))
    }

    /// Returns whether `XDEL` may have left a gap at or after `id`.
    pub(super) fn has_gap_from(&self, id: StreamId) -> bool {
        self.len > 0 && self.deleted_id_max >= id && self.deleted_id_max != StreamId::ZERO
    }

    /// Returns how many entries were ever added up to `id`, if the counters determine that.
    pub(super) fn added_up_to(&self, id: StreamId, first_id: StreamId) -> Option<u64> {
        if self.added_count == 0 || id == self.last_id || self.len == 0 && id < self.last_id {
            return Some(self.added_count);
        }
        if id != StreamId::ZERO && id < self.deleted_id_max {
            return None;
        }
        let trimmed = self.added_count.saturating_sub(self.len);
        (id <= first_id && self.deleted_id_max < first_id)
            .then(|| trimmed + u64::from(id == first_id))
    }
}
