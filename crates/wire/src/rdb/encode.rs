//! Builds `DUMP` payloads.
//!
//! A server refuses a payload of a later version than its own, so the encodings are old ones. Redis
//! and Valkey share none for the TTLs of hash fields, and Valkey's is used.

use alloc::vec;
use alloc::vec::Vec;

use super::compact::END;
use super::stream::SAME_NAMES;
use super::{CRC, Element, Group, Kind, Pending, StreamHeader, StreamId, VALKEY_VERSION, value};

/// The versions of Redis 5.0 and 7.0.
const BASE_VERSION: u16 = 9;
const STREAM_VERSION: u16 = 10;

/// A stream entry: its ID, and its names and values.
pub type StreamEntry<'a> = (StreamId, Vec<[&'a [u8]; 2]>);

/// A payload under construction. The caller adds as many items as it has announced.
#[derive(Debug)]
pub struct Payload {
    code: u8,
    bytes: Vec<u8>,
}

impl Payload {
    /// Starts a value. `count` is the number of bytes of a string, of nodes of a stream, or else of
    /// elements.
    #[must_use]
    pub fn new(kind: Kind, count: usize) -> Self {
        let code = match kind {
            Kind::String => value::STRING,
            Kind::List => value::LIST,
            Kind::Set => value::SET,
            Kind::SortedSet => value::SORTED_SET,
            Kind::Hash => value::HASH,
            Kind::Stream => value::STREAM_2,
        };
        Self::start(code, count)
    }

    /// Starts a hash that keeps the deadlines of its `count` fields.
    #[must_use]
    pub fn hash_with_ttls(count: usize) -> Self {
        Self::start(value::VALKEY_HASH_WITH_TTLS, count)
    }

    /// Corrects a payload that was started with a count of 0.
    pub(super) fn with_count(self, count: usize) -> Self {
        let mut payload = Self::start(self.code, count);
        payload.append(self.bytes.get(2..).unwrap_or_default());
        payload
    }

    /// Returns the length so far, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds bytes of a string.
    pub fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    pub fn element(&mut self, element: Element<'_>) {
        self.string(element.name);
        match self.code {
            value::SORTED_SET => self.append(&element.score.to_le_bytes()),
            value::HASH => self.string(element.value),
            value::VALKEY_HASH_WITH_TTLS => {
                self.string(element.value);
                self.append(&element.deadline_ms.unwrap_or(-1).to_le_bytes());
            }
            _ => {}
        }
    }

    /// Adds a node of a stream.
    ///
    /// # Panics
    ///
    /// If there is no entry, or the entries take 4 GiB.
    pub fn node(&mut self, entries: &[StreamEntry<'_>]) {
        let (base, first) = entries.first().expect("a node has an entry");
        let mut pack = Listpack::default();
        [entries.len(), 0, first.len()].into_iter().for_each(|it| pack.integer(it as u64));
        first.iter().for_each(|[name, _]| pack.string(name));
        pack.integer(0);
        for (id, fields) in entries {
            let is_same =
                fields.iter().map(|[name, _]| name).eq(first.iter().map(|[name, _]| name));
            let before = pack.count;
            pack.integer(if is_same { SAME_NAMES.cast_unsigned() } else { 0 });
            pack.integer(id.ms.wrapping_sub(base.ms));
            pack.integer(id.seq.wrapping_sub(base.seq));
            if is_same {
                fields.iter().for_each(|[_, value]| pack.string(value));
            } else {
                pack.integer(fields.len() as u64);
                fields.iter().flatten().for_each(|string| pack.string(string));
            }
            pack.integer(pack.count.saturating_sub(before));
        }
        self.string(&fixed_id(*base));
        self.string(&pack.finish());
    }

    /// Adds the header of a stream after its nodes.
    pub fn header(&mut self, header: StreamHeader, first_id: StreamId, group_count: usize) {
        self.number(header.len);
        [header.last_id, first_id, header.deleted_id_max].into_iter().for_each(|id| self.id(id));
        self.number(header.added_count);
        self.number(group_count as u64);
    }

    /// Adds a group after the header or after the consumers of the previous group.
    pub fn group(&mut self, group: Group<'_>, pending: &[Pending<'_>], consumer_count: usize) {
        self.string(group.name);
        self.id(group.last_id);
        self.number(group.read_count.unwrap_or(u64::MAX));
        self.number(pending.len() as u64);
        for entry in pending {
            self.append(&fixed_id(entry.id));
            self.append(&entry.delivered_ms.to_le_bytes());
            self.number(entry.delivery_count);
        }
        self.number(consumer_count as u64);
    }

    /// Adds a consumer to the last group.
    pub fn consumer(&mut self, name: &[u8], seen_ms: i64, pending: &[StreamId]) {
        self.string(name);
        self.append(&seen_ms.to_le_bytes());
        self.number(pending.len() as u64);
        pending.iter().for_each(|id| self.append(&fixed_id(*id)));
    }

    /// Adds the version and the checksum.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        let version = match self.code {
            value::VALKEY_HASH_WITH_TTLS => VALKEY_VERSION,
            value::STREAM_2 => STREAM_VERSION,
            _ => BASE_VERSION,
        };
        seal(self.bytes, version)
    }

    fn start(code: u8, count: usize) -> Self {
        let mut payload = Self { code, bytes: vec![code] };
        payload.number(count as u64);
        payload
    }

    fn number(&mut self, it: u64) {
        number(it, &mut self.bytes);
    }

    fn string(&mut self, bytes: &[u8]) {
        string(bytes, &mut self.bytes);
    }

    fn id(&mut self, id: StreamId) {
        self.number(id.ms);
        self.number(id.seq);
    }
}

pub(super) fn number(number: u64, out: &mut Vec<u8>) {
    match number.to_be_bytes() {
        [.., low] if number < 0x40 => out.push(low),
        [.., high, low] if number < 0x4000 => out.extend([0x40 | high, low]),
        [0, 0, 0, 0, low @ ..] => out.extend([0x80].into_iter().chain(low)),
        all => out.extend([0x81].into_iter().chain(all)),
    }
}

pub(super) fn string(bytes: &[u8], out: &mut Vec<u8>) {
    number(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Turns a type byte and a value into a payload.
#[must_use]
pub fn seal(mut bytes: Vec<u8>, version: u16) -> Vec<u8> {
    bytes.reserve_exact(const { size_of::<u16>() + size_of::<u64>() });
    bytes.extend(version.to_le_bytes());
    bytes.extend(CRC.checksum(&bytes).to_le_bytes());
    bytes
}

fn fixed_id(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

#[derive(Default)]
struct Listpack {
    items: Vec<u8>,
    count: u64,
}

impl Listpack {
    /// The length of the header and the terminator, in bytes.
    const FRAME_LEN: usize = 7;

    /// Adds an integer in two's complement.
    fn integer(&mut self, number: u64) {
        match number.to_le_bytes() {
            [low, ..] if number < 0x80 => self.item(&[low], &[]),
            [low, high, ..] if number < 0x8000 => self.item(&[0xF1], &[low, high]),
            all => self.item(&[0xF4], &all),
        }
    }

    fn string(&mut self, bytes: &[u8]) {
        match (bytes.len() as u64).to_le_bytes() {
            [low, ..] if bytes.len() < 0x40 => self.item(&[0x80 | low], bytes),
            [low, high, ..] if bytes.len() < 0x1000 => self.item(&[0xE0 | high, low], bytes),
            [a, b, c, d, ..] => self.item(&[0xF0, a, b, c, d], bytes),
        }
    }

    fn item(&mut self, head: &[u8], body: &[u8]) {
        let len = head.len().saturating_add(body.len());
        self.items.extend_from_slice(head);
        self.items.extend_from_slice(body);
        // The length follows in groups of seven bits, so that it can be read backward.
        let top_shift = (len.ilog2() / 7).saturating_mul(7);
        for shift in (0..=top_shift).rev().step_by(7) {
            let [group, ..] = (len >> shift).to_le_bytes();
            self.items.push(if shift == top_shift { group } else { group | 0x80 });
        }
        self.count = self.count.saturating_add(1);
    }

    fn finish(self) -> Vec<u8> {
        let len = u32::try_from(self.items.len().saturating_add(Self::FRAME_LEN));
        let len = len.expect("a node is shorter than 4 GiB").to_le_bytes();
        let count = u16::try_from(self.count).unwrap_or(u16::MAX).to_le_bytes();
        [&len[..], &count, &self.items, &[END]].concat()
    }
}
