//! The interface through which commands read and edit collections.
//!
//! A handler gets a [`View`] and a [`Task`]. It writes its reply and its edits to the task, and
//! this module does the rest: locking, expiry, `WRONGTYPE`, creation, the default TTL, eviction and
//! deletion when empty. If the handler or the write fails, nothing has changed.

pub(crate) mod blocking;
pub(crate) mod elements;
pub(super) mod field_ttls;
pub(crate) mod gather;
pub(super) mod geo;
pub(super) mod hashes;
pub(super) mod lists;
pub(crate) mod long_read;
pub(super) mod sets;
pub(super) mod sorted_ranges;
pub(super) mod sorted_sets;
pub(crate) mod streams;
mod task;

use std::sync::atomic::Ordering;

use ringhold_request::error::Failure;
use ringhold_shard::access::{OtherShards, with_eviction};
use ringhold_shard::collections::NewCollection;
use ringhold_shard::{Key, ShardState};
use ringhold_store::collection::{Delta, DeltaWriter, ELEMENTS_MAX, Kind, View};
use ringhold_store::entry::{Decision, EntryRef, Lookup};
use ringhold_types::entry::Deadlines;
use ringhold_types::prng::Prng;
use ringhold_types::time::{Now, UnixTime};
use ringhold_wire::resp::table::CommandId;

use super::atomic::LockScope;
use super::keys::Source;
use super::options::Expiry;
use super::{Call, CommandResult, Limits};
use crate::state::NodeState;
use crate::stats::Counter;

pub(crate) use task::{Shape, Task};

const TOO_MANY_ELEMENTS: Failure = Failure::limit_text(
    "ERR the collection would exceed 2147483647 elements: spread them over several keys",
);

/// The part of a command that looks at a collection. A missing key has an empty view.
pub(super) type Decide<'d> = &'d mut dyn FnMut(View<'_>, &mut Task<'_>) -> CommandResult;

/// The number of elements before and after an edit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lengths {
    pub(super) before: usize,
    pub(super) after: usize,
}

impl Call<'_, '_> {
    /// Returns a generator that differs from call to call.
    pub(super) fn prng(&self) -> Prng {
        if let Some(call) = self.context() {
            // Every round must draft the same reply.
            return Prng::new(call.time.clock_us.rotate_left(32) ^ call.number);
        }
        let count = self.node.process.random_count.fetch_add(1, Ordering::Relaxed);
        let input = [count.to_le_bytes(), self.now.unix_micros.to_le_bytes()];
        Prng::new(self.node.hash_seed.hash(input.as_flattened()))
    }

    /// Reads the collection whose key is argument `idx`.
    pub(super) fn view_collection(
        &mut self,
        idx: usize,
        kind: Kind,
        read: Decide<'_>,
    ) -> CommandResult {
        let (key, now, limits) = (self.key(idx), self.now, self.limits());
        let (mut progress, start) = (self.resume(), self.out.bytes.len());
        let chunk_count = self.chunk_count(progress.as_deref());
        let mut task = Task::new(kind, &mut self.out.bytes, self.state.protocol, limits);
        let (mut is_hit, mut has_expired, mut state) = (false, false, Default::default());
        let result = self.access.read(key.at.slot, |shard| {
            task.clock = shard.clock(key.at.slot, now);
            let lookup =
                if self.state.is_no_touch { shard.peek(key, now) } else { shard.lookup(key, now) };
            let (entry, view) = view_of(lookup, kind, task.clock)?;
            is_hit = entry.is_some();
            has_expired = matches!(lookup, Lookup::Expired) || view.expired_count() > 0;
            state = (entry.map(|it| it.version()).unwrap_or_default(), view.len());
            // A collection that has changed is read again in one chunk, so that the read ends.
            if progress.take_if(|it| it.state != state).is_none() {
                let done = progress.as_ref().map_or(0, |it| it.examined_count);
                task.chunk = done..done.saturating_add(chunk_count);
            }
            read(view, &mut task)
        });
        if has_expired {
            self.access.write(key.at.slot, |shard, _| log_expiry(shard, key, now));
        }
        self.access.add_work(task.work());
        self.counts.add(if is_hit { Counter::Hits } else { Counter::Misses }, 1);
        let resume_at = task.resume_at;
        if result.is_err() || progress.is_none() && resume_at.is_none() {
            return result;
        }
        let mut progress = progress.unwrap_or_else(|| self.new_progress());
        progress.reply.extend_from_slice(&self.out.bytes[start..]);
        self.out.bytes.truncate(start);
        limits.admit_reply(progress.reply.len())?;
        if let Some(examined_count) = resume_at {
            (progress.examined_count, progress.state) = (examined_count, state);
            return Err(self.yield_with(progress));
        }
        self.out.bytes.append(&mut progress.reply);
        // The earlier chunks are already charged to the buffer budget.
        self.may_exceed_budget = true;
        Ok(())
    }

    /// Edits the collection whose key is argument `idx`. `decide` runs a second time if the key is
    /// evicted to free memory for the edit.
    pub(super) fn edit_collection(
        &mut self,
        idx: usize,
        kind: Kind,
        decide: Decide<'_>,
    ) -> Result<Lengths, Failure> {
        let (key, node, now, limits) = (self.key(idx), self.node, self.now, self.limits());
        let mut task = Task::new(kind, &mut self.out.bytes, self.state.protocol, limits);
        let result = self.access.write(key.at.slot, |shard, shards| {
            let mut editor = Editor { shard, shards, node, key, now };
            loop {
                // An evicted key is missing the second time, and creating it always ends the loop.
                if let Some(lengths) = editor.edit(&mut task, decide)? {
                    return Ok(lengths);
                }
                task.restart();
            }
        });
        self.access.add_work(task.work());
        if result.as_ref().is_ok_and(|it| it.after < it.before)
            && self.context().is_none_or(|it| it.is_committed)
        {
            node.broker.forget_push(key.id());
        }
        result
    }

    /// Runs `body` as a transaction on the keys of command `id`.
    pub(super) fn with_keys_locked(
        &mut self,
        id: CommandId,
        body: &mut dyn FnMut(&mut Call<'_, '_>) -> CommandResult,
    ) -> CommandResult {
        self.transact(LockScope::Command(id), |call| {
            call.enlist(id);
            body(call)
        })
    }

    /// Replies with a count.
    #[expect(clippy::unnecessary_wraps, reason = "ends a handler")]
    pub(super) fn reply_count(&mut self, count: usize) -> CommandResult {
        self.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
        Ok(())
    }

    /// Returns the limits of the request.
    #[inline]
    pub(crate) fn limits(&self) -> Limits {
        if self.context().is_some_and(|it| it.is_committed) {
            Limits::COMMITTED
        } else {
            Limits::of_call(self)
        }
    }

    /// Returns the delta that builds a copy of the collection at `key`, if there is one.
    pub(super) fn contents_of(&mut self, key: Key<'_>) -> Result<Option<DeltaWriter>, Failure> {
        let (limits, mut work) = (self.limits(), 0);
        let contents = self.access.read(key.at.slot, |shard| {
            let Lookup::Hit(entry) = shard.peek(key, self.now) else { return None };
            let view = entry.collection(shard.clock(key.at.slot, self.now))?;
            let mut task = Task::new(view.kind(), &mut self.out.bytes, self.state.protocol, limits);
            task.operation_len = shard.batch_len(key.at.slot);
            let copied = task.put_all(view);
            work = task.work();
            Some(copied.map(|()| task.into_edits()))
        });
        self.access.add_work(work);
        contents.transpose()
    }

    /// Calls `write` with an editor for `key`.
    pub(super) fn with_editor<R>(
        &mut self,
        key: Key<'_>,
        write: impl FnOnce(&mut Editor<'_>) -> R,
    ) -> R {
        let (node, now) = (self.node, self.now);
        self.access.write(key.at.slot, |shard, shards| {
            write(&mut Editor { shard, shards, node, key, now })
        })
    }
}

/// Returns the entry that a lookup found and its collection, which must have type `kind`.
#[inline]
fn view_of(
    lookup: Lookup<'_>,
    kind: Kind,
    clock: UnixTime,
) -> Result<(Option<EntryRef<'_>>, View<'_>), Failure> {
    let Lookup::Hit(entry) = lookup else { return Ok((None, View::empty(kind))) };
    match entry.collection(clock) {
        Some(view) if view.kind() == kind => Ok((Some(entry), view)),
        _ => Err(Failure::WRONG_TYPE),
    }
}

/// Makes an expiry that a reply reveals an operation of the slot, which the reply then waits for.
#[cold]
fn log_expiry(shard: &mut ShardState, key: Key<'_>, now: Now) {
    shard.remove_if_expired(key, now);
    shard.expire_fields(key, now);
}

/// Writes the collection of one key in a locked shard.
pub(super) struct Editor<'e> {
    shard: &'e mut ShardState,
    shards: &'e dyn OtherShards,
    node: &'e NodeState,
    key: Key<'e>,
    now: Now,
}

impl Editor<'_> {
    /// Runs `decide` and applies its edits. Returns `None` if the key was evicted in between.
    fn edit(
        &mut self,
        task: &mut Task<'_>,
        decide: Decide<'_>,
    ) -> Result<Option<Lengths>, Failure> {
        let (key, now, kind) = (self.key, self.now, task.delta().kind());
        task.clock = self.shard.clock(key.at.slot, now);
        task.operation_len = self.shard.batch_len(key.at.slot);
        let lookup = self.shard.peek(key, now);
        let (entry, view) = view_of(lookup, kind, task.clock)?;
        decide(view, task)?;
        let (delta, before) = (task.delta(), view.len());
        let after = if task.is_cleared() && entry.is_some() {
            self.shard.update(key, now, |_| Decision::Delete)?;
            Some(0)
        } else if delta.edit_count() == 0 || entry.is_none() && !delta.adds() {
            if matches!(lookup, Lookup::Expired) || view.expired_count() > 0 {
                log_expiry(self.shard, key, now);
            } else if entry.is_some() {
                // A write that changes nothing is a use all the same.
                _ = self.shard.lookup(key, now);
            }
            Some(before)
        } else if view.is_packed() {
            let deadlines = entry.map_or_else(|| self.default_deadlines(), |it| it.deadlines());
            let (built, count) = view.with_delta(delta, &self.node.hash_seed);
            // Removing elements must work in full memory.
            let source = if delta.adds() && !delta.may_use_headroom() {
                Source::Kept
            } else {
                Source::Removed
            };
            let mut new = (count > 0).then(|| NewCollection::new(kind, built));
            with_eviction(self.shards, self.shard, now, |shard| {
                let put = new.as_mut().map(|new| source.decision(new.put(deadlines)));
                shard.store_edited(key, put.unwrap_or(Decision::Delete), delta, now)
            })?;
            Some(count)
        } else if delta.adds() && view.stored_len() + delta.edit_count() > ELEMENTS_MAX {
            return Err(TOO_MANY_ELEMENTS);
        } else {
            with_eviction(self.shards, self.shard, now, |it| it.edit_collection(key, delta, now))?
        };
        Ok(after.map(|after| Lengths { before, after }))
    }

    /// Returns the deadlines of a new key.
    pub(super) fn default_deadlines(&self) -> Deadlines {
        let default_ttl = self.node.namespaces.default_ttl(self.key.namespace);
        Expiry::Default.deadlines(None, self.shard.clock(self.key.at.slot, self.now), default_ttl)
    }

    /// Replaces any entry with the collection that `contents` builds, or deletes it if that is
    /// empty.
    pub(super) fn replace(
        &mut self,
        contents: Delta<'_>,
        deadlines: Deadlines,
        source: Source,
    ) -> CommandResult {
        let (built, count) =
            View::empty(contents.kind()).with_delta(contents, &self.node.hash_seed);
        self.store(
            (count > 0).then(|| NewCollection::new(contents.kind(), built)),
            deadlines,
            source,
        )
    }

    /// Stores a collection, or deletes the key if there is none.
    pub(super) fn store(
        &mut self,
        mut new: Option<NewCollection>,
        deadlines: Deadlines,
        source: Source,
    ) -> CommandResult {
        with_eviction(self.shards, self.shard, self.now, |shard| {
            let put = new.as_mut().map(|new| source.decision(new.put(deadlines)));
            shard.update(self.key, self.now, |_| put.unwrap_or(Decision::Delete))
        })?;
        Ok(())
    }
}
