//! The hash function and the estimator. Both must equal those of Redis for sketches to be portable.

use super::format::{INDEX_BITS, REGISTER_COUNT, REGISTER_MAX, Register};

const SEED: u64 = 0xADC8_3B19;
/// The number of hash bits that determine a register's value.
const VALUE_BITS: usize = (u64::BITS - INDEX_BITS) as usize;

/// The number of registers with each value. The entry for 0 is ignored.
pub(super) type Histogram = [u32; REGISTER_MAX as usize + 1];

/// Returns the register that records `element`.
pub(super) fn register_of(element: &[u8]) -> Register {
    let hash = murmur(element);
    let zero_count = (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros();
    Register {
        idx: usize::try_from(hash % REGISTER_COUNT as u64).expect("an index has 14 bits"),
        value: u8::try_from(zero_count + 1).expect("a hash has 64 bits"),
    }
}

/// Computes Austin Appleby's `MurmurHash64A`.
fn murmur(bytes: &[u8]) -> u64 {
    let multiply = |it: u64| it.wrapping_mul(0xC6A4_A793_5BD1_E995);
    let fold = |it: u64| it ^ it >> 47;
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().map(|word| multiply(fold(multiply(u64::from_le_bytes(*word)))));
    let last = rest.iter().rev().map(|&byte| u64::from(byte)).reduce(|word, byte| word << 8 | byte);
    let start = SEED ^ multiply(bytes.len() as u64);
    fold(multiply(fold(words.chain(last).fold(start, |hash, word| multiply(hash ^ word)))))
}

/// Estimates the number of distinct elements with Otmar Ertl's improved raw estimator.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it may saturate")]
pub(super) fn estimate(histogram: &Histogram) -> u64 {
    let all = REGISTER_COUNT as f64;
    let share_without = |count: u32| (all - f64::from(count)) / all;
    let saturated = all * tau(share_without(histogram[VALUE_BITS + 1]));
    let ordinary = histogram[1..=VALUE_BITS].iter();
    let sum = ordinary.rfold(saturated, |sum, &count| (sum + f64::from(count)) / 2.0);
    let empty = all * sigma(share_without(histogram[1..].iter().sum()));
    (std::f64::consts::LOG2_E / 2.0 * all * all / (sum + empty)).round() as u64
}

/// Returns x + Σ x^(2^k) · 2^(k−1) for k ≥ 1, the correction for empty registers.
fn sigma(x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let terms =
        std::iter::successors(Some((x * x, 1.0)), |(it, weight)| Some((it * it, weight * 2.0)));
    converge(x, terms.map(|(power, weight)| power * weight))
}

/// Returns (1 − x − Σ (1 − x^(2^−k))² · 2^−k) / 3 for k ≥ 1, the correction for full registers.
fn tau(x: f64) -> f64 {
    let terms = std::iter::successors(Some((x.sqrt(), 0.5)), |(it, weight)| {
        Some((it.sqrt(), weight / 2.0))
    });
    converge(1.0 - x, terms.map(|(root, weight)| (root - 1.0) * (1.0 - root) * weight)) / 3.0
}

/// Adds terms until one makes no difference.
fn converge(mut sum: f64, terms: impl Iterator<Item = f64>) -> f64 {
    for term in terms {
        if (sum + term).to_bits() == sum.to_bits() {
            break;
        }
        sum += term;
    }
    sum
}
