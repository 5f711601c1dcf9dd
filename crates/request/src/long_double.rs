//! The 80-bit floating-point numbers of `INCRBYFLOAT`.
//!
//! Redis adds in C's `long double` and prints 17 decimals. On x86 that has a 64-bit significand, so
//! 0.1 + 0.2 prints as 0.3 and every 64-bit integer is exact. The arithmetic is done in software,
//! which gives the same result on every platform.

use std::fmt::{self, Write as _};

use rustc_apfloat::ieee::X87DoubleExtended;
use rustc_apfloat::{Float as _, Round, Status};

/// Maximum length of a number's text in bytes, as in Redis.
pub const TEXT_LEN_MAX: usize = 5 * 1024 - 1;
/// Number of decimals that are printed.
const DECIMALS: usize = 17;
/// The stored exponent at which the significand's unit is 1.
const EXPONENT_OF_INTEGERS: u32 = 16_383 + 63;

/// A number that is not NaN.
#[derive(Clone, Copy, Debug)]
pub struct LongDouble(X87DoubleExtended);

impl LongDouble {
    pub const ZERO: Self = Self(X87DoubleExtended::ZERO);

    /// Parses a decimal or hexadecimal number as C's `strtold` does. Returns `None` for invalid
    /// text, NaN, and numbers that overflow or round to zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_LEN_MAX)?;
        let mut text = text.to_ascii_lowercase();
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
        if matches!(unsigned, "inf" | "infinity") {
            return Some(Self(X87DoubleExtended::INFINITY));
        }
        match unsigned.strip_prefix("0x") {
            Some(digits) if !is_number(digits, 16, 'p') => return None,
            Some(digits) if !digits.contains('p') => text.push_str("p0"),
            None if !is_number(unsigned, 10, 'e') => return None,
            Some(_) | None => {}
        }
        let parsed = X87DoubleExtended::from_str_r(&text, Round::NearestTiesToEven).ok()?;
        let is_lost = parsed.value.is_zero() && parsed.status != Status::OK;
        (parsed.value.is_finite() && !is_lost).then_some(Self(parsed.value))
    }

    /// Returns the sum, or `None` if it is not finite.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        let sum = (self.0 + other.0).value;
        sum.is_finite().then_some(Self(sum))
    }
}

/// Returns whether `text` consists of digits with an optional point, followed by an optional
/// decimal exponent after `marker`.
fn is_number(text: &str, radix: u32, marker: char) -> bool {
    let (significand, exponent) = text.split_once(marker).unwrap_or((text, "0"));
    let are_digits =
        |text: &str, radix| !text.is_empty() && text.chars().all(|it| it.is_digit(radix));
    are_digits(&significand.replacen('.', "", 1), radix)
        && are_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent), 10)
}

/// Formats a finite number without an exponent or trailing zeros, rounded to 17 decimals.
impl fmt::Display for LongDouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = self.0.to_bits();
        let significand = bits & u128::from(u64::MAX);
        let exponent = u32::try_from(bits >> 64 & 0x7FFF).unwrap_or(0);
        let digits = match exponent.checked_sub(EXPONENT_OF_INTEGERS) {
            Some(shift) => integer_text(significand, shift)?,
            None => fraction_text(significand, EXPONENT_OF_INTEGERS - exponent),
        };
        let sign = if self.0.is_negative() && digits != "0" { "-" } else { "" };
        write!(f, "{sign}{digits}")
    }
}

/// Returns the decimal digits of `significand` × 2^`shift`.
fn integer_text(significand: u128, mut shift: u32) -> Result<String, fmt::Error> {
    const BASE: u128 = 10_u128.pow(18);
    // The digits in base 10^18, least significant first.
    let mut limbs = vec![significand % BASE, significand / BASE];
    while shift > 0 {
        let (step, mut carry) = (shift.min(59), 0);
        for limb in &mut limbs {
            let product = (*limb << step) + carry;
            (*limb, carry) = (product % BASE, product / BASE);
        }
        limbs.extend((carry > 0).then_some(carry));
        shift -= step;
    }
    let mut text = String::new();
    limbs.iter().rev().try_for_each(|limb| write!(text, "{limb:018}"))?;
    Ok(text.trim_start_matches('0').to_owned())
}

/// Returns the decimal text of `significand` / 2^`shift`, where `shift` is not 0.
fn fraction_text(significand: u128, shift: u32) -> String {
    const SCALE: u128 = 100_000_000_000_000_000;
    if shift >= u128::BITS {
        return "0".to_owned();
    }
    let exact = significand * SCALE;
    let (floor, rest, half) = (exact >> shift, exact & ((1 << shift) - 1), 1 << (shift - 1));
    let rounded = floor + u128::from(rest > half || rest == half && floor % 2 == 1);
    let text = format!("{}.{:0DECIMALS$}", rounded / SCALE, rounded % SCALE);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::LongDouble;

    fn sum(one: &str, other: &str) -> Option<String> {
        let [one, other] = [one, other].map(|text| LongDouble::parse(text.as_bytes()).expect(text));
        one.checked_add(other).map(|sum| sum.to_string())
    }

    #[test]
    fn sums_match_redis() {
        for (one, other, expected) in [
            ("0.1", "0.2", "0.3"),
            ("10.5", "0.1", "10.6"),
            ("9007199254740993", "0", "9007199254740993"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("5.0e3", "2.0E+2", "5200"),
            ("1000", "1.8", "1001.79999999999999999"),
            ("-1e-30", "-0.0", "0"),
            ("1e-4940", "0e999999999999999999999", "0"),
            (".5", "-5.", "-4.5"),
            ("0x10", "-0X1.8p-1", "15.25"),
            ("0x.8", "+0x1p+3", "8.5"),
            ("0x1p100", "0", "1267650600228229401496703205376"),
        ] {
            assert_eq!(sum(one, other).as_deref(), Some(expected), "{one} + {other}");
        }
        let large = sum("1e400", "0").expect("the sum is finite");
        assert!(large.len() == 401 && large.starts_with("1000000000000000000028188068"), "{large}");
        assert_eq!([sum("1e4932", "1e4932"), sum("Infinity", "1")], [None, None]);
    }

    #[test]
    fn invalid_and_out_of_range_numbers_are_rejected() {
        let long = "1".repeat(super::TEXT_LEN_MAX + 1);
        let malformed =
            ["", " 1", "1 ", "nan", "x", ".", "1e", "--1", "1.2.3", "0x", "0xap", "0x-1"];
        let out_of_range =
            ["1e4933", "1e-4960", "1e99999999999999999999", "0x1p99999999999", &long];
        for text in malformed.into_iter().chain(out_of_range) {
            assert!(LongDouble::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
