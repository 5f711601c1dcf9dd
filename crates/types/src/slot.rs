//! Slots: the unit of placement, ordering, replication, migration and statistics.
//!
//! A key's slot is the CRC-16/XMODEM of the key or its hash tag, modulo 16384. This is the function
//! in the Redis Cluster specification ("Key distribution model", "Hash tags"), so Redis Cluster
//! clients compute the same slot. The checksum processes eight bytes at a time, using tables built
//! at compile time ("slicing by 8", Kounavis and Berry, ISCC 2005).

use crate::id::NamespaceId;

/// Number of slots in a cluster.
pub const SLOTS: u16 = 16_384;

/// One of the [`SLOTS`] slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// Slot 0.
    pub const MIN: Self = Self(0);
    /// The last slot.
    pub const MAX: Self = Self(SLOTS - 1);

    /// Returns the slot with this number, or `None` unless `number` < [`SLOTS`].
    #[must_use]
    pub const fn new(number: u16) -> Option<Self> {
        if number < SLOTS { Some(Self(number)) } else { None }
    }

    /// Returns the slot of `key`, computed from its hash tag if it has one.
    #[inline(always)]
    #[must_use]
    pub fn of_key(key: &[u8]) -> Self {
        // Most keys contain no `{` and are hashed whole, which takes a single pass.
        let (crc, has_brace) = checksum(key);
        let crc = if has_brace { crc16_of_tag(key) } else { crc };
        Self(crc % SLOTS)
    }

    /// Returns the slot that holds all keys of `namespace` if it has the `single` layout.
    #[inline]
    #[must_use]
    pub const fn home_of(namespace: NamespaceId) -> Self {
        // The stride is 1 modulo every shard count, so consecutive namespaces are in different
        // shards. It is large because adjacent slots tend to have the same primary.
        const STRIDE: u16 = 7 * 1024 + 1;
        Self(namespace.0.wrapping_mul(STRIDE) % SLOTS)
    }

    /// Returns the slot number, from 0 to 16383.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }

    /// Returns the slot number as an array index.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Iterates over all slots in ascending order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SLOTS).map(Self)
    }
}

/// Returns the bytes of `key` that determine its slot: those between the first `{` and the next `}`
/// if there is at least one, and otherwise the whole key.
#[must_use]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return key };
    let Some((_, rest)) = key.split_at_checked(open + 1) else { return key };
    match rest.iter().position(|&byte| byte == b'}') {
        Some(len) if len > 0 => rest.get(..len).unwrap_or(key),
        _ => key,
    }
}

/// Returns the checksum of the key's hash tag. Not inlined, to keep [`Slot::of_key`] small at its
/// call sites.
#[inline(never)]
fn crc16_of_tag(key: &[u8]) -> u16 {
    crc16(hash_tag(key))
}

/// Computes CRC-16/XMODEM: polynomial 0x1021, initial value 0, no reflection.
#[must_use]
pub(crate) fn crc16(bytes: &[u8]) -> u16 {
    checksum(bytes).0
}

/// Returns the CRC-16 of `bytes` and whether they contain a `{`.
#[inline(always)]
fn checksum(bytes: &[u8]) -> (u16, bool) {
    let (head, chunks) = bytes.as_rchunks::<8>();
    let (mut crc, mut found) = (0, 0);
    if !head.is_empty() {
        // Leading zeros do not change the checksum, so pad the front to a multiple of eight bytes.
        let first = match bytes.first_chunk::<8>() {
            Some(first) => u64::from_be_bytes(*first) >> (64 - 8 * head.len()),
            None => head.iter().fold(0, |word, &byte| word << 8 | u64::from(byte)),
        };
        (crc, found) = (crc16_update(0, &first.to_be_bytes()), braces(first));
    }
    // Use two separate loops. In a combined loop, compilers assemble each 64-bit word byte by byte.
    let crc = chunks.iter().fold(crc, crc16_update);
    let found =
        chunks.iter().fold(found, |found, eight| found | braces(u64::from_ne_bytes(*eight)));
    (crc, found != 0)
}

/// Extends the checksum `crc` with the next eight bytes of the message.
#[inline(always)]
fn crc16_update(crc: u16, eight: &[u8; 8]) -> u16 {
    let &[a, b, c, d, e, f, g, h] = eight;
    let [high, low] = crc.to_be_bytes();
    TABLES[7][usize::from(a ^ high)]
        ^ TABLES[6][usize::from(b ^ low)]
        ^ TABLES[5][usize::from(c)]
        ^ TABLES[4][usize::from(d)]
        ^ TABLES[3][usize::from(e)]
        ^ TABLES[2][usize::from(f)]
        ^ TABLES[1][usize::from(g)]
        ^ TABLES[0][usize::from(h)]
}

/// Returns nonzero if any byte of `word` is `{`. The zero-byte test is from Warren, "Hacker's
/// Delight", section 6-1.
#[inline]
fn braces(word: u64) -> u64 {
    const LOW: u64 = u64::from_le_bytes([0x01; 8]);
    const HIGH: u64 = u64::from_le_bytes([0x80; 8]);
    let word = word ^ u64::from_le_bytes([b'{'; 8]);
    word.wrapping_sub(LOW) & !word & HIGH
}

/// `TABLES[n][b]` is the checksum of byte `b` followed by `n` zero bytes.
static TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut value = 0u16;
    while value < 256 {
        let mut crc = value << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        tables[0][value as usize] = crc;
        value += 1;
    }
    let mut zeros = 1;
    while zeros < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[zeros - 1][byte];
            tables[zeros][byte] = (before << 8) ^ tables[0][(before >> 8) as usize];
            byte += 1;
        }
        zeros += 1;
    }
    tables
}
