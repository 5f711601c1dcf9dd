//! Executes the requests of memcached clients (docs/design/memcached.md).
//!
//! Handlers write results in the client's format. Failures are written as RESP errors, like those
//! of the stages, and the client's node [translates](errors) them.

pub(crate) mod access;
pub(crate) mod entry;
pub(crate) mod errors;
pub(crate) mod listing;
pub(crate) mod read;
pub(crate) mod stats;
mod write;

use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::memcache::{Invalid, Operation};

use self::entry::{Editor, KeyRequest};
use crate::call_id::CallId;
use crate::commands::{Call, CommandResult};
use crate::connection::{ConnectionState, Disposition};
use crate::input::memcache::key_of;
use crate::stats::{Counter, Counts};

/// The memcached release whose protocol is served. Clients choose features by this number.
const VERSION: &str = "1.6.18";

/// Counts `count` requests like `operation` under the equivalent RESP command.
#[inline]
pub(crate) fn count(
    operation: &Operation,
    count: u64,
    state: &mut ConnectionState,
    counts: &mut Counts,
) {
    if let Some(&(id, _)) = access::equivalents(operation).first() {
        (state.command, state.subcommand) = (id as u16, u8::MAX);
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
    if access::is_login(request, call.state) {
        return access::log_in(exchange, call.state, call.node, out);
    }
    count(&request.operation, 1, call.state, call.counts);
    match request.operation {
        Operation::Noop | Operation::Quit => exchange.acknowledge(out),
        Operation::Version => exchange.message(VERSION, out),
        Operation::ListMechanisms => exchange.message(access::MECHANISM, out),
        Operation::Stats => stats::report(exchange, call),
        // Only a peer gets here, and no member forwards such a request.
        Operation::List(_) => request.envelope().refuse(Invalid::Unknown, out),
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
