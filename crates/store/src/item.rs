//! The item format: the encoding of an entry in a log segment.
//!
//! ```text
//! flags u16 · klen u8 · vlen u8 (u32 if WIDE) · version u56
//! [klen u16 if LONGKEY] [hard u40 if TTL] [soft u40 if SOFT] (both u64 if FAR)
//! [client flags u32 if META] [type u16 if TYPE]
//! key · value · [length u8 · text if type is 0xFFFF] · zeros to a multiple of 4
//! ```
//!
//! All numbers are little-endian. A LARGE item has no key, and its value is replaced by a `u32`
//! handle to the key and value. Its `vlen` is still the real value length. Inline content type text
//! follows the value, so code that reads a key or value can ignore it. Deadlines are milliseconds
//! since 2025-01-01 UTC. All ones means *never*, and is written when a deadline is removed in
//! place. Without WIDE, the two highest flags are bits 8 and 9 of `vlen`. With it, one of them is
//! FAR. The other flags are the kind (3 bits), CACHED and the eviction credit (3 bits).

#[cfg(any(test, fuzzing))]
pub mod check;
#[cfg(test)]
mod tests;

use ringhold_types::entry::{ContentType, ContentTypeId, Deadlines, Lifetime, Version};
use ringhold_types::time::UnixTime;

use crate::compression::KIND_COMPRESSED;
use crate::entry::{KIND_BYTES, KIND_MAX};
use crate::handles::LargeValue;

/// `vlen` takes four bytes instead of ten bits.
const WIDE: u16 = 1 << 0;
/// The header contains a hard deadline.
const TTL: u16 = 1 << 1;
/// The header contains a soft deadline.
const SOFT: u16 = 1 << 2;
/// The header contains client flags.
const META: u16 = 1 << 3;
/// The header contains a content type.
const TYPE: u16 = 1 << 4;
/// The key and value are stored outside the log.
const LARGE: u16 = 1 << 5;
/// The header contains a two-byte key length.
const LONGKEY: u16 = 1 << 6;
/// Mask of the flags that determine the item's layout.
const SHAPE: u16 = (1 << 7) - 1;
const KIND_SHIFT: u16 = 7;
const KIND_BITS: u8 = 0b111;
const KIND_MASK: u16 = (KIND_BITS as u16) << KIND_SHIFT;
const _: () = assert!(KIND_MAX < KIND_BITS, "the highest stored kind is free");
const _: () = assert!(KIND_COMPRESSED & KIND_BITS == KIND_BITS, "and stands for compression");
/// The item's lifetime is [`Lifetime::Cached`].
const CACHED: u16 = 1 << 10;
const _: () = assert!(KIND_BYTES == 0, "a string has no kind bit set");
const CREDIT_SHIFT: u16 = 11;
const CREDIT_MASK: u16 = 7 << CREDIT_SHIFT;
const VALUE_LEN_SHIFT: u16 = 14;
/// Deadlines take eight bytes, because one is after 2059. The upper flag is free only with `WIDE`.
const FAR: u16 = 1 << VALUE_LEN_SHIFT | WIDE;

/// Maximum value length, in bytes, of an item without `WIDE`.
const NARROW_VALUE_MAX: usize = 1023;
/// Maximum key length, in bytes, of an item without `LONGKEY`.
const SHORT_KEY_MAX: usize = 254;
/// The origin of stored deadlines: 2025-01-01 UTC in Unix milliseconds.
const EPOCH_MS: u64 = 1_735_689_600_000;
/// The encoded deadline of an entry that never expires, without `FAR`.
const NEVER: u64 = (1 << 40) - 1;
/// Alignment of items within a segment, in bytes.
pub(crate) const ALIGN: usize = 4;

/// Header lengths in bytes, indexed by [`layout_of`].
static HEADER_LENS: [u8; 256] = header_lens();

/// Header length in bytes of an item without optional fields, which is the common case.
const HEADER_LEN_PLAIN: usize = 11;
const _: () = assert!(
    header_lens()[0] as usize == HEADER_LEN_PLAIN,
    "the plain header has no optional fields"
);
const _: () = assert!(header_lens()[TTL as usize] == 16, "a hard deadline adds five bytes");

/// Returns the flags that determine the header's length, in one byte.
#[inline(always)]
const fn layout_of(flags: u16) -> usize {
    (flags & SHAPE | flags >> (VALUE_LEN_SHIFT - 7) & 1 << 7) as usize
}

/// Returns the length of each deadline field, in bytes.
#[inline(always)]
const fn deadline_len(flags: u16) -> u8 {
    if flags & FAR == FAR { 8 } else { 5 }
}

const fn header_lens() -> [u8; 256] {
    let mut lens = [0; 256];
    let mut layout: u16 = 0;
    while layout < 256 {
        let flags = layout & SHAPE | layout >> 7 << VALUE_LEN_SHIFT;
        let mut len = 11;
        if flags & WIDE != 0 {
            len += 3;
        }
        if flags & LONGKEY != 0 {
            len += 2;
        }
        if flags & TTL != 0 {
            len += deadline_len(flags);
        }
        if flags & SOFT != 0 {
            len += deadline_len(flags);
        }
        if flags & META != 0 {
            len += 4;
        }
        if flags & TYPE != 0 {
            len += 2;
        }
        lens[layout_of(flags)] = len;
        layout += 1;
    }
    lens
}

/// Compares two keys of equal length. Keys of 8 to 16 bytes are common and are compared as two
/// possibly overlapping 64-bit words.
#[inline(always)]
fn keys_equal(one: &[u8], other: &[u8]) -> bool {
    match (one.first_chunk::<8>(), one.last_chunk::<8>()) {
        (Some(start), Some(end)) if one.len() <= 16 => {
            other.first_chunk() == Some(start) && other.last_chunk() == Some(end)
        }
        _ => one == other,
    }
}

/// Returns whether `deadlines` need `FAR`.
#[inline(always)]
fn is_far(deadlines: Deadlines) -> bool {
    deadlines.hard.max(deadlines.soft) >= Some(UnixTime(EPOCH_MS + NEVER))
}

/// Writes a deadline at the start of `out`, and returns its length. One before the origin becomes
/// the origin.
#[inline(always)]
fn encode_deadline(deadline: Option<UnixTime>, flags: u16, out: &mut [u8]) -> usize {
    let bytes = deadline.map_or(u64::MAX, |time| time.0.saturating_sub(EPOCH_MS)).to_le_bytes();
    if flags & FAR == FAR {
        out[..8].copy_from_slice(&bytes);
    } else {
        out[..5].copy_from_slice(&bytes[..5]);
    }
    deadline_len(flags).into()
}

/// A view of an encoded item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'a> {
    /// The bytes from the start of the item to the end of its buffer.
    bytes: &'a [u8],
    flags: u16,
}

impl<'a> Item<'a> {
    /// Returns the whole encoding.
    pub(crate) fn bytes(&self) -> &'a [u8] {
        &self.bytes[..self.len()]
    }

    /// Creates a view of the item at the start of `bytes`.
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, flags: u16::from_le_bytes([bytes[0], bytes[1]]) }
    }

    #[inline]
    fn header_len(self) -> usize {
        usize::from(HEADER_LENS[layout_of(self.flags)])
    }

    #[inline]
    fn version_offset(self) -> usize {
        if self.flags & WIDE == 0 { 4 } else { 7 }
    }

    #[inline]
    pub(crate) fn key_len(self) -> usize {
        if self.flags & LONGKEY == 0 {
            usize::from(self.bytes[2])
        } else {
            let at = self.version_offset() + 7;
            usize::from(u16::from_le_bytes([self.bytes[at], self.bytes[at + 1]]))
        }
    }

    /// Returns the length of the value, whether it is inline or large.
    #[inline(always)]
    pub(crate) fn value_len(self) -> usize {
        if self.flags & WIDE == 0 {
            usize::from(self.bytes[3]) | usize::from(self.flags >> VALUE_LEN_SHIFT) << 8
        } else {
            let low = u16::from_le_bytes([self.bytes[3], self.bytes[4]]);
            let high = u16::from_le_bytes([self.bytes[5], self.bytes[6]]);
            usize::from(low) | usize::from(high) << 16
        }
    }

    #[inline]
    fn payload_len(self) -> usize {
        if self.is_large() { 4 } else { self.value_len() }
    }

    /// Returns the item's size in the log, including padding.
    #[inline]
    pub(crate) fn len(self) -> usize {
        let len = self.header_len() + self.key_len() + self.payload_len();
        let text_len = if self.flags & TYPE == 0 { 0 } else { self.text_len() };
        (len + text_len).next_multiple_of(ALIGN)
    }

    /// Returns the size of the inline content type text including its length byte, or 0 if there is
    /// no text.
    fn text_len(self) -> usize {
        match self.content_type() {
            ContentType::Interned(_) => 0,
            ContentType::Text(text) => 1 + text.len(),
        }
    }

    #[inline]
    pub(crate) fn is_large(self) -> bool {
        self.flags & LARGE != 0
    }

    /// Returns the key, which is empty for a large item.
    #[inline]
    pub(crate) fn key(self) -> &'a [u8] {
        let at = self.header_len();
        &self.bytes[at..at + self.key_len()]
    }

    #[inline]
    pub(crate) fn value(self) -> &'a [u8] {
        let at = self.header_len() + self.key_len();
        &self.bytes[at..at + self.payload_len()]
    }

    /// Fast path for reads: returns the value if the key matches and the item has no optional field
    /// other than a hard deadline.
    #[inline(always)]
    pub(crate) fn plain_value_of(self, key: &[u8]) -> Option<&'a [u8]> {
        if self.flags & (SHAPE & !(TTL | WIDE) | KIND_MASK) != 0 || self.key_len() != key.len() {
            return None;
        }
        let (own, rest) = self.bytes.get(self.header_len()..)?.split_at_checked(key.len())?;
        if keys_equal(own, key) { rest.get(..self.value_len()) } else { None }
    }

    /// Returns the handle of a large item.
    #[inline]
    pub(crate) fn handle(self) -> u32 {
        let handle = self.bytes[self.header_len()..].first_chunk();
        u32::from_le_bytes(*handle.expect("a large item has a handle"))
    }

    #[inline]
    pub(crate) fn version(self) -> Version {
        let mut le = [0; 8];
        let at = self.version_offset();
        le[..7].copy_from_slice(&self.bytes[at..at + 7]);
        Version(u64::from_le_bytes(le))
    }

    fn hard_offset(self) -> usize {
        self.version_offset() + 7 + if self.flags & LONGKEY == 0 { 0 } else { 2 }
    }

    fn soft_offset(self) -> usize {
        self.hard_offset() + if self.flags & TTL == 0 { 0 } else { deadline_len(self.flags).into() }
    }

    fn client_flags_offset(self) -> usize {
        self.soft_offset()
            + if self.flags & SOFT == 0 { 0 } else { deadline_len(self.flags).into() }
    }

    fn deadline_at(self, at: usize) -> Option<UnixTime> {
        let mut le = [0; 8];
        if self.flags & FAR == FAR {
            le.copy_from_slice(&self.bytes[at..at + 8]);
            return EPOCH_MS.checked_add(u64::from_le_bytes(le)).map(UnixTime);
        }
        le[..5].copy_from_slice(&self.bytes[at..at + 5]);
        let ms = u64::from_le_bytes(le);
        (ms != NEVER).then(|| UnixTime(EPOCH_MS + ms))
    }

    /// Returns whether the header has a hard deadline field.
    #[inline]
    pub(crate) fn has_ttl(self) -> bool {
        self.flags & TTL != 0
    }

    #[inline]
    pub(crate) fn hard(self) -> Option<UnixTime> {
        if self.has_ttl() { self.deadline_at(self.hard_offset()) } else { None }
    }

    /// Returns whether the item has expired at `now`.
    #[inline(always)]
    pub(crate) fn is_expired(self, now: UnixTime) -> bool {
        self.has_ttl() && self.hard().is_some_and(|deadline| deadline <= now)
    }

    pub(crate) fn deadlines(self) -> Deadlines {
        let soft = if self.flags & SOFT == 0 { None } else { self.deadline_at(self.soft_offset()) };
        Deadlines { hard: self.hard(), soft, is_cached: self.flags & CACHED != 0 }
    }

    #[inline]
    pub(crate) fn lifetime(self) -> Lifetime {
        Deadlines { hard: self.hard(), soft: None, is_cached: self.flags & CACHED != 0 }.lifetime()
    }

    pub(crate) fn client_flags(self) -> u32 {
        if self.flags & META == 0 {
            return 0;
        }
        let at = self.client_flags_offset();
        u32::from_le_bytes([
            self.bytes[at],
            self.bytes[at + 1],
            self.bytes[at + 2],
            self.bytes[at + 3],
        ])
    }

    pub(crate) fn content_type(self) -> ContentType<'a> {
        if self.flags & TYPE == 0 {
            return ContentType::NONE;
        }
        let header_len = self.header_len();
        let id_bytes = [self.bytes[header_len - 2], self.bytes[header_len - 1]];
        let id = ContentTypeId(u16::from_le_bytes(id_bytes));
        if id != ContentTypeId::INLINE {
            return ContentType::Interned(id);
        }
        let at = header_len + self.key_len() + self.payload_len();
        ContentType::Text(&self.bytes[at + 1..at + 1 + usize::from(self.bytes[at])])
    }

    pub(crate) fn kind(self) -> u8 {
        match ((self.flags & KIND_MASK) >> KIND_SHIFT) as u8 {
            KIND_BITS => KIND_COMPRESSED,
            kind => kind,
        }
    }

    pub(crate) fn credit(self) -> u8 {
        ((self.flags & CREDIT_MASK) >> CREDIT_SHIFT) as u8
    }
}

/// Sets the eviction credit of the item at the start of `bytes`.
pub(crate) fn set_credit(bytes: &mut [u8], credit: u8) {
    let flags = u16::from_le_bytes([bytes[0], bytes[1]]);
    let flags = (flags & !CREDIT_MASK) | (u16::from(credit & 7) << CREDIT_SHIFT);
    bytes[..2].copy_from_slice(&flags.to_le_bytes());
}

/// Updates the deadlines of the item at the start of `bytes` in place. Returns false and changes
/// nothing if the header lacks a field that can hold one of the given deadlines.
pub(crate) fn set_deadlines(bytes: &mut [u8], deadlines: Deadlines) -> bool {
    let item = Item::new(bytes);
    let (has_ttl, has_soft) = (item.flags & TTL != 0, item.flags & SOFT != 0);
    if deadlines.hard.is_some() && !has_ttl
        || deadlines.soft.is_some() && !has_soft
        || is_far(deadlines) && item.flags & FAR != FAR
    {
        return false;
    }
    let (hard_offset, soft_offset) = (item.hard_offset(), item.soft_offset());
    let flags = item.flags & !CACHED | cached_flag(deadlines.lifetime());
    bytes[..2].copy_from_slice(&flags.to_le_bytes());
    if has_ttl {
        encode_deadline(deadlines.hard, flags, &mut bytes[hard_offset..]);
    }
    if has_soft {
        encode_deadline(deadlines.soft, flags, &mut bytes[soft_offset..]);
    }
    true
}

#[inline(always)]
fn cached_flag(lifetime: Lifetime) -> u16 {
    if lifetime == Lifetime::Cached { CACHED } else { 0 }
}

/// Returns the value's offset in the item at the start of `bytes`, provided that the item has the
/// given key, value length and lifetime, and no optional fields.
#[inline(always)]
pub(crate) fn plain_value_offset(
    bytes: &[u8],
    key: &[u8],
    value_len: usize,
    lifetime: Lifetime,
) -> Option<usize> {
    let item = Item::new(bytes);
    let is_plain = item.flags & (SHAPE & !WIDE | KIND_MASK | CACHED) == cached_flag(lifetime);
    let is_match = is_plain && item.value_len() == value_len && item.key() == key;
    is_match.then(|| item.header_len() + key.len())
}

/// Sets the version of the item at the start of `bytes`.
#[inline]
pub(crate) fn set_version(bytes: &mut [u8], version: Version) {
    let at = Item::new(bytes).version_offset();
    bytes[at..at + 7].copy_from_slice(&version.0.to_le_bytes()[..7]);
}

/// The data that follows an item's header.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payload<'a> {
    /// The key and value, stored in the log.
    Inline { key: &'a [u8], value: &'a [u8] },
    /// A handle to a key and value stored outside the log, with the value's length.
    Handle { handle: u32, value_len: usize },
}

/// An item that has not been encoded yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ItemDraft<'a> {
    pub(crate) payload: Payload<'a>,
    pub(crate) kind: u8,
    pub(crate) deadlines: Deadlines,
    pub(crate) client_flags: u32,
    pub(crate) content_type: ContentType<'a>,
    pub(crate) credit: u8,
}

impl<'a> ItemDraft<'a> {
    /// Returns a draft with the metadata of `item`.
    pub(crate) fn like(item: Item<'a>, payload: Payload<'a>) -> Self {
        Self {
            payload,
            kind: item.kind(),
            deadlines: item.deadlines(),
            client_flags: item.client_flags(),
            content_type: item.content_type(),
            credit: item.credit(),
        }
    }

    /// Returns the content type text to store after the value, if any.
    fn text(&self) -> Option<&[u8]> {
        match self.content_type {
            ContentType::Interned(_) => None,
            ContentType::Text(text) => Some(text),
        }
    }

    #[inline(always)]
    fn flags(&self) -> u16 {
        let set = |on: bool, flag: u16| if on { flag } else { 0 };
        let (key_len, value_len, large) = match self.payload {
            Payload::Inline { key, value } => (key.len(), value.len(), false),
            Payload::Handle { value_len, .. } => (0, value_len, true),
        };
        set(value_len > NARROW_VALUE_MAX || large, WIDE)
            | set(self.deadlines.hard.is_some(), TTL)
            | set(self.deadlines.soft.is_some(), SOFT)
            | set(is_far(self.deadlines), FAR)
            | set(self.client_flags != 0, META)
            | set(self.content_type != ContentType::NONE, TYPE)
            | set(large, LARGE)
            | set(key_len > SHORT_KEY_MAX, LONGKEY)
            | cached_flag(self.deadlines.lifetime())
            | (u16::from(self.kind & KIND_BITS) << KIND_SHIFT)
            | (u16::from(self.credit & 7) << CREDIT_SHIFT)
    }

    /// Returns the encoded size in bytes, including padding.
    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        let header = usize::from(HEADER_LENS[layout_of(self.flags())]);
        let payload = match self.payload {
            Payload::Inline { key, value } => key.len() + value.len(),
            Payload::Handle { .. } => 4,
        };
        let text = self.text().map_or(0, |text| 1 + text.len());
        (header + payload + text).next_multiple_of(ALIGN)
    }

    /// Returns whether this draft can overwrite `item` in place, which requires the same layout and
    /// length.
    #[inline]
    pub(crate) fn fits_over(&self, item: Item<'_>) -> bool {
        let flags = self.flags();
        flags & SHAPE == item.flags & SHAPE
            && deadline_len(flags) == deadline_len(item.flags)
            && !item.is_large()
            && self.len() == item.len()
    }

    /// Encodes the item at the start of `out`.
    #[inline(always)]
    pub(crate) fn encode(&self, version: Version, out: &mut [u8]) {
        match self.payload {
            Payload::Inline { key, value } => {
                let at = self.encode_header(version, key.len(), value.len(), out);
                let mid = at + key.len();
                let end = mid + value.len();
                out[at..mid].copy_from_slice(key);
                out[mid..end].copy_from_slice(value);
                self.encode_trailer(end, out);
            }
            Payload::Handle { handle, value_len } => {
                let at = self.encode_header(version, 0, value_len, out);
                let end = at + 4;
                out[at..end].copy_from_slice(&handle.to_le_bytes());
                self.encode_trailer(end, out);
            }
        }
    }

    /// Overwrites the item at the start of `out`, which must have the same key, layout and length.
    #[inline]
    pub(crate) fn encode_over(&self, version: Version, out: &mut [u8]) {
        let Payload::Inline { key, value } = self.payload else {
            unreachable!("large items are never overwritten in place")
        };
        let at = self.encode_header(version, key.len(), value.len(), out);
        let end = at + key.len() + value.len();
        out[at + key.len()..end].copy_from_slice(value);
        self.encode_trailer(end, out);
    }

    /// Writes the content type text and the padding after a payload that ends at offset `at`.
    #[inline]
    fn encode_trailer(&self, mut at: usize, out: &mut [u8]) {
        if let Some(text) = self.text() {
            let end = at + 1 + text.len();
            out[at] = u8::try_from(text.len()).expect("a content type has at most 255 bytes");
            out[at + 1..end].copy_from_slice(text);
            at = end;
        }
        for byte in &mut out[at..at.next_multiple_of(ALIGN)] {
            *byte = 0;
        }
    }

    /// Writes the header and returns its length in bytes.
    #[inline(always)]
    fn encode_header(
        &self,
        version: Version,
        key_len: usize,
        value_len: usize,
        out: &mut [u8],
    ) -> usize {
        let flags = self.flags();
        let key_len = u16::try_from(key_len).expect("key length fits in u16");
        let value_len = u32::try_from(value_len).expect("value length fits in u32");
        let [v0, v1, ..] = value_len.to_le_bytes();
        let flags =
            if flags & WIDE == 0 { flags | u16::from(v1) << VALUE_LEN_SHIFT } else { flags };
        let [f0, f1] = flags.to_le_bytes();
        let [a, b, c, d, e, f, g, _] = version.0.to_le_bytes();
        if flags & SHAPE == 0 {
            let short = key_len.to_le_bytes()[0];
            out[..HEADER_LEN_PLAIN].copy_from_slice(&[f0, f1, short, v0, a, b, c, d, e, f, g]);
            return HEADER_LEN_PLAIN;
        }
        self.encode_long_header(flags, version, key_len, value_len, out)
    }

    fn encode_long_header(
        &self,
        flags: u16,
        version: Version,
        key_len: u16,
        value_len: u32,
        out: &mut [u8],
    ) -> usize {
        out[..2].copy_from_slice(&flags.to_le_bytes());
        out[2] = if flags & LONGKEY == 0 { key_len.to_le_bytes()[0] } else { 0 };
        let mut at = if flags & WIDE == 0 {
            out[3] = value_len.to_le_bytes()[0];
            4
        } else {
            out[3..7].copy_from_slice(&value_len.to_le_bytes());
            7
        };
        out[at..at + 7].copy_from_slice(&version.0.to_le_bytes()[..7]);
        at += 7;
        if flags & LONGKEY != 0 {
            out[at..at + 2].copy_from_slice(&key_len.to_le_bytes());
            at += 2;
        }
        if flags & TTL != 0 {
            at += encode_deadline(self.deadlines.hard, flags, &mut out[at..]);
        }
        if flags & SOFT != 0 {
            at += encode_deadline(self.deadlines.soft, flags, &mut out[at..]);
        }
        let mut put = |bytes: &[u8]| {
            out[at..at + bytes.len()].copy_from_slice(bytes);
            at += bytes.len();
        };
        if flags & META != 0 {
            put(&self.client_flags.to_le_bytes());
        }
        if flags & TYPE != 0 {
            let id = match self.content_type {
                ContentType::Interned(id) => id,
                ContentType::Text(_) => ContentTypeId::INLINE,
            };
            put(&id.0.to_le_bytes());
        }
        at
    }
}

/// Returns an item's size for eviction purposes: its length plus the charge of any large value.
pub(crate) fn weight(item_len: usize, large: Option<&LargeValue>) -> u64 {
    u64::try_from(item_len).unwrap_or(u64::MAX).saturating_add(large.map_or(0, LargeValue::charge))
}
