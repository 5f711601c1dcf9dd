//! Blocks: runs of consecutive entries that share a base ID and their field names.
//!
//! ```text
//! block = length names · entry… · entry count u8
//! entry = ms − base · seq · length · has names u8 · strings
//! ```
//!
//! Numbers are varints, and each string has its length in front. An entry with the names of its
//! block stores only its values. No entry depends on another, so a removal only cuts bytes out.

use std::iter;
use std::ops::Range;

use ringhold_cluster::codec::{Decode, Encode, Reader, encode_bytes};
use ringhold_request::args::Args;
use ringhold_request::args::stream_id::StreamId;
use ringhold_store::collection::{Element, Splice};

use super::records::BLOCKS;
use crate::commands::CommandResult;
use crate::commands::collections::Task;

/// Maximum length of a block with several entries, in bytes. Eight fill a leaf.
const LEN_MAX: usize = 490;
const ENTRY_LEN_MIN: usize = 4;
const _: () = assert!(LEN_MAX / ENTRY_LEN_MIN < u8::MAX as usize, "the count fits in a byte");

/// A stored block. The length and the count follow the edits of the current command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block<'a> {
    /// At most the ID of the first entry, and greater than all IDs of earlier blocks.
    pub(super) base: StreamId,
    pub(super) count: u8,
    /// The length without the count.
    len: usize,
    bytes: &'a [u8],
}

/// An entry of a stream.
#[derive(Clone, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) id: StreamId,
    /// The position of the encoding in its block.
    pub(super) span: Range<usize>,
    /// Empty if the names alternate with the values in `strings`.
    names: &'a [u8],
    strings: &'a [u8],
}

/// Returns the name of the record of the block with this base.
pub(super) fn name_of(base: StreamId) -> [u8; 17] {
    let mut name = [BLOCKS; 17];
    name[1..].copy_from_slice(&base.to_bytes());
    name
}

/// Adds an entry to the `last` block, or starts a new one.
pub(super) fn append(
    last: Option<Block<'_>>,
    id: StreamId,
    fields: Args<'_>,
    task: &mut Task<'_>,
) -> CommandResult {
    let (mut names, mut bytes) = (Vec::new(), Vec::with_capacity(LEN_MAX));
    fields.pairs().for_each(|(name, _)| encode_bytes(name, &mut names));
    let values_len: usize = fields.pairs().map(|(_, value)| value.len()).sum();
    if let Some(last) = last.filter(|it| it.len + values_len < LEN_MAX && it.base <= id) {
        let has_names = Reader::new(last.bytes).bytes() != Ok(&names);
        encode_entry([id.ms - last.base.ms, id.seq], fields.pairs(), has_names, &mut bytes);
        bytes.push(last.count.saturating_add(1));
        if last.len + bytes.len() <= LEN_MAX {
            return last.splice(last.len..last.len + 1, &bytes, task);
        }
        bytes.clear();
    }
    encode_bytes(&names, &mut bytes);
    encode_entry([0, id.seq], fields.pairs(), false, &mut bytes);
    bytes.push(1);
    task.put(Element { value: &bytes, ..Element::named(&name_of(id)) })
}

/// Packs the ascending entries of a new stream into blocks.
#[derive(Default)]
pub(super) struct BlockWriter {
    base: StreamId,
    count: u8,
    bytes: Vec<u8>,
}

impl BlockWriter {
    pub(super) fn add(
        &mut self,
        id: StreamId,
        fields: &[[&[u8]; 2]],
        task: &mut Task<'_>,
    ) -> CommandResult {
        let (pairs, mut names) = (fields.iter().map(|&[name, value]| (name, value)), Vec::new());
        fields.iter().for_each(|[name, _]| encode_bytes(name, &mut names));
        if self.count > 0 {
            let (len, has_names) =
                (self.bytes.len(), Reader::new(&self.bytes).bytes() != Ok(&names));
            encode_entry([id.ms - self.base.ms, id.seq], pairs.clone(), has_names, &mut self.bytes);
            if self.bytes.len() < LEN_MAX {
                self.count += 1;
                return Ok(());
            }
            self.bytes.truncate(len);
            self.flush(task)?;
        }
        (self.base, self.count) = (id, 1);
        encode_bytes(&names, &mut self.bytes);
        encode_entry([0, id.seq], pairs, false, &mut self.bytes);
        Ok(())
    }

    /// Writes the current block, if there is one.
    pub(super) fn flush(&mut self, task: &mut Task<'_>) -> CommandResult {
        if self.count > 0 {
            self.bytes.push(std::mem::take(&mut self.count));
            task.put(Element { value: &self.bytes, ..Element::named(&name_of(self.base)) })?;
            self.bytes.clear();
        }
        Ok(())
    }
}

fn encode_entry<'f>(
    id: [u64; 2],
    fields: impl Iterator<Item = (&'f [u8], &'f [u8])>,
    has_names: bool,
    out: &mut Vec<u8>,
) {
    id.iter().for_each(|number| number.encode(out));
    let start = out.len();
    out.push(has_names.into());
    for (name, value) in fields {
        if has_names {
            encode_bytes(name, out);
        }
        encode_bytes(value, out);
    }
    let len = out.len() - start;
    (len as u64).encode(out);
    out[start..].rotate_left(len);
}

impl<'a> Block<'a> {
    pub(super) fn of(record: Element<'a>) -> Self {
        let (&count, bytes) = record.value.split_last().unwrap_or((&0, &[]));
        Self { base: StreamId::at_end_of(record.name), count, len: bytes.len(), bytes }
    }

    /// Iterates over the entries that the block had before the current command.
    pub(super) fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        let mut reader = Reader::new(self.bytes);
        let names = reader.bytes().unwrap_or_default();
        iter::from_fn(move || {
            let start = self.bytes.len() - reader.len();
            let ms = self.base.ms.checked_add(u64::decode(&mut reader).ok()?)?;
            let id = StreamId { ms, seq: u64::decode(&mut reader).ok()? };
            let (&has_names, strings) = reader.bytes().ok()?.split_first()?;
            let span = start..self.bytes.len() - reader.len();
            Some(Entry { id, span, names: if has_names == 0 { names } else { &[] }, strings })
        })
    }

    /// Removes the `count` entries at `span`, and the block with its last entry. Several removals
    /// must go from back to front.
    pub(super) fn remove(
        &mut self,
        span: Range<usize>,
        count: u8,
        task: &mut Task<'_>,
    ) -> CommandResult {
        (self.len, self.count) =
            (self.len.saturating_sub(span.len()), self.count.saturating_sub(count));
        if self.count == 0 {
            return task.remove(&name_of(self.base));
        }
        self.splice(span, &[], task)?;
        self.splice(self.len..self.len + 1, &[self.count], task)
    }

    fn splice(&self, span: Range<usize>, bytes: &[u8], task: &mut Task<'_>) -> CommandResult {
        let name = &name_of(self.base);
        task.splice(Splice { name, offset: span.start, removed_len: span.len(), bytes })
    }
}

impl<'a> Entry<'a> {
    /// Iterates over the names and values.
    pub(crate) fn fields(&self) -> impl Iterator<Item = [&'a [u8]; 2]> + use<'a> {
        let (mut names, mut strings) = (Reader::new(self.names), Reader::new(self.strings));
        iter::from_fn(move || {
            let name = if names.is_empty() { strings.bytes() } else { names.bytes() };
            Some([name.ok()?, strings.bytes().ok()?])
        })
    }

    /// Returns about the length of the names and values, in bytes.
    pub(super) fn len(&self) -> usize {
        self.names.len() + self.strings.len()
    }

    pub(super) fn reply(&self, task: &mut Task<'_>) -> CommandResult {
        let count = self.fields().count();
        task.visit(count)?;
        task.reply().array(2);
        task.stream_id(self.id)?;
        task.reply().array(2 * count);
        self.fields().flatten().try_for_each(|string| task.bulk(string))
    }
}
