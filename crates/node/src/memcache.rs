//! Executes the requests of memcached clients (docs/design/memcached.md).
//!
//! A memcached connection has a [`ConnectionState`], for its user, namespace and client record, with a
//! [`MemcacheSession`] in it. Handlers write results in the client's format. Failures are written
//! as RESP errors, like those of the routing code, and the client's node [translates](errors) them.

pub(crate) mod access;
pub(crate) mod entry;
pub(crate) mod errors;
pub(crate) mod read;
mod stats;
mod write;

use std::borrow::Cow;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_request::limits::COMMAND_LEN_MAX;
use ringhold_request::output::Output;
use ringhold_shard::client_registry::ClientRecord;
use ringhold_wire::memcache::decode::Decoder;
use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::memcache::{Invalid, LINE_LEN_MAX, Operation};

use self::entry::{Editor, KeyRequest};
use crate::call_id::CallId;
use crate::commands::{Call, CommandResult};
use crate::connection::{ConnectionState, Disposition};
use crate::session::{ProtocolState, Session};
use crate::stats::{Counter, Counts};

/// The memcached release whose protocol is served. Clients choose features by this number.
const VERSION: &str = "1.6.18";
/// Maximum length of a value before the client has logged in, in bytes.
const CREDENTIALS_LEN_MAX: usize = 4096;

/// The protocol state of a memcached connection.
#[derive(Debug, Default)]
pub(crate) struct MemcacheSession {
    pub(crate) decoder: Decoder,
    /// Number of bytes that the incomplete request lacked when it was last decoded.
    pub(crate) missing_len: usize,
    /// The first failure among the keys of the current `get`, which replaces its `END`.
    pub(crate) list_error: Option<Vec<u8>>,
}

impl Session {
    /// Creates a session for a memcached client.
    #[must_use]
    pub fn memcache(record: Arc<ClientRecord>, is_password_required: bool) -> Self {
        let mut resp = ConnectionState::of_client(record, is_password_required);
        resp.memcache = Some(Box::default());
        Self::new(ProtocolState::Resp(resp))
    }

    /// Returns whether the session serves the memcached protocol.
    #[inline]
    #[must_use]
    pub fn is_memcache(&self) -> bool {
        matches!(&self.protocol, ProtocolState::Resp(resp) if resp.memcache.is_some())
    }

    pub(crate) fn memcache_mut(&mut self) -> Option<&mut MemcacheSession> {
        let ProtocolState::Resp(resp) = &mut self.protocol else { return None };
        resp.memcache.as_deref_mut()
    }

    /// Rewrites the RESP error at offset `start` of `out` if the client uses memcached. The error
    /// belongs to the connection, which closes after it.
    pub fn translate_last_error(&mut self, start: usize, out: &mut Output) {
        if let Some(memcache) = self.memcache_mut() {
            errors::translate(memcache.decoder.envelope(), start, &mut out.bytes, &mut None);
        }
    }
}

/// Returns the maximum length of a value that `session` may send to a node with `--max-value` of
/// `configured_len` bytes.
pub(crate) fn value_len_max(session: &ConnectionState, configured_len: usize) -> usize {
    if !session.is_authenticated {
        return CREDENTIALS_LEN_MAX;
    }
    // The whole request is buffered.
    configured_len.min(COMMAND_LEN_MAX - 2 * LINE_LEN_MAX)
}

/// Returns the key of a request. It is empty if its base64 is invalid.
pub(crate) fn key_of(exchange: Exchange<'_>) -> Cow<'_, [u8]> {
    if exchange.request.has_base64_key() {
        return STANDARD.decode(exchange.key()).unwrap_or_default().into();
    }
    exchange.key().into()
}

/// Counts `count` requests like `operation` under the equivalent RESP command.
#[inline]
pub(crate) fn count(
    operation: &Operation,
    count: u64,
    session: &mut ConnectionState,
    counts: &mut Counts,
) {
    if let Some(&(id, _)) = access::equivalents(operation).first() {
        (session.command, session.subcommand) = (id as u16, u8::MAX);
        counts.call(CallId::plain(id), count);
        counts.add(Counter::MemcacheRequests, count);
    }
}

/// Executes a request that [`access::admit`] has accepted, and appends its reply.
pub(crate) fn execute(exchange: Exchange<'_>, call: &mut Call<'_, '_>) -> Disposition {
    let operation = &exchange.request.operation;
    if let Err(failure) = run(exchange, call) {
        errors::write(&failure, call.counts, call.out);
    }
    let is_last = matches!(operation, Operation::Quit | Operation::Invalid(Invalid::Framing));
    if is_last { Disposition::Close } else { Disposition::Open }
}

fn run(exchange: Exchange<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    let (request, out) = (exchange.request, &mut call.out.bytes);
    if access::is_login(request, call.session) {
        return access::log_in(exchange, call.session, call.node, out);
    }
    count(&request.operation, 1, call.session, call.counts);
    match request.operation {
        Operation::Noop | Operation::Quit => exchange.acknowledge(out),
        Operation::Version => exchange.message(VERSION, out),
        Operation::ListMechanisms => exchange.message(access::MECHANISM, out),
        Operation::Stats => stats::report(exchange, call)?,
        Operation::Invalid(invalid) => {
            call.counts.error("ERR");
            request.format.envelope().refuse(invalid, out);
        }
        Operation::Flush | Operation::ResetStats | Operation::Authenticate => {
            unreachable!("a flush and a reset run as RESP commands, and a login has returned")
        }
        Operation::Get(_)
        | Operation::Describe
        | Operation::Touch(_)
        | Operation::Store(_)
        | Operation::Delete(_)
        | Operation::Arithmetic(_) => run_on_key(exchange, call)?,
    }
    Ok(())
}

fn run_on_key(exchange: Exchange<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    let (bytes, operation) = (key_of(exchange), &exchange.request.operation);
    let request = KeyRequest { exchange, key: call.key_of(&bytes), node: call.node, now: call.now };
    let (slot, counts, out) = (request.key.at.slot, &mut *call.counts, &mut *call.out);
    if call.access.read(slot, |shard| read::try_shared(request, shard, counts, out)) {
        return Ok(());
    }
    let (result, copied_len) = call.access.write(slot, |shard, others| {
        shard.remove_if_expired(request.key, request.now);
        let mut editor = Editor { request, shard, others, out, copied_len: 0, status: None };
        #[expect(clippy::wildcard_enum_match_arm, reason = "no other operation has a key")]
        let result = match operation {
            Operation::Get(get) => editor.get(get, counts),
            Operation::Touch(expiration) => editor.touch(*expiration),
            Operation::Store(store) => editor.store(store),
            Operation::Delete(delete) => editor.delete(delete),
            Operation::Arithmetic(arithmetic) => editor.arithmetic(arithmetic),
            _ => editor.describe(),
        };
        if result.is_ok() {
            stats::count_outcome(operation, editor.status, counts);
        }
        (result, editor.copied_len)
    });
    call.access.record_copy(copied_len);
    result
}
