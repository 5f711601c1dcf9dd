//! Formats the fields of JSON responses for a terminal. A missing number is shown as a dash.

use std::time::Duration;

use ringhold_types::size::ByteSize;
use serde_json::Value;

/// The text for a missing value.
pub(crate) const MISSING: &str = "-";

/// Escapes the characters that a terminal would interpret or hide.
pub(crate) fn escaped(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        let is_bidi = matches!(character, '\u{200e}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if character.is_control() || is_bidi {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

/// Returns `text`, [escaped], or `fallback` if it is empty.
pub(crate) fn text_or(text: &str, fallback: &str) -> String {
    escaped(if text.is_empty() { fallback } else { text })
}

/// Formats a count or a rate in at most five characters, such as `1234` or `12.3k`.
pub(crate) fn count(value: Option<f64>) -> String {
    match value {
        Some(number) if number > 0.0 && number < 1.0 => format!("{:.1}", number.max(0.1)),
        Some(number) if number < 9999.5 => format!("{number:.0}"),
        Some(number) => scaled(number / 1e3, &["k", "M", "G", "T"]),
        None => MISSING.into(),
    }
}

/// Formats a number of microseconds.
pub(crate) fn micros(value: Option<f64>) -> String {
    match value {
        Some(number) if number < 999.5 => format!("{number:.0} µs"),
        Some(number) => scaled(number / 1e3, &[" ms", " s"]),
        None => MISSING.into(),
    }
}

/// Formats a duration in whole milliseconds as the flags accept it, such as `1h30m`.
pub(crate) fn duration(duration: Duration) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];
    let (mut text, mut rest_ms) = (String::new(), duration.as_millis());
    for (unit, unit_ms) in units {
        if rest_ms >= unit_ms {
            text.extend([&(rest_ms / unit_ms).to_string(), unit]);
            rest_ms %= unit_ms;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats a ratio from 0 to 1.
pub(crate) fn percent(value: Option<f64>) -> String {
    value.map_or_else(|| MISSING.into(), |ratio| format!("{:.1}%", ratio * 100.0))
}

/// Formats a number of bytes.
pub(crate) fn bytes(value: Option<u64>) -> String {
    value.map_or_else(|| MISSING.into(), |count| ByteSize(count).to_string())
}

/// Adds the fields of the object `more` to the object `json`.
pub(crate) fn extended(json: &Value, more: &Value) -> Value {
    let objects = [json, more].into_iter().filter_map(Value::as_object);
    objects.flat_map(Clone::clone).collect()
}

/// Aligns rows in columns, under the headings in `head`.
pub(crate) fn table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = std::iter::once(head.map(str::to_owned)).chain(rows).collect();
    let width_of = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [_; N] = std::array::from_fn(|column| width_of(column).unwrap_or(0) + 2);
    let line = |row: &[String; N]| {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', width - cell.chars().count()));
        }
        format!("{}\n", line.trim_end())
    };
    rows.iter().map(line).collect()
}

/// Returns a line that names the nodes missing from a cluster-wide response, if there are any.
pub(crate) fn no_report_from(names: &[String]) -> String {
    match names {
        [] => String::new(),
        _ => format!("no report from {}\n", escaped(&names.join(", "))),
    }
}

/// Formats `number` in the first of `units`, each 1000 times the last, in which it is below 1000.
fn scaled(number: f64, units: &[&str]) -> String {
    match units {
        [_, larger @ ..] if number >= 999.5 && !larger.is_empty() => scaled(number / 1e3, larger),
        _ => format!("{number:.*}{}", usize::from(number < 99.95), units[0]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_change_units_before_they_outgrow_their_columns() {
        let counts = [0.0, 0.02, 9999.4, 9999.6, 99_960.0, 999_600.0].map(|it| count(Some(it)));
        assert_eq!(counts, ["0", "0.1", "9999", "10.0k", "100k", "1.0M"]);
        assert_eq!([7.0, 1e3, 2.5e6].map(|it| micros(Some(it))), ["7 µs", "1.0 ms", "2.5 s"]);
    }

    #[test]
    fn durations_are_exact_and_can_be_parsed_again() {
        for text in ["0s", "250ms", "1s500ms", "5m", "1h30m", "3650d", "1d1s"] {
            assert_eq!(duration(ringhold_types::quantity::parse_duration(text).unwrap()), text);
        }
    }

    #[test]
    fn control_characters_are_escaped_and_other_text_is_not() {
        assert_eq!(escaped("a\n\x1b[2J\u{9b}\u{202e} ü'"), r"a\n\u{1b}[2J\u{9b}\u{202e} ü'");
    }
}
