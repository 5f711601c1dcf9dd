//! Scans of hash tags with evenly spaced keys.

use super::*;

/// Returns how many keys are admitted before the first refusal.
fn admitted_count(key: fn(u32) -> String, key_count: u32, len: usize) -> u32 {
    let mut meter = WorkMeter::new(WorkLimits { tag: ROUND_WORK_MAX, ..WorkLimits::default() });
    let is_refused = |&idx: &u32| {
        let fragment = idx * ((1 << FRAGMENT_BITS) / key_count);
        !meter.admit(Found { key: key(idx).as_bytes(), len, element_count: 0, fragment })
    };
    (0..key_count).find(is_refused).unwrap_or(key_count)
}

#[test]
fn tag_with_too_many_keys_is_refused_after_a_sample() {
    let tagged = |idx| format!("{{orders}}:{idx}");
    assert_eq!(admitted_count(tagged, 200_000, 100), 200_000);
    assert_eq!(admitted_count(tagged, 1_000_000, 100), 4095);
}

#[test]
fn tag_with_few_long_values_is_refused_at_the_limit() {
    assert_eq!(admitted_count(|idx| format!("{{pages}}:{idx}"), 1000, 1 << 20), 399);
}

#[test]
fn keys_with_different_tags_or_none_do_not_add_up() {
    assert_eq!(admitted_count(|idx| format!("{{{}}}:{idx}", idx % 3), 1000, 1 << 20), 1000);
    assert_eq!(admitted_count(|idx| format!("page:{idx}"), 1000, 1 << 20), 1000);
}
