//! `GET` of a collection: one page of its elements, as JSON.
//!
//! The page is read with ordinary commands while the shard stays locked. They return one element
//! at a time, so that a page of large elements can end early.

use std::ops::Range;
use std::sync::Arc;

use ringhold_request::args::Args;
use ringhold_request::json::write_bytes;
use ringhold_request::limits::COLLECTION_HEADER;
use ringhold_request::number::parse_u64;
use ringhold_request::output::Output;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_store::collection::Kind;
use ringhold_store::entry::Lookup;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::Request;
use ringhold_wire::resp::reply::{Decoder, Item, Limits};
use ringhold_wire::resp::table::CommandId;

use super::response::{ResponseWriter, to_u64};
use crate::commands::collections::streams::Stream;
use crate::commands::keys::kind_name;
use crate::commands::{Call, run};
use crate::connection::ConnectionState;
use crate::state::NodeState;
use crate::stats::Counts;

/// Default number of elements on a page.
const ELEMENTS_DEFAULT: u16 = 100;
/// Length of JSON in bytes after which a page gets no further element.
const PAGE_LEN: usize = 256 * 1024;
/// Decoder limits for this node's own replies.
const LIMITS: Limits = Limits { bulk_len_max: usize::MAX / 2, elements_max: usize::MAX / 4 };

/// Responds to a read of `key`, which held a collection a moment ago.
#[cold]
pub(super) fn read(
    request: &Request<'_>,
    key: Key<'_>,
    access: &mut Access<'_>,
    now: Now,
    response: &mut ResponseWriter<'_>,
) {
    if !access.is_holding() {
        // The key may have changed since the lookup, so start over under the lock.
        let shards = access.shards();
        let mut locked = Access::holding_slot(shards, key.at.slot);
        super::read(request, key, &mut locked, now, response);
        return access.add_work(locked.take_work());
    }
    let kind = access.read(key.at.slot, |shard| match shard.peek(key, now) {
        Lookup::Hit(entry) => Kind::of(entry.kind()),
        Lookup::Miss | Lookup::Expired => None,
    });
    let record = ClientEntry::new(0, "page:0".into(), "page:0".into(), now.unix());
    let mut state = ConnectionState::new(Arc::new(record));
    (state.namespace, state.is_no_touch) = (key.namespace, true);
    let (node, counts, out) = (response.node, Counts::default(), Output::default());
    let command = (Vec::new(), Vec::new());
    let mut reader = Reader { node, access, now, key: key.bytes, state, counts, command, out };
    let Some((kind, length)) = kind.and_then(|kind| Some((kind, reader.length(kind)?))) else {
        response.is_hit = Some(false);
        return response.not_found();
    };
    response.is_hit = Some(true);
    // A page has no `ETag`, because the fields of a hash expire without a new version.
    if request.if_match.as_deref().is_some_and(|list| list != b"*") {
        return response.precondition_failed(None);
    } else if request.if_none_match.as_deref() == Some(b"*") {
        return response.head(304).end();
    }
    let Some(json) = reader.page(kind, length, request) else {
        let detail = "an element of this page exceeds the size limit of a reply";
        return response.simple_problem(413, "reply-too-large", detail);
    };
    let ttl_ms = match reader.run(CommandId::PTtl, &[]).and_then(|mut it| it.next()) {
        Some(Item::Integer(ttl_ms)) => u64::try_from(ttl_ms).ok(),
        _ => None,
    };
    let mut head = response.head(200);
    if let Some(ttl_ms) = ttl_ms {
        head.number("ringhold-ttl-ms", ttl_ms);
    }
    head.field(COLLECTION_HEADER, kind_name(kind as u8).as_bytes());
    head.field("content-type", b"application/json");
    head.number("content-length", to_u64(json.len())).end();
    response.body(&json);
}

/// Runs commands on one key.
struct Reader<'a, 'c> {
    node: &'a NodeState,
    access: &'a mut Access<'c>,
    now: Now,
    key: &'a [u8],
    state: ConnectionState,
    /// Discarded: the whole page counts as one read.
    counts: Counts,
    /// The bytes of the last command and the ranges of its arguments, kept for their capacity.
    command: (Vec<u8>, Vec<Range<usize>>),
    out: Output,
}

impl Reader<'_, '_> {
    /// Returns the number of elements, or `None` if all have expired.
    fn length(&mut self, kind: Kind) -> Option<u64> {
        let id = match kind {
            Kind::Hash => CommandId::HLen,
            Kind::Set => CommandId::SCard,
            Kind::SortedSet => CommandId::ZCard,
            Kind::List => CommandId::LLen,
            Kind::Stream => CommandId::XLen,
        };
        let Item::Integer(length) = self.run(id, &[])?.next()? else { return None };
        length.try_into().ok().filter(|length| *length > 0 || kind == Kind::Stream)
    }

    fn page(&mut self, kind: Kind, length: u64, request: &Request<'_>) -> Option<String> {
        let name = kind_name(kind as u8);
        let mut json = format!("{{\"type\":\"{name}\",\"length\":{length},\"elements\":[");
        let is_scanned = matches!(kind, Kind::Hash | Kind::Set | Kind::Stream);
        let mut next = Some(request.cursor).filter(|idx| is_scanned || *idx < length);
        for _ in 0..request.limit.unwrap_or(ELEMENTS_DEFAULT) {
            let Some(cursor) = next.filter(|_| json.len() < PAGE_LEN) else { break };
            let at = &cursor.to_string();
            let (id, options): (_, &[&str]) = match kind {
                Kind::Hash => (CommandId::HScan, &[at, "COUNT", "1"]),
                Kind::Set => (CommandId::SScan, &[at, "COUNT", "1"]),
                Kind::SortedSet => (CommandId::ZRange, &[at, at, "WITHSCORES"]),
                Kind::List => (CommandId::LRange, &[at, at]),
                Kind::Stream => {
                    next = self.write_stream_entry(cursor, &mut json);
                    continue;
                }
            };
            let bytes_of = |item| if let Item::Bulk(bytes) = item { Some(bytes) } else { None };
            let mut strings = self.run(id, options)?.filter_map(bytes_of);
            next = match is_scanned {
                true => parse_u64(strings.next()?).filter(|next| *next != 0),
                false => Some(cursor + 1).filter(|next| *next < length),
            };
            write_elements(kind, strings, &mut json);
        }
        let next = next.map_or_else(|| "null".to_owned(), |next| format!("\"{next}\""));
        json.extend(["],\"next\":", &next, "}\n"]);
        Some(json)
    }

    /// Appends the first entry from `cursor` on to an open JSON array. Returns the next cursor.
    fn write_stream_entry(&self, cursor: u64, json: &mut String) -> Option<u64> {
        let (namespace, bytes) = (self.state.namespace, self.key);
        let key = Key { namespace, bytes, at: self.node.locate(namespace, bytes) };
        self.access.read(key.at.slot, |shard| {
            let Lookup::Hit(stored) = shard.peek(key, self.now) else { return None };
            let stream = Stream::of(stored.collection(self.now.unix())?);
            let mut entries = stream.entries_from_cursor(cursor);
            let (_, entry) = entries.next()?;
            json.push_str(if json.ends_with('[') { "" } else { "," });
            json.extend(["{\"id\":\"", &entry.id.to_string(), "\",\"fields\":["]);
            write_elements(Kind::Hash, entry.fields().flatten(), json);
            json.push_str("]}");
            entries.next().map(|(cursor, _)| cursor)
        })
    }

    /// Runs a command with the key and `options`. Returns its reply, or `None` if it fails.
    fn run(&mut self, id: CommandId, options: &[&str]) -> Option<impl Iterator<Item = Item<'_>>> {
        let (input, ranges) = &mut self.command;
        input.clear();
        ranges.clear();
        let start = [id.command().name.as_bytes(), self.key];
        for arg in start.into_iter().chain(options.iter().map(|it| it.as_bytes())) {
            ranges.push(input.len()..input.len() + arg.len());
            input.extend_from_slice(arg);
        }
        self.out.clear();
        let mut call = Call {
            node: self.node,
            state: &mut self.state,
            access: self.access,
            now: self.now,
            args: Args { input, ranges },
            large: &mut [],
            diversion: None,
            located: None,
            may_exceed_budget: true,
            counts: &mut self.counts,
            out: &mut self.out,
        };
        run(id, &mut call).ok()?;
        Some(Decoder::new(LIMITS).decode(&self.out.bytes).ok()??.items())
    }
}

/// Appends the elements that the `strings` of a reply describe to an open JSON array.
fn write_elements<'a>(kind: Kind, mut strings: impl Iterator<Item = &'a [u8]>, json: &mut String) {
    while let Some(first) = strings.next() {
        json.push_str(if json.ends_with('[') { "" } else { "," });
        let (opening, middle) = match kind {
            Kind::Hash => ("{\"field\":", ",\"value\":"),
            Kind::SortedSet => ("{\"member\":", ",\"score\":"),
            Kind::Set | Kind::List | Kind::Stream => {
                write_bytes(first, json);
                continue;
            }
        };
        json.push_str(opening);
        write_bytes(first, json);
        json.push_str(middle);
        match strings.next().unwrap_or_default() {
            // JSON has no number for an infinite score.
            score if kind == Kind::SortedSet && !score.ends_with(b"inf") => {
                json.push_str(&String::from_utf8_lossy(score));
            }
            bytes => write_bytes(bytes, json),
        }
        json.push('}');
    }
}
