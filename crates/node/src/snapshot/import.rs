//! Writes the records of a [page](super::page) to a shard.
//!
//! Applying a sequence of records again from an earlier point gives the same result, so a restore
//! can repeat a request that is in doubt.

use std::ops::AddAssign;

use ringhold_cluster::codec::encoded_struct;
use ringhold_request::limits::DEADLINE_MAX_MILLIS;
use ringhold_shard::collections::NewCollection;
use ringhold_shard::staging::{Metadata, PartId};
use ringhold_shard::{Key, ShardState};
use ringhold_store::collection::{Built, Collection, Delta, DeltaWriter, Element, Kind, imported};
use ringhold_store::entry::{Decision, Lookup, Put, UpdateError, Value};
use ringhold_types::entry::Deadlines;
use ringhold_types::time::{Now, UnixTime};

use super::page::{Contents, PageHeader, Part, Record};
use crate::state::NodeState;

/// The numbers of entries by their outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Entries of which the first part was written.
    pub written: u64,
    /// Entries whose deadline has passed.
    pub expired: u64,
    /// Parts that were left out, because their entry was evicted or changed before it was complete.
    pub orphaned: u64,
}

encoded_struct!(Tally { written, expired, orphaned });

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.written += other.written;
        self.expired += other.expired;
        self.orphaned += other.orphaned;
    }
}

/// Applies the records of one page.
pub(crate) struct Import<'a> {
    node: &'a NodeState,
    now: Now,
    clock: UnixTime,
    /// The time that the page's clock would show now.
    page_clock_ms: u64,
    pub(crate) tally: Tally,
}

impl<'a> Import<'a> {
    /// Prepares to write to a slot whose clock shows `clock`.
    pub(crate) fn new(header: &PageHeader, clock: UnixTime, node: &'a NodeState, now: Now) -> Self {
        let page_clock_ms = saved_clock_ms(header.clock_ms, header.wall_ms, node, now);
        Self { node, now, clock, page_clock_ms, tally: Tally::default() }
    }

    /// Prepares to write entries with exactly the deadlines that their other replicas have.
    pub(super) fn verbatim(node: &'a NodeState, now: Now) -> Self {
        Self { node, now, clock: UnixTime(0), page_clock_ms: 0, tally: Tally::default() }
    }

    /// Makes the import write as it would have at the `earlier` time, so that it keeps what has
    /// expired since.
    pub(super) fn at_time(self, earlier: Now) -> Self {
        let back_ms = self.now.unix().0 - earlier.unix().0;
        let [clock_ms, page_clock_ms] =
            [self.clock.0, self.page_clock_ms].map(|it| it.saturating_sub(back_ms));
        Self { now: earlier, clock: UnixTime(clock_ms), page_clock_ms, ..self }
    }

    /// Returns whether the entry of `record` has expired since it was saved.
    pub(crate) fn is_expired(&self, record: &Record<'_>) -> bool {
        record.deadlines.is_expired(UnixTime(self.page_clock_ms))
    }

    /// Writes `record` to `key`.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted or the value is too long. Nothing has changed.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        shard: &mut ShardState,
        key: Key<'_>,
        record: &Record<'_>,
    ) -> Result<(), UpdateError> {
        if self.is_expired(record) {
            self.tally.expired += u64::from(record.part == Part::First);
            return Ok(());
        }
        let mut shifted = None;
        let record =
            &Record { contents: self.shift_contents(record.contents, &mut shifted), ..*record };
        match record.part {
            Part::First => self.create(shard, key, record).inspect(|()| self.tally.written += 1),
            Part::After(offset) => {
                self.tally.orphaned += u64::from(!self.extend(shard, key, record, offset)?);
                Ok(())
            }
            Part::Withdrawn | Part::Unstable => {
                shard.update(key, self.now, |_| Decision::Delete).map(drop)
            }
        }
    }

    /// Adds `record` to the staged value for `key`. Returns false if the earlier parts are gone.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if memory is exhausted. Nothing has changed.
    pub(crate) fn stage(
        &self,
        shard: &mut ShardState,
        key: Key<'_>,
        record: &Record<'_>,
        part: PartId,
    ) -> Result<bool, UpdateError> {
        let mut shifted = None;
        let contents = self.shift_contents(record.contents, &mut shifted);
        shard.stage(key, part, contents, self.deadlines_of(record).lifetime(), self.now)
    }

    /// Returns the metadata with which the staged value of `record` is installed.
    pub(crate) fn metadata(&self, record: &Record<'_>) -> Metadata {
        let [soft_ms, hard_ms] = self.deadlines_of(record).to_millis();
        Metadata {
            soft_ms,
            hard_ms,
            client_flags: record.client_flags,
            content_type: record.content_type.into(),
        }
    }

    /// Converts the deadlines of hash fields, with `buffer` for the result.
    #[inline]
    fn shift_contents<'c>(
        &self,
        contents: Contents<'c>,
        buffer: &'c mut Option<DeltaWriter>,
    ) -> Contents<'c> {
        match contents {
            Contents::Elements(delta) if delta.has_deadline() => {
                Contents::Elements(buffer.insert(self.shift_fields(delta)).delta())
            }
            Contents::Elements(_) | Contents::Bytes(..) => contents,
        }
    }

    #[inline]
    fn create(
        &self,
        shard: &mut ShardState,
        key: Key<'_>,
        record: &Record<'_>,
    ) -> Result<(), UpdateError> {
        let deadlines = self.deadlines_of(record);
        match record.contents {
            Contents::Bytes(kind, bytes) => {
                let own_type = self.node.content_types.intern_text(record.content_type);
                let bytes = imported(kind, bytes);
                let (value, content_type) = (Value::Bytes(&bytes), own_type.borrow());
                let put =
                    Put { value, kind, deadlines, client_flags: record.client_flags, content_type };
                shard.put_saved(key, put, self.now)
            }
            Contents::Elements(delta) => {
                let trees = Built::Trees(Collection::of(delta, &self.node.hash_seed));
                shard.put_saved(
                    key,
                    NewCollection::new(delta.kind(), trees).put(deadlines),
                    self.now,
                )
            }
        }
    }

    /// Adds a later part. Returns false if the entry does not hold the earlier ones.
    fn extend(
        &self,
        shard: &mut ShardState,
        key: Key<'_>,
        record: &Record<'_>,
        offset: u64,
    ) -> Result<bool, UpdateError> {
        let Lookup::Hit(entry) = shard.peek(key, self.now) else {
            // All earlier fields of a hash may have expired.
            return if offset == 0 {
                self.create(shard, key, record).map(|()| true)
            } else {
                Ok(false)
            };
        };
        if entry.kind() != record.value().0 {
            return Ok(false);
        }
        let len = entry.trees().map_or_else(|| entry.value_len(), Collection::count);
        if !Kind::of(entry.kind()).is_some_and(is_unordered) && len as u64 != offset {
            let part_len = match record.contents {
                Contents::Bytes(_, bytes) => bytes.len(),
                Contents::Elements(delta) => delta.edit_count(),
            };
            let is_repeated = len as u64 >= offset.saturating_add(part_len as u64);
            return Ok(is_repeated);
        }
        match record.contents {
            Contents::Bytes(_, bytes) => shard.extend_saved(key, len, bytes, self.now),
            Contents::Elements(delta) if delta.kind() == Kind::List => {
                // A replica in a transfer has only a prefix, to which it must not append.
                let mut inserts = DeltaWriter::new(Kind::List);
                (len..).zip(delta.elements()).for_each(|(idx, it)| inserts.insert(idx, it.name));
                Ok(shard.edit_collection(key, inserts.delta(), self.now)?.is_some())
            }
            Contents::Elements(delta) => Ok(shard.edit_collection(key, delta, self.now)?.is_some()),
        }
    }

    /// Returns the deadlines that the entry of `record` gets in this cluster.
    #[inline]
    fn deadlines_of(&self, record: &Record<'_>) -> Deadlines {
        let Deadlines { soft, hard, is_cached } = record.deadlines;
        let is_cached = is_cached && self.node.namespaces.has_cached_entries();
        Deadlines { soft: self.shift(soft), hard: self.shift(hard), is_cached }
    }

    /// Converts a deadline of the page to the slot's clock.
    #[inline]
    fn shift(&self, deadline: Option<UnixTime>) -> Option<UnixTime> {
        let remaining_ms = deadline?.0.saturating_sub(self.page_clock_ms);
        Some(UnixTime(self.clock.0.saturating_add(remaining_ms).min(DEADLINE_MAX_MILLIS)))
    }

    fn shift_fields(&self, delta: Delta<'_>) -> DeltaWriter {
        let mut shifted = DeltaWriter::new(delta.kind());
        delta
            .elements()
            .for_each(|it| shifted.put(Element { deadline: self.shift(it.deadline), ..it }));
        shifted
    }
}

/// Returns the time that a clock would show now if it showed `clock_ms` at the wall time `wall_ms`.
pub(crate) fn saved_clock_ms(clock_ms: u64, wall_ms: u64, node: &NodeState, now: Now) -> u64 {
    // A wall clock that has been set back must not prolong any TTL.
    clock_ms.saturating_add(node.clock.earliest_wall_ms(now).saturating_sub(wall_ms))
}

/// Returns whether the elements of a collection can be added in any order, and more than once.
fn is_unordered(kind: Kind) -> bool {
    matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet)
}
