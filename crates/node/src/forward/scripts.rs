//! Brings the source of a script to the nodes that need it (docs/design/scripts.md).
//!
//! The client's node fetches a script that it lacks from its peers, and supplies it to a primary
//! that lacks it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringhold_request::args::Args;
use ringhold_request::forward_frame::{ForwardedRequest, Frame};
use ringhold_script::{Digest, NO_SCRIPT, Script};
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use crate::connection::locator::Locator;
use crate::connection::transaction::Queue;
use crate::encoding::{elements, encode_args, encode_command, head};
use crate::functions::Callable;
use crate::input::footprint;
use crate::state::NodeState;

/// Maximum number of scripts that one command fetches.
const FETCHED_MAX: usize = 1024;

/// Returns the request that all peers must get before a command runs, if there is one. `queue` is
/// the open transaction.
pub(crate) fn broadcast(
    id: CommandId,
    args: Args<'_>,
    queue: Option<&Queue>,
    node: &NodeState,
) -> Option<Vec<u8>> {
    let is = |name, (id, args): (_, Args<'_>)| id == CommandId::Script && args.is(1, name);
    if id == CommandId::Exec {
        return queue?.iter().find(|it| is("flush", *it)).map(|(_, args)| encode_command(args));
    }
    if is("load", (id, args)) || is("flush", (id, args)) || is_kill(id, args) {
        return queue.is_none().then(|| encode_command(args));
    }
    let idxs = if is("exists", (id, args)) || is("show", (id, args)) {
        2..args.len()
    } else {
        id.with_source().map(|_| 1..2)?
    };
    let is_missing = |arg: &&[u8]| Digest::parse(arg).is_some_and(|it| !node.scripts.cache.has(it));
    let missing: Vec<_> =
        idxs.map(|idx| args.get(idx)).filter(is_missing).take(FETCHED_MAX).collect();
    (!missing.is_empty())
        .then(|| encode_args(&[&[&b"SCRIPT"[..], b"FETCH"], &missing[..]].concat()))
}

/// Returns whether the command stops long scripts and functions.
pub(crate) fn is_kill(id: CommandId, args: Args<'_>) -> bool {
    matches!(id, CommandId::Script | CommandId::Function) && args.is(1, "kill")
}

/// Caches the scripts in the peers' replies to a broadcast. Only `SCRIPT FETCH` returns arrays.
pub(crate) fn add_fetched(replies: &[u8], node: &NodeState) {
    let lists = elements(replies).into_iter().filter(|reply| reply.starts_with(b"*"));
    for element in lists.flat_map(elements) {
        if let Some(Item::Bulk(source)) = head(element)
            && let Ok(script) = Script::new(source)
        {
            node.scripts.cache.add_loaded(&Arc::new(script));
        }
    }
}

/// Returns whether `reply` reports a missing script, in which case nothing has run.
pub(crate) fn is_missing(reply: &[u8]) -> bool {
    matches!(reply, [b'-', text @ .., _, _] if text == NO_SCRIPT.as_bytes())
}

/// The code that a command names, for a primary that lacks it.
#[derive(Debug)]
pub(crate) enum Code {
    Script(Arc<Script>),
    Function(Callable),
}

impl Code {
    pub(crate) fn of(id: CommandId, args: Args<'_>, node: &NodeState) -> Option<Self> {
        if id.calls_function() {
            return node.functions.get(args.get(1)).map(Self::Function);
        }
        id.with_source().and_then(|_| node.scripts.cache.named(args.get(1))).map(Self::Script)
    }
}

/// Returns a forwarded request that first loads `code`, without an additional reply.
pub(crate) fn with_load(frame: &[u8], code: &Code) -> Vec<u8> {
    let Ok(Frame::ForwardedRequest(request)) = Frame::from_bytes(frame) else {
        unreachable!("a part is a forwarded request")
    };
    let load = match code {
        Code::Script(script) => encode_args(&[b"SCRIPT", b"LOAD", &script.source]),
        Code::Function(Callable { library, position, flags, .. }) => {
            let position = position.to_string();
            let flags = flags.to_string();
            encode_args(&[
                b"CLUSTER",
                b"AS-FUNCTION",
                &library.source,
                position.as_bytes(),
                flags.as_bytes(),
            ])
        }
    };
    let bytes = &[b"CLIENT REPLY SKIP\r\n", &load[..], request.bytes].concat();
    Frame::ForwardedRequest(ForwardedRequest { bytes, ..request }).to_bytes()
}

/// Replaces the first `EVALSHA` of each script and slot with `EVAL`, because a forwarded
/// transaction cannot be repeated if its primary lacks a script.
pub(crate) fn add_sources(queue: &mut Queue, locator: Locator<'_>) {
    if !queue.iter().any(|(id, _)| id.with_source().is_some()) {
        return;
    }
    let mut sent = BTreeSet::new();
    let mut queued = BTreeMap::new();
    let mut replacements = Vec::new();
    let mut capacity = queue.capacity();
    for (idx, (id, args, locator)) in locator.through(queue).enumerate() {
        let slot = footprint::scope(id, args, locator).slots().first().copied();
        if id == CommandId::Script && args.is(1, "load") {
            queued.insert(Digest::of(args.get(2)), args.get(2));
        } else if matches!(id, CommandId::Eval | CommandId::EvalRo) {
            let digest = Digest::of(args.get(1));
            queued.insert(digest, args.get(1));
            sent.insert((digest, slot));
        } else if let Some((id, digest)) = id.with_source().zip(Digest::parse(args.get(1)))
            && !sent.contains(&(digest, slot))
        {
            let cached = locator.node.scripts.cache.get(digest);
            let source = queued.get(&digest).copied().or_else(|| Some(&cached.as_ref()?.source));
            let Some(source) = source.filter(|source| source.len() < capacity) else { continue };
            capacity = capacity.saturating_sub(source.len() + id.command().name.len());
            sent.insert((digest, slot));
            replacements.push((idx, id, source.to_vec()));
        }
    }
    replacements.into_iter().for_each(|(idx, id, source)| queue.replace_head(idx, id, &source));
}
