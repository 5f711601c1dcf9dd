//! Flow control for the connections that carry state transfers (docs/design/migration.md, "Busy
//! links").
//!
//! A target's send queue holds the parts of scans, and the operations on the slots that are being
//! scanned. The scans take *turns*: in each they may queue half as much as other traffic did in
//! the last, and the next begins once the socket has taken everything that was queued when this one
//! began. Other traffic therefore lengthens a turn, but cannot stop the scans.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

/// Bounds on the bytes that the scans queue for one target in a turn, apart from the last entry.
pub const TURN_LEN_MIN: u64 = 512 << 10;
const TURN_LEN_MAX: u64 = 8 << 20;
/// All scans pause while their queued parts exceed this many bytes, as with many large entries.
const SCANNED_LEN_MAX: u64 = 32 << 20;
/// Writes to the slots that are being scanned wait while more bytes of operations are queued.
pub const OPERATIONS_LEN_MAX: u64 = 1 << 20;
/// No write waits for a queue whose socket has taken nothing for this long.
pub const STALL_TIME: Duration = Duration::from_millis(200);
/// The number of turns that timeouts allow for a message: two in the queue, one in the kernel's
/// buffer, and one as a margin. The estimate of a turn decays over as many turns.
const TRANSIT_TURNS: u32 = 4;

/// The state of the connection that carries the transfers to one member.
#[derive(Clone, Copy, Debug, Default)]
pub struct SendQueue {
    pub connection: u64,
    /// Bytes that the socket has taken since the connection opened.
    pub taken_len: u64,
    /// Bytes that wait for the socket.
    pub unsent_len: u64,
}

impl SendQueue {
    /// Returns the bytes that have been queued since the connection opened.
    fn end(self) -> u64 {
        self.taken_len + self.unsent_len
    }
}

/// The send queues of this member's transfers. A target without one is not limited.
#[derive(Debug, Default)]
pub struct TransferQueues(Mutex<Targets>);

#[derive(Debug, Default)]
struct Targets {
    by_member: BTreeMap<Member, Target>,
    /// Whether [`SCANNED_LEN_MAX`] was exceeded at the last report.
    is_full: bool,
}

#[derive(Debug, Default)]
struct Target {
    queue: SendQueue,
    reported_at: Instant,
    /// When the queue was last empty, or had passed bytes to the socket.
    moved_at: Instant,
    turn_began_at: Instant,
    /// The queue's `taken_len` at which the turn ends.
    turn_end: u64,
    /// Bytes of other traffic that were queued when the turn began.
    others_len: u64,
    /// Bytes of operations that have yet to show in the queue.
    unreported_len: u64,
    /// The longest recent turn.
    turn_time: Duration,
    /// Bytes that the scans have queued in this turn, and in the one before.
    scanned_len: u64,
    scanned_len_before: u64,
}

impl TransferQueues {
    /// Replaces the state of all queues. Returns whether a scan that had to pause may continue.
    pub fn report(&self, now: Instant, queues: &[(Member, SendQueue)]) -> bool {
        let mut targets = self.lock();
        targets.by_member.retain(|member, target| {
            let connection = target.queue.connection;
            queues.iter().any(|(to, queue)| to == member && queue.connection == connection)
        });
        let mut is_resumed = false;
        let mut scanned_len = 0;
        for &(member, queue) in queues {
            let target = targets.by_member.entry(member).or_default();
            let was_paused = !target.has_capacity();
            target.update(now, queue);
            is_resumed |= was_paused && target.has_capacity();
            scanned_len += target.scanned_len_queued();
        }
        let was_full = std::mem::replace(&mut targets.is_full, scanned_len > SCANNED_LEN_MAX);
        !targets.is_full && (is_resumed || was_full)
    }

    /// Returns whether the scans for any target have to pause.
    #[must_use]
    pub fn is_any_paused(&self) -> bool {
        let targets = self.lock();
        targets.is_full || !targets.by_member.values().all(Target::has_capacity)
    }

    /// Returns whether a scan may queue more parts for `member`.
    pub(crate) fn may_scan(&self, member: Member) -> bool {
        let targets = self.lock();
        !targets.is_full && targets.by_member.get(&member).is_none_or(Target::has_capacity)
    }

    /// Records that a scan has queued `len` bytes for `member`.
    pub(crate) fn note_scanned(&self, member: Member, len: usize) {
        if let Some(target) = self.lock().by_member.get_mut(&member) {
            target.scanned_len += len as u64;
        }
    }

    /// Records an operation of `len` bytes for `member`. Otherwise all the writes of a batch would
    /// be admitted before the next report.
    pub(crate) fn note_operation(&self, member: Member, len: usize) {
        if let Some(target) = self.lock().by_member.get_mut(&member) {
            target.unreported_len += len as u64;
        }
    }

    /// Returns whether operations are queued for `member` faster than it receives them.
    pub(crate) fn has_backlog(&self, member: Member, now: Instant) -> bool {
        self.lock().by_member.get(&member).is_some_and(|target| target.has_backlog(now))
    }

    /// Returns the number of targets that writes wait for.
    #[must_use]
    pub fn backlog_count(&self, now: Instant) -> usize {
        self.lock().by_member.values().filter(|target| target.has_backlog(now)).count()
    }

    /// Returns how long a message may take to reach `member`. It does not grow while the member
    /// receives nothing.
    pub(crate) fn transit_time(&self, member: Member) -> Duration {
        let turn_time = self.lock().by_member.get(&member).map(|target| target.turn_time);
        turn_time.unwrap_or_default() * TRANSIT_TURNS
    }

    fn lock(&self) -> MutexGuard<'_, Targets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    fn has_capacity(&self) -> bool {
        self.scanned_len < (self.others_len / 2).clamp(TURN_LEN_MIN, TURN_LEN_MAX)
    }

    fn has_backlog(&self, now: Instant) -> bool {
        let len = self.unreported_len + self.queue.unsent_len - self.scanned_len_queued();
        len > OPERATIONS_LEN_MAX && now.since(self.moved_at) < STALL_TIME
    }

    /// Returns an upper bound on the queued bytes of scans.
    fn scanned_len_queued(&self) -> u64 {
        self.queue.unsent_len.min(self.scanned_len + self.scanned_len_before)
    }

    fn update(&mut self, now: Instant, queue: SendQueue) {
        let was_empty = self.queue.unsent_len == 0;
        if was_empty || queue.taken_len > self.queue.taken_len {
            self.moved_at = now;
        }
        self.turn_time = self.turn_time.saturating_sub(now.since(self.reported_at) / TRANSIT_TURNS);
        if !was_empty {
            self.turn_time = self.turn_time.max(self.moved_at.since(self.turn_began_at));
        }
        let added_len = queue.end().saturating_sub(self.queue.end());
        self.unreported_len = self.unreported_len.saturating_sub(added_len);
        if now.since(self.moved_at) >= STALL_TIME {
            // A full queue drops operations, which then never show.
            self.unreported_len = 0;
        }
        if queue.taken_len >= self.turn_end {
            self.turn_began_at = now;
            self.turn_end = queue.end();
            self.others_len = queue.unsent_len.saturating_sub(self.scanned_len);
            self.scanned_len_before = std::mem::take(&mut self.scanned_len);
        }
        self.queue = queue;
        self.reported_at = now;
    }
}
