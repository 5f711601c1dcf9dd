//! `WATCH` for keys on other members. Each primary starts a detached watch
//! ([`ringhold_shard::watch`]), and the session keeps its token.

use std::collections::BTreeMap;

use ringhold_cluster::codec::Decode;
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_shard::watch::Token;
use ringhold_store::hash::KeyHash;
use ringhold_wire::resp::reply::Item;

use super::{MultiStepCommand, Next, Request, StepError};
use crate::connection::locator::Locator;
use crate::connection::{ConnectionState, WATCHED_MAX, Watched};
use crate::encoding::head;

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
                return StepError::of(reply).reply();
            }
        }
        for ((at, key), token) in self.keys.drain(..).zip(tokens) {
            state.watch(Watched { at, token, key, is_detached: true });
        }
        ok()
    }
}

fn ok() -> Next {
    Next::Reply(b"+OK\r\n".to_vec())
}
