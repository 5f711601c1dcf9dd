//! Parses durations and sizes. Flags, environment variables, files, URLs and JSON all use this
//! grammar.
//!
//! | Quantity | Examples | A bare number means |
//! |---|---|---|
//! | duration | `250ms`, `30s`, `1.5h`, `1h30m`, `2 days` | seconds |
//! | size | `512MiB`, `1.5GiB`, `64 mb`, `80%` | bytes |
//!
//! The parsers use integer arithmetic and do not allocate, because a worker parses `ttl=` for each
//! request.

#[cfg(test)]
mod tests;

use core::str::FromStr;
use core::time::Duration;

/// The names of each duration unit and its length in milliseconds, most common first.
const DURATION_UNITS: [(&[&str], u64); 6] = [
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["ms", "msec", "millisecond", "milliseconds"], 1),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// The names of each size unit and its length in bytes. `kb`, `mb` and `gb` are binary, as in
/// redis.conf and memcached.
const SIZE_UNITS: [(&[&str], u64); 5] = [
    (&["", "b", "byte", "bytes"], 1),
    (&["k", "kb", "ki", "kib"], 1 << 10),
    (&["m", "mb", "mi", "mib"], 1 << 20),
    (&["g", "gb", "gi", "gib"], 1 << 30),
    (&["t", "tb", "ti", "tib"], 1 << 40),
];

/// Number of digits after the decimal point that count. Further digits are dropped.
const FRACTION_DIGITS_MAX: usize = 18;
/// The parts per million in 100%.
const MILLION: u64 = 1_000_000;

/// The reason why a text is not a duration or a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QuantityError {
    /// The text is not a number followed by a duration unit.
    #[error("expected a number with a unit, such as 250ms, 30s or 1h30m, or a number of seconds")]
    NotADuration,
    /// The text is not a number followed by a size unit.
    #[error("expected a size such as 512MiB or 1.5GiB, or a number of bytes")]
    NotASize,
    /// The number is negative.
    #[error("the value must not be negative")]
    Negative,
    /// The number contains a comma, which could separate either decimals or thousands.
    #[error("a comma is ambiguous: write decimals as 1.5 and thousands as 1500")]
    Comma,
    /// The duration's unit is unknown.
    #[error("unknown unit: use ms, s, m, h, d or w")]
    DurationUnit,
    /// The size's unit is unknown.
    #[error("unknown unit: use B, KiB, MiB, GiB or TiB")]
    SizeUnit,
    /// A duration with several parts lacks a unit, or its units do not decrease.
    #[error("each part needs a unit, from the largest to the smallest, as in 1h30m")]
    Parts,
    /// The size is not a whole number of bytes and has no larger unit.
    #[error("a fraction needs a unit, as in 1.5GiB")]
    PartialByte,
    /// The percentage is above 100.
    #[error("a percentage must be at most 100%")]
    OverHundredPercent,
    /// The size is a percentage, but there is nothing that it could refer to.
    #[error("a percentage has no meaning here: give a size such as 512MiB")]
    Percentage,
    /// The value does not fit in 64 bits.
    #[error("the value is too large")]
    TooLarge,
}

/// A size in bytes, or a percentage of an amount that the setting defines. It parses from text such
/// as `1.5GiB` or `80%`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A number of bytes.
    Bytes(u64),
    /// A percentage, in parts per million.
    PerMillion(u32),
}

impl Size {
    /// Returns the size in bytes, where 100% is `whole` bytes.
    #[must_use]
    pub fn of(self, whole: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::PerMillion(parts) => {
                let bytes = u128::from(whole) * u128::from(parts) / u128::from(MILLION);
                u64::try_from(bytes).unwrap_or(u64::MAX)
            }
        }
    }

    /// Returns the size in bytes.
    ///
    /// # Errors
    ///
    /// [`QuantityError::Percentage`] for a percentage.
    pub const fn bytes(self) -> Result<u64, QuantityError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::PerMillion(_) => Err(QuantityError::Percentage),
        }
    }
}

impl FromStr for Size {
    type Err = QuantityError;

    /// Parses a size and rounds it up to whole bytes.
    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let (number, unit) = Decimal::split(text.trim(), QuantityError::NotASize)?;
        if unit == "%" {
            let parts = number.times(MILLION / 100).ok().filter(|parts| *parts <= MILLION);
            let parts = parts.and_then(|parts| u32::try_from(parts).ok());
            return parts.map(Self::PerMillion).ok_or(QuantityError::OverHundredPercent);
        }
        match find_unit(&SIZE_UNITS, unit).ok_or(QuantityError::SizeUnit)? {
            1 if number.fraction > 0 => Err(QuantityError::PartialByte),
            unit => number.times(unit).map(Self::Bytes),
        }
    }
}

/// Parses a duration and rounds it up to whole milliseconds.
///
/// # Errors
///
/// A [`QuantityError`] that names the mistake.
pub fn parse_duration(text: &str) -> Result<Duration, QuantityError> {
    let (mut rest, mut millis, mut larger_unit) = (text.trim(), 0u64, None);
    loop {
        let (number, after) = Decimal::split(rest, QuantityError::NotADuration)?;
        let (name, after) =
            after.split_at(after.bytes().take_while(u8::is_ascii_alphabetic).count());
        let unit = match name {
            "" if !after.is_empty() => return Err(QuantityError::NotADuration),
            "" if larger_unit.is_some() => return Err(QuantityError::Parts),
            "" => 1_000,
            // systemd and others read this as months.
            "M" => return Err(QuantityError::DurationUnit),
            _ => find_unit(&DURATION_UNITS, name).ok_or(QuantityError::DurationUnit)?,
        };
        if larger_unit.replace(unit).is_some_and(|larger| larger <= unit) {
            return Err(QuantityError::Parts);
        }
        millis = millis.checked_add(number.times(unit)?).ok_or(QuantityError::TooLarge)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(Duration::from_millis(millis));
        }
    }
}

fn find_unit(units: &[(&[&str], u64)], name: &str) -> Option<u64> {
    let has_name = |names: &[&str]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    units.iter().find(|(names, _)| has_name(names)).map(|(_, unit)| *unit)
}

/// The number `whole + fraction / scale`.
#[derive(Clone, Copy)]
struct Decimal {
    whole: u64,
    fraction: u64,
    scale: u64,
}

impl Decimal {
    /// Parses the number at the start of `text`, and returns it with the text after it and any
    /// spaces. Fails with `missing` if there is no number.
    fn split(text: &str, missing: QuantityError) -> Result<(Self, &str), QuantityError> {
        if text.starts_with('-') {
            return Err(QuantityError::Negative);
        }
        let (whole, rest) = split_digits(text.strip_prefix('+').unwrap_or(text));
        let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(missing);
        }
        if rest.starts_with(',') {
            return Err(QuantityError::Comma);
        }
        let value_of = |digits: &str| match digits {
            "" => Ok(0),
            _ => digits.parse().map_err(|_| QuantityError::TooLarge),
        };
        let fraction = fraction.get(..FRACTION_DIGITS_MAX).unwrap_or(fraction);
        let scale = fraction.bytes().fold(1, |scale, _| scale * 10);
        let number = Self { whole: value_of(whole)?, fraction: value_of(fraction)?, scale };
        Ok((number, rest.trim_start()))
    }

    /// Multiplies by `unit` and rounds up, so that a positive number never becomes zero.
    fn times(self, unit: u64) -> Result<u64, QuantityError> {
        let part = match self.fraction {
            0 => 0,
            fraction => (u128::from(fraction) * u128::from(unit)).div_ceil(self.scale.into()),
        };
        let product = u128::from(self.whole) * u128::from(unit) + part;
        u64::try_from(product).map_err(|_| QuantityError::TooLarge)
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}
