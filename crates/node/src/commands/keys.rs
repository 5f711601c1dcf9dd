//! Commands that work on keys of any value type.
#![expect(clippy::unnecessary_wraps, reason = "all command handlers share one signature")]

pub(super) mod dump;
pub mod dump_pages;
pub(super) mod expire;
pub mod internal;
pub mod keyspace;
pub(super) mod object;
pub(crate) mod outline;
pub(super) mod restore;
pub(super) mod swap;

use std::sync::Arc;

use ringhold_request::error::Failure;
use ringhold_shard::access::with_eviction;
use ringhold_shard::collections::TreesMove;
use ringhold_shard::content_types::OwnedContentType;
use ringhold_shard::{Key, ShardState};
use ringhold_store::collection::{Collection, Kind};
use ringhold_store::entry::{Decision, Outcome, Put, UpdateError, Value, ValueRef};
use ringhold_store::large::{Arrival, Large, LargeWriter};
use ringhold_types::entry::Deadlines;
use ringhold_types::time::Now;
use ringhold_wire::resp::table::CommandId;

use super::atomic::LockScope;
use super::entry::{Usage, ValueType};
use super::{Call, CommandResult, ops};
use crate::databases::{copy_options, parse_database};

/// `DEL key [key …]` and `UNLINK key [key …]`
pub(super) fn del(call: &mut Call<'_, '_>) -> CommandResult {
    // A backup must not begin between two keys.
    match call.args.len() {
        2 => delete_each(call),
        _ => call.atomically(LockScope::Command(CommandId::Del), delete_each),
    }
}

fn delete_each(call: &mut Call<'_, '_>) -> CommandResult {
    let mut deleted = 0;
    for idx in 1..call.args.len() {
        let found = ops::delete(call.access, call.target(idx, ValueType::Any), |_| true)?;
        deleted += i64::from(found.version.is_some());
    }
    call.reply().integer(deleted);
    Ok(())
}

/// `EXISTS key [key …]`
pub(super) fn exists(call: &mut Call<'_, '_>) -> CommandResult {
    count_present(call, Usage::Peek)
}

/// `TOUCH key [key …]`
pub(super) fn touch(call: &mut Call<'_, '_>) -> CommandResult {
    count_present(call, Usage::Touch)
}

fn count_present(call: &mut Call<'_, '_>, usage: Usage) -> CommandResult {
    let mut count = 0;
    for idx in 1..call.args.len() {
        let found = call.read(call.target(idx, ValueType::Any), usage, |_, _, _| ())?;
        if call.node.layouts().refreshes_early(call.state.namespace, call.args.get(idx)) {
            let key = call.key(idx);
            call.access
                .read(key.at.slot, |it| call.node.due_reads.note_check(it, key, None, call.now));
        }
        count += i64::from(found.is_some());
    }
    call.reply().integer(count);
    Ok(())
}

/// Names of the value types, indexed by their number in the store.
const KINDS: [&str; 6] = ["string", "hash", "set", "zset", "list", "stream"];

/// Returns the name of a value type, as `TYPE` reports it.
#[must_use]
pub fn kind_name(kind: u8) -> &'static str {
    KINDS.get(usize::from(kind)).copied().unwrap_or("unknown")
}

/// `TYPE key`
pub(super) fn kind(call: &mut Call<'_, '_>) -> CommandResult {
    let name = call.peek(call.key(1), |entry| kind_name(entry.kind())).unwrap_or("none");
    call.note_check(call.key(1));
    call.reply().simple(name);
    Ok(())
}

/// `RENAME key newkey`
pub(super) fn rename(call: &mut Call<'_, '_>) -> CommandResult {
    call.atomically(LockScope::Command(CommandId::Rename), |call| move_entry(call, true))?;
    call.reply().ok();
    Ok(())
}

/// `RENAMENX key newkey`
pub(super) fn renamenx(call: &mut Call<'_, '_>) -> CommandResult {
    let is_moved =
        call.atomically(LockScope::Command(CommandId::Rename), |call| move_entry(call, false))?;
    call.reply().integer(i64::from(is_moved));
    Ok(())
}

/// `COPY source destination [DB database] [REPLACE]`
pub(super) fn copy(call: &mut Call<'_, '_>) -> CommandResult {
    let (database, may_replace) = copy_options(call.args, call.state.namespace)?;
    let target = call.key_in(database, call.args.get(2));
    if call.key(1).bytes == target.bytes && call.state.namespace == database {
        return Err(Failure::text("ERR source and destination objects are the same"));
    }
    let is_copied = call.atomically(LockScope::Command(CommandId::Copy), |call| {
        copy_entry(call, target, may_replace, Source::Kept)
    })?;
    call.reply().integer(i64::from(is_copied));
    Ok(())
}

/// `MOVE key database`
pub(super) fn move_to_database(call: &mut Call<'_, '_>) -> CommandResult {
    if call.state.is_cluster_view {
        return Err(Failure::text("ERR MOVE is not allowed in cluster mode"));
    }
    let source = call.key(1);
    let target = call.key_in(parse_database(call.args.get(2))?, source.bytes);
    if source.namespace == target.namespace {
        return Err(Failure::text("ERR source and destination objects are the same"));
    }
    let is_moved = call.atomically(LockScope::Command(CommandId::Move), |call| {
        let is_copied = copy_entry(call, target, false, Source::Removed)?;
        if is_copied {
            remove_source(call, source)?;
        }
        Ok::<_, Failure>(is_copied)
    })?;
    call.reply().integer(i64::from(is_moved));
    Ok(())
}

/// Copies the entry of argument 1 to `target` and returns whether it was copied. An existing target
/// is overwritten only if `may_replace`.
fn copy_entry(
    call: &mut Call<'_, '_>,
    target: Key<'_>,
    may_replace: bool,
    fate: Source,
) -> Result<bool, Failure> {
    let Some(content) = content_of(call, call.key(1))? else { return Ok(false) };
    if !may_replace && is_present(call, target) {
        return Ok(false);
    }
    write_copy(call, call.key(1), target, &content, fate)?;
    Ok(true)
}

/// Writes the entry at `source`, of which `content` is a snapshot, to `target`.
fn write_copy(
    call: &mut Call<'_, '_>,
    source: Key<'_>,
    target: Key<'_>,
    content: &OwnedEntry,
    fate: Source,
) -> CommandResult {
    let (now, deadlines) = (call.now, content.deadlines);
    let Some(kind) = content.trees else {
        call.access.write(target.at.slot, |shard, shards| {
            with_eviction(shards, shard, now, |shard| {
                write_content(shard, target, content, fate, now)
            })
        })?;
        call.access.record_copy(content.value.len());
        return Ok(());
    };
    let is_rename = matches!(fate, Source::Removed) && source.namespace == target.namespace;
    let is_in_slot =
        |slot| target.at.slot == slot && call.access.read(slot, |it| it.may_exchange(slot));
    if is_rename && (call.access.is_standalone() || is_in_slot(source.at.slot)) {
        let trees = TreesMove { source, target, kind, deadlines };
        return Ok(trees.run(call.access, &call.node.hash_seed, now)?);
    }
    let contents = call.contents_of(source)?.expect("the source is locked");
    call.transact(LockScope::Slot(target.at.slot), |call| {
        // Removing the source first leaves its memory to the target.
        if let Source::Removed = fate {
            remove_source(call, source)?;
        }
        call.with_editor(target, |editor| editor.replace(contents.delta(), deadlines, fate))
    })
}

fn remove_source(call: &mut Call<'_, '_>, source: Key<'_>) -> CommandResult {
    call.access.write(source.at.slot, |it, _| it.update(source, call.now, |_| Decision::Delete))?;
    Ok(())
}

/// What happens to the source after an entry is written to another key.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Kept,
    /// The write adds no data, so it is allowed in full memory.
    Removed,
}

impl Source {
    pub(super) fn decision(self, put: Put<'_>) -> Decision<'_> {
        match self {
            Self::Kept => Decision::Put(put),
            Self::Removed => Decision::Move(put),
        }
    }
}

/// An owned snapshot of an entry's value and metadata.
struct OwnedEntry {
    value: OwnedValue,
    /// The type of a collection that is not packed. Its elements are not part of the snapshot.
    trees: Option<Kind>,
    kind: u8,
    deadlines: Deadlines,
    client_flags: u32,
    content_type: OwnedContentType,
}

enum OwnedValue {
    Bytes(Vec<u8>),
    Large(Arc<Large>),
}

impl OwnedValue {
    fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Large(large) => large.len(),
        }
    }
}

/// Returns a snapshot of the entry at `source`, or `None` if the key does not exist.
fn content_of(call: &mut Call<'_, '_>, source: Key<'_>) -> Result<Option<OwnedEntry>, Failure> {
    let content = call.peek(source, |entry| {
        Ok(OwnedEntry {
            value: match entry.value()?.get() {
                ValueRef::Bytes(bytes) => OwnedValue::Bytes(bytes.to_vec()),
                ValueRef::Large(large) => OwnedValue::Large(Arc::clone(large)),
            },
            trees: entry.trees().map(Collection::kind),
            kind: entry.kind(),
            deadlines: entry.deadlines(),
            client_flags: entry.client_flags(),
            content_type: OwnedContentType::of(entry.content_type()),
        })
    });
    content.transpose()
}

pub(super) fn is_present(call: &mut Call<'_, '_>, key: Key<'_>) -> bool {
    call.peek(key, |_| ()).is_some()
}

/// Moves the entry of argument 1 to the key in argument 2 and returns whether it was moved. An
/// existing target is overwritten only if `may_replace`.
fn move_entry(call: &mut Call<'_, '_>, may_replace: bool) -> Result<bool, Failure> {
    move_between(call, call.key(1), call.key(2), may_replace)
}

/// Like [`move_entry`], for any two keys. A change of the layout moves a key to another slot.
pub(super) fn move_between(
    call: &mut Call<'_, '_>,
    source: Key<'_>,
    target: Key<'_>,
    may_replace: bool,
) -> Result<bool, Failure> {
    let content = content_of(call, source)?.ok_or(Failure::text("ERR no such key"))?;
    if !may_replace && is_present(call, target) {
        return Ok(false);
    }
    if source.bytes == target.bytes && source.at == target.at {
        return Ok(true);
    }
    write_copy(call, source, target, &content, Source::Removed)?;
    remove_source(call, source)?;
    Ok(true)
}

fn write_content(
    shard: &mut ShardState,
    key: Key<'_>,
    content: &OwnedEntry,
    source: Source,
    now: Now,
) -> Result<Outcome, UpdateError> {
    let mut writer: Option<LargeWriter> = None;
    if let OwnedValue::Large(large) = &content.value {
        let mut pages = shard.begin_large(key.namespace, large.len(), Arrival::Whole, now)?;
        large.chunks().for_each(|chunk| pages.write(chunk));
        writer = Some(pages);
    }
    shard.update(key, now, |_| {
        source.decision(Put {
            value: match &content.value {
                OwnedValue::Bytes(bytes) => Value::Bytes(bytes),
                OwnedValue::Large(_) => Value::Large(&mut writer),
            },
            kind: content.kind,
            deadlines: content.deadlines,
            client_flags: content.client_flags,
            content_type: content.content_type.borrow(),
        })
    })
}
