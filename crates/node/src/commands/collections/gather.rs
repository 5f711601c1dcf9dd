//! Commands that read several collections and write at most one: the set operations, `ZRANGESTORE`,
//! `SORT` and the geospatial searches that can store. Those on [`strings`] work the same way.
//!
//! [`compute`] is a function of its [`Sources`]. A node that serves all keys runs it on the locked
//! shards. Otherwise the client's node fetches the sources ([`crate::forward::multi_step`]).

mod selection;
mod set_operations;
mod sort;
pub(crate) mod strings;

use std::borrow::Cow;

use ringhold_request::args::Args;
use ringhold_request::args::sort::has_patterns as sort_has_patterns;
use ringhold_request::error::Failure;
use ringhold_shard::Key;
use ringhold_store::collection::{Kind, Operand, View};
use ringhold_store::entry::RawValue;
use ringhold_store::entry::{EntryRef, Lookup};
use ringhold_store::hash::HashSeed;
use ringhold_wire::resp::table::{CommandId, Group, find};
pub(crate) use selection::{Selection, select};
pub(crate) use set_operations::Operation;

use super::sorted_ranges::{Form, Query};
use crate::commands::atomic::LockScope;
use crate::commands::collections::Task;
use crate::commands::keys::Source;
use crate::commands::{Call, CommandResult, layout};

/// The keys that a command reads.
pub(crate) trait Sources {
    /// Returns the collection at one of the command's keys, or `None` if the key is missing.
    fn collection(&self, key: &[u8]) -> Result<Option<View<'_>>, Failure>;

    /// Returns the cluster's hash seed.
    fn seed(&self) -> &HashSeed;

    /// Returns a source of a set operation and its size. The operand may lack members that cannot
    /// affect the result.
    fn operand(&self, key: &[u8], kinds: &[Kind]) -> Result<(Operand<'_>, usize), Failure> {
        self.typed(key, kinds).map(|view| (Operand::Stored(view), view.len()))
    }

    /// Like [`Sources::collection`], for a string.
    fn string(&self, key: &[u8]) -> Result<Option<RawValue<'_>>, Failure>;

    /// Returns the string, or the `field` of the hash, at a key that a `SORT` pattern produced.
    fn follow(&self, key: &[u8], field: Option<&[u8]>) -> Result<Option<Cow<'_, [u8]>>, Failure>;

    /// Like [`Sources::collection`], for a key that must have one of `kinds`.
    fn typed(&self, key: &[u8], kinds: &[Kind]) -> Result<View<'_>, Failure> {
        let view = self.collection(key)?.unwrap_or_else(|| View::empty(kinds[0]));
        if kinds.contains(&view.kind()) { Ok(view) } else { Err(Failure::WRONG_TYPE) }
    }
}

/// Returns the index of the key that receives the result, if the command stores it.
pub(crate) fn destination_idx(id: CommandId, args: Args<'_>) -> Option<usize> {
    if id.has_store_option() {
        args.store_idx(id)
    } else if id == CommandId::BitOp {
        Some(2)
    } else {
        id.command().is_write().then_some(1)
    }
}

/// Returns whether the command stores a result that depends on only one collection.
pub(crate) fn stores_part_of_source(id: CommandId, args: Args<'_>) -> bool {
    (id == CommandId::ZRangeStore
        || id.command().group == Group::Geo
        || id == CommandId::Sort && !sort_has_patterns(args))
        && destination_idx(id, args).is_some()
}

/// Returns the type of the command's result.
pub(crate) fn result_kind(id: CommandId) -> Kind {
    let kinds = [
        (Group::Set, Kind::Set),
        (Group::SortedSet, Kind::SortedSet),
        (Group::Geo, Kind::SortedSet),
    ];
    kinds.into_iter().find(|it| it.0 == id.command().group).map_or(Kind::List, |it| it.1)
}

/// Writes the result to `task`: as one edit per element if it is stored, and otherwise as the
/// reply.
pub(crate) fn compute(
    id: CommandId,
    args: Args<'_>,
    sources: &dyn Sources,
    task: &mut Task<'_>,
) -> CommandResult {
    if result_kind(id) == Kind::List {
        return sort::compute(id, args, sources, task);
    }
    if id.command().group == Group::Geo {
        let source = args.get(if id == CommandId::GeoSearchStore { 2 } else { 1 });
        return super::geo::compute(id, args, sources.typed(source, &[Kind::SortedSet])?, task);
    }
    if let Some(operation) = Operation::of(id) {
        return set_operations::compute(operation, id, args, sources, task);
    }
    let query = Query::parse(args.from(3), Form::Stored)?;
    let mut members = query.run(sources.typed(args.get(2), &[Kind::SortedSet])?);
    members.try_for_each(|member| task.put(member.element()))
}

/// Runs any of these commands on this node.
pub(crate) fn run(call: &mut Call<'_, '_>) -> CommandResult {
    let id = find(call.args.get(0)).expect("the command was found by this name");
    // Only a standalone node lets patterns reach other slots, and only it has no locks by now.
    let has_patterns =
        matches!(id, CommandId::Sort | CommandId::SortRo) && sort_has_patterns(call.args);
    let scope = if has_patterns { LockScope::AllShards } else { LockScope::Command(id) };
    call.atomically(scope, |call| {
        for key in call.args.keys(id.command()) {
            let (key, now) = (call.key_of(key), call.now);
            call.access.write(key.at.slot, |shard, _| shard.remove_if_expired(key, now));
        }
        if strings::are_sources_of(id) {
            return strings::run(id, call);
        }
        let destination = destination_idx(id, call.args).map(|idx| call.key(idx));
        let mut out = std::mem::take(&mut call.out.bytes);
        let mut task = Task::new(result_kind(id), &mut out, call.state.protocol, call.limits());
        if let Some(Key { at, .. }) = destination {
            task.operation_len = call.access.read(at.slot, |shard| shard.batch_len(at.slot));
        }
        let computed = compute(id, call.args, call, &mut task);
        call.access.add_work(task.work());
        let result = task.into_edits();
        call.out.bytes = out;
        computed?;
        let Some(key) = destination else { return Ok(()) };
        call.with_editor(key, |it| {
            it.replace(result.delta(), it.default_deadlines(), Source::Kept)
        })?;
        call.reply_count(result.delta().edit_count())
    })
}

impl Call<'_, '_> {
    /// Returns the entry of a key whose shard is locked, and its collection.
    fn locked_entry(
        &self,
        key: Key<'_>,
    ) -> Result<Option<(EntryRef<'_>, Option<View<'_>>)>, Failure> {
        let shard = self.access.held(key.at.slot);
        let shard = shard.ok_or_else(|| layout::cross_slot(self.node, key.namespace))?;
        let Lookup::Hit(entry) = shard.lookup(key, self.now) else { return Ok(None) };
        Ok(Some((entry, entry.collection(shard.clock(key.at.slot, self.now)))))
    }
}

impl Sources for Call<'_, '_> {
    fn seed(&self) -> &HashSeed {
        &self.node.hash_seed
    }

    fn string(&self, key: &[u8]) -> Result<Option<RawValue<'_>>, Failure> {
        match self.locked_entry(self.key_of(key))? {
            Some((_, Some(_))) => Err(Failure::WRONG_TYPE),
            found => Ok(found.map(|(entry, _)| entry.value()).transpose()?),
        }
    }

    fn collection(&self, key: &[u8]) -> Result<Option<View<'_>>, Failure> {
        self.locked_entry(self.key_of(key))?
            .map(|(_, view)| view.ok_or(Failure::WRONG_TYPE))
            .transpose()
    }

    fn follow(&self, key: &[u8], field: Option<&[u8]>) -> Result<Option<Cow<'_, [u8]>>, Failure> {
        let key = self.key_of(key);
        if key.at.slot != self.key(1).at.slot {
            self.span_slots(key.namespace)?;
        }
        Ok(match (self.locked_entry(key)?, field) {
            (Some((entry, None)), None) => Some(entry.value()?.into_bytes()),
            (Some((_, Some(hash))), Some(field)) if hash.kind() == Kind::Hash => {
                hash.get(field).map(|field| field.value.into())
            }
            _ => None,
        })
    }
}
