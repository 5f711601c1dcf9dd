//! The keys that a program's `SCAN` loop has fetched, and has yet to get as pages.
//!
//! Each fetch takes a round, and each round repeats the program's earlier calls. A loop therefore
//! fetches growing *windows*, which keeps its total work linear. Its pages stay short, so that Lua
//! can `unpack` them.

use std::collections::VecDeque;

use ringhold_request::number;
use ringhold_store::hash::HashSeed;
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::reply::Item;

use super::message::SlotCall;
use crate::commands::keys::keyspace::{ScanCursor, ScanPosition};
use crate::encoding::{Parsed, elements, head};
use crate::input::footprint;
use crate::layout::SlotFinder;

/// A valid `SCAN` call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Scan {
    pub(crate) namespace: NamespaceId,
    pub(crate) cursor: ScanCursor,
    /// The encoded arguments after the cursor.
    pub(crate) options: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct ScanWindow {
    /// The call that gets the next page.
    pub(crate) next: Scan,
    /// Maximum number of keys that each primary has returned.
    pub(crate) width: u64,
    /// The remaining keys, in scan order.
    keys: VecDeque<(ScanPosition, Box<[u8]>)>,
    /// The cursor that follows the last key.
    end: ScanCursor,
    finder: SlotFinder,
    seed: HashSeed,
}

impl ScanWindow {
    /// Takes the merged `reply` to `scan`. Returns `None` if that is an error.
    pub(crate) fn new(
        scan: Scan,
        width: u64,
        reply: &[u8],
        finder: SlotFinder,
        seed: HashSeed,
    ) -> Option<Self> {
        let [cursor, page] = elements(reply)[..] else { return None };
        let Item::Bulk(cursor) = head(cursor)? else { return None };
        let end = ScanCursor::of_number(number::parse_u64(cursor)?)?;
        let mut keys = Vec::new();
        for element in elements(page) {
            let Item::Bulk(key) = head(element)? else { return None };
            keys.push((ScanPosition::of_key(key, &finder, seed), Box::from(key)));
        }
        keys.sort();
        Some(Self { next: scan, width, keys: keys.into(), end, finder, seed })
    }

    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the reply to [`Self::next`]. It has `count` keys, or all that are left, and more
    /// only if they share a position.
    pub(crate) fn take_page(&mut self, count: usize, protocol: Protocol) -> Vec<u8> {
        let page_count = match self.keys.get(count.saturating_sub(1)) {
            Some((last, _)) => self.keys.partition_point(|(position, _)| position <= last),
            None => self.keys.len(),
        };
        let from = self.next.cursor.resume(&self.finder);
        self.next.cursor = match self.keys.get(page_count) {
            Some((position, _)) => from.advance(Some(*position), &self.finder).unwrap_or(self.end),
            None => self.end,
        };
        let mut reply = Vec::new();
        let mut encoder = Encoder::new(&mut reply, protocol);
        encoder.array(2);
        encoder.bulk(self.next.cursor.number().to_string().as_bytes());
        encoder.array(page_count);
        for (_, key) in self.keys.drain(..page_count) {
            encoder.bulk(&key);
        }
        reply
    }

    /// Returns whether `call` may change a remaining key. A new key does not count, because a scan
    /// need not return it.
    pub(crate) fn is_outdated_by(&self, call: &SlotCall) -> bool {
        if self.keys.is_empty() || call.namespace != self.next.namespace {
            return false;
        }
        let Ok(parsed) = Parsed::of(&call.command) else { return true };
        if parsed.id.publishes() || !footprint::is_write(parsed.id, parsed.args()) {
            return false;
        }
        let is_remaining = |key: &[u8]| {
            let position = ScanPosition::of_key(key, &self.finder, self.seed);
            self.keys
                .binary_search_by(|(at, listed)| (*at, &**listed).cmp(&(position, key)))
                .is_ok()
        };
        parsed.keys().next().is_none() || parsed.keys().any(is_remaining)
    }
}
