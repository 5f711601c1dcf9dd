//! `EXEC` with watched keys, divided into one transaction for each member.
//!
//! A guard (`CLUSTER KEY-GUARD`) in a transaction aborts it if a watched key was changed. Every watched key is checked before
//! the first write or together with it; one that is written later is checked again with that write.

use std::collections::BTreeSet;

use ringhold_cluster::codec::Encode;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::table::CommandId;

use super::conditional::{Conditional, Kind, Phase};
use super::{Next, Placement, Procedure, Request};
use crate::args::Args;
use crate::backlog::Route;
use crate::execute::Failure;
use crate::merge::{Merge, elements, merge};
use crate::session::queue::Queue;
use crate::session::resp::{RespSession, Watched};
use crate::spread::{self, PartOf, Scope, words_of};

/// How the replies of the members' transactions become that of the client's.
#[derive(Debug)]
pub(super) struct Replies {
    merge: Merge,
    /// For each part of each command, the number of the transaction that it is in.
    places: Vec<usize>,
}

impl Replies {
    pub(super) fn merge(&self, replies: &[Vec<u8>], protocol: Protocol) -> Vec<u8> {
        let mut lists: Vec<_> = replies.iter().map(|reply| elements(reply).into_iter()).collect();
        let next = |&place: &usize| lists[place].next().unwrap_or_default().to_vec();
        let mut out = Vec::new();
        merge(&self.merge, self.places.iter().map(next).collect(), protocol, &mut out);
        out
    }
}

/// What one member has of a transaction.
struct Share<'a> {
    /// One of its slots.
    slot: Slot,
    commands: Vec<u8>,
    is_write: bool,
    /// Its watched keys that the transaction writes.
    written: Vec<&'a Watched>,
    /// Its other watched keys.
    unwritten: Vec<&'a Watched>,
}

pub(super) fn begin(
    queue: &Queue,
    session: &RespSession,
    placement: Placement<'_>,
) -> Result<(Procedure, Next), Failure> {
    let mut written = BTreeSet::new();
    for (id, args) in queue.iter().filter(|(id, _)| id.command().is_write()) {
        written.extend(id.command().key_words(args.len()).map(|idx| args.get(idx)));
    }
    let mut shares = Vec::new();
    for watched in session.watched.values() {
        let place = place_of(watched.at.slot, &mut shares, placement);
        if written.contains(&*watched.key) {
            shares[place].written.push(watched);
        } else {
            shares[place].unwritten.push(watched);
        }
    }
    let home = shares.first().map_or(Slot::MIN, |share| share.slot);
    let (mut commands, mut places) = (Vec::new(), Vec::new());
    for (id, args) in queue.iter() {
        let (parts, how) = split((id, args), home, placement)?;
        commands.push((how, parts.len()));
        for (route, bytes) in parts {
            let Route::Slot(slot) = route else { unreachable!("it is a command on keys") };
            let place = place_of(slot, &mut shares, placement);
            shares[place].commands.extend(bytes);
            shares[place].is_write |= id.command().is_write();
            places.push(place);
        }
    }
    let kind = Kind::Exec(Replies { merge: Merge::Each(commands), places });
    Ok(Conditional::begin(kind, parts_of(&shares, session.namespace), session.protocol))
}

/// The number of the share that has `slot`, which is added if there is none.
fn place_of(slot: Slot, shares: &mut Vec<Share<'_>>, placement: Placement<'_>) -> usize {
    let found = shares.iter().position(|share| placement.together(&[share.slot, slot]).is_some());
    found.unwrap_or_else(|| {
        let (commands, written, unwritten) = Default::default();
        shares.push(Share { slot, commands, is_write: false, written, unwritten });
        shares.len() - 1
    })
}

/// Divides a queued command among slots; one that any member can answer goes to `home`.
fn split(
    (id, args): (CommandId, Args<'_>),
    home: Slot,
    placement: Placement<'_>,
) -> Result<(Vec<PartOf>, Merge), Failure> {
    use CommandId::{Echo, Ping, Time, Unwatch};
    let slot = match spread::scope(id, args, placement.seed) {
        Scope::Slot(slot) => Some(slot),
        Scope::Slots(slots) => placement.together(&slots),
        Scope::Session if matches!(id, Echo | Ping | Time | Unwatch) => Some(home),
        Scope::Session | Scope::Everywhere => {
            return Err(Failure::owned(format!(
                "ERR '{}' cannot be in a transaction with watched keys that involves other nodes",
                id.command().name
            )));
        }
    };
    match slot {
        Some(slot) => Ok((vec![(Route::Slot(slot), spread::whole(args))], Merge::One)),
        None => spread::split(id, args, (placement.seed, &[])),
    }
}

/// The transaction of each share, in their order, and behind these the checks of those that do not write first.
fn parts_of(shares: &[Share<'_>], namespace: NamespaceId) -> Vec<(Phase, Request)> {
    let rank = |share: &&Share<'_>| {
        let lowest = share.written.iter().map(|watched| watched.at.slot).min();
        (lowest.is_none(), lowest)
    };
    let first = shares.iter().filter(|share| share.is_write).min_by_key(rank).map(|it| it.slot);
    let (mut parts, mut checks) = (Vec::new(), Vec::new());
    for Share { slot, commands, is_write, written, unwritten } in shares {
        let part = |phase, pieces: &[&[u8]]| {
            let mut bytes = words_of(&[b"MULTI"]);
            pieces.iter().for_each(|piece| bytes.extend_from_slice(piece));
            command(&mut bytes, &[b"EXEC"]);
            (phase, Request { slot: *slot, namespace, bytes, is_write: phase != Phase::Check })
        };
        let (of_written, of_others) = (guards(written, b"END"), guards(unwritten, b"END"));
        if !is_write || first == Some(*slot) {
            let phase = if *is_write { Phase::First } else { Phase::Check };
            parts.push(part(phase, &[commands, &of_written, &of_others]));
            continue;
        }
        let phase = if written.is_empty() { Phase::Rest } else { Phase::Guarded };
        parts.push(part(phase, &[commands, &of_written]));
        if !written.is_empty() || !unwritten.is_empty() {
            checks.push(part(Phase::Check, &[&guards(written, b"KEEP"), &of_others]));
        }
    }
    parts.append(&mut checks);
    parts
}

/// The guards of these keys; `then` says what becomes of their watches.
fn guards(keys: &[&Watched], then: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for Watched { key, token, .. } in keys {
        command(&mut bytes, &[b"CLUSTER", b"KEY-GUARD", key, &token.to_bytes(), then]);
    }
    bytes
}
