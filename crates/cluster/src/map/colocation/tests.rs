//! Compares the operations on rules with their definitions, over all short tags.

use ringhold_types::prng::Prng;

use super::*;
use crate::codec::{Decode, Encode};

fn tags(len_max: usize) -> Vec<Vec<u8>> {
    let shorter = len_max.checked_sub(1).map(tags).unwrap_or_default();
    let longer = shorter.iter().flat_map(|it| b"-12a".map(|byte| [&it[..], &[byte]].concat()));
    longer.chain([Vec::new()]).collect()
}

fn any_rules(prng: &mut Prng) -> Vec<Rule> {
    let (prefixes, mut below) =
        (tags(3), |bound: usize| usize::try_from(prng.below(bound as u64)).unwrap());
    let count = below(30);
    let rule = |_| Rule {
        prefix: prefixes[below(prefixes.len())][..].into(),
        rest: [Rest::Anything, Rest::Digit, Rest::Nothing][below(3)],
    };
    (0..count).map(rule).collect()
}

#[test]
fn set_matches_what_its_rules_match() {
    let (prng, tags) = (&mut Prng::new(1), tags(4));
    for _ in 0..500 {
        let (rules, other) = (any_rules(prng), RuleSet::from_iter(any_rules(prng)));
        let set = RuleSet::from_iter(rules.clone());
        let both = set.intersection(&other);
        assert_eq!(RuleSet::from_bytes(&set.to_bytes()).unwrap(), set);
        for tag in &tags {
            assert_eq!(set.matches(tag), rules.iter().any(|it| it.matches(tag)), "{tag:?} {set:?}");
            assert_eq!(both.matches(tag), set.matches(tag) && other.matches(tag));
        }
    }
}

#[test]
fn steps_have_one_direction_and_reach_rules_that_change_on_the_way() {
    let (prng, tags, mut record) = (&mut Prng::new(2), tags(4), Colocation::default());
    let is_home =
        |record: &Colocation, key: &[u8]| record.rule_of(key, Slot::of_key(key)).is_some();
    for idx in 0..1000 {
        if idx < 200 && (prng.chance(1, 4) || record.next_step().is_none()) {
            record.preferences.pinned = any_rules(prng).into_iter().collect();
        }
        let Some(mut step) = record.next_step() else { continue };
        step.range.end = step
            .range
            .end
            .min(step.range.start + 1 + u16::try_from(prng.below(SLOTS.into())).unwrap());
        let before = record.clone();
        record.take_step(&step);
        for key in &tags {
            assert_eq!(is_home(&before, key) != is_home(&record, key), step.affects(key));
            assert!(!step.affects(key) || is_home(&record, key) == step.is_inbound());
        }
    }
    assert!(tags.iter().all(|it| is_home(&record, it) == record.wanted().matches(it)));
    assert!(record.segments.len() <= 1);
}

#[test]
fn rule_with_a_large_key_lets_the_others_enter() {
    let mut record = Colocation {
        obstacle: Some(Obstacle::LargeKey { rule: Rule::only(b"a1") }),
        ..Colocation::default()
    };
    record.preferences.pinned = [b"a", b"b"].iter().map(|it| Rule::starting_with(*it)).collect();
    let step = record.next_step().unwrap();
    assert!(step.affects(b"b1") && !step.affects(b"a1"));
}
