//! Counts the work and the heap of a script, and decides when it is aborted.
//!
//! The time limit applies to the thread's CPU time. Work is an estimate of that time: it decides
//! when the clock is read, refuses a long loop in C before it starts, and replaces the clock in
//! simulations.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use ringhold_request::error::Failure;
use ringhold_types::size::ByteSize;

use super::vm::{Error, LuaResult};
use crate::kill::{Busy, KillSwitch};
use crate::{HEAP_LEN_ASSURED, Hooks, Limits, TIMED_OUT, nanos};

/// Work of one Lua instruction.
pub(super) const INSTRUCTION_WORK: usize = 4;
/// Work of converting one value to or from Lua.
pub(super) const VALUE_WORK: usize = 40;
/// Work of one allocation, in addition to half a unit per byte.
const ALLOCATION_WORK: usize = 40;
/// Time from which `SCRIPT KILL` stops a script, so that it never hits an ordinary one.
const BUSY_WORK_MIN: u64 = 100_000_000;
/// Time that a script gets for its next call after a guessed reply, on which a loop may never end.
/// The CPU clock is too coarse for less. Its time before the first guess is added.
const SPECULATION_WORK: u64 = 10_000_000;
/// Work after which a library function reads the CPU time, per instruction of the check interval.
const POLL_WORK: u64 = 128;
/// Maximum number of instructions between two checks.
const INTERVAL_MAX: usize = 128;
/// The instructions between two checks may touch the heap limit divided by this, if each touches
/// all large blocks.
const INTERVAL_DIVISOR: usize = 4;
/// Minimum length of a large block, in bytes.
pub(super) const LARGE_LEN_MIN: usize = 64 * 1024;
/// Heap growth that forces the first full collection of a run, in bytes.
const GARBAGE_LEN_MIN: usize = 4 << 20;

const KILLED: Failure =
    Failure::limit_text("ERR Script killed by user with SCRIPT KILL... It had no effect.");

/// The resource use of one interpreter.
#[derive(Default)]
pub(super) struct Meter {
    pub(super) hooks: Hooks,
    kill_switch: Arc<KillSwitch>,
    busy: RefCell<Option<Busy>>,
    /// The time until the last check, plus the work since.
    work: Cell<u64>,
    work_max: Cell<u64>,
    /// The real `work_max`, while that is lowered after a guessed reply.
    work_limit: Cell<u64>,
    /// The time until the first guessed reply.
    exact_work: Cell<Option<u64>>,
    /// The work at which the limits are checked next.
    poll_at: Cell<u64>,
    /// The first reading of the CPU time. A short script never takes one.
    started: Cell<Option<u64>>,
    /// The time until the last check.
    polled_work: Cell<u64>,
    heap_len: Cell<usize>,
    heap_len_max: Cell<usize>,
    /// The part of the heap that is in large blocks.
    large_len: Cell<usize>,
    /// The heap length that forces a full collection.
    collect_at: Cell<usize>,
    abort: RefCell<Option<Failure>>,
    /// Whether the script has exceeded a limit on nesting that Redis does not have. It may catch
    /// that error, but is rolled back if it fails.
    pub(super) is_too_deep: Cell<bool>,
}

impl Meter {
    pub(super) fn new(hooks: Hooks, kill_switch: Arc<KillSwitch>) -> Self {
        Self { hooks, kill_switch, ..Self::default() }
    }

    /// Starts a compilation or a run.
    pub(super) fn begin(&self, limits: Limits) {
        self.work.set(0);
        self.work_max.set(limits.work_max);
        self.work_limit.set(limits.work_max);
        self.exact_work.set(None);
        self.started.set(None);
        self.polled_work.set(0);
        self.heap_len_max.set(limits.heap_len_max);
        self.collect_at.set(self.heap_len() + GARBAGE_LEN_MIN);
        self.abort.take();
        self.is_too_deep.set(false);
        self.schedule_poll();
    }

    /// Lowers the time limit until [`Self::end_speculation`].
    pub(super) fn limit_speculation(&self) {
        let exact_work = self.exact_work.get().unwrap_or_else(|| self.work());
        self.exact_work.set(Some(exact_work));
        self.work_max.set(self.work_limit.get().min(self.work() + SPECULATION_WORK + exact_work));
    }

    pub(super) fn end_speculation(&self) {
        self.work_max.set(self.work_limit.get());
    }

    /// Ends a compilation or a run.
    pub(super) fn end(&self) {
        self.busy.take();
    }

    /// Returns the time so far in nanoseconds, which never decreases.
    pub(super) fn elapsed_ns(&self) -> u64 {
        self.polled_work.get()
    }

    /// Returns the work done, or all of the budget if it is exceeded.
    pub(super) fn work(&self) -> u64 {
        self.work.get().min(self.work_max.get())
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

    /// Like [`Self::charge`], for work that is already done and that the clock therefore measures.
    pub(super) fn record(&self, work: u64) -> LuaResult<()> {
        let work_max = self.hooks.cpu_time.map_or(work, |_| POLL_WORK * INTERVAL_MAX as u64);
        self.charge(usize::try_from(work.min(work_max)).unwrap_or(usize::MAX))
    }

    /// Checks the time and the kill switch.
    pub(super) fn poll(&self) -> LuaResult<()> {
        if let Some(cpu_time) = self.hooks.cpu_time.filter(|_| self.work() < self.work_max.get()) {
            let now = nanos(cpu_time());
            let started = self.started.get().unwrap_or(now);
            self.started.set(Some(started));
            self.work.set(now.saturating_sub(started));
        }
        self.polled_work.set(self.work());
        if self.is_aborted() || self.work() == self.work_max.get() {
            return Err(self.abort(TIMED_OUT));
        }
        if self.work() >= BUSY_WORK_MIN
            && self
                .busy
                .borrow_mut()
                .get_or_insert_with(|| Busy::new(&self.kill_switch))
                .is_killed()
        {
            return Err(self.abort(KILLED));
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
        let heap_len = self.heap_len().saturating_add(len);
        if heap_len > self.heap_len_max.get() {
            return Err(self.abort_for_heap());
        }
        // A library function builds a string in a buffer, of which Lua then makes a copy.
        if heap_len > HEAP_LEN_ASSURED && !(self.hooks.reserve)(heap_len + len) {
            return Err(self.abort(Failure::NO_SPARE_MEMORY));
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
            len => (self.heap_len_max.get() / INTERVAL_DIVISOR / len).clamp(1, INTERVAL_MAX),
        }
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.abort.borrow().is_some()
    }

    /// Returns why the script was aborted, if it was.
    pub(super) fn abort_cause(&self) -> Option<Failure> {
        self.abort.borrow().clone()
    }

    /// Aborts the script for a reason that the caller reports.
    pub(super) fn stop(&self) {
        self.abort(KILLED);
    }

    /// Aborts the script. The first cause is the one that its client gets.
    #[cold]
    pub(super) fn abort(&self, cause: Failure) -> Error {
        self.abort.borrow_mut().get_or_insert(cause);
        self.poll_at.set(0);
        Error::Aborted
    }

    #[cold]
    fn abort_for_heap(&self) -> Error {
        self.abort(Failure::limit(format!(
            "ERR the script exceeded its memory limit ({}) and had no effect: process less data \
             per call, or raise --memory.",
            ByteSize::from(self.heap_len_max.get())
        )))
    }
}
