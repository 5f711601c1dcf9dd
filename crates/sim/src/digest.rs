//! A running hash of all events, used to check that two runs of a seed are identical.
//!
//! The hash is not cryptographic, because it only has to detect differences. It multiplies and
//! folds, as wyhash does.

/// The current hash state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(pub u64);

const FACTOR: u64 = 0x9E37_79B9_7F4A_7C15;

impl Digest {
    /// Creates the digest of an empty input.
    #[must_use]
    pub fn new() -> Self {
        Self(0x243F_6A88_85A3_08D3)
    }

    /// Hashes a number.
    pub(crate) fn add(&mut self, number: u64) {
        self.0 = mix_bits(self.0 ^ number);
    }

    /// Hashes a byte string and its length.
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.add(bytes.len() as u64);
        // Four independent lanes let the CPU overlap the multiplications.
        let (blocks, bytes) = bytes.as_chunks::<32>();
        let mut lanes = [0_u64; 4];
        for block in blocks {
            for (lane, word) in lanes.iter_mut().zip(block.as_chunks().0) {
                *lane = (*lane ^ u64::from_le_bytes(*word)).wrapping_mul(FACTOR).rotate_left(29);
            }
        }
        if !blocks.is_empty() {
            lanes.into_iter().for_each(|lane| self.add(lane));
        }
        let (words, rest) = bytes.as_chunks();
        let mut tail = [0; 8];
        tail[..rest.len()].copy_from_slice(rest);
        for word in words {
            self.add(u64::from_le_bytes(*word));
        }
        self.add(u64::from_le_bytes(tail));
    }
}

impl Default for Digest {
    fn default() -> Self {
        Self::new()
    }
}

/// Mixes a number by folding the halves of a 128-bit product. Zero does not map to zero.
pub(crate) fn mix_bits(number: u64) -> u64 {
    let wide = u128::from(number ^ 0xD1B5_4A32_D192_ED03) * u128::from(FACTOR);
    let [low, high] = halves(wide);
    low ^ high ^ number.rotate_left(32)
}

/// Splits a number into its low and high 64 bits.
pub(crate) fn halves(wide: u128) -> [u64; 2] {
    let bytes = wide.to_le_bytes();
    let (mut low, mut high) = ([0; 8], [0; 8]);
    low.copy_from_slice(&bytes[..8]);
    high.copy_from_slice(&bytes[8..]);
    [u64::from_le_bytes(low), u64::from_le_bytes(high)]
}
