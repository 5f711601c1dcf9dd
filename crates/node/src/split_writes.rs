//! Lets a backup pause the *split writes* of a node: those that it sends in several parts without
//! a transaction, such as a plain `MSET`. A fence between two parts would save half of one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringhold_shard::intents::AttemptId;
use ringhold_types::time::{Duration, Instant};

/// How long an expired pause is remembered, so that a repeated request does not renew it.
const RETENTION_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct State {
    started_count: u64,
    running_count: usize,
    /// When each pause ends if its coordinator is lost.
    pauses: BTreeMap<AttemptId, Instant>,
}

/// The split writes of one node.
#[derive(Clone, Debug, Default)]
pub struct SplitWrites(Arc<Mutex<State>>);

impl SplitWrites {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the permit of a write that has not started.
    pub(crate) fn permit(&self) -> Permit {
        Permit { all: self.clone(), is_running: false }
    }

    /// Keeps writes from starting for `length`. Returns whether to wait for those that are running.
    pub(crate) fn pause(&self, id: AttemptId, length: Duration, now: Instant) -> bool {
        let mut state = self.lock();
        state.pauses.retain(|_, end| now.since(*end) < RETENTION_TIME);
        now < *state.pauses.entry(id).or_insert_with(|| now.after(length))
            && state.running_count > 0
    }

    pub(crate) fn resume(&self, id: AttemptId) {
        self.lock().pauses.remove(&id);
    }

    /// Returns the number of writes so far, or `None` while one is running. Two equal numbers prove
    /// that none ran in between, even if the pause has expired.
    pub(crate) fn count_if_idle(&self) -> Option<u64> {
        let state = self.lock();
        (state.running_count == 0).then_some(state.started_count)
    }
}

/// Counts one write as running, from its first send until this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    all: SplitWrites,
    is_running: bool,
}

impl Permit {
    /// Returns whether the write may send its parts.
    pub(crate) fn try_start(&mut self, now: Instant) -> bool {
        if !self.is_running {
            let mut state = self.all.lock();
            self.is_running = state.pauses.values().all(|end| *end <= now);
            state.started_count += u64::from(self.is_running);
            state.running_count += usize::from(self.is_running);
        }
        self.is_running
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.is_running {
            self.all.lock().running_count -= 1;
        }
    }
}
