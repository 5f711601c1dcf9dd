//! The memcached requests about all keys of the cluster: `stats items`, and the
//! [lists](crate::memcache::listing) of `stats cachedump` and `lru_crawler metadump`.
//!
//! These have no cursor, so the request itself continues page after page. It waits after each, and
//! a connection with unsent output executes nothing, so only one page is in memory. In a cluster, a
//! page takes two rounds: a `SCAN`, and then `me` for each of its keys.

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::forward_frame::ClientProtocol;
use ringhold_request::number;
use ringhold_shard::access::Access;
use ringhold_store::entry::KIND_BYTES;
use ringhold_wire::memcache::Operation;
use ringhold_wire::memcache::encode::Exchange;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use super::env::Env;
use super::stop::{Flow, Stop};
use crate::commands::keys::keyspace::{self, ScanCursor};
use crate::connection::ConnectionState;
use crate::connection::locator::Locator;
use crate::encoding::{elements, elements_in, head};
use crate::forward::client_context::ClientContext;
use crate::forward::merge::Merge;
use crate::forward::replies::Replies;
use crate::forward::scatter::{Part, Scatter};
use crate::forward::split::{self, Route, RoutedCommand};
use crate::input::footprint::Kind;
use crate::input::request::Request;
use crate::memcache::listing::{Description, Listing, failure};
use crate::memcache::{self, stats};
use crate::session::continuation::{Continuation, Work};
use crate::session::wait::Wait;

/// The number of keys that each member examines for one page.
const PAGE_KEY_COUNT: u64 = 256;

/// Returns whether a client's request is one of these.
pub(super) fn applies(request: &Request<'_>, state: &ConnectionState) -> bool {
    let is_about_all_keys = |exchange: Exchange<'_>| {
        let operation = exchange.request.operation;
        matches!(operation, Operation::List(_))
            || operation == Operation::Stats && exchange.key() == b"items"
    };
    request.memcache().is_some_and(is_about_all_keys) && !state.is_peer()
}

pub(super) struct KeyLister<'a, 'r> {
    pub(super) request: &'a Request<'a>,
    pub(super) state: &'a mut ConnectionState,
    pub(super) replies: &'a mut Replies<'r>,
    pub(super) continuation: &'a mut Continuation,
    pub(super) env: &'a Env<'a>,
}

impl KeyLister<'_, '_> {
    /// Starts or continues the request.
    #[cold]
    pub(super) fn run(mut self) -> Flow {
        let exchange = self.request.as_memcache();
        let operation = exchange.request.operation;
        let Some((Work::KeyList(listing), reply)) = self.continuation.take() else {
            memcache::count(&operation, 1, self.state, &mut self.replies.counts);
            let Operation::List(list) = operation else { return self.count_keys() };
            return self.next_page(Listing::new(list));
        };
        match listing {
            Some(listing) if reply.is_empty() => self.next_page(listing),
            Some(listing) if listing.keys.is_empty() => self.describe_page(listing, &reply),
            Some(listing) => self.write_page(listing, &reply),
            None => {
                let Some(Item::Integer(count)) = head(&reply) else {
                    return Err(Stop::Fail(failure(&reply)));
                };
                stats::items(exchange, count.cast_unsigned(), &mut self.replies.output.bytes);
                Ok(())
            }
        }
    }

    fn count_keys(&mut self) -> Flow {
        if self.env.view.is_some() {
            return self.ask_primaries(CommandId::DbSize, "DBSIZE", None);
        }
        let count = keyspace::entries(&Access::each(self.env.shards), self.state.namespace);
        stats::items(self.request.as_memcache(), count, &mut self.replies.output.bytes);
        Ok(())
    }

    fn next_page(&mut self, mut listing: Listing) -> Flow {
        let Some(cursor) = listing.next_page() else {
            self.replies.output.bytes.extend_from_slice(b"END\r\n");
            return Ok(());
        };
        if self.env.view.is_some() {
            let scan = format!("SCAN {} COUNT {PAGE_KEY_COUNT} TYPE string", cursor.number());
            return self.ask_primaries(CommandId::Scan, &scan, Some(listing));
        }
        let namespace = self.state.namespace;
        let now = self.env.now;
        let finder = self.env.node.layouts().finder(namespace);
        let from = cursor.resume(&finder);
        let access = &mut Access::each(self.env.shards);
        let next = keyspace::walk(access, namespace, from.position, PAGE_KEY_COUNT, now, |entry| {
            if entry.kind() == KIND_BYTES && listing.includes(entry.key(), self.state) {
                listing.write(
                    entry.key(),
                    &Description::of(&entry),
                    &mut self.replies.output.bytes,
                );
            }
            false
        });
        listing.cursor = from.advance(next, &finder);
        self.pause(listing)
    }

    /// Takes the reply to a `SCAN`, and requests the descriptions of its keys.
    fn describe_page(&mut self, mut listing: Listing, reply: &[u8]) -> Flow {
        let (cursor, keys) = parse_page(reply).ok_or_else(|| Stop::Fail(failure(reply)))?;
        listing.cursor = Some(cursor).filter(|it| *it != ScanCursor::START);
        let keys = keys.filter(|key| listing.includes(key, self.state));
        listing.keys = keys.map(<[u8]>::to_vec).collect();
        if listing.keys.is_empty() {
            return self.next_page(listing);
        }
        let locator = Locator::of(self.env.node, self.state);
        let describe =
            |key: &Vec<u8>| (Route::Slot(locator.key(key).slot), Description::request(key));
        let parts = listing.keys.iter().map(describe).collect();
        self.send(parts, ClientProtocol::Memcache, Merge::Each, Some(listing))
    }

    /// Takes the array of descriptions, each of which is one line, and writes the page.
    fn write_page(&mut self, mut listing: Listing, reply: &[u8]) -> Flow {
        let now_secs = self.env.node.clock.wall(self.env.now).unix_micros / 1_000_000;
        let keys = std::mem::take(&mut listing.keys);
        let text = String::from_utf8_lossy(reply);
        // An error is written and translated as the whole reply, so no line may precede it.
        let descriptions: Result<Vec<_>, Failure> =
            text.lines().skip(1).map(|line| Description::parse(line, now_secs)).collect();
        let descriptions = descriptions.map_err(Stop::Fail)?;
        if descriptions.len() != keys.len() {
            return Err(Stop::Fail(failure(reply)));
        }
        for (key, description) in keys.iter().zip(descriptions) {
            if let Some(description) = description {
                listing.write(key, &description, &mut self.replies.output.bytes);
            }
        }
        self.pause(listing)
    }

    /// Lets the lines so far leave, and other connections have their turn.
    fn pause(&mut self, listing: Listing) -> Flow {
        self.continuation.begin(Work::KeyList(Some(listing)), Some(Vec::new()));
        Err(Stop::Wait(Wait::NextBatch))
    }

    /// Sends a command on all slots, whose arguments are the words of `line`.
    fn ask_primaries(&mut self, id: CommandId, line: &str, listing: Option<Listing>) -> Flow {
        let mut ranges = Vec::new();
        let mut start = 0;
        for word in line.split(' ') {
            ranges.push(start..start + word.len());
            start += word.len() + 1;
        }
        let args = Args { input: line.as_bytes(), ranges: &ranges };
        let members = split::data_members(&self.env.cluster().map);
        let locator = Locator::of(self.env.node, self.state);
        let (parts, merge) = split::split(id, args, locator, &members).map_err(Stop::Fail)?;
        self.send(parts, ClientProtocol::Resp2, merge, listing)
    }

    fn send(
        &mut self,
        parts: Vec<RoutedCommand>,
        protocol: ClientProtocol,
        merge: Merge,
        listing: Option<Listing>,
    ) -> Flow {
        let client = ClientContext { protocol, ..ClientContext::of(self.state) };
        let part =
            |(to, bytes): RoutedCommand| Part::new(client.frame(&bytes, false), to, Kind::Read);
        self.replies.release();
        self.replies.await_parts(Scatter::new(parts.into_iter().map(part).collect(), merge));
        self.continuation.begin(Work::KeyList(listing), None);
        Err(Stop::Wait(Wait::PeerReplies))
    }
}

/// Returns the cursor and the keys in a reply to `SCAN`.
fn parse_page(reply: &[u8]) -> Option<(ScanCursor, impl Iterator<Item = &[u8]>)> {
    let [cursor, keys] = elements(reply)[..] else { return None };
    let cursor = ScanCursor::of_number(number::parse_u64(bulk(cursor)?)?)?;
    Some((cursor, elements_in(keys).filter_map(bulk)))
}

fn bulk(reply: &[u8]) -> Option<&[u8]> {
    if let Item::Bulk(bytes) = head(reply)? { Some(bytes) } else { None }
}
