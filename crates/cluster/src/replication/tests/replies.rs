//! The replies that clients received, and the consistency checks on them.

use std::collections::{BTreeMap, BTreeSet};

use ringhold_types::id::Generation;
use ringhold_types::slot::Slot;

/// Replies grouped by slot, key and generation.
pub(super) type Replies = BTreeMap<(Slot, u64, Generation), Vec<Reply>>;

/// A completed read or increment, with its start and end times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reply {
    pub(super) is_read: bool,
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) value: u64,
}

/// Checks that after a reply from one generation, no later request gets a reply from an older one.
pub(super) fn check_generations(all: &Replies) {
    for ((slot, _, generation), replies) in all {
        let older = all.iter().filter(|((of, _, older), _)| of == slot && older < generation);
        let began = older.flat_map(|(_, replies)| replies).map(|reply| reply.began).max();
        let ended = replies.iter().map(|reply| reply.ended).min();
        assert!(began <= ended, "{slot:?} served an older generation after {generation:?}");
    }
}

/// Checks that all increments return distinct values, and that no reply is lower than one that
/// completed before its request began.
pub(super) fn check_order(of: &(Slot, u64, Generation), replies: &[Reply]) {
    let mut seen = BTreeSet::new();
    for reply in replies.iter().filter(|reply| !reply.is_read) {
        assert!(seen.insert(reply.value), "{of:?}: two increments returned the value of {reply:?}");
    }
    let mut by_end: Vec<&Reply> = replies.iter().collect();
    by_end.sort_by_key(|reply| reply.ended);
    let mut by_begin: Vec<&Reply> = replies.iter().collect();
    by_begin.sort_by_key(|reply| reply.began);
    let (mut ended, mut least) = (by_end.into_iter().peekable(), 0);
    for reply in by_begin {
        while let Some(before) = ended.next_if(|before| before.ended < reply.began) {
            least = least.max(before.value);
        }
        assert!(reply.value >= least, "{of:?}: {reply:?} is older than {least}");
        assert!(reply.is_read || reply.value > least, "{of:?}: {reply:?} repeats {least}");
    }
}
