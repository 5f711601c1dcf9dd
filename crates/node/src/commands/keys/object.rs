//! `OBJECT` and `MEMORY`: report how an entry is stored.

use ringhold_request::error::Failure;
use ringhold_request::number;
use ringhold_store::collection::{Kind, View};
use ringhold_store::entry::{EntryRef, ValueRef};
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::table::CommandId;

use crate::commands::server::command::help;
use crate::commands::{Call, CommandResult};

/// Maximum length of a string that Redis stores with the `embstr` encoding, in bytes.
const EMBEDDED_LEN_MAX: usize = 44;
/// The error that Redis returns under an LFU policy. Ringhold's eviction is also frequency-based.
const NO_IDLE_TIME: Failure = Failure::text(
    "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies \
     at runtime LRU and LFU data will take some time to adjust.",
);

/// `OBJECT ENCODING | FREQ | IDLETIME | REFCOUNT key`, `OBJECT HELP`
pub(crate) fn object(call: &mut Call<'_, '_>) -> CommandResult {
    let sub = call.args.get(1).to_ascii_lowercase();
    match sub.as_slice() {
        b"encoding" => match call.peek(call.key(2), encoding) {
            Some(name) => call.reply().bulk(name.as_bytes()),
            None => call.reply().null(),
        },
        b"freq" => integer(call, |entry| i64::from(entry.freq())),
        b"refcount" => integer(call, |_| 1),
        b"idletime" => match call.peek(call.key(2), |_| ()) {
            Some(()) => return Err(NO_IDLE_TIME),
            None => call.reply().null(),
        },
        _ => help(call, CommandId::Object),
    }
    Ok(())
}

/// `MEMORY USAGE key [SAMPLES count]`, `MEMORY STATS`, `MEMORY HELP`
pub(crate) fn memory(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.is(1, "stats") {
        crate::commands::server::memory_stats::reply(call);
        return Ok(());
    }
    if !call.args.is(1, "usage") {
        help(call, CommandId::Memory);
        return Ok(());
    }
    for idx in (3..call.args.len()).step_by(2) {
        // The figure is exact, so `SAMPLES` is only validated.
        let is_count = call.args.is(idx, "samples") && idx + 1 < call.args.len();
        if !is_count || call.integer(idx + 1)? < 0 {
            return Err(Failure::SYNTAX);
        }
    }
    integer(call, |entry| i64::try_from(entry.charge()).unwrap_or(i64::MAX));
    Ok(())
}

fn integer(call: &mut Call<'_, '_>, of: impl FnOnce(&EntryRef<'_>) -> i64) {
    match call.peek(call.key(2), of) {
        Some(number) => call.reply().integer(number),
        None => call.reply().null(),
    }
}

/// Returns the encoding that Redis would use for this value.
fn encoding(entry: &EntryRef<'_>) -> &'static str {
    if let Some(view) = entry.collection(UnixTime(0)) {
        return collection_encoding(view);
    }
    let Some(value) = entry.uncompressed() else { return "raw" };
    match value {
        ValueRef::Bytes(bytes) if number::parse_i64(bytes).is_some() => "int",
        ValueRef::Bytes(bytes) if bytes.len() <= EMBEDDED_LEN_MAX => "embstr",
        ValueRef::Bytes(_) | ValueRef::Large(_) => "raw",
    }
}

/// Returns Redis's name for its compact or its general encoding of the collection's type.
fn collection_encoding(view: View<'_>) -> &'static str {
    match (view.kind(), view.is_packed()) {
        (Kind::Set, true) if view.iter().all(|it| number::parse_i64(&it.name).is_some()) => {
            "intset"
        }
        (Kind::Stream, _) => "stream",
        (_, true) => "listpack",
        (Kind::Hash | Kind::Set, false) => "hashtable",
        (Kind::SortedSet, false) => "skiplist",
        (Kind::List, false) => "quicklist",
    }
}
