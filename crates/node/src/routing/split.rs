//! What a command touches, and how one that touches slots of several members is done in parts.
//!
//! A part is a command of its own for one slot, or for all slots of one member; [`crate::routing::merge`] makes one reply of their
//! answers. What is done in parts is atomic in each slot, and no more than that.

use std::collections::BTreeMap;

use ringhold_store::hash::HashSeed;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::table::{Combine, Command, CommandId, KeySpec, ReturnsValue, Routing};

use crate::args::Args;
use crate::error::Failure;
use crate::routing::merge::Merge;
use crate::session::queue::Queue;
use crate::session::reply_queue::{About, Route};

/// What a request touches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// No entry: the connection, or the node that it is with.
    Session,
    /// Keys of one slot.
    Slot(Slot),
    /// Keys of several slots, in ascending order.
    Slots(Vec<Slot>),
    /// Entries of all slots.
    Everywhere,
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

    /// The slots whose keys it touches, if these are named.
    pub(crate) fn slots(&self) -> &[Slot] {
        match self {
            Self::Slot(slot) => std::slice::from_ref(slot),
            Self::Slots(slots) => slots,
            Self::Session | Self::Everywhere => &[],
        }
    }
}

/// What a command touches, given its words.
pub(crate) fn scope(id: CommandId, args: Args<'_>, seed: HashSeed) -> Scope {
    let command = id.resolve(args.get(1));
    if matches!(command.routing, Routing::AllSlots { .. } | Routing::AllNodes) {
        return Scope::Everywhere;
    }
    let mut slots = args.keys(command).map(|key| seed.key(key).slot);
    match (slots.next(), slots.next()) {
        (None, _) => Scope::Session,
        (Some(slot), None) => Scope::Slot(slot),
        (Some(one), Some(other)) => {
            Scope::of_slots([one, other].into_iter().chain(slots).collect())
        }
    }
}

/// Whether a command may change what is stored, given its words.
pub(crate) fn is_write(id: CommandId, args: Args<'_>) -> bool {
    id.resolve(args.get(1)).is_write()
}

/// What a command does, as far as the length of its answer goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It changes nothing: a long answer can be dropped, and asked for again.
    Read,
    /// It may change something, and its answer is short.
    Write,
    /// It may change something, and answer with a value.
    Exchange,
}

/// The kind of a command, given its words.
pub(crate) fn kind(id: CommandId, args: Args<'_>) -> Kind {
    let command = id.resolve(args.get(1));
    let returns_value = match command.returns_value {
        ReturnsValue::Never => false,
        ReturnsValue::Always => true,
        ReturnsValue::WithOption { name, from } => (from..args.len()).any(|idx| args.is(idx, name)),
    };
    match command.is_write() {
        false => Kind::Read,
        true if returns_value => Kind::Exchange,
        true => Kind::Write,
    }
}

/// What the commands of a transaction touch together.
pub(crate) fn scope_of_queue(
    queue: &Queue,
    watched: impl Iterator<Item = Slot>,
    seed: HashSeed,
) -> Scope {
    let mut slots: Vec<Slot> = watched.collect();
    for (id, args) in queue.iter() {
        match scope(id, args, seed) {
            Scope::Session => {}
            Scope::Slot(slot) => slots.push(slot),
            Scope::Slots(more) => slots.extend(more),
            Scope::Everywhere => return Scope::Everywhere,
        }
    }
    Scope::of_slots(slots)
}

/// A part of a command: who is to execute it, and its words.
pub(crate) type PartOf = (Route, Vec<u8>);

/// The parts of a request, how their answers become one, and the kind of each if they are commands of a transaction.
pub(crate) type Divided = (Vec<PartOf>, Merge, Vec<Kind>);

/// The keys' secret, and the members that hold entries.
pub(crate) type Among<'a> = (HashSeed, &'a [Member]);

/// Divides a command among slots and members; how its answers become one.
///
/// # Errors
///
/// [`Failure`]: its parts would depend on one another ([`crate::routing::multi_step`]), or a key lacks its value.
pub(crate) fn split(
    id: CommandId,
    args: Args<'_>,
    (seed, members): Among<'_>,
) -> Result<(Vec<PartOf>, Merge), Failure> {
    let command = id.resolve(args.get(1));
    let (how, about) = match command.routing {
        Routing::AllSlots { combine, empty } => {
            (merge_of(command, combine, Vec::new(), seed), About::Slots(empty))
        }
        Routing::AllNodes => (Merge::Concatenate, About::Itself),
        Routing::Single | Routing::AnyNode | Routing::PerSlot(_) | Routing::MultiStep(_) => {
            return split_by_keys(id, args, seed);
        }
    };
    let bytes = whole(args);
    Ok((members.iter().map(|&member| (Route::Member(member, about), bytes.clone())).collect(), how))
}

/// Returns the merge for a command's combine rule. `places` holds the part of each key.
fn merge_of(command: &Command, combine: Combine, places: Vec<usize>, seed: HashSeed) -> Merge {
    let merge = match combine {
        Combine::Sum => Merge::Sum,
        Combine::AllOk => Merge::AllOk,
        Combine::InKeyOrder => Merge::Interleave(places),
        Combine::Concatenate => Merge::Concatenate,
        Combine::ScanPages => Merge::Pages(seed),
        Combine::FirstNonNull => Merge::Any,
    };
    if command.is_write() { Merge::Written(merge.into()) } else { merge }
}

fn split_by_keys(
    id: CommandId,
    args: Args<'_>,
    seed: HashSeed,
) -> Result<(Vec<PartOf>, Merge), Failure> {
    if let Scope::Slot(slot) = scope(id, args, seed) {
        return Ok((vec![(Route::Slot(slot), whole(args))], Merge::One));
    }
    let command = id.command();
    let (Routing::PerSlot(combine), &[KeySpec { step, .. }]) = (command.routing, command.keys)
    else {
        return Err(Failure::owned(format!(
            "ERR in a transaction on several nodes the keys of '{}' need one slot: give them a hash tag, as in \
             {{user1}}:a and {{user1}}:b",
            command.name
        )));
    };
    if !(args.len() - 1).is_multiple_of(step) {
        return Err(Failure::arity(id.command()));
    }
    let mut parts: Vec<(Slot, Vec<&[u8]>)> = Vec::new();
    let mut part_of: BTreeMap<Slot, usize> = BTreeMap::new();
    let mut places = Vec::new();
    for idx in (1..args.len()).step_by(step) {
        let slot = seed.key(args.get(idx)).slot;
        let part = *part_of.entry(slot).or_insert_with(|| {
            parts.push((slot, vec![args.get(0)]));
            parts.len() - 1
        });
        parts[part].1.extend((idx..idx + step).map(|idx| args.get(idx)));
        places.push(part);
    }
    let parts = parts.into_iter().map(|(slot, words)| (Route::Slot(slot), words_of(&words)));
    Ok((parts.collect(), merge_of(command, combine, places, seed)))
}

/// Divides the commands of a transaction: each is executed on its own.
///
/// # Errors
///
/// [`Failure`]: one of them cannot be.
pub(crate) fn split_queue(queue: &Queue, (seed, members): Among<'_>) -> Result<Divided, Failure> {
    let (mut parts, mut commands, mut kinds) = (Vec::new(), Vec::new(), Vec::new());
    let home = queue.iter().find_map(|(id, args)| scope(id, args, seed).slots().first().copied());
    for (id, args) in queue.iter() {
        let (more, how) = if is_answered_anywhere(id) {
            (vec![(Route::Slot(home.unwrap_or(Slot::MIN)), whole(args))], Merge::One)
        } else if matches!(scope(id, args, seed), Scope::Session) {
            return Err(Failure::owned(format!(
                "ERR '{}' cannot be in a transaction whose keys are on several nodes",
                id.command().name
            )));
        } else {
            split(id, args, (seed, members))?
        };
        commands.push((how, more.len()));
        parts.extend(more);
        kinds.resize(parts.len(), kind(id, args));
    }
    Ok((parts, Merge::Each(commands), kinds))
}

/// Whether a queued command without keys has the same effect at any member.
pub(crate) fn is_answered_anywhere(id: CommandId) -> bool {
    id.command().routing == Routing::AnyNode
}

/// A transaction as one request: `MULTI`, its commands, `EXEC`.
pub(crate) fn transaction(queue: &Queue) -> Vec<u8> {
    let mut bytes = words_of(&[b"MULTI"]);
    for (_, args) in queue.iter() {
        bytes.extend_from_slice(&whole(args));
    }
    command(&mut bytes, &[b"EXEC"]);
    bytes
}

/// A command as a client writes it.
pub(crate) fn whole(args: Args<'_>) -> Vec<u8> {
    let words: Vec<&[u8]> = (0..args.len()).map(|idx| args.get(idx)).collect();
    words_of(&words)
}

/// The command that has these words.
pub(crate) fn words_of(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    command(&mut bytes, words);
    bytes
}

#[cfg(test)]
mod tests {
    use ringhold_wire::resp::table::find;

    use super::*;

    fn with_args<R>(words: &[&str], act: impl FnOnce(CommandId, Args<'_>) -> R) -> R {
        let input: Vec<u8> = words.concat().into_bytes();
        let mut at = 0;
        let ranges: Vec<_> = words
            .iter()
            .map(|word| {
                at += word.len();
                at - word.len()..at
            })
            .collect();
        let id = find(words[0].as_bytes()).expect("a command");
        act(id, Args { input: &input, ranges: &ranges })
    }

    fn seed() -> HashSeed {
        HashSeed::new(7)
    }

    #[test]
    fn a_command_touches_the_slots_of_its_keys() {
        let slot = |key: &str| Slot::of_key(key.as_bytes());
        let scope_of = |words: &[&str]| with_args(words, |id, args| scope(id, args, seed()));
        assert_eq!(scope_of(&["PING"]), Scope::Session);
        assert_eq!(scope_of(&["GET", "a"]), Scope::Slot(slot("a")));
        assert_eq!(scope_of(&["MSET", "{a}1", "x", "{a}2", "y"]), Scope::Slot(slot("a")));
        assert_eq!(scope_of(&["OBJECT", "FREQ", "a"]), Scope::Slot(slot("a")));
        assert_eq!(scope_of(&["DBSIZE"]), Scope::Everywhere);
        assert_eq!(scope_of(&["SCAN", "0"]), Scope::Everywhere);
        let mut both = vec![slot("a"), slot("b")];
        both.sort();
        assert_eq!(scope_of(&["DEL", "a", "b", "a"]), Scope::Slots(both));
    }

    #[test]
    fn parts_have_the_words_of_their_slots() {
        let (parts, how) =
            with_args(&["MGET", "a", "b", "{a}2"], |id, args| split(id, args, (seed(), &[])))
                .expect("it can be divided");
        assert!(matches!(how, Merge::Interleave(places) if places == [0, 1, 0]));
        let texts: Vec<_> = parts.iter().map(|(_, bytes)| String::from_utf8_lossy(bytes)).collect();
        assert_eq!(
            texts,
            ["*3\r\n$4\r\nMGET\r\n$1\r\na\r\n$4\r\n{a}2\r\n", "*2\r\n$4\r\nMGET\r\n$1\r\nb\r\n"]
        );
        let refused = with_args(&["RENAME", "a", "b"], |id, args| split(id, args, (seed(), &[])));
        assert!(refused.is_err(), "its parts depend on one another");
    }
}
