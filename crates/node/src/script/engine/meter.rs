//! Counts the work and the heap of a script, and decides when it is aborted.
//!
//! The count is deterministic. Some instructions cost far more than they are charged, such as
//! comparing long strings or probing a table whose keys collide, so CPU time is a second limit.

use std::cell::Cell;

use ringhold_types::size::ByteSize;
use ringhold_types::time::Duration;

use super::vm::{Error, LuaResult};
use crate::script::{Hooks, Limits};

/// Work of one Lua instruction.
pub(super) const INSTRUCTION_WORK: usize = 4;
/// Work of converting one value to or from Lua.
pub(super) const VALUE_WORK: usize = 40;
/// Work of one allocation, in addition to half a unit per byte.
const ALLOCATION_WORK: usize = 40;
/// Work that a microsecond of CPU time counts as, so that a script gets 250 ms.
const MICROSECOND_WORK: u128 = 400;
/// Work after which a library function reads the CPU time, per instruction of the check interval.
const POLL_WORK: u64 = 128;
/// Maximum number of instructions between two checks.
const INTERVAL_MAX: usize = 128;
/// Bytes that the instructions between two checks may touch, if each touches all large blocks.
const INTERVAL_LEN: usize = 8 << 20;
/// Minimum length of a large block, in bytes.
pub(super) const LARGE_LEN_MIN: usize = INTERVAL_LEN / INTERVAL_MAX;
/// Heap growth that forces the first full collection of a run, in bytes.
const GARBAGE_LEN_MIN: usize = 4 << 20;

#[derive(Clone, Copy, Debug)]
enum Abort {
    Work,
    Heap,
}

/// The resource use of one interpreter.
#[derive(Default)]
pub(super) struct Meter {
    pub(super) hooks: Hooks,
    work: Cell<u64>,
    work_max: Cell<u64>,
    /// The work at which the limits are checked next.
    poll_at: Cell<u64>,
    /// The first reading of the CPU time. A short script never takes one.
    started: Cell<Option<Duration>>,
    /// The CPU time since then, as work.
    timed_work: Cell<u64>,
    heap_len: Cell<usize>,
    heap_len_max: Cell<usize>,
    /// The part of the heap that is in large blocks.
    large_len: Cell<usize>,
    /// The heap length that forces a full collection.
    collect_at: Cell<usize>,
    abort: Cell<Option<Abort>>,
}

impl Meter {
    pub(super) fn new(hooks: Hooks) -> Self {
        Self { hooks, ..Self::default() }
    }

    /// Starts a compilation or a run.
    pub(super) fn begin(&self, limits: Limits) {
        self.work.set(0);
        self.work_max.set(limits.work_max);
        self.started.set(None);
        self.timed_work.set(0);
        self.heap_len_max.set(limits.heap_len_max);
        self.collect_at.set(self.heap_len() + GARBAGE_LEN_MIN);
        self.abort.set(None);
        self.schedule_poll();
    }

    /// Returns the work done, or all of the budget if it is exceeded.
    pub(super) fn work(&self) -> u64 {
        self.work.get().max(self.timed_work.get()).min(self.work_max.get())
    }

    pub(super) fn heap_len(&self) -> usize {
        self.heap_len.get()
    }

    /// Adds work. Fails from the moment at which the script is aborted.
    #[inline]
    pub(super) fn charge(&self, work: usize) -> LuaResult<()> {
        self.work.set(self.work.get().saturating_add(work as u64));
        if self.work.get() < self.poll_at.get() { Ok(()) } else { self.poll() }
    }

    /// Checks the work and the CPU time.
    pub(super) fn poll(&self) -> LuaResult<()> {
        let now = (self.hooks.cpu_time)();
        let started = self.started.get().unwrap_or(now);
        self.started.set(Some(started));
        let timed_work = now.saturating_sub(started).as_micros() * MICROSECOND_WORK;
        self.timed_work.set(u64::try_from(timed_work).unwrap_or(u64::MAX));
        if self.is_aborted() || self.work() == self.work_max.get() {
            return Err(self.abort(Abort::Work));
        }
        self.schedule_poll();
        Ok(())
    }

    fn schedule_poll(&self) {
        let next = self.work.get() + POLL_WORK * self.interval() as u64;
        self.poll_at.set(next.min(self.work_max.get()));
    }

    /// Aborts the script unless the heap has capacity for `len` more bytes.
    #[inline]
    pub(super) fn check_capacity(&self, len: usize) -> LuaResult<()> {
        if self.heap_len().saturating_add(len) > self.heap_len_max.get() {
            return Err(self.abort(Abort::Heap));
        }
        self.charge(0)
    }

    /// Appends `bytes` to a buffer that will become a Lua string.
    pub(super) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> LuaResult<()> {
        self.check_capacity(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        self.charge(4 + bytes.len() / 2)
    }

    /// Counts `len` bytes outside Lua as part of the heap while `body` runs.
    pub(super) fn holding<R>(&self, len: usize, body: impl FnOnce() -> R) -> R {
        self.heap_len.set(self.heap_len() + len);
        let result = body();
        self.heap_len.set(self.heap_len() - len);
        result
    }

    /// Records that a block has changed its length. A missing block has length 0.
    #[inline]
    pub(super) fn record_resize(&self, old_len: usize, new_len: usize) {
        self.heap_len.set(self.heap_len() - old_len + new_len);
        if new_len > old_len {
            let work = ALLOCATION_WORK + (new_len - old_len) / 2;
            self.work.set(self.work.get().saturating_add(work as u64));
        }
        if old_len.max(new_len) >= LARGE_LEN_MIN {
            let large = |len| if len >= LARGE_LEN_MIN { len } else { 0 };
            self.large_len.set(self.large_len.get() - large(old_len) + large(new_len));
        }
    }

    /// Returns whether a full collection is due. Lua's incremental collector falls behind large
    /// allocations, and does not run when an allocation fails.
    pub(super) fn must_collect(&self) -> bool {
        self.heap_len() > self.collect_at.get()
    }

    /// Charges a full collection and schedules the next one.
    pub(super) fn record_collection(&self) -> LuaResult<()> {
        let len = self.heap_len();
        let half_of_free = self.heap_len_max.get().saturating_sub(len) / 2;
        self.collect_at.set(len + len.min(half_of_free).max(GARBAGE_LEN_MIN));
        self.charge((len - self.large_len.get()) / 2 + len / 16)
    }

    /// Returns the number of instructions until the next check.
    pub(super) fn interval(&self) -> usize {
        match self.large_len.get() {
            _ if self.is_aborted() => 1,
            0 => INTERVAL_MAX,
            len => (INTERVAL_LEN / len).max(1),
        }
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.abort.get().is_some()
    }

    /// Returns why the script was aborted, if it was.
    pub(super) fn abort_text(&self) -> Option<String> {
        let limit = match self.abort.get()? {
            Abort::Work => "work budget (about 100 ms)".into(),
            Abort::Heap => format!("memory limit ({})", ByteSize::from(self.heap_len_max.get())),
        };
        Some(format!(
            "the script exceeded its {limit} and was stopped, and its writes so far remain: \
             process less data per call."
        ))
    }

    /// Aborts the script for a reason that the caller reports.
    pub(super) fn stop(&self) {
        self.abort(Abort::Work);
    }

    #[cold]
    fn abort(&self, cause: Abort) -> Error {
        self.abort.set(self.abort.get().or(Some(cause)));
        self.poll_at.set(0);
        Error::Aborted
    }
}
