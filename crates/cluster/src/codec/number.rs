//! LEB128 (little-endian base 128) integers, processed eight bytes at a time. A typical message has
//! a dozen integers, and half of them take several bytes.

use super::{Malformed, Reader};

/// The continuation bit of each byte.
const CONTINUATION_BITS: u64 = 0x8080_8080_8080_8080;

/// Appends an integer of more than seven bits.
#[inline(never)]
pub(super) fn encode_long(value: u64, out: &mut Vec<u8>) {
    let bits = u64::BITS - value.leading_zeros();
    let len = bits.div_ceil(7);
    if len > 8 {
        return encode_bytewise(value, out);
    }
    // Set the continuation bit in every byte except the last.
    let more = CONTINUATION_BITS & !(u64::MAX << (8 * (len - 1)));
    let end = out.len() + len as usize;
    out.extend_from_slice(&(spread(value) | more).to_le_bytes());
    out.truncate(end);
}

/// Decodes a multi-byte integer, or fails if the input is not a valid one.
#[inline(never)]
pub(super) fn decode_long(reader: &mut Reader<'_>) -> Result<u64, Malformed> {
    let Some((first, _)) = reader.rest.split_first_chunk() else { return decode_bytewise(reader) };
    let word = u64::from_le_bytes(*first);
    let ends = !word & CONTINUATION_BITS;
    if ends == 0 {
        return decode_bytewise(reader);
    }
    // Number of bits up to and including the first byte without a continuation bit.
    let bits = ends.trailing_zeros() + 1;
    let own = word & (u64::MAX >> (u64::BITS - bits));
    if own >> (bits - 8) == 0 {
        return Err(Malformed::OutOfRange { field: "number" });
    }
    reader.take(bits as usize / 8)?;
    Ok(gather(own))
}

/// Spreads the low 56 bits of `value` over eight bytes, seven bits per byte.
const fn spread(value: u64) -> u64 {
    let halves = value & 0x0FFF_FFFF | (value & 0x00FF_FFFF_F000_0000) << 4;
    let fourths = halves & 0x0000_3FFF_0000_3FFF | (halves & 0x0FFF_C000_0FFF_C000) << 2;
    fourths & 0x007F_007F_007F_007F | (fourths & 0x3F80_3F80_3F80_3F80) << 1
}

/// Packs the low seven bits of each byte into one integer.
const fn gather(bytes: u64) -> u64 {
    let fourths = bytes & 0x007F_007F_007F_007F | (bytes & 0x7F00_7F00_7F00_7F00) >> 1;
    let halves = fourths & 0x0000_3FFF_0000_3FFF | (fourths & 0x3FFF_0000_3FFF_0000) >> 2;
    halves & 0x0FFF_FFFF | (halves & 0x0FFF_FFFF_0000_0000) >> 4
}

/// Slow path: encodes any integer one byte at a time.
fn encode_bytewise(value: u64, out: &mut Vec<u8>) {
    let mut rest = value;
    loop {
        let [low, ..] = rest.to_le_bytes();
        rest >>= 7;
        if rest == 0 {
            return out.push(low & 0x7F);
        }
        out.push(low | 0x80);
    }
}

/// Slow path: decodes any input one byte at a time.
fn decode_bytewise(reader: &mut Reader<'_>) -> Result<u64, Malformed> {
    let mut value = 0u64;
    for shift in (0..u64::BITS).step_by(7) {
        let [byte] = reader.array()?;
        let part = u64::from(byte & 0x7F);
        if part << shift >> shift != part || byte == 0 && shift > 0 {
            return Err(Malformed::OutOfRange { field: "number" });
        }
        value |= part << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(Malformed::OutOfRange { field: "number" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Decode, Encode};

    #[test]
    fn fast_path_matches_bytewise_encoding() {
        let near = |bits: u32| {
            let power = 1u64 << bits;
            [power - 1, power, power + 1, power | 0x55, power.wrapping_mul(0x9E37_79B9_7F4A_7C15)]
        };
        for value in (0..u64::BITS).flat_map(near).chain([0, u64::MAX]) {
            let (mut bytes, mut plain) = (vec![7], Vec::new());
            value.encode(&mut bytes);
            encode_bytewise(value, &mut plain);
            assert_eq!(bytes[1..], plain, "{value}");
            for trailing_len in 0..9 {
                let mut all = plain.clone();
                all.resize(plain.len() + trailing_len, 0xFF);
                let mut reader = Reader::new(&all);
                assert_eq!(u64::decode(&mut reader), Ok(value));
                assert_eq!(reader.len(), trailing_len, "the bytes after {value} stay unread");
            }
        }
    }

    #[test]
    fn invalid_integers_are_rejected_with_any_trailing_bytes() {
        let overlong = |len: usize| [&vec![0x81; len][..], &[0]].concat();
        let long = (1..12).map(overlong).chain([vec![0xFF; 10], vec![0x80; 9]]);
        for bytes in long.chain([vec![0x80], vec![], [&[0xFF; 9][..], &[2]].concat()]) {
            for trailing_len in [0, 1, 8] {
                let mut all = bytes.clone();
                all.resize(bytes.len() + trailing_len, 0x80);
                let (mut reader, mut plain) = (Reader::new(&all), Reader::new(&all));
                let outcome = u64::decode(&mut reader);
                assert!(outcome.is_err(), "{all:?}");
                assert_eq!(outcome, decode_bytewise(&mut plain), "{all:?}");
            }
        }
    }
}
