//! Converts Lua numbers as C does. Scripts store the resulting text, so it must match Valkey's.

/// 2^63, the first number above the range of `i64`.
const INTEGER_END: f64 = 9_223_372_036_854_775_808.0;

/// Rounds toward zero. Numbers out of range become the minimum, as on x86-64.
#[expect(clippy::cast_possible_truncation, reason = "truncation is the purpose")]
pub(super) fn truncate(number: f64) -> i64 {
    if number.abs() < INTEGER_END { number as i64 } else { i64::MIN }
}

/// Returns the integer that equals `number`, if there is one.
#[expect(clippy::float_cmp, reason = "the comparison must be exact")]
pub(super) fn exact(number: f64) -> Option<i64> {
    Some(truncate(number)).filter(|integer| *integer as f64 == number)
}

/// Rounds to single precision.
#[expect(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
pub(super) fn single(number: f64) -> f32 {
    number as f32
}

/// Converts a count or offset. Negative numbers become 0.
pub(super) fn unsigned(number: i64) -> usize {
    usize::try_from(number.max(0)).unwrap_or(usize::MAX)
}

pub(super) fn signed(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Formats like `%.{precision}g` in C. `precision` is 1 to 14.
pub(super) fn general(number: f64, precision: u32) -> String {
    if exact(number).is_some_and(|integer| integer.unsigned_abs() < 10_u64.pow(precision)) {
        return number.to_string();
    }
    let scientific = format!("{number:.*e}", precision as usize - 1);
    let Some((mantissa, exponent)) = split(&scientific) else { return scientific.to_lowercase() };
    if (-4..i64::from(precision)).contains(&exponent) {
        let decimals = unsigned(i64::from(precision) - 1 - exponent);
        return trim(&format!("{number:.decimals$}")).into();
    }
    format!("{}e{exponent:+03}", trim(mantissa))
}

/// Appends the shortest text that parses to `number`, in the notation that Valkey chooses.
pub(super) fn write_shortest(number: f64, out: &mut Vec<u8>) {
    if let Some(integer) = exact(number).filter(|integer| integer.unsigned_abs() <= 1 << 62) {
        return out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = split(&scientific) else {
        return out.extend(scientific.to_lowercase().bytes());
    };
    let last_exponent = exponent + 1 - signed(mantissa.bytes().filter(u8::is_ascii_digit).count());
    let is_plain = (-6..=7).contains(&last_exponent) || exponent.abs() < 4;
    out.extend(
        if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }.bytes(),
    );
}

/// Returns the mantissa and the exponent of a finite number.
fn split(scientific: &str) -> Option<(&str, i64)> {
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some((mantissa, exponent.parse().ok()?))
}

fn trim(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}
