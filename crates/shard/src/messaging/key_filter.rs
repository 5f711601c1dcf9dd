//! A counting filter over the keys that have waiters or tracking clients. It lets a write to any
//! other key skip the broker's lock.
//!
//! A key is added while its shard is locked, and a write checks the filter under the same lock, so
//! relaxed atomics suffice.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::KeyId;

const BUCKETS: u16 = 1 << 14;

#[derive(Clone, Debug)]
pub(super) struct KeyFilter(Arc<[AtomicU32]>);

impl Default for KeyFilter {
    fn default() -> Self {
        Self((0..BUCKETS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl KeyFilter {
    fn bucket(&self, key: KeyId) -> &AtomicU32 {
        let [low, high, ..] = key.hash.to_le_bytes();
        &self.0[usize::from(u16::from_le_bytes([low, high]) % BUCKETS)]
    }

    pub(super) fn add(&self, key: KeyId) {
        self.bucket(key).fetch_add(1, Relaxed);
    }

    pub(super) fn remove(&self, key: KeyId) {
        self.bucket(key).fetch_sub(1, Relaxed);
    }

    pub(super) fn may_contain(&self, key: KeyId) -> bool {
        self.bucket(key).load(Relaxed) > 0
    }
}
