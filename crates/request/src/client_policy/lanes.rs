//! The source of a client's request ids.
//!
//! A lane is a name under which one request is in flight at a time. The reply to its next request
//! replaces the last one in a shard, so the cluster's completion records grow with the client's
//! concurrency and not with its request rate. A lane that has seen a failure is never used again,
//! because its record must stop the sends that are still on their way.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_types::slot::Slot;

use crate::client_request::ClientRequestId;

/// A lane is used for slots that are equal modulo this, which share few shards.
const POOLS: usize = 64;

/// The last ids of the idle lanes.
#[derive(Debug)]
pub struct Lanes([Mutex<Vec<ClientRequestId>>; POOLS]);

impl Default for Lanes {
    fn default() -> Self {
        Self([const { Mutex::new(Vec::new()) }; POOLS])
    }
}

impl Lanes {
    /// Returns a new id for a write to `slot`. A new lane gets a `random` name, if there is one.
    pub fn take(
        &self,
        slot: Slot,
        random: impl FnOnce() -> Option<u128>,
    ) -> Option<ClientRequestId> {
        let idle = self.pool(slot).pop();
        let last =
            idle.or_else(|| Some(ClientRequestId { name: random()?, number: 0, tenant: None }))?;
        Some(ClientRequestId { number: last.number + 1, ..last })
    }

    pub(super) fn pool(&self, slot: Slot) -> MutexGuard<'_, Vec<ClientRequestId>> {
        self.0[slot.index() % POOLS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}
