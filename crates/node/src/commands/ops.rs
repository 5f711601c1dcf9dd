//! Conditional writes of a single entry, shared by the HTTP handlers and the RESP commands.

use ringhold_request::args::LargeArg;
use ringhold_request::limits::DEADLINE_MAX_MILLIS;
use ringhold_request::number;
use ringhold_shard::access::Access;
use ringhold_shard::content_types::OwnedContentType;
use ringhold_store::entry::{Decision, EntryRef, KIND_BYTES, Outcome, Put, Value, ValueRef};
use ringhold_types::entry::{ContentType, Deadlines, Lifetime, Version};
use ringhold_types::time::{Duration, UnixTime};

use super::entry::{
    EntryError, Target, {self},
};
use super::options::Expiry;
use crate::early_refresh::{self, Refresh};
use crate::state::NodeState;

/// The TTL options of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct TtlOptions {
    pub(super) expiry: Expiry,
    /// How long the entry can be served stale after its TTL ends.
    pub(super) stale_for: Option<Duration>,
    /// Whether a reader is to refresh the entry shortly before its TTL ends.
    pub(super) refresh: Refresh,
    /// The namespace's default TTL, used if the write specifies none.
    pub(super) default_ttl: Option<Duration>,
}

impl TtlOptions {
    /// Returns the options of a write without a stale period.
    pub(super) const fn of(expiry: Expiry, default_ttl: Option<Duration>) -> Self {
        Self { expiry, stale_for: None, refresh: Refresh::Never, default_ttl }
    }

    /// Returns the entry's deadlines after a write at slot time `clock`.
    pub(super) fn deadlines(&self, old: Option<&EntryRef<'_>>, clock: UnixTime) -> Deadlines {
        let deadlines = self.expiry.deadlines(old, clock, self.default_ttl);
        let refreshes_early = self.refresh.applies_to(old);
        match (deadlines.hard, self.stale_for) {
            (Some(soft), Some(stale_for)) => {
                let hard = soft.after(stale_for).as_millis().min(DEADLINE_MAX_MILLIS);
                Deadlines { soft: Some(soft), ..Deadlines::until(Some(UnixTime(hard))) }
            }
            (Some(hard), None) if refreshes_early && !matches!(self.expiry, Expiry::Keep) => {
                Deadlines { soft: Some(early_refresh::start(hard, clock)), ..deadlines }
            }
            // A refill that keeps the TTL would otherwise be due again at once.
            _ if refreshes_early && deadlines.is_stale(clock) => {
                Deadlines { soft: None, ..deadlines }
            }
            _ => deadlines,
        }
    }
}

/// Returns whether an entry with the deadlines `old` is cached once a cache interface has removed
/// its TTL. That neither protects an entry nor ends its protection.
pub(crate) fn stays_cached(old: Deadlines, node: &NodeState) -> bool {
    old.lifetime() != Lifetime::Persistent && node.namespaces.has_cached_entries()
}

/// A value to store, with its metadata.
#[derive(Debug)]
pub(super) struct NewValue<'a> {
    pub(super) bytes: &'a [u8],
    /// The value, if it was streamed into the store's pages. It then replaces `bytes`.
    pub(super) large: Option<&'a mut LargeArg>,
    pub(super) content_type: ContentType<'a>,
    pub(super) ttl_options: TtlOptions,
    /// The fill lease under which the value was computed. The write succeeds only while the lease
    /// is valid.
    pub(super) lease: Option<u64>,
}

/// The reason why a value was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotStored {
    /// The condition does not hold. Contains the version of the current entry, if any.
    Condition(Option<Version>),
    /// The fill lease is no longer valid.
    LeaseLost,
    /// The write has a stale period but no TTL.
    MissingTtl,
}

/// The result of a successful write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) version: Version,
    /// Whether the write created the key.
    pub(super) is_created: bool,
}

/// Stores a value if `condition` returns true for the current entry.
///
/// # Errors
///
/// [`EntryError`]: the value does not fit, or the key holds another type.
pub(super) fn put(
    access: &mut Access<'_>,
    target: Target<'_>,
    mut new: NewValue<'_>,
    mut condition: impl FnMut(Option<&EntryRef<'_>>) -> bool,
) -> Result<Result<Stored, NotStored>, EntryError> {
    let Target { key, now, .. } = target;
    if let Some(error) = new.large.as_ref().and_then(|large| large.error) {
        return Err(error.into());
    }
    let mut not_stored = None;
    let outcome = access.write(key.at.slot, |shard, shards| {
        let ttl_options = &mut new.ttl_options;
        match new.lease.map(|number| shard.lease_ttl(key, number, now)) {
            None => {}
            Some(Ok(ttl)) => ttl_options.default_ttl = ttl.or(ttl_options.default_ttl),
            Some(Err(_)) => {
                not_stored = Some(NotStored::LeaseLost);
                return Ok(Outcome::Kept);
            }
        }
        if ttl_options.stale_for.is_some()
            && ttl_options.deadlines(None, shard.clock(key.at.slot, now)).soft.is_none()
        {
            not_stored = Some(NotStored::MissingTtl);
            return Ok(Outcome::Kept);
        }
        entry::edit_locked(shard, shards, target, &mut new, |new, old, clock| {
            if !condition(old.as_ref()) {
                not_stored = Some(NotStored::Condition(old.map(|entry| entry.version())));
                return Decision::Keep;
            }
            let pages = new.large.as_mut().map(|large| &mut large.writer);
            let value = pages.map_or(Value::Bytes(new.bytes), Value::Large);
            put_as(value, new.ttl_options.deadlines(old.as_ref(), clock), new.content_type)
        })
    })?;
    Ok(match outcome {
        Outcome::Put { version, created } => Ok(Stored { version, is_created: created }),
        Outcome::Kept | Outcome::Touched | Outcome::Deleted => {
            Err(not_stored.unwrap_or(NotStored::Condition(None)))
        }
    })
}

/// Like [`put`], but keeps the [`ValueFormat`] of the current entry. Takes no fill lease and no
/// stale period.
///
/// # Errors
///
/// [`EntryError`]: the value does not fit, or the key holds another type.
pub(super) fn put_in_format(
    access: &mut Access<'_>,
    target: Target<'_>,
    new: NewValue<'_>,
    mut condition: impl FnMut(Option<&EntryRef<'_>>) -> bool,
) -> Result<Result<Stored, NotStored>, EntryError> {
    if let Some(error) = new.large.as_ref().and_then(|large| large.error) {
        return Err(error.into());
    }
    let (mut before, mut state) = (None, (new, ValueFormat::NONE));
    let outcome = access.write(target.key.at.slot, |shard, shards| {
        entry::edit_locked(shard, shards, target, &mut state, |(new, format), old, clock| {
            before = old.as_ref().map(EntryRef::version);
            if !condition(old.as_ref()) {
                return Decision::Keep;
            }
            *format = old.as_ref().map_or(ValueFormat::NONE, ValueFormat::of);
            let pages = new.large.as_mut().map(|large| &mut large.writer);
            let value = pages.map_or(Value::Bytes(new.bytes), Value::Large);
            format.put(value, new.ttl_options.deadlines(old.as_ref(), clock))
        })
    })?;
    Ok(match outcome {
        Outcome::Put { version, created } => Ok(Stored { version, is_created: created }),
        Outcome::Kept | Outcome::Touched | Outcome::Deleted => Err(NotStored::Condition(before)),
    })
}

/// The result of a conditional delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeleteResult {
    pub(super) version: Option<Version>,
    /// Whether the condition held, so that the key no longer exists.
    pub(super) is_deleted: bool,
}

/// Deletes an entry if `condition` returns true for it.
///
/// # Errors
///
/// [`EntryError`]: the key holds another type.
pub(super) fn delete(
    access: &mut Access<'_>,
    target: Target<'_>,
    condition: impl Fn(Option<&EntryRef<'_>>) -> bool,
) -> Result<DeleteResult, EntryError> {
    let mut found = DeleteResult { version: None, is_deleted: false };
    entry::edit(access, target, |old, _| {
        let old = old.as_ref();
        found = DeleteResult { version: old.map(EntryRef::version), is_deleted: condition(old) };
        if found.is_deleted { Decision::Delete } else { Decision::Keep }
    })?;
    Ok(found)
}

/// An increment of an integer value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Increment {
    pub(super) by: i64,
    /// The value to store if the key is missing. `None` if that value would overflow 64 bits.
    pub(super) initial: Option<i64>,
    pub(super) ttl_options: TtlOptions,
    /// Whether an existing counter keeps its TTL.
    pub(super) is_ttl_kept: bool,
}

/// The reason why an increment was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotAdded {
    NotInteger,
    Overflow,
    /// The condition does not hold. Contains the version of the current entry, if any.
    Condition(Option<Version>),
}

/// Adds to an integer if `condition` returns true for the current entry. Returns the sum and its
/// version.
///
/// # Errors
///
/// [`EntryError`]: the value does not fit, or the key holds another type.
pub(super) fn add(
    access: &mut Access<'_>,
    target: Target<'_>,
    increment: Increment,
    condition: impl Fn(Option<&EntryRef<'_>>) -> bool,
) -> Result<Result<(i64, Version), NotAdded>, EntryError> {
    let mut sum = Err(NotAdded::NotInteger);
    let mut buffers = (itoa::Buffer::new(), ValueFormat::NONE);
    let outcome = access.write(target.key.at.slot, |shard, shards| {
        entry::edit_locked(shard, shards, target, &mut buffers, |(text, format), old, clock| {
            let old = old.as_ref();
            sum = if condition(old) {
                increment.sum(old)
            } else {
                Err(NotAdded::Condition(old.map(EntryRef::version)))
            };
            let Ok(sum) = sum else { return Decision::Keep };
            let kept = old.filter(|_| increment.is_ttl_kept).map(EntryRef::deadlines);
            let deadlines = kept.unwrap_or_else(|| increment.ttl_options.deadlines(old, clock));
            if let Some(old) = old {
                *format = ValueFormat::of(old);
            }
            format.put(Value::Bytes(text.format(sum).as_bytes()), deadlines)
        })
    })?;
    Ok(sum.map(|sum| match outcome {
        Outcome::Put { version, .. } => (sum, version),
        Outcome::Kept | Outcome::Touched | Outcome::Deleted => {
            unreachable!("a computed sum is always stored")
        }
    }))
}

/// The metadata that tells clients how to decode a string. A write that derives the new value from
/// the old one keeps it.
pub(super) struct ValueFormat {
    client_flags: u32,
    content_type: OwnedContentType,
}

impl ValueFormat {
    pub(super) const NONE: Self = Self { client_flags: 0, content_type: OwnedContentType::NONE };

    #[inline]
    pub(super) fn of(entry: &EntryRef<'_>) -> Self {
        let content_type = OwnedContentType::of(entry.content_type());
        Self { client_flags: entry.client_flags(), content_type }
    }

    /// Returns the decision to store a string in this format.
    #[inline]
    pub(super) fn put<'v>(&'v self, value: Value<'v>, deadlines: Deadlines) -> Decision<'v> {
        let (client_flags, content_type) = (self.client_flags, self.content_type.borrow());
        Decision::Put(Put { value, kind: KIND_BYTES, deadlines, client_flags, content_type })
    }
}

/// Returns the decision to store a string that does not derive from the old value.
pub(super) fn put_as<'v>(
    value: Value<'v>,
    deadlines: Deadlines,
    content_type: ContentType<'v>,
) -> Decision<'v> {
    Decision::Put(Put { value, kind: KIND_BYTES, deadlines, client_flags: 0, content_type })
}

impl Increment {
    fn sum(&self, old: Option<&EntryRef<'_>>) -> Result<i64, NotAdded> {
        let before = match old.map(EntryRef::uncompressed) {
            None => return self.initial.ok_or(NotAdded::Overflow),
            Some(Some(ValueRef::Bytes(bytes))) => number::parse_i64(bytes),
            // A compressed value is too long for an integer as well.
            Some(Some(ValueRef::Large(_)) | None) => None,
        };
        before.ok_or(NotAdded::NotInteger)?.checked_add(self.by).ok_or(NotAdded::Overflow)
    }
}
