//! Splits `EXEC` with watched keys into one transaction per member.
//!
//! A guard (`CLUSTER KEY-GUARD`) aborts its transaction if a watched key has changed. Every watched
//! key is checked before or atomically with the first write. All keys that are both watched and
//! written must have the same primary, which writes first, so a conflict never leaves a transaction
//! half applied.

use std::collections::BTreeSet;

use ringhold_cluster::codec::Encode;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_shard::watch::DETACHED_MIN;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::table::CommandId;

use super::conditional::{Conditional, Kind, Phase};
use super::{MultiStepCommand, Next, Placement, Request};
use crate::connection::transaction::Queue;
use crate::connection::{ConnectionState, Watched};
use crate::encoding::{elements, encode_args, encode_command};
use crate::forward::client_context::ClientContext;
use crate::forward::merge::{Merge, merge};
use crate::forward::split::{self, Route, RoutedCommand};
use crate::input::footprint::{self, Scope};

/// Describes how to merge the replies to the members' transactions into the client's reply.
#[derive(Debug)]
pub(super) struct ReplyPlan {
    merge: Merge,
    /// For each part of each command, the index of the transaction that contains it.
    share_idxs: Vec<usize>,
}

impl ReplyPlan {
    pub(super) fn merge(&self, replies: &[Vec<u8>], protocol: Protocol) -> Vec<u8> {
        let mut lists: Vec<_> = replies.iter().map(|reply| elements(reply).into_iter()).collect();
        let next = |&share_idx: &usize| lists[share_idx].next().unwrap_or_default().to_vec();
        let mut out = Vec::new();
        merge(&self.merge, &Vec::from_iter(self.share_idxs.iter().map(next)), protocol, &mut out);
        out
    }
}

/// One member's share of a transaction.
struct Share<'a> {
    /// Any slot of that member, used for routing.
    slot: Slot,
    commands: Vec<u8>,
    is_write: bool,
    watched: Vec<&'a Watched>,
}

pub(super) fn begin(
    queue: &Queue,
    state: &ConnectionState,
    placement: Placement<'_>,
) -> Result<(MultiStepCommand, Next), Failure> {
    if state.watched.len() > DETACHED_MIN {
        return Err(Failure::owned(format!(
            "ERR a transaction that involves other nodes can watch at most {DETACHED_MIN} keys"
        )));
    }
    let mut written = BTreeSet::new();
    for (id, args) in queue.iter().filter(|(id, _)| id.command().is_write()) {
        written.extend(args.keys(id.resolve(args.get(1))));
    }
    let mut shares = Vec::new();
    let mut deciding = None;
    for watched in state.watched.values() {
        let share_idx = share_idx_of(watched.at.slot, &mut shares, placement);
        shares[share_idx].watched.push(watched);
        if written.contains(&*watched.key) && *deciding.get_or_insert(share_idx) != share_idx {
            return Err(Failure::text(
                "ERR keys that a transaction both watches and writes must be on one node: use a \
                 hash tag, as in {user1}:a and {user1}:b",
            ));
        }
    }
    let home = shares.first().map_or(Slot::MIN, |share| share.slot);
    let mut commands = Vec::new();
    let mut share_idxs = Vec::new();
    for (id, args, locator) in placement.locator.through(queue) {
        for &slot in footprint::scope(id, args, locator).slots() {
            share_idx_of(slot, &mut shares, placement);
        }
    }
    for (id, args, locator) in placement.locator.through(queue) {
        let (parts, rule) = if ClientContext::is_changed_by(id) {
            let part = |share: &Share<'_>| (Route::Slot(share.slot), encode_command(args));
            (shares.iter().map(part).collect(), Merge::FirstNonNull)
        } else {
            split(id, args, home, Placement { locator, ..placement })?
        };
        commands.push((rule, parts.len()));
        for (route, bytes) in parts {
            let Route::Slot(slot) = route else { unreachable!("keyed commands go to a slot") };
            let share_idx = share_idx_of(slot, &mut shares, placement);
            shares[share_idx].commands.extend(bytes);
            shares[share_idx].is_write |= id.command().is_write();
            share_idxs.push(share_idx);
        }
    }
    let kind = Kind::Exec(ReplyPlan { merge: Merge::PerCommand(commands), share_idxs });
    let first = deciding.or_else(|| shares.iter().position(|share| share.is_write));
    Ok(Conditional::begin(kind, parts_of(&shares, first, state.namespace), state.protocol))
}

/// Returns the index of the share for the primary of `slot`, adding a share if there is none.
fn share_idx_of(slot: Slot, shares: &mut Vec<Share<'_>>, placement: Placement<'_>) -> usize {
    let found =
        shares.iter().position(|share| placement.common_slot(&[share.slot, slot]).is_some());
    found.unwrap_or_else(|| {
        shares.push(Share { slot, commands: Vec::new(), is_write: false, watched: Vec::new() });
        shares.len() - 1
    })
}

/// Splits a queued command by slot. A command that any member can execute goes to `home`.
fn split(
    id: CommandId,
    args: Args<'_>,
    home: Slot,
    placement: Placement<'_>,
) -> Result<(Vec<RoutedCommand>, Merge), Failure> {
    let slot = match footprint::scope(id, args, placement.locator) {
        Scope::Slot(slot) => Some(slot),
        Scope::Slots(slots) => placement.common_slot(&slots),
        Scope::Session => Some(home),
        Scope::AllSlots => {
            return Err(Failure::owned(format!(
                "ERR '{}' cannot be in a transaction with watched keys that involves other nodes",
                id.command().name
            )));
        }
    };
    match slot {
        Some(slot) => Ok((vec![(Route::Slot(slot), encode_command(args))], Merge::One)),
        None => split::split(id, args, placement.locator, &[]),
    }
}

/// Returns one transaction per share, in order, followed by separate watch checks for the shares
/// that write after `first`.
fn parts_of(
    shares: &[Share<'_>],
    first: Option<usize>,
    namespace: NamespaceId,
) -> Vec<(Phase, Request)> {
    let mut parts = Vec::new();
    let mut checks = Vec::new();
    for (share_idx, Share { slot, commands, is_write, watched }) in shares.iter().enumerate() {
        let part = |phase, commands: &[u8], guarded: &[&Watched]| {
            let mut bytes = encode_args(&[b"MULTI"]);
            bytes.extend_from_slice(commands);
            for Watched { key, token, .. } in guarded {
                command(&mut bytes, &[b"CLUSTER", b"KEY-GUARD", key, &token.to_bytes()]);
            }
            command(&mut bytes, &[b"EXEC"]);
            (phase, Request { slot: *slot, namespace, bytes, is_write: phase != Phase::Check })
        };
        if !is_write {
            parts.push(part(Phase::Check, commands, watched));
        } else if first == Some(share_idx) {
            parts.push(part(Phase::First, commands, watched));
        } else {
            parts.push(part(Phase::Rest, commands, &[]));
            checks.extend((!watched.is_empty()).then(|| part(Phase::Check, &[], watched)));
        }
    }
    parts.append(&mut checks);
    parts
}
