//! Node-wide limit on the memory that connections use to buffer requests and replies.
//!
//! A connection buffers input that it cannot execute yet (a partial command, a body that is not
//! streamed, the commands of an open transaction, watched keys) and output that its client has not
//! read. Each connection may always buffer [`FREE_LEN_MAX`] bytes, so other connections cannot
//! starve it. A connection that needs more while the budget is full has to wait: its socket is not
//! read and its large replies are not built. One waiting connection at a time gets priority and may
//! proceed regardless, because two partially received large requests would otherwise deadlock.
//!
//! Clients that stop reading or sending must not stall the others. So the allowance is larger while
//! few connections use it ([`BufferBudget::free_len`]), and in a [shortage](crate::shortage) they
//! lose what they hold ([`BufferBudget::reclaim`]).
//!
//! Replies that cannot wait may exceed the limit by 128 MiB. These are the replies of a
//! transaction, which cannot be executed twice, and of writes that another member has already
//! executed.
//!
//! The limit is a cap. The budget is also full while the [process](ProcessMemory) has no memory.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use ringhold_types::memory::{ProcessMemory, Unlimited};
use ringhold_types::time::{Duration, Instant};

use crate::limits::{MESSAGE_LEN_CEILING, REPLY_LEN_MAX};
use crate::shortage::{Patience, Shortage};

/// Default limit on the bytes that all connections together buffer beyond their free allowances.
pub const BUFFER_LEN_MAX_DEFAULT: usize = 64 * 1024 * 1024;
/// Free allowance of each connection, in bytes. It applies separately to requests and to replies.
pub const FREE_LEN_MAX: usize = 64 * 1024;
/// The larger allowance is the limit divided by this.
const MODEST_DIVISOR: usize = 64;
/// How long a connection waits for the budget while no connection makes progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// In a shortage, a client that has made no progress for this long loses its priority.
pub const PRIORITY_IDLE_MAX: Duration = Duration::from_millis(100);

/// The buffer budget shared by all connections of a node.
#[derive(Debug)]
pub struct BufferBudget {
    bytes: AtomicUsize,
    /// The part of `bytes` that is within the larger allowances.
    modest_bytes: AtomicUsize,
    len_max: usize,
    reply_len_max: usize,
    process: &'static dyn ProcessMemory,
    /// Whether a waiting connection currently has priority.
    is_priority_taken: AtomicBool,
    /// Wrapping progress counter, incremented when a buffer changes size or a client reads part of
    /// a reply.
    progress_count: AtomicU64,
    /// Noted by the connections that have to wait for this budget.
    pub shortage: Shortage,
    /// Noted for a value that is too long to buffer, if other uploads have taken the store's pages.
    pub upload_shortage: Shortage,
    /// Shared by all kinds of memory that clients hold.
    pub patience: Patience,
}

/// A connection that buffers more than its free allowance or has priority, and awaits its client.
#[derive(Clone, Copy, Debug)]
pub struct Holder {
    /// Time since the client has last read or sent anything.
    pub idle_time: Duration,
    pub has_priority: bool,
}

/// What a [`Holder`] loses in a shortage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaim {
    Priority,
    Connection,
}

/// The progress count that a waiting connection last saw, and the time at which it first saw it.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    progress_count: u64,
    since: Instant,
}

impl Default for BufferBudget {
    fn default() -> Self {
        Self::new(BUFFER_LEN_MAX_DEFAULT)
    }
}

impl BufferBudget {
    /// Creates a budget of `len_max` bytes, not counting each connection's free allowance.
    #[must_use]
    pub const fn new(len_max: usize) -> Self {
        Self {
            bytes: AtomicUsize::new(0),
            modest_bytes: AtomicUsize::new(0),
            len_max,
            reply_len_max: REPLY_LEN_MAX,
            process: &Unlimited,
            is_priority_taken: AtomicBool::new(false),
            progress_count: AtomicU64::new(0),
            shortage: Shortage::new(),
            upload_shortage: Shortage::new(),
            patience: Patience::new(),
        }
    }

    /// Allows longer replies on a node with a memory limit of `memory_bytes`.
    #[must_use]
    pub fn for_memory(self, memory_bytes: u64) -> Self {
        let half = usize::try_from(memory_bytes / 2).unwrap_or(usize::MAX);
        Self { reply_len_max: half.clamp(REPLY_LEN_MAX, MESSAGE_LEN_CEILING), ..self }
    }

    /// Makes the buffers depend on the memory of `process`.
    #[must_use]
    pub fn within(self, process: &'static dyn ProcessMemory) -> Self {
        Self { process, ..self }
    }

    /// Returns the maximum bytes of a reply that is built in memory.
    #[inline]
    pub fn reply_len_max(&self) -> usize {
        self.reply_len_max
    }

    /// Records that one connection's buffered data changed from `before` to `after` bytes.
    pub fn change(&self, before: usize, after: usize) {
        let beyond = |len: usize| len.saturating_sub(FREE_LEN_MAX);
        let (before, after) = (beyond(before), beyond(after));
        if before == after {
            return;
        }
        let [modest_before, modest] = [before, after].map(|it| it.min(beyond(self.modest_len())));
        self.modest_bytes.fetch_add(modest.wrapping_sub(modest_before), Ordering::Relaxed);
        if after > before {
            self.bytes.fetch_add(after - before, Ordering::Relaxed);
            self.process.note_growth(after - before);
        } else {
            self.bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
        self.record_progress();
    }

    /// Records progress, such as a client reading part of a reply.
    pub fn record_progress(&self) {
        self.progress_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the bytes buffered beyond the free allowances.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the limit, in bytes.
    #[must_use]
    pub fn len_max(&self) -> usize {
        self.len_max
    }

    /// Returns whether connections that need more than their free allowance must wait.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        let bytes = self.bytes();
        bytes >= self.len_max || bytes > 0 && self.process.available() == 0
    }

    /// Returns the bytes that a connection may buffer even if the budget is full. The larger
    /// allowances together take at most half of the limit.
    #[must_use]
    pub fn free_len(&self) -> usize {
        self.free_len_after(0)
    }

    /// Like [`Self::free_len`], if `uncharged_len` more bytes are in use.
    fn free_len_after(&self, uncharged_len: usize) -> usize {
        let len = self.modest_len();
        let taken = self.modest_bytes.load(Ordering::Relaxed).saturating_add(uncharged_len);
        let is_ample = taken.saturating_add(len) <= self.len_max / 2;
        if is_ample && len <= self.process.available() { len } else { FREE_LEN_MAX }
    }

    fn modest_len(&self) -> usize {
        FREE_LEN_MAX.max(self.len_max / MODEST_DIVISOR)
    }

    /// Returns whether no more requests of other members may wait on this node. They get half of
    /// the limit in addition, so that the node's own clients cannot shut them out.
    #[must_use]
    pub fn is_full_for_peers(&self) -> bool {
        self.bytes() >= self.len_max.saturating_add(self.len_max / 2)
    }

    /// Returns whether a reply of `len` bytes fits, given `before` bytes of earlier replies in the
    /// same batch.
    #[inline]
    #[must_use]
    pub fn has_capacity(&self, len: usize, before: usize) -> bool {
        let others = self.bytes().saturating_add(before);
        len <= FREE_LEN_MAX
            || others == 0
            || others.saturating_add(len) <= self.len_max && len <= self.process.available()
            || len <= self.free_len_after(before)
    }

    /// Returns whether the reserve for replies that cannot wait is also used up. It holds
    /// one reply of the maximum length, and other replies in addition.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        let excess_len = self.bytes().checked_sub(self.len_max);
        excess_len.is_some_and(|it| {
            it >= self.reply_len_max + REPLY_LEN_MAX || self.process.available() == 0
        })
    }

    /// Gives the caller priority unless another connection has it. On success, the caller must
    /// later call [`BufferBudget::release_priority`].
    #[must_use]
    pub fn try_take_priority(&self) -> bool {
        let is_taken = self.is_priority_taken.swap(true, Ordering::Relaxed);
        if is_taken {
            self.shortage.note();
        }
        !is_taken
    }

    pub fn release_priority(&self) {
        self.is_priority_taken.store(false, Ordering::Relaxed);
    }

    /// Returns whether the budget is full, or more than half of it is in use.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.bytes() > self.len_max / 2 || self.is_full()
    }

    /// Returns what to take from `holder` in a shortage. Call it for the longest idle one first,
    /// and act before the next call, so that no more clients are disconnected than necessary.
    #[must_use]
    pub fn reclaim(
        &self,
        Holder { idle_time, has_priority }: Holder,
        now: Instant,
    ) -> Option<Reclaim> {
        if self.is_crowded() && self.patience.give_up(idle_time, now) {
            return Some(Reclaim::Connection);
        }
        // The next connection with priority exceeds the budget further, so this must end somewhere.
        let has_reserve = !self.is_full_for_peers() && self.process.available() > 0;
        let may_pass_on = has_reserve || !self.is_crowded();
        (has_priority && idle_time >= PRIORITY_IDLE_MAX && may_pass_on).then_some(Reclaim::Priority)
    }

    /// Updates `waiting` and returns whether the wait has timed out, that is, no connection has
    /// made progress for a minute.
    pub fn has_timed_out(&self, waiting: &mut Option<Waiting>, now: Instant) -> bool {
        let progress_count = self.progress_count.load(Ordering::Relaxed);
        match waiting {
            Some(waiting) if waiting.progress_count == progress_count => {
                now.since(waiting.since) >= STALL_TIMEOUT
            }
            _ => {
                *waiting = Some(Waiting { progress_count, since: now });
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_buffers_always_fit_and_large_ones_need_capacity() {
        let budget = BufferBudget::default();
        budget.change(0, FREE_LEN_MAX);
        assert_eq!(budget.bytes(), 0);
        assert!(
            budget.has_capacity(2 * BUFFER_LEN_MAX_DEFAULT, 0),
            "a single reply always fits into an unused budget"
        );
        assert!(!budget.has_capacity(2 * BUFFER_LEN_MAX_DEFAULT, 1));
        budget.change(0, FREE_LEN_MAX + BUFFER_LEN_MAX_DEFAULT - 100_000);
        assert!(!budget.is_full() && budget.has_capacity(100_000, 0));
        budget.change(FREE_LEN_MAX, FREE_LEN_MAX + 100_000);
        assert!(budget.is_full() && budget.has_capacity(FREE_LEN_MAX, 9));
        assert!(!budget.has_capacity((1 << 20) + 1, 0));
        budget.change(FREE_LEN_MAX + 100_000, FREE_LEN_MAX + 2 * REPLY_LEN_MAX);
        assert!(!budget.is_exhausted());
        budget.change(0, FREE_LEN_MAX + 100_000);
        assert!(budget.is_exhausted());
        budget.change(FREE_LEN_MAX + 2 * REPLY_LEN_MAX, 0);
        budget.change(FREE_LEN_MAX + 100_000, 0);
        budget.change(FREE_LEN_MAX + BUFFER_LEN_MAX_DEFAULT - 100_000, 1);
        assert_eq!(budget.bytes(), 0);
    }

    #[test]
    fn few_connections_get_a_larger_allowance_beside_huge_buffers() {
        let (budget, len) = (BufferBudget::default(), 1 << 20);
        budget.change(0, 2 * BUFFER_LEN_MAX_DEFAULT);
        assert!(!budget.has_capacity(len, BUFFER_LEN_MAX_DEFAULT / 2));
        let admitted = (0..100).take_while(|_| budget.has_capacity(len, 0));
        assert_eq!(admitted.inspect(|_| budget.change(0, len)).count(), 33);
        assert!(budget.free_len() == FREE_LEN_MAX && !budget.has_capacity(FREE_LEN_MAX + 1, 0));
        budget.change(len, 0);
        assert_eq!(budget.free_len(), len);
    }

    #[test]
    fn only_a_connection_that_has_to_wait_notes_a_shortage() {
        let (budget, mut seen_count) = (BufferBudget::default(), 0);
        assert!(budget.try_take_priority() && !budget.shortage.poll(&mut seen_count));
        assert!(!budget.try_take_priority() && budget.shortage.poll(&mut seen_count));
        assert!(!budget.shortage.poll(&mut seen_count));
    }

    #[test]
    fn client_is_disconnected_only_if_it_has_stalled_and_its_memory_is_needed() {
        for (used_percent, idle_ms, has_priority, expected) in [
            (100, 4999, false, None),
            (100, 5000, false, Some(Reclaim::Connection)),
            (49, 50_000, false, None),
            (49, 50_000, true, Some(Reclaim::Priority)),
            (100, 99, true, None),
            (100, 100, true, Some(Reclaim::Priority)),
            (151, 999, true, None),
        ] {
            let budget = BufferBudget::default();
            budget.change(0, FREE_LEN_MAX + BUFFER_LEN_MAX_DEFAULT * used_percent / 100);
            let holder = Holder { idle_time: Duration::from_millis(idle_ms), has_priority };
            assert_eq!(budget.reclaim(holder, Instant(0)), expected, "{used_percent}%, {holder:?}");
        }
    }

    #[test]
    fn clients_get_less_time_only_while_others_are_stalling() {
        let patience = Patience::new();
        let gives_up = |idle_ms, at_ms| {
            patience.give_up(
                Duration::from_millis(idle_ms),
                Instant(0).after(Duration::from_millis(at_ms)),
            )
        };
        assert!(!gives_up(1500, 1500) && gives_up(5000, 5000));
        assert!(!gives_up(999, 6000) && gives_up(1000, 6100) && gives_up(1000, 7200));
        assert!(!gives_up(1500, 9200));
    }

    #[test]
    fn priority_is_exclusive_and_waits_time_out_without_progress() {
        let budget = BufferBudget::default();
        assert!(budget.try_take_priority() && !budget.try_take_priority());
        budget.release_priority();
        assert!(budget.try_take_priority());
        let at = |secs: u64| Instant(0).after(Duration::from_secs(secs));
        let mut waiting = None;
        assert!(!budget.has_timed_out(&mut waiting, at(10)));
        assert!(!budget.has_timed_out(&mut waiting, at(69)));
        budget.change(0, 2 * FREE_LEN_MAX);
        assert!(!budget.has_timed_out(&mut waiting, at(70)), "progress restarts the timeout");
        assert!(!budget.has_timed_out(&mut waiting, at(129)));
        assert!(budget.has_timed_out(&mut waiting, at(130)));
    }
}
