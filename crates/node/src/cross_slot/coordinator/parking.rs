//! A program that waits, without locks, for its keys to move to the home.

use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::Context;
use crate::timeouts::Timeouts;

/// After a wait in vain, no program of the node waits for this long.
const PAUSE: Duration = Duration::from_secs(60);
/// Number of keys whose slots are checked.
const KEYS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Parking {
    keys: Vec<Box<[u8]>>,
    since: Instant,
}

impl Parking {
    pub(super) fn new(keys: &[&[u8]], since: Instant) -> Self {
        let keys = keys.iter().step_by(keys.len().div_ceil(KEYS_MAX)).map(|&it| it.into());
        Self { keys: keys.collect(), since }
    }

    /// Returns whether the program is to start again.
    pub(super) fn poll(
        &self,
        namespace: NamespaceId,
        Context { node, view, now, .. }: &Context<'_>,
    ) -> bool {
        let is_moving = view
            .map
            .colocation(namespace)
            .is_some_and(|it| it.obstacle.is_none() && it.next_step().is_some());
        let is_home = |key| node.layouts().slot_of(namespace, key) == Slot::home_of(namespace);
        let timeout = Timeouts::of(node, view, now.instant).unsent / if is_moving { 4 } else { 20 };
        let is_late = now.instant.since(self.since) >= timeout;
        if is_late {
            node.samples.no_waits_until.set(now.instant.after(PAUSE));
        }
        is_late || !is_moving && self.keys.iter().all(|it| is_home(it))
    }
}
