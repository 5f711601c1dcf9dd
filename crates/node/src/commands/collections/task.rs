//! The reply and the edits of one command on collections, within the [`Limits`] of its request.

use std::ops::Range;

use ringhold_request::args::collection::End;
use ringhold_request::error::Failure;
use ringhold_request::score;
use ringhold_shard::access::VISIT_WORK;
use ringhold_store::collection::{Delta, DeltaWriter, Element, Kind, Splice, Stored, View};
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;

use crate::commands::request_limits::{TOO_MUCH_WORK, WORK_MAX};
use crate::commands::{CommandResult, Limits};

/// The work of changing an element, and of looking one up or sorting it.
const CHANGE_WORK: u64 = 20 * VISIT_WORK;
const SEARCH_WORK: u64 = CHANGE_WORK / 2;
/// The work of passing one element of a packed collection.
const COMPARE_WORK: u64 = VISIT_WORK / 4;
/// A score of up to this many characters is quick to print.
const SHORT_SCORE_LEN_MAX: usize = 15;

/// Collects the reply and the edits of a command.
#[derive(Debug)]
pub(crate) struct Task<'o> {
    /// The time on the clock of the key's slot.
    pub(crate) clock: UnixTime,
    /// Bytes that the transaction's earlier commands have written to the key's slot.
    pub(crate) operation_len: usize,
    /// The positions that [`Task::range`] covers in this chunk of a long read.
    pub(super) chunk: Range<usize>,
    /// The position of the next chunk, if there must be one.
    pub(super) resume_at: Option<usize>,
    out: &'o mut Vec<u8>,
    /// The offset of the reply in `out`.
    start: usize,
    protocol: Protocol,
    edits: DeltaWriter,
    is_cleared: bool,
    /// Bytes of temporary memory besides the reply and the edits.
    scratch_len: usize,
    pub(crate) limits: Limits,
    work: u64,
}

impl<'o> Task<'o> {
    /// Starts a task that appends its reply to `out` and edits a collection of type `kind`.
    #[inline]
    pub(crate) fn new(
        kind: Kind,
        out: &'o mut Vec<u8>,
        protocol: Protocol,
        limits: Limits,
    ) -> Self {
        let (start, edits, clock) = (out.len(), DeltaWriter::new(kind), UnixTime(0));
        Self {
            clock,
            operation_len: 0,
            chunk: 0..usize::MAX,
            resume_at: None,
            out,
            start,
            protocol,
            edits,
            is_cleared: false,
            scratch_len: 0,
            limits,
            work: 0,
        }
    }

    /// Discards the reply and the edits.
    pub(super) fn restart(&mut self) {
        self.out.truncate(self.start);
        (self.edits, self.work) = (DeltaWriter::new(self.delta().kind()), 0);
    }

    #[inline]
    pub(crate) fn delta(&self) -> Delta<'_> {
        self.edits.delta()
    }

    pub(crate) fn into_edits(self) -> DeltaWriter {
        self.edits
    }

    pub(super) fn is_cleared(&self) -> bool {
        self.is_cleared
    }

    /// Returns the work so far, in the unit of [`ringhold_shard::access::Access::add_work`].
    pub(crate) fn work(&self) -> u64 {
        self.work
    }

    /// Accounts for reading `count` elements in sequence.
    #[inline]
    pub(crate) fn visit(&mut self, count: usize) -> CommandResult {
        self.spend_on(count, VISIT_WORK)
    }

    /// Accounts for looking up or sorting `count` elements.
    #[inline]
    pub(crate) fn search(&mut self, count: usize) -> CommandResult {
        self.spend_on(count, SEARCH_WORK)
    }

    /// Accounts for looking up `count` names in `view`. A packed collection is scanned for each.
    #[inline]
    pub(crate) fn search_in(&mut self, view: View<'_>, count: usize) -> CommandResult {
        let scanned = if view.is_packed() { view.stored_len() as u64 } else { 0 };
        self.spend_on(count, SEARCH_WORK.max(scanned * COMPARE_WORK))
    }

    /// Accounts for hashing, comparing or copying `len` bytes.
    #[inline]
    pub(crate) fn touch(&mut self, len: usize) -> CommandResult {
        self.spend_on(len, 1)
    }

    /// Accounts for `count` temporary values of type `T`, before they are allocated.
    #[inline]
    pub(crate) fn allocate<T>(&mut self, count: usize) -> CommandResult {
        self.scratch_len = self.scratch_len.saturating_add(count.saturating_mul(size_of::<T>()));
        self.limits.admit_scratch(self.scratch_len)
    }

    /// Looks up an element and accounts for it.
    #[inline]
    pub(crate) fn get<'v>(
        &mut self,
        view: View<'v>,
        name: &[u8],
    ) -> Result<Option<Stored<'v>>, Failure> {
        self.search_in(view, 1)?;
        self.touch(name.len())?;
        Ok(view.get(name))
    }

    #[inline]
    fn spend_on(&mut self, count: usize, each: u64) -> CommandResult {
        let work = (count as u64).saturating_mul(each);
        if self.work.saturating_add(work) > WORK_MAX {
            return Err(TOO_MUCH_WORK);
        }
        self.work += work;
        Ok(())
    }

    /// Adds or replaces an element. See [`DeltaWriter::put`].
    #[inline]
    pub(crate) fn put(&mut self, element: Element<'_>) -> CommandResult {
        self.admit_edit(element.name.len() + element.value.len())?;
        self.edits.put(element);
        Ok(())
    }

    /// Adds all elements of `view`.
    pub(crate) fn put_all(&mut self, view: View<'_>) -> CommandResult {
        view.try_for_each(0..view.stored_len(), |element| self.put(element))
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> CommandResult {
        self.admit_edit(name.len())?;
        self.edits.remove(name);
        Ok(())
    }

    pub(crate) fn insert(&mut self, idx: usize, name: &[u8]) -> CommandResult {
        self.admit_edit(name.len())?;
        self.edits.insert(idx, name);
        Ok(())
    }

    pub(crate) fn splice(&mut self, splice: Splice<'_>) -> CommandResult {
        self.admit_edit(splice.name.len() + splice.bytes.len())?;
        self.edits.splice(splice);
        Ok(())
    }

    pub(crate) fn remove_span(&mut self, names: Range<&[u8]>) -> CommandResult {
        self.admit_edit(names.start.len() + names.end.len())?;
        self.edits.remove_span(names);
        Ok(())
    }

    /// See [`DeltaWriter::allow_headroom`].
    pub(crate) fn allow_headroom(&mut self) {
        self.edits.allow_headroom();
    }

    /// Removes the elements at `ranks` of `view`. This takes constant work for a list, and for all
    /// elements.
    pub(crate) fn remove_ranks(&mut self, view: View<'_>, ranks: Range<usize>) -> CommandResult {
        if ranks.len() == view.stored_len() && self.delta().edit_count() == 0 {
            self.is_cleared |= !ranks.is_empty();
        } else if view.kind() == Kind::List {
            self.admit_edit(0)?;
            self.edits.remove_range(ranks);
        } else {
            view.range(ranks).try_for_each(|element| self.remove(&element.name))?;
        }
        Ok(())
    }

    #[inline]
    fn admit_edit(&mut self, len: usize) -> CommandResult {
        self.limits.admit_operation(self.operation_len + self.delta().bytes().len() + len)?;
        self.spend_on(1, CHANGE_WORK + len as u64)
    }

    #[inline]
    pub(crate) fn reply(&mut self) -> Encoder<'_> {
        Encoder::new(self.out, self.protocol)
    }

    /// Replies with an array of unknown length. `write` replies with each of `items`.
    pub(crate) fn array_of<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        mut write: impl FnMut(T, &mut Self) -> CommandResult,
    ) -> CommandResult {
        let (start, mut count) = (self.out.len(), 0);
        for item in items {
            self.visit(1)?;
            write(item, self)?;
            count += 1;
        }
        let items_len = self.out.len() - start;
        self.reply().array(count);
        self.out[start..].rotate_left(items_len);
        Ok(())
    }

    /// Replies with a count or a rank.
    #[expect(clippy::unnecessary_wraps, reason = "it ends a handler, like the other replies")]
    pub(crate) fn count(&mut self, count: usize) -> CommandResult {
        self.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
        Ok(())
    }

    /// Replies with a string.
    #[inline(always)]
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> CommandResult {
        self.limits.admit_reply(self.out.len() - self.start + bytes.len())?;
        self.work += bytes.len() as u64;
        self.reply().bulk(bytes);
        Ok(())
    }

    #[inline]
    pub(crate) fn bulk_or_null(&mut self, bytes: Option<&[u8]>) -> CommandResult {
        match bytes {
            Some(bytes) => self.bulk(bytes)?,
            None => self.reply().null(),
        }
        Ok(())
    }

    /// Replies with a score, or null.
    pub(crate) fn score(&mut self, score: Option<f64>) -> CommandResult {
        let Some(text) = score.map(score::format) else { return self.bulk_or_null(None) };
        // Printing many digits takes about as long as a lookup.
        self.search(usize::from(text.len() > SHORT_SCORE_LEN_MAX))?;
        self.double(&text)
    }

    /// Replies with a formatted floating-point number.
    #[inline]
    pub(crate) fn double(&mut self, text: &str) -> CommandResult {
        if self.protocol == Protocol::Two {
            return self.bulk(text.as_bytes());
        }
        self.out.push(b',');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Replies with a field and its value, or a member and its score.
    #[inline(always)]
    pub(crate) fn pair(&mut self, element: Element<'_>) -> CommandResult {
        self.bulk(element.name)?;
        if self.delta().kind() == Kind::Hash {
            self.bulk(element.value)
        } else {
            self.score(Some(element.score))
        }
    }

    /// Replies with the `count` elements of `elements`.
    pub(crate) fn elements(
        &mut self,
        shape: Shape,
        count: usize,
        elements: &mut dyn Iterator<Item = Stored<'_>>,
    ) -> CommandResult {
        self.visit(count)?;
        self.head(shape, count);
        let shape = shape.in_protocol(self.protocol);
        for stored in elements {
            self.element(shape, stored.element())?;
        }
        Ok(())
    }

    /// Replies with the elements at `ranks`, starting at `from`. A read that replies with nothing
    /// else can [yield](crate::commands::collections::long_read) here. Of a hash, all ranks must be
    /// read.
    pub(crate) fn range(
        &mut self,
        shape: Shape,
        view: View<'_>,
        ranks: Range<usize>,
        from: End,
    ) -> CommandResult {
        if self.chunk.start == 0 {
            self.head(shape, ranks.len() - view.expired_count());
        }
        self.resume_at = Some(self.chunk.end).filter(|end| *end < ranks.len());
        let ranks = from.ranks(ranks, self.chunk.clone());
        self.visit(ranks.len())?;
        let (shape, sum) = (shape.in_protocol(self.protocol), ranks.start + ranks.end);
        let ranks = ranks.map(|rank| if from == End::Front { rank } else { sum - 1 - rank });
        view.try_for_each(ranks, |element| self.element(shape, element))
    }

    fn head(&mut self, shape: Shape, count: usize) {
        match shape.in_protocol(self.protocol) {
            Shape::Set => self.reply().set(count),
            Shape::Map => self.reply().map(count),
            Shape::FlatPairs => self.reply().array(2 * count),
            Shape::Names | Shape::Values | Shape::Pairs | Shape::NestedPairs => {
                self.reply().array(count);
            }
        }
    }

    #[inline(always)]
    fn element(&mut self, shape: Shape, element: Element<'_>) -> CommandResult {
        match shape {
            Shape::Names | Shape::Set => return self.bulk(element.name),
            Shape::Values => return self.bulk(element.value),
            Shape::Pairs | Shape::NestedPairs => self.reply().array(2),
            Shape::Map | Shape::FlatPairs => {}
        }
        self.pair(element)
    }
}

/// The form of a reply with several elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Names,
    Values,
    Set,
    Map,
    /// Flat in RESP2 and nested in RESP3.
    Pairs,
    FlatPairs,
    NestedPairs,
}

impl Shape {
    fn in_protocol(self, protocol: Protocol) -> Self {
        match (self, protocol) {
            (Self::Pairs, Protocol::Two) => Self::FlatPairs,
            (Self::Pairs, Protocol::Three) => Self::NestedPairs,
            _ => self,
        }
    }
}
