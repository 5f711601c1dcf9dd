//! The string format of a `HyperLogLog` sketch, which is that of Redis.
//!
//! ```text
//! sketch = "HYLL" · is sparse u8 · unused:3 · cached count u64 · dense | sparse
//! dense  = 16,384 registers of 6 bits, lowest bit first
//! sparse = run…
//! run    = 00nnnnnn | 01nnnnnn nnnnnnnn    n + 1 zeros
//!        | 1vvvvvnn                        n + 1 times the value v + 1
//! ```
//!
//! The cached count is little-endian, and is stale if its highest bit is set.

use multiversion::multiversion;
use ringhold_request::error::Failure;
use ringhold_store::entry::ValueRef;

use crate::commands::strings::editor::{Draft, chunk_at};

pub(super) const INDEX_BITS: u32 = 14;
pub(super) const REGISTER_COUNT: usize = 1 << INDEX_BITS;
const REGISTER_BITS: usize = 6;
pub(super) const REGISTER_MAX: u8 = (1 << REGISTER_BITS) - 1;
const HEADER_LEN: usize = 16;
pub(crate) const DENSE_LEN: usize = HEADER_LEN + REGISTER_COUNT * REGISTER_BITS / 8;
/// A longer sketch becomes dense, as with the default `hll-sparse-max-bytes` of Redis.
const SPARSE_LEN_MAX: usize = 3000;
const SPARSE_VALUE_MAX: u8 = 32;
const STALE: u8 = 0x80;

const NOT_A_SKETCH: Failure =
    Failure::text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Failure = Failure::text("INVALIDOBJ Corrupted HLL object detected");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Register {
    pub(super) idx: usize,
    pub(super) value: u8,
}

/// The value of each register.
pub(super) type Values = [u8; REGISTER_COUNT];

/// A string with a valid header.
#[derive(Clone, Copy)]
pub(super) struct Sketch<'a> {
    pub(super) is_dense: bool,
    pub(super) cached_count: Option<u64>,
    pub(super) body: &'a [u8],
}

impl<'a> Sketch<'a> {
    pub(super) fn parse(value: ValueRef<'a>) -> Result<Self, Failure> {
        // The runs of a sparse sketch that exceeds one page overflow within that page.
        let (header, body) =
            chunk_at(value, 0).split_first_chunk::<HEADER_LEN>().ok_or(NOT_A_SKETCH)?;
        let [b'H', b'Y', b'L', b'L', encoding @ 0..=1, _, _, _, count @ ..] = *header else {
            return Err(NOT_A_SKETCH);
        };
        if encoding == 0 && value.len() != DENSE_LEN {
            return Err(NOT_A_SKETCH);
        }
        Ok(Self {
            is_dense: encoding == 0,
            cached_count: i64::from_le_bytes(count).try_into().ok(),
            body,
        })
    }

    /// Raises each of `values` to at least that of this sketch.
    pub(super) fn merge_into(self, values: &mut Values) -> Result<(), Failure> {
        if self.is_dense {
            merge_dense(self.body, values);
            return Ok(());
        }
        self.visit_sparse(|Register { idx, value }| values[idx] = value.max(values[idx]))
    }

    /// Visits the nonzero registers of a sparse sketch in order.
    pub(super) fn visit_sparse(self, mut visit: impl FnMut(Register)) -> Result<(), Failure> {
        let (mut bytes, mut end) = (self.body.iter().copied(), 0);
        while let Some(byte) = bytes.next() {
            let (value, more) = match byte >> 6 {
                0 => (0, [0, byte]),
                1 => (0, [byte & 0x3F, bytes.next().unwrap_or(0)]),
                _ => ((byte >> 2 & 0x1F) + 1, [0, byte & 3]),
            };
            let run = end..end + 1 + usize::from(u16::from_be_bytes(more));
            end = Some(run.end).filter(|end| *end <= REGISTER_COUNT).ok_or(CORRUPT)?;
            if value > 0 {
                run.for_each(|idx| visit(Register { idx, value }));
            }
        }
        if end == REGISTER_COUNT { Ok(()) } else { Err(CORRUPT) }
    }
}

impl Register {
    /// Returns the offset of the first byte in a dense sketch, and the shift within it.
    fn place(self) -> (usize, usize) {
        (HEADER_LEN + self.idx * REGISTER_BITS / 8, self.idx * REGISTER_BITS % 8)
    }

    /// Raises the register of a dense sketch to at least this value.
    pub(super) fn raise_in(self, dense: &mut Draft<'_>) {
        let (at, shift) = self.place();
        let window = u16::from_le_bytes([dense.get(at), dense.get(at + 1)]);
        let (old, new) = (window >> shift & u16::from(REGISTER_MAX), u16::from(self.value));
        if new > old {
            let [low, high] = (window ^ (old ^ new) << shift).to_le_bytes();
            dense.set(at, low);
            dense.set(at + 1, high);
            dense.set(HEADER_LEN - 1, dense.get(HEADER_LEN - 1) | STALE);
        }
    }
}

fn header(encoding: u8) -> Vec<u8> {
    [&b"HYLL"[..], &[encoding], &[0; 10], &[STALE]].concat()
}

#[multiversion(targets("x86_64+avx2"))]
fn merge_dense(body: &[u8], values: &mut Values) {
    for (&[a, b, c], group) in body.as_chunks().0.iter().zip(values.as_chunks_mut::<4>().0) {
        for (value, bits) in group.iter_mut().zip([a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2]) {
            *value = (bits & REGISTER_MAX).max(*value);
        }
    }
}

#[multiversion(targets("x86_64+avx2"))]
pub(super) fn encode_dense(values: &Values) -> Vec<u8> {
    let mut out = header(0);
    out.resize(DENSE_LEN, 0);
    let groups = out[HEADER_LEN..].as_chunks_mut().0;
    for (group, &[a, b, c, d]) in groups.iter_mut().zip(values.as_chunks().0) {
        *group = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
    }
    out
}

/// Encodes a sketch from its nonzero registers in ascending order, as sparse if possible.
pub(super) fn encode(registers: &[Register]) -> Vec<u8> {
    let (mut out, mut end) = (header(1), 0);
    let runs = registers.chunk_by(|one, next| one.idx + 1 == next.idx && one.value == next.value);
    for run in runs.flat_map(|run| run.chunks(4)) {
        push_zeros(run[0].idx - end, &mut out);
        out.push(0x80 | (run[0].value - 1) << 2 | (run.len() - 1).to_le_bytes()[0]);
        end = run[0].idx + run.len();
    }
    push_zeros(REGISTER_COUNT - end, &mut out);
    let fits =
        out.len() <= SPARSE_LEN_MAX && registers.iter().all(|it| it.value <= SPARSE_VALUE_MAX);
    if fits {
        return out;
    }
    let mut values = [0; _];
    registers.iter().for_each(|register| values[register.idx] = register.value);
    encode_dense(&values)
}

fn push_zeros(count: usize, out: &mut Vec<u8>) {
    match count.checked_sub(1).map(usize::to_le_bytes) {
        None => {}
        Some([low @ ..0x40, 0, ..]) => out.push(low),
        Some([low, high, ..]) => out.extend([0x40 | high, low]),
    }
}
