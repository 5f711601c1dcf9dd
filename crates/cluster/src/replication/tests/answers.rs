//! The replies that clients received, and the consistency checks on them.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Generation;
use ringhold_types::slot::Slot;

/// Replies grouped by slot, key and generation.
pub(super) type Answers = BTreeMap<(Slot, u64, Generation), Vec<Answer>>;

/// A completed read or increment, with its start and end times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) is_read: bool,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) value: u64,
}

/// Checks that after a reply from one generation, no later request gets a reply from an older one.
pub(super) fn check_generations(all: &Answers) {
    for ((slot, _, generation), answers) in all {
        let older = all.iter().filter(|((of, _, older), _)| of == slot && older < generation);
        let began = older.flat_map(|(_, answers)| answers).map(|answer| answer.began).max();
        let ended = answers.iter().map(|answer| answer.ended).min();
        assert!(began <= ended, "{slot:?} served an older generation after {generation:?}");
    }
}

/// Checks that all increments return distinct values, and that no reply is lower than one that
/// completed before its request began.
pub(super) fn check_order(of: &(Slot, u64, Generation), answers: &[Answer]) {
    let mut made = BTreeSet::new();
    for answer in answers.iter().filter(|answer| !answer.is_read) {
        assert!(
            made.insert(answer.value),
            "{of:?}: two increments returned the value of {answer:?}"
        );
    }
    let mut by_end: Vec<&Answer> = answers.iter().collect();
    by_end.sort_by_key(|answer| answer.ended);
    let mut by_begin: Vec<&Answer> = answers.iter().collect();
    by_begin.sort_by_key(|answer| answer.began);
    let (mut ended, mut least) = (by_end.into_iter().peekable(), 0);
    for answer in by_begin {
        while let Some(before) = ended.next_if(|before| before.ended < answer.began) {
            least = least.max(before.value);
        }
        assert!(answer.value >= least, "{of:?}: {answer:?} is older than {least}");
        assert!(answer.is_read || answer.value > least, "{of:?}: {answer:?} repeats {least}");
    }
}
