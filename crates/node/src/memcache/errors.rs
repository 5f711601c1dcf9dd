//! Translates RESP errors for memcached clients.
//!
//! No memcached reply starts with `-` or `+`, so the two protocols can be told apart in a reply
//! from another node. A message keeps its RESP code, such as `TRYAGAIN` or `INDOUBT`, as its first
//! word.

use ringhold_request::error::Failure;
use ringhold_request::error::class::for_memcached;
use ringhold_request::output::Output;
use ringhold_store::entry::UpdateError;
use ringhold_wire::memcache::Invalid;
use ringhold_wire::memcache::encode::Envelope;

use crate::commands::write_error;
use crate::stats::Counts;

/// Clients compare the text after the code with that of memcached.
pub(super) const NOT_NUMERIC: Failure =
    Failure::text("NOTNUMERIC cannot increment or decrement non-numeric value");
pub(super) const TOO_LARGE: Failure = Failure::text("TOOLARGE the value exceeds --max-value");
pub(super) const WRONG_TYPE: Failure = Failure::text(
    "WRONGTYPE the key does not hold a string: read it over RESP, or set or delete it",
);

/// Returns the failure for a write that the store has refused.
pub(super) fn of_store(error: UpdateError) -> Failure {
    if matches!(error, UpdateError::TooLarge { .. }) { TOO_LARGE } else { error.into() }
}

/// Appends and counts a failure, for [`translate`] to rewrite.
#[cold]
pub(crate) fn write(Failure { text, .. }: &Failure, counts: &mut Counts, out: &mut Output) {
    write_error(text, counts, out);
}

/// Rewrites the reply from offset `start` to the end of `out` if it is a RESP error or `+OK`. The
/// first error of a listed key is moved to `list_error` instead.
pub(crate) fn translate(
    envelope: Envelope,
    start: usize,
    out: &mut Vec<u8>,
    list_error: &mut Option<Vec<u8>>,
) {
    if !matches!(out.get(start), Some(b'-' | b'+')) {
        return;
    }
    let reply = out.split_off(start);
    let Some(text) = reply.trim_ascii_end().strip_prefix(b"-") else { return envelope.ok(out) };
    if envelope == Envelope::Listed {
        list_error.get_or_insert(reply);
        return;
    }
    match for_memcached(text) {
        Some((kind, message)) => envelope.error(kind, message, out),
        None => envelope.refuse(Invalid::TooLarge, out),
    }
}
