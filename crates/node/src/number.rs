//! Redis-compatible parsing and formatting of numbers.

/// Parses a signed 64-bit integer exactly as Redis's `string2ll` does, rejecting `+`, spaces,
/// leading zeros and `-0`.
#[must_use]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] => return (!is_negative).then_some(0),
        [b'0', ..] => return None,
        _ => {}
    }
    digits.iter().try_fold(0i64, |number, byte| {
        let digit = i64::from(byte.wrapping_sub(b'0'));
        if digit > 9 {
            return None;
        }
        let shifted = number.checked_mul(10)?;
        if is_negative { shifted.checked_sub(digit) } else { shifted.checked_add(digit) }
    })
}

/// Parses an unsigned decimal integer.
#[must_use]
pub(crate) fn parse_u64(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 20 {
        return None;
    }
    text.iter().try_fold(0u64, |number, byte| {
        let digit = byte.wrapping_sub(b'0');
        (digit <= 9).then_some(())?;
        number.checked_mul(10)?.checked_add(u64::from(digit))
    })
}

/// Parses a decimal or hexadecimal floating-point number as C does. Returns `None` for invalid
/// input and for NaN.
#[must_use]
pub(crate) fn parse_f64(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    if text.is_empty()
        || text.starts_with(char::is_whitespace)
        || text.ends_with(char::is_whitespace)
    {
        return None;
    }
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if let Some(digits) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        return parse_hexadecimal(digits).map(|number| if is_negative { -number } else { number });
    }
    text.parse::<f64>().ok().filter(|number| !number.is_nan())
}

/// Parses a hexadecimal floating-point number without its `0x` prefix. For example, `1.8p3` is 12.
fn parse_hexadecimal(text: &str) -> Option<f64> {
    let (digits, exponent) = match text.split_once(['p', 'P']) {
        Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut exponent = i64::from(exponent);
    let mut mantissa = 0_u64;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if mantissa >> 60 == 0 {
            mantissa = mantissa << 4 | digit;
        } else {
            // This digit is beyond the mantissa's precision and only affects rounding.
            mantissa |= u64::from(digit > 0);
            exponent += 4;
        }
    }
    exponent -= 4 * i64::try_from(fraction.len()).ok()?;
    #[expect(clippy::cast_precision_loss, reason = "rounding to the nearest float is intended")]
    let number = mantissa as f64;
    // Scale in two steps, because the power of two may be out of range even if the product is not.
    let exponent = i32::try_from(exponent.clamp(-2000, 2000)).ok()?;
    let half = exponent / 2;
    Some(number * 2_f64.powi(half) * 2_f64.powi(exponent - half))
}

/// Formats a number as `INCRBYFLOAT` stores it: decimal, without an exponent or trailing zeros, and
/// with at most 17 fractional digits.
#[must_use]
pub(crate) fn format_f64(number: f64) -> String {
    let mut text = format!("{number:.17}");
    if text.contains('.') {
        text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    }
    let shortest = format!("{number}");
    let text = if shortest.len() < text.len() { shortest } else { text };
    if text == "-0" { "0".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_parsing_matches_redis() {
        for (text, number) in [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1 ", None),
            ("1.0", None),
        ] {
            assert_eq!(parse_i64(text.as_bytes()), number, "{text}");
        }
        assert_eq!(parse_u64(b"18446744073709551615"), Some(u64::MAX));
        assert_eq!(parse_u64(b"18446744073709551616"), None);
    }

    #[test]
    fn floats_are_formatted_without_exponent_or_trailing_zeros() {
        for (number, text) in
            [(10.6, "10.6"), (5000.0, "5000"), (0.1 + 0.2, "0.30000000000000004"), (-0.0, "0")]
        {
            assert_eq!(format_f64(number), text);
        }
    }

    #[test]
    fn hexadecimal_float_parsing_matches_c() {
        for (text, number) in [
            ("0x10", Some(16.0)),
            ("-0X1.8p-1", Some(-0.75)),
            ("+0x1p+3", Some(8.0)),
            ("0x.8", Some(0.5)),
            ("0x1.", Some(1.0)),
            ("0x0p5000", Some(0.0)),
            ("0x1.fffffffffffffp1023", Some(f64::MAX)),
            ("0x0.0000000000001p-1022", Some(f64::from_bits(1))),
            ("0x1p1024", Some(f64::INFINITY)),
            // Exactly halfway between two floats, then slightly above.
            ("0x10000000000000800000", Some(f64::from_bits(0x44B0_0000_0000_0000))),
            ("0x10000000000000800001", Some(f64::from_bits(0x44B0_0000_0000_0001))),
            ("0x", None),
            ("0x.", None),
            ("0xap", None),
            ("0x1p1.0", None),
            ("0x1 ", None),
            ("0x-1", None),
            ("-+0x1", None),
            ("0xg", None),
        ] {
            assert_eq!(parse_f64(text.as_bytes()), number, "{text}");
        }
    }

    #[test]
    fn floats_with_spaces_or_nan_are_rejected() {
        assert_eq!(parse_f64(b"3.0e3"), Some(3000.0));
        for text in ["", " 1", "1 ", "nan", "x"] {
            assert_eq!(parse_f64(text.as_bytes()), None, "{text}");
        }
    }
}
