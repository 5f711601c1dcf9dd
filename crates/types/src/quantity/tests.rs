//! Tests of the grammar for durations and sizes.

use super::*;

#[test]
fn durations_parse_as_people_write_them() {
    for (text, millis) in [
        ("30", 30_000),
        ("0", 0),
        ("+30", 30_000),
        ("250ms", 250),
        (" 30 S\r", 30_000),
        ("1.5", 1_500),
        (".5s", 500),
        ("1h30m", 5_400_000),
        ("1h 30min 5s", 5_405_000),
        ("1.5h", 5_400_000),
        ("2 days", 172_800_000),
        ("1w", 604_800_000),
        ("0.0001s", 1),
        ("0.1000000000000000000000000001s", 100),
    ] {
        assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
    }
}

#[test]
fn invalid_durations_name_the_mistake() {
    for (text, error) in [
        ("", QuantityError::NotADuration),
        ("soon", QuantityError::NotADuration),
        (".", QuantityError::NotADuration),
        ("1:30", QuantityError::NotADuration),
        ("1 000", QuantityError::NotADuration),
        ("5µs", QuantityError::NotADuration),
        ("-1s", QuantityError::Negative),
        ("1,5s", QuantityError::Comma),
        ("5y", QuantityError::DurationUnit),
        ("1M", QuantityError::DurationUnit),
        ("1e3", QuantityError::DurationUnit),
        ("1h30", QuantityError::Parts),
        ("30m1h", QuantityError::Parts),
        ("1s1s", QuantityError::Parts),
        ("99999999999999999999s", QuantityError::TooLarge),
        ("18446744073709551615d", QuantityError::TooLarge),
        ("1s18446744073709551615ms", QuantityError::TooLarge),
    ] {
        assert_eq!(parse_duration(text), Err(error), "{text}");
    }
}

#[test]
fn sizes_parse_as_people_write_them() {
    for (text, bytes) in [
        ("1048576", 1 << 20),
        ("64mb", 64 << 20),
        (" 64 MiB\r", 64 << 20),
        ("1.5GiB", 3 << 29),
        ("0.1k", 103),
        ("2Ti", 2 << 40),
        ("100.0", 100),
        ("80%", 800),
        ("12.5 %", 125),
        ("100%", 1000),
    ] {
        assert_eq!(text.parse().map(|size: Size| size.of(1000)), Ok(bytes), "{text}");
    }
}

#[test]
fn invalid_sizes_name_the_mistake() {
    for (text, error) in [
        ("", QuantityError::NotASize),
        ("GiB", QuantityError::NotASize),
        ("-1", QuantityError::Negative),
        ("1,024MiB", QuantityError::Comma),
        ("1Gbit", QuantityError::SizeUnit),
        ("1.5", QuantityError::PartialByte),
        ("100.1%", QuantityError::OverHundredPercent),
        ("80%", QuantityError::Percentage),
        ("16777216TiB", QuantityError::TooLarge),
    ] {
        assert_eq!(text.parse().and_then(Size::bytes), Err(error), "{text}");
    }
}
