//! A request whose turn has come, and what it means for its connection at that moment.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Deref;

use ringhold_request::args::{Args, blocking};
use ringhold_request::client_request::SentId;
use ringhold_shard::Key;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};
use ringhold_wire::http::decode::Decoder;
use ringhold_wire::resp::table::{CommandId, Flags, Traits};
use smallvec::SmallVec;

use super::decoded::Decoded;
use super::footprint::{self, Kind, Scope, is_refused_in_cluster};
use super::memcache::key_of;
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::encoding::encode_command;
use crate::state::NodeState;

/// One request on its way through the [stages](crate::dispatch). It is resolved again after a
/// wait, because `SELECT`, `MULTI` and layouts change its meaning.
pub(crate) struct Request<'a> {
    decoded: Decoded<'a>,
    /// `None` unless it is a known RESP command.
    pub(crate) command: Option<(CommandId, Args<'a>)>,
    /// The id that its client has given it, from its admission on.
    pub(crate) id: Option<SentId>,
    /// When its timeout began, if it has waited.
    pub(crate) waiting_since: Option<Instant>,
    pub(crate) node: &'a NodeState,
    pub(crate) now: Now,
    footprint: OnceCell<Footprint>,
}

pub(crate) type Keys<'a> = SmallVec<(NamespaceId, Cow<'a, [u8]>), 2>;

/// The entries that a request touches.
#[derive(Debug)]
pub(crate) struct Footprint {
    pub(crate) scope: Scope,
    pub(crate) is_write: bool,
    /// The only key, if that is known.
    pub(crate) key: Option<KeyHash>,
}

impl<'a> Deref for Request<'a> {
    type Target = Decoded<'a>;

    #[inline]
    fn deref(&self) -> &Decoded<'a> {
        &self.decoded
    }
}

impl<'a> Request<'a> {
    #[inline(always)]
    pub(crate) fn resolve(decoded: Decoded<'a>, node: &'a NodeState, now: Now) -> Self {
        let command = decoded.command();
        Self {
            decoded,
            command,
            id: None,
            waiting_since: None,
            node,
            now,
            footprint: OnceCell::new(),
        }
    }

    /// Returns the footprint. It is computed at its first use, because a standalone node rarely
    /// needs it and because the login can change the namespace.
    #[inline]
    pub(crate) fn footprint(&self, state: &ConnectionState) -> &Footprint {
        self.footprint.get_or_init(|| Footprint::of(self, state))
    }

    #[inline]
    pub(crate) fn is(&self, id: CommandId) -> bool {
        self.command.is_some_and(|it| it.0 == id)
    }

    pub(crate) fn has_waited(&self, time: Duration) -> bool {
        self.waiting_since.is_some_and(|since| self.now.instant.since(since) >= time)
    }

    /// Returns the bytes that the request brings to its slots. `EXEC` brings those of its queue.
    #[inline]
    pub(crate) fn sent_len(&self, state: &ConnectionState) -> usize {
        match (self.command, &state.transaction) {
            (Some((CommandId::Exec, _)), Some(queue)) => queue.buffered_len(),
            (_, Some(_)) => 0,
            (_, None) => self.span().len(),
        }
    }

    /// Returns `None` if an HTTP request names an unknown namespace.
    pub(crate) fn namespace(&self, state: &ConnectionState) -> Option<NamespaceId> {
        if state.is_http() { self.http()?.namespace(self.node) } else { Some(state.namespace) }
    }

    /// Returns `bytes` as a key in the selected database.
    pub(crate) fn locate(&self, state: &ConnectionState, bytes: &'a [u8]) -> Key<'a> {
        Key { namespace: state.namespace, bytes, at: self.node.locate(state.namespace, bytes) }
    }

    /// Returns the arguments of a command that may block.
    #[inline]
    pub(crate) fn blocking(&self) -> Option<blocking::Request<'a>> {
        let (id, args) = self.command.filter(|it| it.0.command().flags.has(Flags::BLOCKING))?;
        blocking::Request::parse(id, args)
    }

    /// Returns whether the request would now run a command that satisfies `predicate`.
    pub(crate) fn runs_any(
        &self,
        state: &ConnectionState,
        mut predicate: impl FnMut(CommandId, Args<'_>, Locator<'_>) -> bool,
    ) -> bool {
        let Some((id, args)) = self.command else { return false };
        let locator = Locator::of(self.node, state);
        match &state.transaction {
            _ if !state.is_authenticated || !id.command().accepts_arity(args.len()) => false,
            Some(queue) if id == CommandId::Exec => {
                locator.through(queue).any(|(id, args, locator)| predicate(id, args, locator))
            }
            Some(_) => false,
            None => predicate(id, args, locator),
        }
    }

    /// Returns the keys that the request names, with their namespaces. Those of an open transaction
    /// are copied, so that they outlast it.
    pub(crate) fn keys(&self, state: &ConnectionState) -> Keys<'a> {
        let locator = Locator::of(self.node, state);
        match (self.command, &state.transaction) {
            (None, _) => self.namespace(state).zip(self.first_key()).into_iter().collect(),
            (Some((id, args)), None) => {
                locator.keys(id, args).map(|(id, key)| (id, key.into())).collect()
            }
            (Some(_), Some(queue)) => {
                let watched = state.watched.iter().map(|((id, _), it)| (*id, &*it.key));
                locator
                    .keys_of_all(queue)
                    .chain(watched)
                    .map(|(id, key)| (id, key.to_vec().into()))
                    .collect()
            }
        }
    }

    /// Returns whether the rules of Redis Cluster apply. Its clients know only hashed slots, so a
    /// valid request with a key that a rule has moved is forwarded like that of any other client.
    #[inline]
    pub(crate) fn is_redirectable(&self, state: &ConnectionState) -> bool {
        let layouts = self.node.layouts();
        let uses_home = || {
            let slots = self.footprint(state).scope.slots();
            let may_be_moved = match slots {
                [] => self.lists_keys(state),
                _ => slots.contains(&Slot::home_of(state.namespace)),
            };
            may_be_moved && !layouts.is_confined(state.namespace) && {
                let keys = self.keys(state);
                let hashed = keys.first().map(|it| Slot::of_key(&it.1));
                (slots.is_empty() || slots != hashed.as_slice())
                    && keys.iter().all(|it| Some(Slot::of_key(&it.1)) == hashed)
                    && !self.runs_any(state, |id, _, _| id == CommandId::Select)
            }
        };
        state.is_cluster_view && !(layouts.has_rules(state.namespace) && uses_home())
    }

    /// Returns whether the request has a `SCAN` or `KEYS`, and no other command on all slots.
    fn lists_keys(&self, state: &ConnectionState) -> bool {
        let is_listing = |id| matches!(id, CommandId::Scan | CommandId::Keys);
        self.runs_any(state, |id, _, _| is_listing(id))
            && !self.runs_any(state, |id, args, locator| {
                !is_listing(id) && footprint::scope(id, args, locator) == Scope::AllSlots
            })
    }

    /// Returns the kind of the request as far as its order in a pipeline depends on it.
    pub(crate) fn ordering(&self, state: &ConnectionState) -> Kind {
        match self.footprint(state).is_write {
            false => Kind::Read,
            true if self
                .runs_any(state, |id, args, _| footprint::kind(id, args) == Kind::Enqueue) =>
            {
                Kind::Enqueue
            }
            true => Kind::Write,
        }
    }

    /// Returns the client's bytes, with the tenant added to the request id.
    pub(crate) fn forwarded_bytes(&self) -> Cow<'a, [u8]> {
        let bytes = self.bytes();
        let Some(id) = self.id else { return bytes.into() };
        if let Some((_, args)) = self.command {
            let mut command = encode_command(args);
            id.wrap_command(&mut command, 0);
            return command.into();
        }
        let old = Decoder::new().decode(bytes).ok().flatten().and_then(|it| it.tag);
        let Some(old) = old else { return bytes.into() };
        let start = old.as_ptr().addr() - bytes.as_ptr().addr();
        [&bytes[..start], id.to_string().as_bytes(), &bytes[start + old.len()..]].concat().into()
    }
}

impl Footprint {
    /// The footprint of a request that this node answers or refuses without any entry.
    const NONE: Self = Self { scope: Scope::Session, is_write: false, key: None };

    fn of(request: &Request<'_>, state: &ConnectionState) -> Self {
        if !state.is_authenticated || state.incoming.as_ref().is_some_and(|it| it.is_too_long()) {
            return Self::NONE;
        }
        let key = request.key_hash();
        if let Some((id, args)) = request.command {
            return match key.filter(|_| request.is_self_contained(state)) {
                Some(at) => {
                    Self { scope: Scope::Slot(at.slot), is_write: id.command().is_write(), key }
                }
                None => Self::of_command(id, args, request, state),
            };
        }
        if let Some(exchange) = request.memcache().filter(|it| it.request.operation.is_keyed()) {
            let slot = request.node.layouts().slot_of(state.namespace, &key_of(exchange));
            return Self {
                scope: Scope::Slot(slot),
                is_write: exchange.request.operation.is_write(),
                key,
            };
        }
        // A primary would take a forwarded request as authorized.
        let Some(http) = request.http().filter(|it| it.access.is_ok()) else { return Self::NONE };
        Self { scope: Scope::Slot(http.at.slot), is_write: !http.is_read(), key }
    }

    fn of_command(
        id: CommandId,
        args: Args<'_>,
        request: &Request<'_>,
        state: &ConnectionState,
    ) -> Self {
        let locator = Locator::of(request.node, state);
        let command = id.resolve(args.get(1));
        match &state.transaction {
            _ if !id.command().accepts_arity(args.len()) => Self::NONE,
            Some(queue)
                if id == CommandId::Exec
                    && !queue.has_error
                    && !locator
                        .through(queue)
                        .any(|(id, args, it)| is_refused_in_cluster(id, args, it)) =>
            {
                let watched = state.watched.values().map(|watched| watched.at.slot);
                let is_write = queue.iter().any(|(id, _)| id.command().is_write());
                Self {
                    scope: footprint::scope_of_queue(queue, watched, locator),
                    is_write,
                    key: None,
                }
            }
            Some(_) => Self::NONE,
            None if is_refused_in_cluster(id, args, locator) => Self::NONE,
            // If it were forwarded, the peer would trust it as coming from this member.
            None if command.traits.has(Traits::INTERNAL) && state.is_client() => Self::NONE,
            // A member that sums the key counts needs all of them under one map.
            None if id == CommandId::Info && state.is_peer() => {
                Self { scope: Scope::AllSlots, ..Self::NONE }
            }
            None => {
                let scope = footprint::scope(id, args, locator);
                let has_one_key = matches!(scope, Scope::Slot(_))
                    && !request.is_inline()
                    && args.key_idxs(id.command()).eq([1])
                    && !id.command().traits.has(Traits::LOCKS_ALL_SHARDS);
                let key = has_one_key.then(|| locator.key(args.get(1)));
                Self { scope, is_write: command.is_write(), key }
            }
        }
    }
}
