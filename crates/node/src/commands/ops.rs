//! Writes of one entry under a condition on its version, for both protocols: what a request of HTTP does to a key, and a command that knows versions does.

use ringhold_store::entry::{Decision, EntryRef, Outcome, UpdateError, Value, ValueRef};
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::time::{Duration, Now, UnixTime};

use super::options::{DEADLINE_MAX_MILLIS, Lifetime};
use super::strings::put_as;
use crate::args::LargeArg;
use crate::number;
use crate::shard::Key;
use crate::shard::access::{Access, ShardLocks, with_room};
use crate::shard::content_types::OwnContentType;

/// How long an entry lives that is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) lifetime: Lifetime,
    /// How long it can be read as stale after that.
    pub(super) stale_for: Option<Duration>,
    /// The time to live that its namespace gives when nothing else does.
    pub(super) default_ttl: Option<Duration>,
}

impl Terms {
    /// The deadlines after a write when the clock of the key's slot says `clock`.
    fn deadlines(&self, old: Option<&EntryRef<'_>>, clock: UnixTime) -> Deadlines {
        let deadlines = self.lifetime.deadlines(old, (clock, self.default_ttl));
        match (deadlines.hard, self.stale_for) {
            (Some(soft), Some(stale_for)) => {
                let hard = soft.after(stale_for).as_millis().min(DEADLINE_MAX_MILLIS);
                Deadlines { hard: Some(UnixTime(hard)), soft: Some(soft) }
            }
            _ => deadlines,
        }
    }
}

/// A value to be stored.
#[derive(Debug)]
pub(super) struct New<'a> {
    pub(super) bytes: &'a [u8],
    /// What was received into the store's pages instead.
    pub(super) large: Option<&'a mut LargeArg>,
    pub(super) content_type: ContentType<'a>,
    pub(super) terms: Terms,
    /// The lease under which it was made: it is stored only while that lasts.
    pub(super) lease: Option<u64>,
}

/// Why a value was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotStored {
    /// The condition does not hold for the entry that is there, which has this version.
    Condition(Option<Version>),
    /// Its lease has ended.
    LeaseLost,
    /// It is to be readable as stale after a time to live, and has none.
    Endless,
}

/// A value that was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) version: Version,
    /// Whether there was no entry before.
    pub(super) is_created: bool,
}

/// Stores a value if `holds` says so of the version that is there.
///
/// # Errors
///
/// [`UpdateError`]: there is no room for it.
pub(super) fn put<C: ShardLocks>(
    access: &mut Access<'_, C>,
    (key, now): (Key<'_>, Now),
    new: New<'_>,
    holds: impl Fn(Option<Version>) -> bool,
) -> Result<Result<Stored, NotStored>, UpdateError> {
    let New { bytes, mut large, content_type, mut terms, lease } = new;
    if let Some(error) = large.as_ref().and_then(|large| large.refusal) {
        return Err(error);
    }
    let mut not_stored = None;
    let outcome = access.write(key.at.slot, |cell, cells| {
        match lease.map(|number| cell.lease_terms(key, number, now)) {
            None => {}
            Some(Ok(ttl)) => terms.default_ttl = ttl.or(terms.default_ttl),
            Some(Err(_)) => {
                not_stored = Some(NotStored::LeaseLost);
                return Ok(Outcome::Kept);
            }
        }
        let clock = cell.clock(key.at.slot, now);
        if terms.stale_for.is_some() && terms.deadlines(None, clock).soft.is_none() {
            not_stored = Some(NotStored::Endless);
            return Ok(Outcome::Kept);
        }
        with_room(cells, cell, now, |cell| {
            let pages = large.as_mut().map(|large| &mut large.writer);
            cell.update(key, now, |old| {
                let before = old.as_ref().map(EntryRef::version);
                if !holds(before) {
                    not_stored = Some(NotStored::Condition(before));
                    return Decision::Keep;
                }
                let value = pages.map_or(Value::Bytes(bytes), Value::Large);
                put_as(value, terms.deadlines(old.as_ref(), clock), content_type)
            })
        })
    })?;
    Ok(match outcome {
        Outcome::Put { version, created } => Ok(Stored { version, is_created: created }),
        Outcome::Kept | Outcome::Touched | Outcome::Deleted => {
            Err(not_stored.unwrap_or(NotStored::Condition(None)))
        }
    })
}

/// What a deletion found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) version: Option<Version>,
    /// Whether the condition held, and nothing is left.
    pub(super) is_deleted: bool,
}

/// Deletes an entry if `holds` says so of its version.
///
/// # Errors
///
/// [`UpdateError`]
pub(super) fn delete<C: ShardLocks>(
    access: &mut Access<'_, C>,
    (key, now): (Key<'_>, Now),
    holds: impl Fn(Option<Version>) -> bool,
) -> Result<Found, UpdateError> {
    let mut found = Found { version: None, is_deleted: false };
    access.write(key.at.slot, |cell, _| {
        cell.update(key, now, |old| {
            let version = old.map(|entry| entry.version());
            found = Found { version, is_deleted: holds(version) };
            if found.is_deleted { Decision::Delete } else { Decision::Keep }
        })
    })?;
    Ok(found)
}

/// What is added to a number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addition {
    pub(super) by: i64,
    /// What a number begins with that is not there; `None`: it would leave 64 bits.
    pub(super) first: Option<i64>,
    pub(super) terms: Terms,
    /// Whether a number that is there keeps its time to live.
    pub(super) is_end_kept: bool,
}

/// Why nothing was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotAdded {
    NotInteger,
    Overflow,
    /// The condition does not hold for the entry that is there, which has this version.
    Condition(Option<Version>),
}

/// Adds to a number if `holds` says so of the version that is there; the sum, and its version.
///
/// # Errors
///
/// [`UpdateError`]: there is no room for it.
pub(super) fn add<C: ShardLocks>(
    access: &mut Access<'_, C>,
    (key, now): (Key<'_>, Now),
    addition: Addition,
    holds: impl Fn(Option<Version>) -> bool,
) -> Result<Result<(i64, Version), NotAdded>, UpdateError> {
    let mut text = itoa::Buffer::new();
    let mut sum = Err(NotAdded::NotInteger);
    let mut content_type = OwnContentType::NONE;
    let outcome = access.write(key.at.slot, |cell, cells| {
        let clock = cell.clock(key.at.slot, now);
        with_room(cells, cell, now, |cell| {
            cell.update(key, now, |old| {
                let version = old.as_ref().map(EntryRef::version);
                sum = if holds(version) {
                    addition.sum(old.as_ref())
                } else {
                    Err(NotAdded::Condition(version))
                };
                let Ok(sum) = sum else { return Decision::Keep };
                let kept = old.as_ref().filter(|_| addition.is_end_kept);
                let deadlines = kept.map(EntryRef::deadlines);
                let deadlines =
                    deadlines.unwrap_or_else(|| addition.terms.deadlines(old.as_ref(), clock));
                if let Some(old) = &old {
                    content_type = OwnContentType::of(old.content_type());
                }
                put_as(Value::Bytes(text.format(sum).as_bytes()), deadlines, content_type.borrow())
            })
        })
    });
    let outcome = outcome?;
    Ok(sum.map(|sum| match outcome {
        Outcome::Put { version, .. } => (sum, version),
        Outcome::Kept | Outcome::Touched | Outcome::Deleted => unreachable!("a sum is stored"),
    }))
}

impl Addition {
    fn sum(&self, old: Option<&EntryRef<'_>>) -> Result<i64, NotAdded> {
        let before = match old.map(EntryRef::value) {
            None => return self.first.ok_or(NotAdded::Overflow),
            Some(ValueRef::Bytes(bytes)) => number::parse_i64(bytes),
            Some(ValueRef::Large(_)) => None,
        };
        before.ok_or(NotAdded::NotInteger)?.checked_add(self.by).ok_or(NotAdded::Overflow)
    }
}
