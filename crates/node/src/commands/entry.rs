//! Typed access to one entry: the read and write path that the handlers of all protocols share.
//!
//! The functions here lock the shard, hide expired entries, check the type of the value, and evict
//! and retry when a write needs memory. A handler only looks at the entry and decides.

use std::marker::PhantomData;

use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_shard::access::{Access, OtherShards, with_eviction};
use ringhold_shard::{Key, ShardState};
use ringhold_store::compression::Damaged;
use ringhold_store::entry::{Decision, EntryRef, KIND_BYTES, Lookup, Outcome, UpdateError};
use ringhold_types::time::{Now, UnixTime};

use super::Call;
use crate::stats::Counter;

/// The type of value that an operation accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    /// Every type. For operations that replace the value or do not look at it.
    Any,
    String,
}

impl ValueType {
    #[inline]
    pub(super) fn accepts(self, entry: &EntryRef<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::String => entry.kind() == KIND_BYTES,
        }
    }
}

/// The entry that an operation works on, and the time of the operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) key: Key<'a>,
    pub(super) value_type: ValueType,
    pub(super) now: Now,
}

/// Why an operation on an entry failed. The entry is unchanged.
#[derive(Clone, Copy, Debug)]
pub(super) enum EntryError {
    /// The key holds a value of another type.
    WrongType,
    /// The operation needs the old value, which is [`Damaged`].
    Damaged,
    /// The store rejected the write.
    Store(UpdateError),
}

impl From<UpdateError> for EntryError {
    fn from(error: UpdateError) -> Self {
        Self::Store(error)
    }
}

impl From<EntryError> for Failure {
    fn from(error: EntryError) -> Self {
        match error {
            EntryError::WrongType => Self::WRONG_TYPE,
            EntryError::Damaged => Damaged.into(),
            EntryError::Store(error) => error.into(),
        }
    }
}

/// Whether a read counts as a use of the entry for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    Touch,
    Peek,
}

/// Applies the decision that `decide` makes from the current entry and the slot's clock.
///
/// `decide` runs again after each eviction, so its side effects must be repeatable.
///
/// # Errors
///
/// [`EntryError`]. `decide` is not called for a value of the wrong type.
pub(super) fn edit<'v>(
    access: &mut Access<'_>,
    target: Target<'_>,
    mut decide: impl FnMut(Option<EntryRef<'_>>, UnixTime) -> Decision<'v>,
) -> Result<Outcome, EntryError> {
    // The marker tells the compiler that `'v` outlives each borrow of the state.
    let mut marker = PhantomData::<&'v ()>;
    access.write(target.key.at.slot, |shard, shards| {
        edit_locked(shard, shards, target, &mut marker, |_, old, clock| decide(old, clock))
    })
}

/// Like [`edit`], on a shard that the caller has locked. The decision may borrow from `state`.
///
/// # Errors
///
/// [`EntryError`]. `decide` is not called for a value of the wrong type.
pub(super) fn edit_locked<S>(
    shard: &mut ShardState,
    shards: &dyn OtherShards,
    target: Target<'_>,
    state: &mut S,
    mut decide: impl for<'s> FnMut(&'s mut S, Option<EntryRef<'_>>, UnixTime) -> Decision<'s>,
) -> Result<Outcome, EntryError> {
    let Target { key, value_type, now } = target;
    let clock = shard.clock(key.at.slot, now);
    let mut is_wrong_type = false;
    let outcome = with_eviction(shards, shard, now, |shard| {
        let state = &mut *state;
        shard.update(key, now, |old| {
            is_wrong_type = old.as_ref().is_some_and(|entry| !value_type.accepts(entry));
            if is_wrong_type { Decision::Keep } else { decide(state, old, clock) }
        })
    })?;
    if is_wrong_type { Err(EntryError::WrongType) } else { Ok(outcome) }
}

impl<'a> Call<'a, '_> {
    /// Returns the entry whose key is argument `idx`.
    pub(super) fn target(&self, idx: usize, value_type: ValueType) -> Target<'a> {
        Target { key: self.key(idx), value_type, now: self.now }
    }

    /// Calls `read` with the entry, the slot's clock and the output, and counts a hit or a miss.
    /// Returns `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// [`Failure::WRONG_TYPE`] if the key holds a value of another type.
    pub(super) fn read<R>(
        &mut self,
        target: Target<'_>,
        usage: Usage,
        read: impl FnOnce(&EntryRef<'_>, UnixTime, &mut Output) -> R,
    ) -> Result<Option<R>, Failure> {
        let Target { key, value_type, now } = target;
        let (out, mut has_expired) = (&mut *self.out, false);
        let found = self.access.read(key.at.slot, |shard| {
            let lookup = match usage {
                Usage::Touch => shard.lookup(key, now),
                Usage::Peek => shard.peek(key, now),
            };
            has_expired = matches!(lookup, Lookup::Expired);
            match lookup {
                Lookup::Hit(entry) if value_type.accepts(&entry) => {
                    Ok(Some(read(&entry, shard.clock(key.at.slot, now), out)))
                }
                Lookup::Hit(_) => Err(Failure::WRONG_TYPE),
                Lookup::Miss | Lookup::Expired => Ok(None),
            }
        })?;
        if has_expired {
            self.log_expiry(key);
        }
        self.note_check(key);
        self.counts.add(if found.is_some() { Counter::Hits } else { Counter::Misses }, 1);
        Ok(found)
    }

    /// Keeps the client's next read of `key` from missing [early](crate::early_refresh).
    #[inline]
    pub(super) fn note_check(&self, key: Key<'_>) {
        if self.node.layouts().refreshes_early(key.namespace, key.bytes) {
            self.access.read(key.at.slot, |shard| {
                self.node.due_reads.note_check(
                    shard,
                    key,
                    Some(self.state.reader_on(shard)),
                    self.now,
                );
            });
        }
    }

    /// Calls `read` with the entry at `key`, whatever its type, without counting an access. Returns
    /// `None` if the key does not exist.
    pub(super) fn peek<R>(
        &mut self,
        key: Key<'_>,
        read: impl FnOnce(&EntryRef<'_>) -> R,
    ) -> Option<R> {
        let (found, has_expired) =
            self.access.read(key.at.slot, |shard| match shard.peek(key, self.now) {
                Lookup::Hit(entry) => (Some(read(&entry)), false),
                Lookup::Miss => (None, false),
                Lookup::Expired => (None, true),
            });
        if has_expired {
            self.log_expiry(key);
        }
        found
    }

    /// Deletes an expired entry that the reply reports as missing. Otherwise it could return on a
    /// new primary whose clock is behind.
    #[cold]
    fn log_expiry(&mut self, key: Key<'_>) {
        self.access.write(key.at.slot, |shard, _| shard.remove_if_expired(key, self.now));
    }
}
