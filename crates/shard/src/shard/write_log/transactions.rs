//! Logs the open transactions across slots at the end of a section.

use std::collections::BTreeSet;
use std::mem;

use ringhold_cluster::codec::Encode;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::RecordKind;
use crate::shard::ShardState;

/// How long the sections stay partial for the commit of a large copy. It may be waiting for a lost
/// coordinator, or for a write that the missing mark holds back.
const COPY_WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// The slots whose last record was not empty.
    slots: BTreeSet<Slot>,
    /// When the writer first found a large copy in an intent, and whether that is too long ago.
    copying_since: Option<Instant>,
    is_copy_overdue: bool,
}

impl ShardState {
    /// Notes for how long the commit of a large copy has been open. The writer calls it regularly.
    pub fn time_copies(&mut self, now: Instant) {
        let has_large_copies = self.has_large_copies();
        let transactions = &mut self.log.write_log.transactions;
        let since = transactions.copying_since.unwrap_or(now);
        transactions.copying_since = has_large_copies.then_some(since);
        transactions.is_copy_overdue = has_large_copies && now.since(since) >= COPY_WAIT_MAX;
    }

    /// Returns whether the section is partial, because its record would need the contents of a
    /// large copy. The commit makes a rewrite of them.
    pub(super) fn awaits_copy(&self) -> bool {
        self.log.intents.has_changed
            && !self.log.write_log.transactions.is_copy_overdue
            && self.has_large_copies()
    }

    fn has_large_copies(&self) -> bool {
        self.named_copies_len() > self.log.write_log.state.flush_len()
    }

    /// Logs the intents and decisions that are open. Most begin and end within one section.
    pub(super) fn write_transactions(&mut self) {
        let open = BTreeSet::from_iter(self.open_attempts().map(|(_, slot, _)| slot));
        let before = mem::replace(&mut self.log.write_log.transactions.slots, open.clone());
        for &slot in open.union(&before) {
            let transitions = Vec::from_iter(self.saved_transitions(slot));
            self.log.write_log.write(RecordKind::Transactions, slot, |writer, _| {
                Encode::encode(&transitions, writer.bytes_mut());
            });
        }
    }
}
