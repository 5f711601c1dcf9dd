//! Shares the memory for the completion records of clients among the users.
//!
//! One user may fill all of it. A record cannot be dropped early, so each other user may then still
//! add an equal share, up to a hard limit.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

/// The users share the node's memory divided by this.
const SHARED_DIVISOR: u64 = 16;
/// No record is added while all of them take more than the node's memory divided by this.
const TOTAL_DIVISOR: u64 = 4;

/// The hash of a user's name, if the record has a tenant.
pub(super) type User = Option<u64>;

/// The bytes of the records in all shards of a node.
#[derive(Debug, Default)]
pub(in crate::shard) struct Usage {
    len: AtomicU64,
    by_user: Mutex<BTreeMap<User, u64>>,
}

impl Usage {
    pub(in crate::shard) fn len(&self) -> u64 {
        self.len.load(Relaxed)
    }

    /// Adds a shard's changes, in bytes.
    pub(super) fn add(&self, changes: BTreeMap<User, i64>) {
        let mut by_user = self.by_user.lock().unwrap_or_else(PoisonError::into_inner);
        for (user, change) in changes {
            self.len.fetch_add(change.cast_unsigned(), Relaxed);
            let len = by_user.remove(&user).unwrap_or(0).saturating_add_signed(change);
            by_user.extend((len > 0).then_some((user, len)));
        }
    }

    /// Returns whether `user` may add a record on a node with `memory_len` bytes.
    pub(super) fn admits(&self, user: User, memory_len: u64) -> bool {
        let shared_len = memory_len / SHARED_DIVISOR;
        if self.len() <= shared_len {
            return true;
        }
        let by_user = self.by_user.lock().unwrap_or_else(PoisonError::into_inner);
        self.len() <= memory_len / TOTAL_DIVISOR
            && by_user.get(&user).is_none_or(|len| *len < shared_len / by_user.len() as u64)
    }
}
