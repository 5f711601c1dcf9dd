//! The [cuts](crate::snapshot::cut) that readers are fetching from this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ringhold_cluster::encoded_struct;
use ringhold_store::shard::capture::Account;
use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, Instant};

/// Maximum number of cuts that can be read at once.
const CUTS_MAX: usize = 32;
/// A reader that has fetched no round for this long no longer delays the moves of keys.
const READER_IDLE_TIME: Duration = Duration::from_secs(5);

/// A key whose value continues in a later round.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpenKey {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: Arc<[u8]>,
}
encoded_struct!(OpenKey { namespace, key });

/// How far this node's share of one cut has been read.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The number of rounds so far, and the reply to the last, which may be requested again.
    pub(crate) round_count: u64,
    pub(crate) reply: Vec<u8>,
    /// The shard at which each stage continues, so that few values are open at a time.
    pub(crate) shard_idxs: [usize; 3],
    pub(crate) open: BTreeSet<OpenKey>,
}

/// This node's share of one cut.
#[derive(Debug)]
pub(crate) struct Share {
    /// The id of the shards' captures. It differs each time that the moment is fixed.
    pub(crate) number: u64,
    /// It ends with the last capture.
    pub(crate) account: Weak<Account>,
    pub(crate) progress: Mutex<Progress>,
}

/// The shares by the ids of their cuts.
#[derive(Debug, Default)]
pub struct Cuts(Mutex<BTreeMap<u128, Arc<Share>>>);

impl Cuts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u128, Arc<Share>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the share of cut `id`. Returns false if too many others are being read.
    pub(crate) fn insert(&self, id: u128, number: u64, account: &Arc<Account>) -> bool {
        let mut all = self.lock();
        all.remove(&id).and_then(|it| it.account.upgrade()).inspect(|it| it.close());
        all.retain(|_, it| it.account.strong_count() > 0);
        let share = Share { number, account: Arc::downgrade(account), progress: Mutex::default() };
        all.len() < CUTS_MAX && all.insert(id, share.into()).is_none()
    }

    /// Returns whether a reader is at work. The share of one that has gone stays for a minute.
    pub(crate) fn has_reader(&self, now: Instant) -> bool {
        let is_read = |it: Arc<Account>| now.since(it.read_at()) < READER_IDLE_TIME;
        self.lock().values().filter_map(|it| it.account.upgrade()).any(is_read)
    }

    pub(crate) fn get(&self, id: u128) -> Option<Arc<Share>> {
        self.lock().get(&id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use ringhold_types::time::Now;

    use super::*;

    #[test]
    fn reader_counts_until_its_round_is_overdue() {
        let (node, end) =
            (crate::tests::new_node(Now::default()), Instant(0).after(READER_IDLE_TIME));
        let account = Account::new(&node.budget);
        assert!(node.cuts.insert(1, 1, &account));
        assert_eq!([Instant(0), end].map(|it| node.cuts.has_reader(it)), [true, false]);
        account.note_read(end);
        assert!(node.cuts.has_reader(end));
    }
}
