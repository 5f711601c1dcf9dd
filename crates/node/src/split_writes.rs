//! Lets a backup pause the *split writes* of a node: those that it sends in several parts without
//! a transaction, such as a plain `MSET`. A fence between two parts would save half of one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringhold_shard::intents::AttemptId;
use ringhold_types::time::{Duration, Instant};

/// How long an expired pause is remembered, so that a repeated request does not renew it.
const RETENTION_TIME: Duration = Duration::from_secs(60);

/// The first attempt of a backup waits this long for the running writes, and its pause lasts this
/// long if its coordinator is lost. Both grow with the backup's age, to outlast a slow link.
const DRAIN_TIME_MIN: Duration = Duration::from_millis(50);
const PAUSE_TIME_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Pause {
    start: Instant,
    end: Instant,
}

#[derive(Debug, Default)]
struct State {
    started_count: u64,
    running_count: usize,
    pauses: BTreeMap<AttemptId, Pause>,
    /// The writes get as much time as the last pause took.
    free_until: Instant,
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

    /// Returns whether it is too early for another pause.
    pub(crate) fn is_catching_up(&self, now: Instant) -> bool {
        now < self.lock().free_until
    }

    /// Keeps writes from starting, for a backup of this `age`. Returns whether to wait for those
    /// that are running.
    pub(crate) fn pause(&self, id: AttemptId, age: Duration, now: Instant) -> bool {
        let mut state = self.lock();
        state.pauses.retain(|_, it| now.since(it.end) < RETENTION_TIME);
        let new = Pause { start: now, end: now.after(PAUSE_TIME_MIN + age) };
        let Pause { start, .. } = *state.pauses.entry(id).or_insert(new);
        state.running_count > 0 && now.since(start) < DRAIN_TIME_MIN + age / 2
    }

    pub(crate) fn resume(&self, id: AttemptId, now: Instant) {
        let mut state = self.lock();
        if let Some(Pause { start, .. }) = state.pauses.remove(&id) {
            state.free_until = now.after(now.since(start).min(PAUSE_TIME_MIN / 2));
        }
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
            self.is_running = state.pauses.values().all(|it| it.end <= now);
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
