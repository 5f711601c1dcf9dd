//! `CLUSTER KEY-…`: the requests that a primary executes for a multi-step command
//! ([`crate::forward::multi_step`]) or a program. Clients cannot send these subcommands.
//!
//! The formats are in docs/protocol/peer.md.

use ringhold_cluster::codec::{Decode, Encode, encoded_struct};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::limits::DEADLINE_MAX_MILLIS;
use ringhold_shard::collections::NewCollection;
use ringhold_shard::staging::Metadata;
use ringhold_shard::staging::copies::attempt_of;
use ringhold_shard::watch::Token;
use ringhold_shard::{Key, content_types};
use ringhold_store::collection::{Built, Collection, Delta, DeltaWriter, Kind};
use ringhold_store::entry::{Decision, EntryRef, KIND_MAX, Lookup, Put, Value};
use ringhold_types::entry::{ContentType, Deadlines, Version};
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use super::Source;
use crate::commands::atomic::LockScope;
use crate::commands::collections::gather::{self, Selection};
use crate::commands::entry::{self, ValueType};
use crate::commands::keys::outline::{COPY_LOST, Outline};
use crate::commands::strings::bulk_of;
use crate::commands::{Call, CommandResult};
use crate::connection::transaction::Queue;
use crate::state::NodeState;

/// The metadata of an entry. Two headers are equal only if the value and the TTL are both
/// unchanged.
#[derive(Default)]
struct Header {
    version: Version,
    kind: u8,
    client_flags: u32,
    soft_ms: Option<u64>,
    hard_ms: Option<u64>,
    content_type: Vec<u8>,
}

encoded_struct!(Header { version, kind, client_flags, soft_ms, hard_ms, content_type });

impl Header {
    /// Returns the encoded header of `entry`, or no bytes if there is no entry.
    fn bytes_of(entry: Option<EntryRef<'_>>, node: &NodeState) -> Vec<u8> {
        let Some(entry) = entry else { return Vec::new() };
        let [soft_ms, hard_ms] = entry.deadlines().to_millis();
        let header = Self {
            version: entry.version(),
            kind: entry.kind(),
            client_flags: entry.client_flags(),
            soft_ms,
            hard_ms,
            content_type: node.content_types.text(entry.content_type()).into_owned(),
        };
        header.to_bytes()
    }

    fn is_valid(&self) -> bool {
        let Deadlines { soft, hard, .. } = Deadlines::from_millis([self.soft_ms, self.hard_ms]);
        self.kind <= KIND_MAX
            && self.content_type.len() <= ContentType::TEXT_LEN_MAX
            && content_types::is_valid_text(&self.content_type)
            && soft.max(hard) <= Some(UnixTime(DEADLINE_MAX_MILLIS))
    }
}

/// The version in the header of an import for a rename. No entry has this or the next four.
const RENAMED: Version = Version(0);
/// The version in the header of a computed value, which gets its namespace's default TTL.
const COMPUTED: Version = Version(1);
/// The version in the header of an import for `MOVE`.
const MOVED: Version = Version(2);
/// The version in the header of the result of `PFMERGE` for an existing key.
const MERGED: Version = Version(3);
/// The version in the header of an import for `SWAPDB`, which has no keyspace notifications.
const SWAPPED: Version = Version(4);
/// The expected header of an unconditional import. It is too short to be a real one.
pub(crate) const ANY_HEADER: &[u8] = b"*";
/// With a version after them, the expected headers that match every string, hash or entry with a
/// lower version. Only 0.4.0 sends these and [`TEST_BEFORE`].
const STRING_BEFORE: u8 = b'<';
const HASH_BEFORE: u8 = b'#';
const ENTRY_BEFORE: u8 = b'*';
/// With a version after it, makes `KEY-DELETE` only reply whether the key has no later entry.
const TEST_BEFORE: u8 = b'?';

/// Returns the header with which to import the value that command `id` has computed. An empty one
/// deletes the key. Such a value has no content type, so that field names the command for keyspace
/// notifications.
pub(crate) fn header_for_result(kind: u8, id: CommandId) -> Vec<u8> {
    let content_type = id.command().name.into();
    Header { version: COMPUTED, kind, content_type, ..Header::default() }.to_bytes()
}

/// Returns the type of the collection that an exported header describes, if it is one.
pub(crate) fn kind_of_header(exported: &[u8]) -> Option<Kind> {
    Kind::of(Header::from_bytes(exported).ok()?.kind)
}

/// Returns an exported header, marked for an import by command `id`.
#[expect(clippy::wildcard_enum_match_arm, reason = "an unmarked import is a copy")]
pub(crate) fn header_for_import(exported: &[u8], id: CommandId) -> Option<Vec<u8>> {
    let version = match id {
        CommandId::Rename | CommandId::RenameNx => RENAMED,
        CommandId::Move => MOVED,
        CommandId::PfMerge => MERGED,
        CommandId::SwapDb => SWAPPED,
        _ => return Some(exported.to_vec()),
    };
    Header::from_bytes(exported).ok().map(|header| Header { version, ..header }.to_bytes())
}

/// Returns the command that an import with this header is part of.
pub(crate) fn importing_command(header: &[u8]) -> Option<CommandId> {
    let header = Header::from_bytes(header).ok()?;
    match header.version {
        RENAMED => Some(CommandId::Rename),
        MOVED => Some(CommandId::Move),
        MERGED => Some(CommandId::PfMerge),
        SWAPPED => Some(CommandId::SwapDb),
        COMPUTED => ringhold_wire::resp::table::find(&header.content_type)
            .filter(|id| *id != CommandId::Cluster),
        _ => Some(CommandId::Copy),
    }
}

/// Returns whether a command is a `CLUSTER KEY-…` subcommand.
pub(crate) fn is_step(id: CommandId, args: Args<'_>) -> bool {
    id == CommandId::Cluster
        && args.get(1).get(..4).is_some_and(|it| it.eq_ignore_ascii_case(b"key-"))
}

/// Executes a `CLUSTER KEY-…` subcommand.
pub(crate) fn run(call: &mut Call<'_, '_>) -> CommandResult {
    match call.args.get(1).to_ascii_lowercase().as_slice() {
        b"key-export" => call.atomically(LockScope::Slot(call.key(2).at.slot), export)?,
        b"key-import" => call.atomically(LockScope::Slot(call.key(2).at.slot), import)?,
        b"key-restore" | b"key-restorenx" => crate::commands::server::backup::write(call)?,
        b"key-claim" => crate::commands::http::idempotency::claim(call)?,
        b"key-delete" => delete(call)?,
        b"key-explain" => crate::commands::server::diagnostics::explain(call),
        b"key-watch" => watch(call),
        // `guards_hold` checked the guard before the transaction's first command ran.
        b"key-guard" => call.reply().ok(),
        _ => return Err(Failure::SYNTAX),
    }
    Ok(())
}

/// `CLUSTER KEY-EXPORT key [PARTS | MAX count | SET members | ZSET members | RESULT command…]`
fn export(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, now, protocol) = (call.key(2), call.now, call.state.protocol);
    let may_split = call.args.len() == 4 && call.args.is(3, "parts");
    if let Some((header, outline)) = may_split.then(|| outline_of(key, call)).flatten() {
        let mut reply = call.reply();
        reply.array(3);
        reply.bulk(&header);
        reply.null();
        reply.bulk(&outline.to_bytes());
        return Ok(());
    }
    let options = call.args.from(3 + usize::from(may_split));
    let (contents, count) = match gather::select(call, key, options)? {
        Selection::All => (call.contents_of(key)?, None),
        Selection::Some { members, count } => (Some(members), Some(count)),
        Selection::TooMany { count } => return call.reply_count(count),
    };
    call.access.write(key.at.slot, |shard, _| {
        shard.remove_if_expired(key, now);
        let mut reply = Encoder::new(&mut call.out.bytes, protocol);
        let Lookup::Hit(entry) = shard.peek(key, now) else {
            reply.null();
            return Ok(());
        };
        reply.array(2 + usize::from(count.is_some()));
        reply.bulk(&Header::bytes_of(Some(entry), call.node));
        match contents {
            Some(contents) => {
                reply.bulk(contents.delta().bytes());
                count.into_iter().for_each(|count| reply.unsigned(count as u64));
            }
            None => bulk_of(&entry, call.out, protocol)?,
        }
        Ok(())
    })
}

/// Returns the header and the outline of a collection that is to be copied in parts.
fn outline_of(key: Key<'_>, call: &Call<'_, '_>) -> Option<(Vec<u8>, Outline)> {
    call.access.read(key.at.slot, |shard| {
        let Lookup::Hit(entry) = shard.peek(key, call.now) else { return None };
        // The parts are read after the draft, whose writes are gone by then.
        let outline = Outline::of(&entry, call.node.budget.limit())
            .filter(|_| !shard.store().has_written(key.namespace, key.bytes, key.at))?;
        Some((Header::bytes_of(Some(entry), call.node), outline))
    })
}

/// `CLUSTER KEY-IMPORT key expected header value`. The value may name a copy.
fn import(call: &mut Call<'_, '_>) -> CommandResult {
    let (target, node) = (call.target(2, ValueType::Any), call.node);
    let (expected, value) = (call.args.get(3), call.args.get(5));
    let header = Header::from_bytes(call.args.get(4)).ok().filter(Header::is_valid);
    let Header { kind, client_flags, soft_ms, hard_ms, content_type, version } =
        header.ok_or(Failure::SYNTAX)?;
    let is_copy = Kind::of(kind).is_some() && attempt_of(value).is_some();
    let bytes = if is_copy { &[] } else { value };
    let contents =
        Kind::of(kind).map(|it| Delta::parse(it, bytes).ok_or(Failure::SYNTAX)).transpose()?;
    let is_moved = matches!(version, RENAMED | MOVED | SWAPPED);
    let source = if is_moved { Source::Removed } else { Source::Kept };
    let deadlines = if version == COMPUTED {
        call.with_editor(target.key, |editor| editor.default_deadlines())
    } else {
        Deadlines::from_millis([soft_ms, hard_ms])
    };
    let content_type =
        node.content_types.intern_text(if version == COMPUTED { &[] } else { &content_type });
    let mut unexpected = None;
    entry::edit(call.access, target, |old, clock| {
        unexpected =
            Some(Header::bytes_of(old, node)).filter(|it| it != expected && expected != ANY_HEADER);
        if unexpected.is_some() || contents.is_some() {
            return Decision::Keep;
        }
        if deadlines.is_expired(clock) || version == COMPUTED && value.is_empty() {
            return Decision::Delete;
        }
        let (value, content_type) = (Value::Bytes(value), content_type.borrow());
        source.decision(Put { value, kind, deadlines, client_flags, content_type })
    })?;
    if let Some(found) = unexpected {
        call.reply().bulk(&found);
        return Ok(());
    }
    if is_copy {
        import_copy(target.key, value, deadlines, source, call)?;
    } else if let Some(contents) = contents {
        call.with_editor(target.key, |editor| editor.replace(contents, deadlines, source))?;
    }
    call.reply().integer(1);
    Ok(())
}

/// Writes the [copy](crate::cross_slot::copies) with this `name` to `key`.
fn import_copy(
    key: Key<'_>,
    name: &[u8],
    deadlines: Deadlines,
    source: Source,
    call: &mut Call<'_, '_>,
) -> CommandResult {
    let (context, limits) = (*call.context().ok_or(Failure::SYNTAX)?, call.limits());
    let (node, now) = (call.node, call.now);
    if context.is_committed {
        let [soft_ms, hard_ms] = deadlines.to_millis();
        let metadata = Metadata { soft_ms, hard_ms, ..Metadata::default() };
        return call.access.write(key.at.slot, |shard, _| {
            let is_installed =
                shard.install_copy(key, name, &metadata, &node.content_types, now)?;
            is_installed.then_some(()).ok_or(COPY_LOST)
        });
    }
    // The copy must outlast the draft. It has its memory already, so an empty one can stand in.
    let contents = call.access.read(key.at.slot, |shard| {
        let copy = shard.copy(key.at.slot, key.namespace, name).ok_or(COPY_LOST)?;
        if context.is_unseen {
            return Ok(DeltaWriter::new(copy.kind()));
        }
        limits.admit_across_slots(usize::try_from(copy.charge()).unwrap_or(usize::MAX))?;
        Ok::<_, Failure>(copy.view(UnixTime(0)).contents())
    })?;
    let trees = Built::Trees(Collection::of(contents.delta(), &node.hash_seed));
    let new = NewCollection::new(contents.delta().kind(), trees);
    call.with_editor(key, |editor| editor.store(Some(new), deadlines, source))
}

/// `CLUSTER KEY-DELETE key expected [MOVE]`. The option only selects the keyspace notification.
fn delete(call: &mut Call<'_, '_>) -> CommandResult {
    let (target, expected, node) = (call.target(2, ValueType::Any), call.args.get(3), call.node);
    let mut is_same = false;
    entry::edit(call.access, target, |old, _| {
        let bound = expected.split_first().map(|(class, rest)| (*class, Version::from_bytes(rest)));
        if let Some((TEST_BEFORE, Ok(limit))) = bound {
            is_same = old.is_none_or(|it| it.version() < limit);
            return Decision::Keep;
        }
        is_same = match bound.zip(old.map(|it| (Kind::of(it.kind()), it.version()))) {
            Some(
                ((STRING_BEFORE, Ok(limit)), (None, version))
                | ((HASH_BEFORE, Ok(limit)), (Some(Kind::Hash), version))
                | ((ENTRY_BEFORE, Ok(limit)), (_, version)),
            ) => version < limit,
            Some(_) | None => expected == ANY_HEADER || Header::bytes_of(old, node) == expected,
        };
        if is_same { Decision::Delete } else { Decision::Keep }
    })?;
    call.reply().integer(i64::from(is_same));
    Ok(())
}

/// `CLUSTER KEY-WATCH key`
fn watch(call: &mut Call<'_, '_>) {
    let (key, now) = (call.key(2), call.now);
    let token = call.access.write(key.at.slot, |shard, _| {
        shard.remove_if_expired(key, now);
        let token = shard.watch(key, now);
        shard.detach_watch(key.at, token, now);
        token
    });
    call.reply().bulk(&token.to_bytes());
}

/// Checks every `CLUSTER KEY-GUARD key token` in a transaction and ends its watch. Returns whether
/// all guarded keys are unchanged.
///
/// The transaction's shards must be locked.
pub(crate) fn guards_hold(queue: &Queue, call: &mut Call<'_, '_>) -> bool {
    let mut is_changed = false;
    for (_, args) in
        queue.iter().filter(|(id, args)| *id == CommandId::Cluster && args.is(1, "key-guard"))
    {
        let Ok(token) = Token::from_bytes(args.get(3)) else { return false };
        let key = call.key_in(token.namespace, args.get(2));
        call.access.write(key.at.slot, |shard, _| {
            shard.remove_if_expired(key, call.now);
            is_changed |= shard.is_changed(key.at, token);
            shard.end_detached_watch(key.at, token);
        });
    }
    !is_changed
}
