//! `WATCH` for keys on other members. Each primary starts a detached watch
//! ([`ringhold_shard::watch`]), and the session keeps its token. `EXEC` then carries the token in a
//! guard (`CLUSTER KEY-GUARD`), which aborts the transaction if the key has changed.

use std::collections::BTreeMap;

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_shard::watch::{DETACHED_MIN, Token};
use ringhold_store::hash::KeyHash;
use ringhold_types::slot::Slot;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::reply::Item;

use super::{MultiStepCommand, Next, Request, failure};
use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::connection::{ConnectionState, WATCHED_MAX, Watched};
use crate::encoding::{append_command, elements, encode_args, head};
use crate::forward::merge::split_replies;

/// The keys whose watch tokens have been requested.
#[derive(Debug)]
pub(crate) struct Watching {
    keys: Vec<(KeyHash, Box<[u8]>)>,
}

pub(super) fn begin(
    args: Args<'_>,
    state: &ConnectionState,
    locator: Locator<'_>,
) -> Result<(MultiStepCommand, Next), Failure> {
    let namespace = state.namespace;
    let mut new = BTreeMap::new();
    for key in (1..args.len()).map(|idx| args.get(idx)) {
        let at = locator.key(key);
        if !state.watched.contains_key(&(namespace, at.hash)) {
            new.insert(at.hash, (at, Box::<[u8]>::from(key)));
        }
        if state.watched.len() + new.len() > WATCHED_MAX {
            return Err(Failure::TOO_MANY_WATCHED);
        }
    }
    let requests = new
        .values()
        .map(|(at, key)| Request::read(at.slot, namespace, &[b"CLUSTER", b"KEY-WATCH", key]));
    let next = if new.is_empty() { ok() } else { Next::Round(requests.collect()) };
    Ok((MultiStepCommand::Watch(Watching { keys: new.into_values().collect() }), next))
}

impl Watching {
    pub(super) fn buffered_len(&self) -> usize {
        self.keys.iter().map(|(_, key)| key.len()).sum()
    }

    /// Adds all keys to the session's watches, or none if any token is missing.
    pub(super) fn advance(&mut self, replies: &[Vec<u8>], state: &mut ConnectionState) -> Next {
        let mut tokens = Vec::new();
        for reply in replies {
            if let Some(Item::Bulk(bytes)) = head(reply)
                && let Ok(token) = Token::from_bytes(bytes)
            {
                tokens.push(token);
            } else {
                return failure(reply);
            }
        }
        for ((at, key), token) in self.keys.drain(..).zip(tokens) {
            state.watch(Watched { at, token, key, is_detached: true });
        }
        ok()
    }
}

/// Sends a transaction with its guards to the slot of its keys. Only one without commands can watch
/// several slots here, because any other is a program.
pub(super) fn begin_exec(
    queue: &Queue,
    state: &ConnectionState,
) -> Result<(MultiStepCommand, Next), Failure> {
    if state.watched.len() > DETACHED_MIN {
        return Err(Failure::owned(format!(
            "ERR a transaction that involves other nodes can watch at most {DETACHED_MIN} keys"
        )));
    }
    let mut guards = BTreeMap::<Slot, Vec<u8>>::new();
    for Watched { at, key, token, .. } in state.watched.values() {
        let guard = [b"CLUSTER", &b"KEY-GUARD"[..], key, &token.to_bytes()];
        command(guards.entry(at.slot).or_default(), &guard);
    }
    if guards.len() > 1 && queue.len() > 0 {
        return Err(Failure::text("ERR internal error: a transaction across slots has no locks"));
    }
    let is_write = queue.iter().any(|(id, _)| id.command().is_write());
    let request = |(slot, guards)| {
        let mut bytes = encode_args(&[b"MULTI"]);
        queue.iter().for_each(|(_, args)| append_command(args, &mut bytes));
        bytes.extend(guards);
        command(&mut bytes, &[b"EXEC"]);
        Request { slot, namespace: state.namespace, bytes, is_write }
    };
    let round = Next::Round(guards.into_iter().map(request).collect());
    Ok((MultiStepCommand::Exec(queue.len()), round))
}

/// Returns the reply to a transaction of `count` commands, without the replies to its guards.
pub(super) fn exec_reply(replies: &[Vec<u8>], count: usize) -> Vec<u8> {
    let mut out = format!("*{count}\r\n").into_bytes();
    for all in replies {
        // The reply to `EXEC` comes after the replies to `MULTI` and the queued commands.
        let reply = split_replies(all).pop().unwrap_or_default();
        let Some(Item::Array(_)) = head(reply) else { return reply.to_vec() };
        elements(reply).into_iter().take(count).for_each(|it| out.extend_from_slice(it));
    }
    out
}

fn ok() -> Next {
    Next::Reply(b"+OK\r\n".to_vec())
}
