//! Finds single expired entries, for clients that want to hear of them promptly.
//!
//! The sweep reclaims a segment only once a third of it has expired, so one entry can stay
//! indefinitely. This search reads a segment when its earliest deadline has passed, and so never
//! visits the entries without a TTL.

use alloc::boxed::Box;
use alloc::vec::Vec;

use ringhold_types::id::NamespaceId;
use ringhold_types::time::UnixTime;

use super::Shard;
use crate::entry::Log;
use crate::hash::KeyHash;
use crate::namespace::{NamespaceStore, ShardContext};

/// Maximum number of keys that one search returns.
const KEYS_MAX: usize = 256;
/// Number of items after which a search begins no further segment.
const ITEMS_MAX: usize = 2048;

/// The key of an entry whose deadline has passed.
#[derive(Debug)]
pub struct ExpiredKey {
    pub ns: NamespaceId,
    pub key: Box<[u8]>,
    pub key_hash: KeyHash,
}

#[derive(Default)]
struct Search {
    keys: Vec<ExpiredKey>,
    item_count: usize,
}

impl Shard {
    /// Returns some keys that have expired at `now`, and that `log` allows to be removed. A key is
    /// returned again until it has been removed. Call it once per tick.
    pub fn expired_keys(&mut self, now: UnixTime, log: &impl Log) -> Vec<ExpiredKey> {
        let (mut search, count) = (Search::default(), self.stores.len());
        for step in 0..count {
            let store = &mut self.stores[(self.first_store + step) % count];
            let seg_count = if store.expiring.count > 0 { store.segs.len() } else { 0 };
            for _ in 0..seg_count {
                if search.item_count >= ITEMS_MAX || search.keys.len() >= KEYS_MAX {
                    return search.keys;
                }
                let idx = (store.expired_cursor + 1) % seg_count;
                store.expired_cursor = idx;
                if store.segs[idx].min_deadline <= now.0 && store.may_have_primaries(idx) {
                    store.segs[idx].min_deadline =
                        store.collect_expired(&self.normal, idx, now, log, &mut search);
                }
            }
        }
        search.keys
    }
}

impl NamespaceStore {
    /// Appends the expired keys of segment `idx`, and returns its new earliest deadline.
    fn collect_expired(
        &self,
        context: &ShardContext,
        idx: usize,
        now: UnixTime,
        log: &dyn Log,
        Search { keys, item_count }: &mut Search,
    ) -> u64 {
        let (before, mut earliest) = (self.segs[idx].min_deadline, u64::MAX);
        for (location, item) in self.items(idx) {
            *item_count += 1;
            // An item with an earlier deadline is known to be dead.
            let Some(hard) = item.hard().filter(|it| it.0 >= before) else { continue };
            if hard <= now && keys.len() < KEYS_MAX {
                let Some((key_hash, table_entry)) = self.live_entry(context, location) else {
                    continue;
                };
                let (ns, key) = (self.ns, self.entry(table_entry).key());
                if log.may_remove(key_hash.slot) && !log.is_held(ns, key_hash.slot, key) {
                    keys.push(ExpiredKey { ns, key: key.into(), key_hash });
                }
            }
            earliest = earliest.min(hard.0);
        }
        earliest
    }
}
