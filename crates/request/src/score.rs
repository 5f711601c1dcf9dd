//! Parses and formats the scores of sorted sets as Valkey does.

use std::fmt::Write as _;

use arrayvec::ArrayString;

/// Integers up to this magnitude are printed in full.
const INTEGER_MAX: f64 = (1u64 << 62) as f64;
/// Other numbers get an exponent if they would need this many zeros or decimals.
const PLAIN_DIGITS_END: i32 = 7;

/// No two decimals of up to 15 digits parse to the same float.
const EXACT_DIGITS_END: f64 = 1e15;

/// Parses a score. Returns `None` for invalid text, NaN, and numbers that overflow or round to
/// zero.
pub fn parse(text: &[u8]) -> Option<f64> {
    let score = parse_bound(text)?;
    let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_lost =
        (score == 0.0 || score.is_infinite()) && mantissa.any(|it| matches!(it, b'1'..=b'9'));
    (!is_lost).then_some(score)
}

/// Parses the bound of a range, which may overflow or round to zero.
pub fn parse_bound(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan())
}

/// Formats a score with the fewest digits that parse back to it.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "each result is checked by converting it back")]
#[expect(clippy::float_cmp, reason = "the digits must parse to exactly the score")]
pub fn format(score: f64) -> ArrayString<32> {
    let (mut text, digits) = (ArrayString::new(), &mut itoa::Buffer::new());
    if score as i64 as f64 == score && score.abs() <= INTEGER_MAX {
        text.push_str(digits.format(score as i64));
        return text;
    }
    // Prices and timestamps have few decimals, which one multiplication finds.
    for (decimals, scale) in (1..).zip([1e1, 1e2, 1e3, 1e4, 1e5, 1e6]) {
        let scaled = (score.abs() * scale + 0.5) as i64;
        if (scaled as f64) < EXACT_DIGITS_END && scaled as f64 / scale == score.abs() {
            let digits = digits.format(scaled);
            let (whole, fraction) = digits.split_at(digits.len().saturating_sub(decimals));
            if score < 0.0 {
                text.push('-');
            }
            text.push_str(if whole.is_empty() { "0" } else { whole });
            text.push('.');
            (fraction.len()..decimals).for_each(|_| text.push('0'));
            text.push_str(fraction);
            return text;
        }
    }
    if (1e-3..1e4).contains(&score.abs()) {
        write!(text, "{score}").expect("a score has at most 25 characters");
        return text;
    }
    format_by_exponent(score)
}

/// Formats any score that is not printed as an integer.
fn format_by_exponent(score: f64) -> ArrayString<32> {
    let mut text = ArrayString::new();
    let mut scientific = ArrayString::new();
    write!(scientific, "{score:e}").expect("a float has at most 24 characters");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let digit_count: i32 = mantissa.bytes().map(|byte| i32::from(byte.is_ascii_digit())).sum();
    let zero_count = exponent + 1 - digit_count;
    let is_plain =
        (1 - PLAIN_DIGITS_END..=PLAIN_DIGITS_END).contains(&zero_count) || exponent.abs() < 4;
    let written =
        if is_plain { write!(text, "{score}") } else { write!(text, "{mantissa}e{exponent:+}") };
    written.expect("a score has at most 25 characters");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_decimals_are_formatted_like_all_other_fractions() {
        let mut prng = ringhold_types::prng::Prng::new(1);
        for _ in 0..200_000 {
            let digits = prng.next_u64().cast_signed() >> prng.below(64);
            let score: f64 = format!("{digits}e-{}", prng.below(12)).parse().unwrap();
            for score in [score, score.next_up()].into_iter().filter(|it| it.fract() != 0.0) {
                assert_eq!(format(score), format_by_exponent(score));
            }
        }
    }

    #[test]
    fn scores_read_back_as_in_valkey() {
        let texts = "0 -inf 1.5e-7 0.000001 1.23456e-4 0.00123456789 1234.5678901 1e+19 \
            1.2345678901234e+4 100000000000000000 1234567890123450000000 1.23456789012345e+22 \
            -1.7976931348623157e+308 5e-324";
        for text in texts.split(' ') {
            assert_eq!(&format(parse(text.as_bytes()).unwrap()), text);
        }
        for text in ["", " 1", "nan", "0x10", "1e400", "1e-400"] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }
}
