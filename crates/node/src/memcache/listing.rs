//! The lines of `stats cachedump` and `lru_crawler metadump`, and the state of such a list between
//! its pages. [`crate::dispatch`] fetches the pages.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ringhold_request::error::Failure;
use ringhold_store::entry::EntryRef;
use ringhold_wire::memcache::{Dump, KEY_LEN_MAX, List, Operation, SLAB_CLASS};

use super::access;
use crate::commands::keys::keyspace::ScanCursor;
use crate::connection::ConnectionState;

/// The bytes that memcached escapes in a key: all but the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A list in progress.
#[derive(Debug)]
pub(crate) struct Listing {
    dump: Dump,
    /// The number of keys that the client still wants.
    left_count: u64,
    /// The start of the next page, or `None` after the last.
    pub(crate) cursor: Option<ScanCursor>,
    /// The keys whose descriptions have been requested.
    pub(crate) keys: Vec<Vec<u8>>,
}

/// The fields of a line other than the key.
#[derive(Debug, Default)]
pub(crate) struct Description {
    /// The Unix time in seconds, rounded up.
    expires_at: Option<u64>,
    cas: u64,
    was_used: bool,
    memory_bytes: u64,
    /// `None` from a node of release 0.4.0.
    value_len: Option<u64>,
}

impl Listing {
    pub(crate) fn new(List { dump, count_max }: List) -> Self {
        Self { dump, left_count: count_max, cursor: Some(ScanCursor::START), keys: Vec::new() }
    }

    /// Returns the start of the next page, unless the list is complete.
    pub(crate) fn next_page(&self) -> Option<ScanCursor> {
        self.cursor.filter(|_| self.left_count > 0)
    }

    /// Returns whether the client could ask for `key`, and may know about its entry.
    pub(crate) fn includes(&self, key: &[u8], state: &ConnectionState) -> bool {
        // `stats cachedump` escapes nothing, so these bytes would end the key or the line.
        let is_spelled =
            self.dump == Dump::Meta || !key.iter().any(|byte| b" \r\n\0".contains(byte));
        (1..=KEY_LEN_MAX).contains(&key.len())
            && is_spelled
            && access::check(&Operation::Describe, key, state).is_ok()
    }

    /// Appends the line of `key`, unless the client has all the keys that it wants.
    pub(crate) fn write(&mut self, key: &[u8], description: &Description, out: &mut Vec<u8>) {
        let Some(left_count) = self.left_count.checked_sub(1) else { return };
        self.left_count = left_count;
        let Description { expires_at, cas, was_used, memory_bytes, value_len } = *description;
        let written = match self.dump {
            Dump::Cache => {
                out.extend_from_slice(b"ITEM ");
                out.extend_from_slice(key);
                let len = value_len.unwrap_or(memory_bytes);
                write!(out, " [{len} b; {} s]\r\n", expires_at.unwrap_or(0))
            }
            Dump::Meta => writeln!(
                out,
                "key={} exp={} la=0 cas={cas} fetch={} cls={SLAB_CLASS} size={memory_bytes}",
                percent_encode(key, ESCAPED),
                expires_at.map_or(-1, u64::cast_signed),
                if was_used { "yes" } else { "no" },
            ),
        };
        written.expect("a vector accepts all bytes");
    }
}

impl Description {
    pub(crate) fn of(entry: &EntryRef<'_>) -> Self {
        Self {
            expires_at: entry.deadlines().hard.map(|end| end.as_millis().div_ceil(1000)),
            cas: entry.version().0,
            was_used: entry.freq() > 0,
            memory_bytes: entry.charge(),
            value_len: Some(entry.value_len() as u64),
        }
    }

    /// Returns the request with which the primary of `key` describes it, without using the entry.
    pub(crate) fn request(key: &[u8]) -> Vec<u8> {
        format!("me {} b s\r\n", STANDARD.encode(key)).into_bytes()
    }

    /// Parses the reply to [`Self::request`] at the Unix time `now_secs`. Returns `None` if the key
    /// has been deleted or has changed its type since the scan.
    ///
    /// # Errors
    ///
    /// The failure of the request.
    pub(crate) fn parse(reply: &str, now_secs: u64) -> Result<Option<Self>, Failure> {
        if reply == "EN" || reply.starts_with("-WRONGTYPE") {
            return Ok(None);
        }
        let Some(fields) = reply.strip_prefix("ME ") else { return Err(failure(reply.as_bytes())) };
        let mut description = Self::default();
        for (name, value) in fields.split(' ').skip(1).filter_map(|field| field.split_once('=')) {
            let number: Option<u64> = value.parse().ok();
            match name {
                "exp" => description.expires_at = number.map(|ttl| now_secs.saturating_add(ttl)),
                "cas" => description.cas = number.unwrap_or(0),
                "fetch" => description.was_used = value == "yes",
                "size" => description.memory_bytes = number.unwrap_or(0),
                "len" => description.value_len = number,
                _ => {}
            }
        }
        Ok(Some(description))
    }
}

/// Returns the failure for a reply of another member that is not the expected one.
pub(crate) fn failure(reply: &[u8]) -> Failure {
    match reply.trim_ascii_end().strip_prefix(b"-") {
        Some(text) => Failure::owned(String::from_utf8_lossy(text).into_owned()),
        None => Failure::text("ERR unexpected reply from another node"),
    }
}
