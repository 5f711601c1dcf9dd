//! Determines which slots a command touches, and splits a command that spans several members.
//!
//! Each part is a complete command for one slot, or for all slots of one member.
//! [`crate::routing::merge`] combines the replies. A split command is atomic only within each slot.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ringhold_request::args::Args;
use ringhold_request::client_request::RequestTag;
use ringhold_request::error::Failure;
use ringhold_script::Script;
use ringhold_types::id::Member;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::{Combine, Command, CommandId, KeySpec, ReturnsValue, Routing};
use smallvec::{SmallVec, smallvec};

use crate::commands::{LcsOptions, Pairs};
use crate::layout::locator::Locator;
use crate::routing::client_context::ClientContext;
use crate::routing::cross_slot::message;
use crate::routing::merge::Merge;
use crate::routing::slot_map::SlotMap;
use crate::session::queue::Queue;
use crate::session::reply_queue::{Route, Subject};
use crate::snapshot::cut;

/// The data that a request touches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// No entries, only the connection or the local node.
    Session,
    /// Keys in one slot.
    Slot(Slot),
    /// Keys in several slots, listed in ascending order.
    Slots(Vec<Slot>),
    /// Entries in all slots.
    AllSlots,
}

impl Scope {
    fn of_slots(mut slots: Vec<Slot>) -> Self {
        slots.sort_unstable();
        slots.dedup();
        match slots[..] {
            [] => Self::Session,
            [slot] => Self::Slot(slot),
            _ => Self::Slots(slots),
        }
    }

    /// Returns the slots of the request's keys. The result is empty for a keyless request.
    pub(crate) fn slots(&self) -> &[Slot] {
        match self {
            Self::Slot(slot) => std::slice::from_ref(slot),
            Self::Slots(slots) => slots,
            Self::Session | Self::AllSlots => &[],
        }
    }
}

/// Returns the scope of a command.
pub(crate) fn scope(id: CommandId, args: Args<'_>, locator: Locator<'_>) -> Scope {
    if id.is_self_contained(args.len()) {
        return Scope::Slot(locator.node.layouts().slot_of(locator.namespace, args.get(1)));
    }
    if let Some(slot) = message::slot_of(id, args) {
        return Scope::Slot(slot);
    }
    let command = id.resolve(args.get(1));
    if let Some(home) = locator.home().filter(|_| is_confined_to_database(id, command)) {
        return Scope::Slot(home);
    }
    if matches!(command.routing, Routing::AllSlots { .. } | Routing::AllNodes) {
        return Scope::AllSlots;
    }
    if let (Routing::PerSlot(_), [KeySpec { step, .. }]) = (command.routing, command.keys) {
        let slots = (1..args.len()).step_by(*step).map(|idx| Slot::of_key(args.get(idx)));
        return locator.home().map_or_else(|| Scope::of_slots(slots.collect()), Scope::Slot);
    }
    let mut slots = locator.slots(id, args);
    match (slots.next(), slots.next()) {
        (None, _) => Scope::Session,
        (Some(slot), None) => Scope::Slot(slot),
        (Some(one), Some(other)) => {
            Scope::of_slots([one, other].into_iter().chain(slots).collect())
        }
    }
}

/// Returns whether a command may use any key of the selected database, but of no other.
fn is_confined_to_database(id: CommandId, command: &Command) -> bool {
    use CommandId::{DbSize, FlushDb, Keys, RandomKey, Scan};
    command.routing == Routing::SameSlot || matches!(id, DbSize | FlushDb | Keys | RandomKey | Scan)
}

/// Returns whether a command may change stored data.
pub(crate) fn is_write(id: CommandId, args: Args<'_>) -> bool {
    id.resolve(args.get(1)).is_write()
}

/// Classification of a command, for its order in a pipeline and for backpressure on long replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Changes nothing, so a long reply can be discarded and requested again.
    Read,
    /// May change data, and has a short reply.
    Write,
    /// May change data and return a value.
    WriteReturningValue,
    /// A write with a short reply that typically tells a consumer about data in other keys.
    Announcement,
}

impl Kind {
    /// Returns the kind of a request about which nothing else is known.
    pub(crate) fn of(is_write: bool) -> Self {
        if is_write { Self::Write } else { Self::Read }
    }
}

/// Classifies a command by its name and arguments.
pub(crate) fn kind(id: CommandId, args: Args<'_>) -> Kind {
    let command = id.resolve(args.get(1));
    let returns_value = match command.returns_value {
        ReturnsValue::Never => false,
        ReturnsValue::Always => true,
        ReturnsValue::WithOption { name, from } => (from..args.len()).any(|idx| args.is(idx, name)),
    };
    let is_announcement = {
        use CommandId::{LPush, LPushX, RPush, RPushX, XAdd, ZAdd};
        matches!(id, LPush | LPushX | RPush | RPushX | XAdd | ZAdd)
    };
    match command.is_write() {
        false => Kind::Read,
        true if is_announcement => Kind::Announcement,
        true if returns_value => Kind::WriteReturningValue,
        true => Kind::Write,
    }
}

/// Returns the combined scope of a transaction's commands and watched keys.
pub(crate) fn scope_of_queue(
    queue: &Queue,
    watched: impl Iterator<Item = Slot>,
    locator: Locator<'_>,
) -> Scope {
    let mut slots: Vec<Slot> = watched.collect();
    for (id, args, locator) in locator.through(queue) {
        match scope(id, args, locator) {
            Scope::Session => {}
            Scope::Slot(slot) => slots.push(slot),
            Scope::Slots(more) => slots.extend(more),
            Scope::AllSlots => return Scope::AllSlots,
        }
    }
    Scope::of_slots(slots)
}

/// One part of a command: its destination and its RESP encoding.
pub(crate) type RoutedCommand = (Route, Vec<u8>);

/// A request that has been split into parts for other members.
pub(crate) struct SplitRequest {
    pub(crate) parts: Vec<RoutedCommand>,
    /// The rule for merging the replies to the parts.
    pub(crate) merge: Merge,
    /// For a transaction, the kind of each part.
    pub(crate) kinds: Vec<Kind>,
    /// The options for each part, if they may differ from those of the connection.
    pub(crate) contexts: Vec<ClientContext>,
    /// For `EVALSHA`, its script.
    pub(crate) script: Option<Arc<Script>>,
}

impl SplitRequest {
    /// Creates the request for the parts of one command.
    pub(crate) fn of((parts, merge): (Vec<RoutedCommand>, Merge)) -> Self {
        Self { parts, merge, kinds: Vec::new(), contexts: Vec::new(), script: None }
    }
}

/// Splits a command by slot or by member. Returns the parts and the rule for merging their replies.
///
/// # Errors
///
/// [`Failure`] if the parts would depend on each other ([`crate::routing::multi_step`]), or if a
/// key has no value argument.
pub(crate) fn split(
    id: CommandId,
    args: Args<'_>,
    locator: Locator<'_>,
    members: &[Member],
) -> Result<(Vec<RoutedCommand>, Merge), Failure> {
    if let Scope::Slot(slot) = scope(id, args, locator) {
        return Ok((vec![(Route::Slot(slot), encode_command(args))], Merge::One));
    }
    if let Some(cursor) = cut::Cursor::of(id, args) {
        let sources =
            members.iter().filter(|member| cursor.sources.iter().any(|it| it.member == **member));
        let part = |&member| (Route::Member(member, Subject::Settings), encode_command(args));
        return Ok((sources.map(part).collect(), Merge::Concatenate));
    }
    let command = id.resolve(args.get(1));
    let (rule, subject) = match command.routing {
        Routing::AllSlots { combine, empty } => {
            (merge_of(command, combine, Vec::new(), locator), Subject::Slots(empty))
        }
        Routing::AllNodes => (Merge::Concatenate, Subject::Node),
        Routing::Single
        | Routing::SameSlot
        | Routing::AnyNode
        | Routing::PerSlot(_)
        | Routing::MultiStep(_)
        | Routing::Gather => {
            return split_by_keys(id, args, locator);
        }
    };
    let (bytes, mut members) = (encode_command(args), members.to_vec());
    if id == CommandId::RandomKey && !members.is_empty() {
        // The first member that has a key answers.
        let count = locator.node.process.random_count.fetch_add(1, Ordering::Relaxed);
        let first = locator.node.hash_seed.hash(&count.to_le_bytes()) % members.len() as u64;
        members.rotate_left(usize::try_from(first).unwrap_or(0));
    }
    Ok((
        members.iter().map(|&member| (Route::Member(member, subject), bytes.clone())).collect(),
        rule,
    ))
}

/// Returns the merge for a command's combine rule. `part_order` holds the part of each key.
fn merge_of(
    command: &Command,
    combine: Combine,
    part_order: Vec<usize>,
    locator: Locator<'_>,
) -> Merge {
    let merge = match combine {
        Combine::Sum => Merge::Sum,
        Combine::AllOk => Merge::AllOk,
        Combine::InKeyOrder => Merge::Interleave(part_order),
        Combine::Concatenate => Merge::Concatenate,
        Combine::ScanPages => Merge::Pages(locator.node.hash_seed),
        Combine::FirstNonNull => Merge::FirstNonNull,
    };
    if command.is_write() { Merge::Written(merge.into()) } else { merge }
}

fn split_by_keys(
    id: CommandId,
    args: Args<'_>,
    locator: Locator<'_>,
) -> Result<(Vec<RoutedCommand>, Merge), Failure> {
    let command = id.command();
    if command.routing == Routing::Gather {
        let read = |key| (Route::Slot(locator.key(key).slot), encode_args(&[b"GET", key]));
        return Ok((args.keys(command).map(read).collect(), Merge::Lcs(LcsOptions::parse(args))));
    }
    if id == CommandId::MSetEx {
        let pairs = match Pairs::parse(id, args) {
            Ok(pairs) => pairs,
            Err(failure) => return Ok((Vec::new(), Merge::Fail(failure))),
        };
        if pairs.must_exist.is_none() {
            let parts = pairs.by_slot(args, locator).into_iter();
            let parts = parts.map(|part| (Route::Slot(part.slot), part.command)).collect();
            return Ok((parts, Merge::Written(Merge::FirstNonNull.into())));
        }
    }
    let (Routing::PerSlot(combine), &[KeySpec { step, .. }]) = (command.routing, command.keys)
    else {
        return Err(Failure::owned(format!(
            "ERR in a transaction that spans several nodes, the keys of '{}' must be in one slot: \
             use a hash tag, as in {{user1}}:a and {{user1}}:b",
            command.name
        )));
    };
    if !(args.len() - 1).is_multiple_of(step) {
        return Err(Failure::arity(id.command()));
    }
    let key_count = (args.len() - 1) / step;
    let mut parts: Vec<(Slot, SmallVec<[&[u8]; 3]>)> =
        Vec::with_capacity(key_count.min(SLOTS.into()));
    let (mut part_of, mut part_order) = (SlotMap::default(), Vec::with_capacity(key_count));
    for idx in (1..args.len()).step_by(step) {
        let slot = locator.key(args.get(idx)).slot;
        let part = *part_of.get_or_insert_with(slot, || {
            parts.push((slot, smallvec![args.get(0)]));
            parts.len() - 1
        });
        parts[part].1.extend((idx..idx + step).map(|idx| args.get(idx)));
        part_order.push(part);
    }
    let parts = parts.into_iter().map(|(slot, argv)| (Route::Slot(slot), encode_args(&argv)));
    Ok((parts.collect(), merge_of(command, combine, part_order, locator)))
}

/// Splits the commands of a transaction, each of which is then executed independently. Its
/// [local commands](super::local_commands) must have been taken out.
///
/// # Errors
///
/// [`Failure`] if a command cannot be executed that way.
pub(crate) fn split_queue(
    queue: &Queue,
    mut client: ClientContext,
    locator: Locator<'_>,
    members: &[Member],
) -> Result<SplitRequest, Failure> {
    let count = queue.len();
    let (mut parts, mut commands) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let (mut kinds, mut contexts) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let home = locator
        .through(queue)
        .find_map(|(id, args, locator)| scope(id, args, locator).slots().first().copied());
    for (id, args, locator) in locator.through(queue) {
        let slot = match scope(id, args, locator) {
            Scope::Session => Some(home.unwrap_or(Slot::MIN)),
            Scope::Slot(slot) => Some(slot),
            Scope::Slots(_) | Scope::AllSlots => None,
        };
        if let Some(slot) = slot {
            commands.push((Merge::One, 1));
            parts.push((Route::Slot(slot), encode_command(args)));
        } else {
            let (more, rule) = split(id, args, locator, members)?;
            commands.push((rule, more.len()));
            parts.extend(more);
        }
        kinds.resize(parts.len(), kind(id, args));
        contexts.resize(parts.len(), client);
        client = client.after(id, args);
    }
    Ok(SplitRequest { parts, merge: Merge::PerCommand(commands), kinds, contexts, script: None })
}

/// Returns whether a queued keyless command has the same effect on every member.
pub(crate) fn runs_on_any_node(id: CommandId) -> bool {
    id.command().routing == Routing::AnyNode
}

/// Encodes a transaction as one request: `MULTI`, the queued commands and `EXEC`.
pub(crate) fn encode_transaction(queue: &Queue, tag: Option<RequestTag>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(queue.buffered_len());
    command(&mut bytes, &[b"MULTI"]);
    queue.iter().for_each(|(_, args)| append_command(args, &mut bytes));
    let start = bytes.len();
    command(&mut bytes, &[b"EXEC"]);
    tag.inspect(|it| it.wrap_command(&mut bytes, start));
    bytes
}

/// Encodes a decoded command as RESP.
pub(crate) fn encode_command(args: Args<'_>) -> Vec<u8> {
    let mut bytes = buffer_for(args.values());
    append_command(args, &mut bytes);
    bytes
}

pub(crate) fn append_command(args: Args<'_>, out: &mut Vec<u8>) {
    let mut encoder = Encoder::new(out, Protocol::Two);
    encoder.array(args.len());
    args.values().for_each(|arg| encoder.bulk(arg));
}

/// Returns a buffer that the command `argv` fits.
fn buffer_for<'a>(argv: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    const FRAMING_LEN_MAX: usize = 16;
    Vec::with_capacity(argv.fold(FRAMING_LEN_MAX, |len, arg| len + arg.len() + FRAMING_LEN_MAX))
}

/// Encodes a list of arguments as a RESP command.
pub(crate) fn encode_args(argv: &[&[u8]]) -> Vec<u8> {
    let mut bytes = buffer_for(argv.iter().copied());
    command(&mut bytes, argv);
    bytes
}

#[cfg(test)]
mod tests {
    use ringhold_wire::resp::table::find;

    use super::*;
    use crate::tests::with_locator;

    fn with_args<R>(argv: &[&str], act: impl FnOnce(CommandId, Args<'_>, Locator<'_>) -> R) -> R {
        let input: Vec<u8> = argv.concat().into_bytes();
        let mut at = 0;
        let ranges: Vec<_> = argv
            .iter()
            .map(|arg| {
                at += arg.len();
                at - arg.len()..at
            })
            .collect();
        let id = find(argv[0].as_bytes()).expect("known command");
        with_locator(|locator| act(id, Args { input: &input, ranges: &ranges }, locator))
    }

    #[test]
    fn scope_is_the_slots_of_the_keys() {
        let slot = |key: &str| Slot::of_key(key.as_bytes());
        let scope_of = |argv: &[&str]| with_args(argv, scope);
        assert_eq!(scope_of(&["PING"]), Scope::Session);
        assert_eq!(scope_of(&["GET", "a"]), Scope::Slot(slot("a")));
        assert_eq!(scope_of(&["MSET", "{a}1", "x", "{a}2", "y"]), Scope::Slot(slot("a")));
        assert_eq!(scope_of(&["OBJECT", "FREQ", "a"]), Scope::Slot(slot("a")));
        assert_eq!(scope_of(&["DBSIZE"]), Scope::AllSlots);
        assert_eq!(scope_of(&["SCAN", "0"]), Scope::AllSlots);
        let mut both = vec![slot("a"), slot("b")];
        both.sort();
        assert_eq!(scope_of(&["DEL", "a", "b", "a"]), Scope::Slots(both));
    }

    #[test]
    fn each_part_has_the_arguments_of_its_slot() {
        let (parts, rule) = with_args(&["MGET", "a", "b", "{a}2"], |id, args, locator| {
            split(id, args, locator, &[])
        })
        .expect("MGET can be split");
        assert!(matches!(rule, Merge::Interleave(part_order) if part_order == [0, 1, 0]));
        let texts: Vec<_> = parts.iter().map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect();
        assert_eq!(
            texts,
            ["*3\r\n$4\r\nMGET\r\n$1\r\na\r\n$4\r\n{a}2\r\n", "*2\r\n$4\r\nMGET\r\n$1\r\nb\r\n"]
        );
        let rejected =
            with_args(&["RENAME", "a", "b"], |id, args, locator| split(id, args, locator, &[]));
        assert!(rejected.is_err(), "the parts of RENAME depend on each other");
    }
}
