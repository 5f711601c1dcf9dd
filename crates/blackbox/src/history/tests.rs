//! Compares the zone-based check with a brute-force search over all orders.

use super::{ABSENT, Kind, Operation, Register};
use std::time::Duration;

fn operation(kind: Kind, value: u64, start: u64, end: Option<u64>) -> Operation {
    let time = Duration::from_micros;
    Operation { kind, value, start: time(start), end: end.map(time) }
}

/// Returns whether some order of the operations in `left` is valid for a register that holds
/// `value`.
fn has_order(value: u64, left: &[Operation]) -> bool {
    if left.iter().all(|it| it.end.is_none()) {
        return true; // In-doubt writes may never take effect.
    }
    (0..left.len()).any(|idx| {
        let next = left[idx];
        let rest = [&left[..idx], &left[idx + 1..]].concat();
        rest.iter().all(|other| next.start <= other.end())
            && (next.kind == Kind::Write || next.value == value)
            && has_order(next.value, &rest)
    })
}

/// A xorshift random number generator (Marsaglia, "Xorshift RNGs", 2003).
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}

#[test]
fn check_agrees_with_brute_force_search() {
    let (mut numbers, mut verdicts) = (Xorshift(88_172_645_463_325_252), [0, 0]);
    for _ in 0..40_000 {
        let count = 2 + numbers.below(5);
        let mut operations: Vec<Operation> = Vec::new();
        for value in 1..=count {
            let start = 1 + numbers.below(12);
            let end = start + 1 + numbers.below(6);
            let writes = operations.iter().filter(|it| it.kind == Kind::Write).count();
            if numbers.below(2) == 0 {
                let end = (numbers.below(4) > 0).then_some(end);
                operations.push(operation(Kind::Write, value, start, end));
            } else {
                let seen = numbers.below(u64::try_from(writes).unwrap() + 1);
                let mut written = operations.iter().filter(|it| it.kind == Kind::Write);
                let seen =
                    written.nth(usize::try_from(seen).unwrap()).map_or(ABSENT, |it| it.value);
                operations.push(operation(Kind::Read, seen, start, Some(end)));
            }
        }
        let mut register = Register::default();
        register.extend(operations.clone());
        let is_right = has_order(ABSENT, &operations);
        verdicts[usize::from(is_right)] += 1;
        assert_eq!(register.check().is_ok(), is_right, "{operations:#?}");
    }
    assert!(verdicts.iter().all(|count| *count > 4000), "both verdicts are covered: {verdicts:?}");
}

#[test]
fn pruning_keeps_only_the_last_value_and_in_doubt_writes() {
    let mut register = Register::default();
    register.extend([
        operation(Kind::Write, 1, 1, Some(2)),
        operation(Kind::Write, 2, 3, None),
        operation(Kind::Write, 3, 4, Some(5)),
        operation(Kind::Read, 3, 6, Some(7)),
    ]);
    assert_eq!(register.check(), Ok(()));
    register.prune(3);
    for (seen, is_right) in [(3, true), (2, true), (1, false), (ABSENT, false)] {
        let mut later = register.clone();
        later.extend([operation(Kind::Read, seen, 8, Some(9))]);
        assert_eq!(later.check().is_ok(), is_right, "{seen}");
    }
    register.extend([operation(Kind::Read, 2, 8, Some(9)), operation(Kind::Read, 3, 10, Some(11))]);
    assert!(register.check().is_err(), "an overwritten value must not reappear");
}
