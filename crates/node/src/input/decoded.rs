//! A view of one decoded request in the [`Input`].

use std::borrow::Cow;
use std::ops::Range;

use ringhold_request::args::Args;
use ringhold_shard::Key;
use ringhold_shard::prefetch::{Block, LockedProbe};
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::Probe;
use ringhold_types::id::NamespaceId;
use ringhold_wire::http::decode as http;
use ringhold_wire::http::decode::{Decoder, Method, PlainRequest, Refusal};
use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::resp::decode::DecodeError;
use ringhold_wire::resp::table::CommandId;

use super::{ConnectionInput, Entry, EntryKind, Input};
use crate::authorize::http::{AccessError, namespace_of};
use crate::connection::{ConnectionState, Disposition};
use crate::state::NodeState;

/// A request as the decoder has left it, at its place in its connection's pipeline.
#[derive(Clone, Copy)]
pub(crate) struct Decoded<'a> {
    input: &'a Input,
    read: &'a ConnectionInput,
    entry: &'a Entry,
    idx: usize,
}

/// The contents of a request.
pub(crate) enum Body<'a> {
    /// The command is `None` if it is unknown or disabled.
    Resp(Option<CommandId>, Args<'a>),
    RespInvalid(DecodeError),
    Http(HttpRequest<'a>),
    HttpRejected(&'a Refusal),
    /// The client waits for `100 Continue` before it sends the body.
    HttpContinue,
    /// The control plane serves the connection from this request on.
    HandOver,
    Memcache(Exchange<'a>),
}

/// An HTTP request on a key. [`EntryKind::Http`] describes the fields.
#[derive(Clone, Copy)]
pub(crate) struct HttpRequest<'a> {
    pub(crate) head: &'a [u8],
    pub(crate) body: &'a [u8],
    pub(crate) at: KeyHash,
    pub(crate) plain: Option<&'a PlainRequest>,
    pub(crate) is_keep_alive: bool,
    pub(crate) access: Result<(), AccessError>,
}

impl<'a> HttpRequest<'a> {
    pub(crate) fn parse(self) -> Option<http::Request<'a>> {
        Decoder::new().decode(self.head).ok()?
    }

    pub(crate) fn namespace(self, node: &NodeState) -> Option<NamespaceId> {
        self.plain.map(|it| it.namespace).or_else(|| namespace_of(&self.parse()?, node))
    }

    #[inline]
    pub(crate) fn plain_key(self) -> Option<Key<'a>> {
        let plain = self.plain?;
        Some(Key { namespace: plain.namespace, bytes: &self.head[plain.key.clone()], at: self.at })
    }

    pub(crate) fn is_head(self) -> bool {
        self.plain.map_or_else(|| self.head.starts_with(b"HEAD "), |it| it.method == Method::Head)
    }

    #[inline]
    pub(crate) fn is_read(self) -> bool {
        self.plain.map_or_else(|| self.head.starts_with(b"GET "), |it| it.method == Method::Get)
            || self.is_head()
    }
}

impl Input {
    /// Returns request `idx` of the batch, which belongs to `read`.
    #[inline(always)]
    pub(crate) fn get<'a>(&'a self, read: &'a ConnectionInput, idx: usize) -> Decoded<'a> {
        Decoded { input: self, read, entry: &self.requests[idx], idx }
    }
}

impl<'a> Decoded<'a> {
    /// Returns at most `count` requests of the connection, from this one on.
    #[inline(always)]
    pub(crate) fn run(self, count: usize) -> impl Iterator<Item = Self> {
        let end = self.read.requests.end.min(self.idx.saturating_add(count));
        let entries = self.input.requests[self.idx..end].iter().zip(self.idx..end);
        entries.map(move |(entry, idx)| Self { entry, idx, ..self })
    }

    /// Returns the connection's later requests in this batch.
    pub(crate) fn later(self) -> impl Iterator<Item = Self> {
        self.run(usize::MAX).skip(1)
    }

    /// Returns whether a write or an incomplete request follows.
    pub(crate) fn may_precede_write(self) -> bool {
        self.read.decoded < self.read.bytes.end || self.later().any(Self::writes_or_publishes)
    }

    #[inline]
    pub(crate) fn writes_or_publishes(self) -> bool {
        self.command_id()
            .is_some_and(|id| id != CommandId::Get && (id.command().is_write() || id.publishes()))
    }

    /// Returns its range of the input buffer.
    #[inline]
    pub(crate) fn span(self) -> Range<usize> {
        let next = self.input.requests[..self.read.requests.end].get(self.idx + 1);
        self.entry.start..next.map_or(self.read.decoded, |next| next.start)
    }

    /// Returns the request as it was received.
    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        &self.input.bytes[self.span()]
    }

    #[inline(always)]
    pub(crate) fn body(self) -> Body<'a> {
        let Input { bytes, inline, ranges, memcache, .. } = self.input;
        match &self.entry.kind {
            EntryKind::Resp { args, command, is_inline, .. } => {
                let input = if *is_inline { inline } else { bytes };
                Body::Resp(*command, Args { input, ranges: &ranges[args.clone()] })
            }
            EntryKind::Http { head, body, key, plain, is_keep_alive, access } => {
                Body::Http(HttpRequest {
                    head: &bytes[head.clone()],
                    body: &bytes[body.clone()],
                    at: *key,
                    plain: plain.as_ref(),
                    is_keep_alive: *is_keep_alive,
                    access: *access,
                })
            }
            EntryKind::Memcache { number, .. } => {
                Body::Memcache(Exchange { request: &memcache[*number].request, input: bytes })
            }
            EntryKind::RespInvalid(error) => Body::RespInvalid(*error),
            EntryKind::HttpRejected(refusal) => Body::HttpRejected(refusal),
            EntryKind::HttpContinue => Body::HttpContinue,
            EntryKind::HandOver => Body::HandOver,
        }
    }

    #[inline(always)]
    pub(crate) fn command_id(self) -> Option<CommandId> {
        if let EntryKind::Resp { command, .. } = self.entry.kind { command } else { None }
    }

    #[inline(always)]
    pub(crate) fn command(self) -> Option<(CommandId, Args<'a>)> {
        let id = self.command_id()?;
        if let Body::Resp(_, args) = self.body() { Some((id, args)) } else { None }
    }

    #[inline(always)]
    pub(crate) fn http(self) -> Option<HttpRequest<'a>> {
        let EntryKind::Http { .. } = self.entry.kind else { return None };
        if let Body::Http(request) = self.body() { Some(request) } else { None }
    }

    #[inline(always)]
    pub(crate) fn memcache(self) -> Option<Exchange<'a>> {
        if let Body::Memcache(exchange) = self.body() { Some(exchange) } else { None }
    }

    /// Returns what a memcached client has sent, even if it runs as a RESP command.
    pub(crate) fn as_memcache(self) -> Exchange<'a> {
        Exchange {
            request: &self.input.memcache_at(self.entry.start).request,
            input: &self.input.bytes,
        }
    }

    /// Returns whether [`Self::bytes`] is not the RESP encoding of the command.
    pub(crate) fn is_inline(self) -> bool {
        matches!(self.entry.kind, EntryKind::Resp { is_inline: true, .. })
    }

    #[inline]
    pub(crate) fn is_handover(self) -> bool {
        matches!(self.entry.kind, EntryKind::HandOver)
    }

    /// Returns whether the first key was prefetched, because this node serves it.
    #[inline]
    pub(crate) fn is_prefetched(self) -> bool {
        self.entry.location.is_some()
    }

    /// Returns what `block` has prefetched for this request and the later ones.
    #[inline(always)]
    pub(crate) fn probes<'b>(self, block: &'b Block<'_>) -> &'b [LockedProbe] {
        block.probes(self.idx)
    }

    #[inline(always)]
    pub(crate) fn probe(self, block: &Block<'_>) -> Probe {
        block.probe(self.idx)
    }

    /// Returns the text of the id that the client has given the request.
    #[inline]
    pub(crate) fn id_text(self) -> Option<&'a [u8]> {
        if !self.entry.has_id {
            return None;
        }
        let EntryKind::Resp { args, .. } = &self.entry.kind else {
            return self.http()?.parse()?.tag;
        };
        Some(&self.input.bytes[self.input.ranges[args.start - 1].clone()])
    }

    /// Returns the slot and hash of the first key, if a fast path may use them.
    #[inline(always)]
    pub(crate) fn key_hash(self) -> Option<KeyHash> {
        self.entry.key()
    }

    /// Returns the first of a command's own `args` as a key, if [`Self::key_hash`] has its hash.
    #[inline(always)]
    pub(crate) fn located_key(self, args: Args<'a>) -> Option<Key<'a>> {
        let EntryKind::Resp { key: Some(at), namespace, .. } = self.entry.kind else { return None };
        Some(Key { namespace, bytes: args.get(1), at })
    }

    /// Returns the key of an HTTP or memcached request, or the first argument of a command.
    #[inline(always)]
    pub(crate) fn first_key(self) -> Option<Cow<'a, [u8]>> {
        if let Some((_, args)) = self.command() {
            return Some(args.get(1).into());
        } else if let Some(http) = self.http() {
            return http.plain_key().map(|it| it.bytes.into()).or_else(|| Some(http.parse()?.key));
        }
        self.memcache().filter(|it| it.request.operation.is_keyed()).map(super::memcache::key_of)
    }

    /// Returns the namespace that was selected when a RESP or memcached request was decoded.
    #[inline(always)]
    pub(crate) fn selected(self) -> Option<NamespaceId> {
        let (EntryKind::Resp { namespace, .. } | EntryKind::Memcache { namespace, .. }) =
            self.entry.kind
        else {
            return None;
        };
        Some(namespace)
    }

    /// Returns the key and the last argument of a command in `selected` with `arg_count` arguments.
    #[inline(always)]
    pub(crate) fn plain(
        self,
        arg_count: usize,
        selected: NamespaceId,
    ) -> Option<(Key<'a>, &'a [u8])> {
        let EntryKind::Resp { ref args, key: Some(at), namespace, .. } = self.entry.kind else {
            return None;
        };
        if args.len() != arg_count || namespace != selected {
            return None;
        }
        let Input { bytes, ranges, .. } = self.input;
        let key = Key { namespace, bytes: &bytes[ranges[args.start + 1].clone()], at };
        Some((key, &bytes[ranges[args.start + arg_count - 1].clone()]))
    }

    /// Returns whether it is a command that runs now, uses only its first key, and needs nothing of
    /// its connection but the database and the protocol version.
    #[inline]
    pub(crate) fn is_self_contained(self, state: &ConnectionState) -> bool {
        let EntryKind::Resp { command: Some(id), ref args, namespace, .. } = self.entry.kind else {
            return false;
        };
        id.is_self_contained(args.len())
            && namespace == state.namespace
            && state.transaction.is_none()
    }

    /// Returns what becomes of the connection after a request that no handler here has seen.
    pub(crate) fn disposition(self) -> Disposition {
        let is_last = self.http().is_some_and(|it| !it.is_keep_alive);
        if is_last { Disposition::Close } else { Disposition::Open }
    }
}
