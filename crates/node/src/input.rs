//! The input of a batch: the bytes of many connections, and the requests decoded from them.
//!
//! It does not change while the batch executes, so a [`request::Request`] can borrow from it.

mod decode;
pub(crate) mod decoded;
pub(crate) mod footprint;
pub(crate) mod memcache;
pub(crate) mod moving;
pub(crate) mod request;
mod unlogged;
pub(crate) mod unread;

use std::ops::Range;
use std::sync::atomic::Ordering;

use ringhold_cluster::map::view::View;
use ringhold_shard::prefetch::KeyLocation;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::slot::Slot;
use ringhold_wire::http::decode::{Method, PlainRequest, Refusal};
use ringhold_wire::resp::decode::DecodeError;
use ringhold_wire::resp::table::CommandId;

use self::decode::{close_after_last_request, decode_http, decode_resp, is_login};
use self::memcache::MemcacheRequest;
use crate::authorize::http::AccessError;
use crate::connection::ConnectionState;
use crate::connection::dialect::Dialect;
use crate::connection::source::Source;
use crate::state::NodeState;

/// Maximum number of bytes read from a connection at once.
pub const READ_LEN: usize = 64 * 1024;
/// Size of the input buffer in bytes, enough for 16 full reads per batch.
const INPUT_LEN: usize = 16 * READ_LEN;
/// Number of requests at which a batch accepts no more connections. It is large enough to amortize
/// the phases, and small enough that requests and replies stay in the core's private cache between
/// them.
const BATCH_REQUESTS_MAX: usize = 512;
/// A connection with more unexecuted bytes than this is read and executed separately from the
/// others.
const SHARED_LEFTOVER_MAX: usize = 4 * READ_LEN;

#[derive(Debug, Default)]
pub(crate) struct Input {
    bytes: Vec<u8>,
    /// Number of `bytes` in use.
    len: usize,
    /// The arguments of inline commands.
    inline: Vec<u8>,
    /// The arguments of all RESP commands, as ranges of `bytes` or `inline`.
    ranges: Vec<Range<usize>>,
    requests: Vec<Entry>,
    memcache: Vec<MemcacheRequest>,
    reads: Vec<ConnectionInput>,
    value_len_max: usize,
}

/// One connection's share of a batch.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionInput {
    pub(crate) connection: usize,
    /// Its range of the input buffer.
    pub(crate) bytes: Range<usize>,
    /// Its range of the batch's requests.
    pub(crate) requests: Range<usize>,
    /// Offset of its first undecoded byte.
    pub(crate) decoded: usize,
    /// Whether complete requests may follow that offset.
    pub(crate) has_more: bool,
}

impl Input {
    pub(crate) fn new(value_len_max: usize) -> Self {
        Self { bytes: vec![0; INPUT_LEN], value_len_max, ..Self::default() }
    }

    pub(crate) fn clear(&mut self) {
        self.len = 0;
        self.inline.clear();
        self.ranges.clear();
        self.requests.clear();
        self.memcache.clear();
        self.reads.clear();
        if self.bytes.len() > INPUT_LEN {
            self.bytes.truncate(INPUT_LEN);
            self.bytes.shrink_to_fit();
        }
    }

    /// Returns whether another connection can be read.
    pub(crate) fn has_capacity(&self) -> bool {
        self.requests.len() < BATCH_REQUESTS_MAX
            && self.len + SHARED_LEFTOVER_MAX + READ_LEN <= INPUT_LEN
    }

    pub(crate) fn reads(&self) -> &[ConnectionInput] {
        &self.reads
    }

    /// Returns the first keys of the requests from `idx` on, for prefetching.
    #[inline]
    pub(crate) fn locations(
        &self,
        idx: usize,
    ) -> impl Iterator<Item = Option<KeyLocation>> + Clone {
        self.requests[idx..].iter().map(|request| request.location)
    }

    /// Returns `len` unused bytes, which begin `offset` bytes after the used ones.
    #[inline]
    pub(crate) fn spare(&mut self, offset: usize, len: usize) -> &mut [u8] {
        let start = self.len + offset;
        if start + len > self.bytes.len() {
            self.bytes.resize(start + len, 0);
        }
        &mut self.bytes[start..start + len]
    }

    /// Adds the next `len` unused bytes as the input of `connection`, and decodes its requests.
    #[inline(always)]
    pub(crate) fn decode(
        &mut self,
        connection: usize,
        len: usize,
        state: &mut ConnectionState,
        node: &NodeState,
    ) -> &ConnectionInput {
        let bytes = self.len..self.len + len;
        let first = self.requests.len();
        self.len = bytes.end;
        let (decoded, has_more) = match &mut state.dialect {
            Dialect::Memcache(_) => self.decode_memcache(node, state, bytes.clone()),
            Dialect::Resp => {
                let decoded =
                    decode_resp(self, node, state, state.limits(VALUE_LEN_CEILING), bytes.clone());
                (decoded, !state.is_authenticated && decoded < bytes.end && is_login(self, first))
            }
            Dialect::Http(http) => {
                let is_body_streamed = state.incoming.is_some();
                let mut decoded = decode_http(self, node, http, bytes.clone(), is_body_streamed);
                let is_leaving = node.process.is_leaving.load(Ordering::Relaxed);
                if is_leaving && decoded == bytes.end && !matches!(state.source, Source::Peer(_)) {
                    decoded = close_after_last_request(self, node, http, first, is_body_streamed);
                }
                (decoded, false)
            }
        };
        let bytes = bytes.start..self.len;
        let requests = first..self.requests.len();
        self.reads.push(ConnectionInput { connection, bytes, requests, decoded, has_more });
        &self.reads[self.reads.len() - 1]
    }

    /// Adds a connection that has no input to decode.
    pub(crate) fn add_empty(&mut self, connection: usize) {
        let bytes = self.len..self.len;
        self.reads.push(ConnectionInput {
            connection,
            bytes,
            requests: 0..0,
            decoded: self.len,
            has_more: false,
        });
    }

    /// Moves the keys that are in a home to its slot, and takes the requests that may have to wait
    /// off the fast paths. Layouts may change between decoding and execution, so the decoder
    /// ignores them.
    #[inline]
    pub(crate) fn apply_layouts(&mut self, node: &NodeState) {
        if !node.layouts().is_all_hashed() {
            self.apply_rules(node);
        }
    }

    #[inline(never)]
    fn apply_rules(&mut self, node: &NodeState) {
        let layouts = node.layouts();
        if layouts.is_suspended() {
            return self.requests.iter_mut().for_each(|request| request.relocate(None));
        }
        let all = layouts.colocations();
        let is_calm = all.round.is_none() && !layouts.is_any_throttled();
        let mut last = (NamespaceId::DEFAULT, all.namespaces.get(&NamespaceId::DEFAULT));
        for read in &self.reads {
            for idx in read.requests.clone() {
                let decoded = self.get(read, idx);
                let id = decoded.selected().or_else(|| decoded.http()?.namespace(node));
                let (Some(id), Some(at)) = (id, decoded.key_hash()) else { continue };
                if let Some(home) = layouts.home(id).filter(|_| is_calm) {
                    self.requests[idx].relocate(Some(home));
                    continue;
                }
                if last.0 != id {
                    last = (id, all.namespaces.get(&id));
                }
                let is_whole = layouts.home(id).is_some();
                let found = last.1.and_then(|record| Some((record, decoded.first_key()?)));
                let (is_home, may_wait) = found.map_or((is_whole, false), |(record, key)| {
                    let is_home = is_whole || record.rule_of(&key, at.slot).is_some();
                    let is_moving = all.round.as_ref().is_some_and(|it| it.moves(id, &key));
                    (is_home, is_home && record.is_throttled || is_moving)
                });
                if is_home {
                    self.requests[idx].relocate(Some(Slot::home_of(id)));
                }
                if may_wait {
                    self.requests[idx].relocate(None);
                }
            }
        }
    }

    /// Takes the requests for other members' slots off the local fast paths.
    #[inline(never)]
    pub(crate) fn mark_remote(&mut self, view: &View, node: &NodeState) {
        let layouts = Some(node.layouts()).filter(|it| it.has_nearest_reads());
        for Entry { location, kind, .. } in &mut self.requests {
            let Some(at) = *location else { continue };
            let config = view.map.slot(at.slot());
            let is_read = || matches!(*kind, EntryKind::Resp { command: Some(id), .. } if !id.command().is_write());
            let is_local = config.primary == Some(view.me)
                || layouts.is_some_and(|it| it.reads_nearest(at.namespace()))
                    && (!at.may_write() || is_read())
                    && config.isr.contains(&view.me);
            location.take_if(|_| !is_local);
        }
    }
}

/// One decoded request.
#[derive(Clone, Debug)]
struct Entry {
    /// Location of the request's first key, for prefetching. `None` if the key is not served here.
    location: Option<KeyLocation>,
    /// Offset of the request in the input buffer.
    start: usize,
    kind: EntryKind,
    /// Whether the client has given it an id, which no fast path handles.
    has_id: bool,
}

#[derive(Clone, Debug)]
enum EntryKind {
    Resp {
        args: Range<usize>,
        command: Option<CommandId>,
        /// Slot and hash of the first key.
        key: Option<KeyHash>,
        /// The database that was selected when the command was decoded.
        namespace: NamespaceId,
        /// Whether the argument ranges refer to the `inline` buffer instead of the input buffer.
        is_inline: bool,
    },
    RespInvalid(DecodeError),
    Http {
        head: Range<usize>,
        body: Range<usize>,
        key: KeyHash,
        /// The decoded request, if it is simple enough that the head need not be parsed again.
        plain: Option<PlainRequest>,
        /// Whether the connection stays open after the response.
        is_keep_alive: bool,
        /// Whether the client is authorized to send this request.
        access: Result<(), AccessError>,
    },
    HttpRejected(Refusal),
    HandOver,
    HttpContinue,
    Memcache {
        /// Index among the batch's memcached requests.
        number: usize,
        /// Slot and hash of the key, if the request may take a fast path.
        key: Option<KeyHash>,
        /// The connection's namespace when the request was decoded.
        namespace: NamespaceId,
        is_write: bool,
    },
}

impl Entry {
    /// Returns whether the request can authenticate the client, which changes the limits for
    /// decoding its later requests.
    fn may_authenticate(&self) -> bool {
        matches!(
            self.kind,
            EntryKind::Resp { command: Some(CommandId::Auth | CommandId::Hello), .. }
        )
    }

    /// Returns the slot and hash of the first key.
    #[inline(always)]
    fn key(&self) -> Option<KeyHash> {
        match &self.kind {
            EntryKind::Resp { key, .. } | EntryKind::Memcache { key, .. } => *key,
            EntryKind::Http { key, .. } => Some(*key),
            EntryKind::RespInvalid(_)
            | EntryKind::HttpRejected(_)
            | EntryKind::HandOver
            | EntryKind::HttpContinue => None,
        }
    }

    /// Creates a request whose bytes begin at offset `start` of the input buffer.
    #[inline(always)]
    fn new(start: usize, kind: EntryKind) -> Self {
        let location = match &kind {
            EntryKind::Resp { key, namespace, command, .. } => {
                let may_write = *command != Some(CommandId::Get);
                key.map(|at| KeyLocation::new(*namespace, at, may_write))
            }
            EntryKind::Memcache { key, namespace, is_write, .. } => {
                key.map(|at| KeyLocation::new(*namespace, at, *is_write))
            }
            EntryKind::Http { key, plain, .. } => {
                let (namespace, may_write) = match plain {
                    None => (NamespaceId::DEFAULT, true),
                    Some(plain) => {
                        (plain.namespace, !matches!(plain.method, Method::Get | Method::Head))
                    }
                };
                Some(KeyLocation::new(namespace, *key, may_write))
            }
            EntryKind::RespInvalid(_)
            | EntryKind::HttpRejected(_)
            | EntryKind::HandOver
            | EntryKind::HttpContinue => None,
        };
        Self { location, start, kind, has_id: false }
    }

    /// Moves the request's key to `slot`. Without a slot, no fast path accepts the request.
    #[inline]
    fn relocate(&mut self, slot: Option<Slot>) {
        self.location = self.location.zip(slot).map(|(location, slot)| location.in_slot(slot));
        match (&mut self.kind, slot) {
            (
                EntryKind::Resp { key: Some(at), .. }
                | EntryKind::Memcache { key: Some(at), .. }
                | EntryKind::Http { key: at, .. },
                Some(slot),
            ) => {
                at.slot = slot;
            }
            (EntryKind::Resp { key, .. } | EntryKind::Memcache { key, .. }, None) => {
                *key = None;
            }
            _ => {}
        }
    }
}
