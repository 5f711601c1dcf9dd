//! How far the node's [write log](crate::write_log) has got, and what follows from that: the
//! report to the cluster, and whether clients may write.
//!
//! The writer records its progress here. Another thread [reviews](LogProgress::review) it, because
//! the writer itself may be stuck on the disk.

mod cover;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use cover::{Cover, Lease, has_reserve};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::write_logs::{LogChange, LogRecord, LogStatus};
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::write_log::{Brake, LogState, Scope};
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};

use crate::telemetry::lock;

/// Writes wait while a crash would undo a change of this age. The rest of the promised second is
/// for the review, and for a report to reach the primary.
const UNSAFE_TIME_MAX: Duration = Duration::from_millis(900);
/// The disk is to blame for that if its write has taken this long. Otherwise the writer has waited
/// for a shard, as beside a long script.
const SLOW_WRITE_TIME: Duration = Duration::from_millis(400);
/// A disk counts as stalled once this many pauses of the clients have followed a write that took
/// [`SLOW_WRITE_TIME`] / 2, each within [`PAUSE_INTERVAL_MAX`] of the last.
const SLOW_PAUSE_COUNT: u32 = 3;
const PAUSE_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A log that has been stalled for this long beside a current one is behind.
const BEHIND_TIME: Duration = Duration::from_secs(1);
/// After this long, a disk counts as failed.
const FAILURE_TIME: Duration = Duration::from_secs(10);
/// Interval at which a report is repeated until the map shows it.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);
/// Writes wait while the backlog exceeds the memory limit divided by this, within these bounds.
const BACKLOG_DIVISOR: u64 = 16;
const BACKLOG_LEN_MIN: u64 = 1 << 20;
const BACKLOG_LEN_MAX: u64 = 32 << 20;
/// A backup cannot make writes wait, so it drops a backlog of this many times that size.
const GAP_FACTOR: u64 = 4;

/// The write log as the rest of the node sees it.
#[derive(Debug, Default)]
pub struct LogProgress {
    pub state: Arc<LogState>,
    progress: Mutex<Progress>,
}

/// How many of the logged entries the files have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The first base is not complete.
    #[default]
    Starting,
    Whole,
    /// The disk has not taken some of them, and no later base is complete.
    Lossy,
}

/// What the writer has recorded.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Progress {
    pub(crate) scope: Scope,
    pub(crate) is_started: bool,
    pub(crate) contents: Contents,
    /// Whether the files lack slots that have been loaded, until the next base is complete.
    pub(crate) lacks_loads: bool,
    pub(crate) is_compacting: bool,
    pub(crate) files_len: u64,
    /// The last sync point that is on the disk.
    pub(crate) synced: u64,
    /// See [`LogRecord::joined`].
    pub(crate) joined: u64,
    /// Whether the rewrite of an entry keeps the later points from counting as synced.
    pub(crate) is_rewriting: bool,
    /// The point up to which the writer must sync at once.
    pub(crate) requested: u64,
    /// The point that the transactions in this log need to become stable.
    pub(crate) wanted: u64,
    pub(crate) writing_since: Option<Instant>,
    pub(crate) last_write_time: Duration,
    /// The end of the last sync point that is on the disk.
    pub(crate) unsynced_since: Option<Instant>,
    /// The start of the oldest section that a replay would leave out for its transactions.
    pub(crate) unconfirmed_since: Option<Instant>,
    /// Whether the last write was slow or had failed before.
    pub(crate) is_lagging: bool,
    pub(crate) error: Option<String>,
    /// The newest map that a shard may have applied.
    pub(crate) map_idx: MapIdx,
    /// Whether a slot that this member serves has a reserve in that map.
    has_reserve: bool,
    /// Present while other logs stand in for this one.
    lease: Option<Lease>,
    stalled_since: Option<Instant>,
    is_stall_long: bool,
    is_late: bool,
    is_left_behind: bool,
    /// When clients last waited for a slow disk, and the length of that series of pauses.
    paused_at: Instant,
    pause_count: u32,
    lacks_space: bool,
    sent: Option<(LogChange, Instant)>,
}

/// The state of the log, for an operator.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub struct LogSummary {
    /// [`Scope::Off`] until the cluster has feature version 6.
    pub scope: Scope,
    /// The bytes of the files.
    pub files_len: u64,
    pub is_compacting: bool,
    /// Whether the disk is slow or fails, or the log has yet to make up for that.
    pub is_stalled: bool,
    /// Whether the disk has no room for the second log that a recovery writes.
    pub lacks_space: bool,
    /// Why the last write has failed.
    pub error: Option<String>,
}

impl LogProgress {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Progress> {
        lock(&self.progress)
    }

    /// Lets the writer start, once the cluster has feature version 6. Only one scope is ever set.
    pub fn turn_on(&self, scope: Scope) {
        self.lock().scope = scope;
        self.state.wake();
    }

    #[must_use]
    pub fn summary(&self) -> LogSummary {
        let progress = self.lock();
        LogSummary {
            scope: if progress.is_started { progress.scope } else { Scope::Off },
            files_len: progress.files_len,
            is_compacting: progress.is_compacting,
            is_stalled: progress.is_stall_long
                || progress.is_lossy()
                || progress.pause_count >= SLOW_PAUSE_COUNT,
            lacks_space: progress.lacks_space,
            error: progress.error.clone(),
        }
    }

    /// Records whether the disk `has_room` for the bytes of the files once more.
    pub fn check_space(&self, has_room: impl FnOnce(u64) -> bool) {
        // A compaction has two files, and ends with one.
        let LogSummary { files_len, is_compacting: false, .. } = self.summary() else { return };
        let lacks_space = !has_room(files_len);
        self.lock().lacks_space = lacks_space;
    }

    /// Makes the writer sync all changes so far, and returns the point that follows them.
    pub fn request_sync(&self) -> u64 {
        let point = self.state.point();
        self.lock().requested = point;
        self.state.wake();
        point
    }

    /// Makes the writer add the slots that have been loaded to the log.
    pub(crate) fn request_base(&self) {
        let progress = &mut *self.lock();
        progress.lacks_loads = true;
        self.state.needs_base.store(true, Relaxed);
        self.state.wake();
    }

    /// Returns whether a crash would keep the entries that have been loaded, and needs no operator.
    /// That holds too if there is no log.
    #[must_use]
    pub fn is_safe(&self, View { map, me, .. }: &View) -> bool {
        let progress = self.lock();
        let is_current = map.write_log(*me).is_some_and(|it| it.status == LogStatus::Current);
        progress.scope == Scope::Off
            || !map.has_version_6()
            || is_current && progress.contents == Contents::Whole && !progress.lacks_loads
    }

    /// Returns whether the loaded slots may be served: this log has them, or the map knows that it
    /// fails, and so will keep their old files as a reserve.
    pub(crate) fn may_restore(&self, view: &View) -> bool {
        let record = view.map.write_log(view.me);
        let is_marked = record.is_some_and(|it| it.status != LogStatus::Current);
        self.is_safe(view) || is_marked && self.lock().is_lossy()
    }

    /// Notes a view before any shard gets it. A slot with a reserve must not take a single write,
    /// so its brake cannot wait for the next review.
    pub(crate) fn announce(&self, view: &View) {
        let progress = &mut *self.lock();
        progress.map_idx = view.map.idx;
        progress.has_reserve = has_reserve(view);
        if !progress.has_reserve {
            return;
        }
        self.state.holds_every_write.store(true, Relaxed);
        if self.state.brake() != Brake::Refuse {
            self.state.set_limits(self.state.backlog_len_max(), Brake::Wait);
        }
    }

    /// Follows a map that the shards have applied.
    pub(crate) fn follow(&self, map: &Map) {
        let point = map.wanted_sync_point().max(map.stable_sync_point());
        if point > 0 {
            self.state.raise_point(point.saturating_add(1));
        }
        self.state.wake();
    }

    /// Sets the brake on writes, and returns a report if one is due. `limit` is the node's memory
    /// limit in bytes.
    pub fn review(&self, view: &View, limit: u64, now: Instant) -> Option<Command> {
        let progress = &mut *self.lock();
        if !progress.is_started {
            return None;
        }
        let record = view.map.write_log(view.me);
        let has_unsynced = self.state.backlog_len() > 0 || progress.is_rewriting;
        let is_late = has_unsynced && is_overdue(progress.unsynced_since, now);
        let is_stuck = progress.error.is_some() || is_late && progress.is_disk_slow(now);
        let is_unconfirmed = is_overdue(progress.unconfirmed_since, now);
        let write_time = progress.writing_since.map_or(Duration::ZERO, |since| now.since(since));
        let has_failed = progress.error.is_some() || write_time >= FAILURE_TIME;
        if has_failed && progress.lacks_loads {
            progress.contents = Contents::Lossy;
        }
        let stall_time = progress.note_stall(is_stuck, now);
        progress.is_stall_long = stall_time >= Some(BEHIND_TIME);
        let is_unwell = stall_time.is_some() || progress.contents != Contents::Whole;
        let cover = if is_unwell { Cover::of(view) } else { Cover::default() };
        let is_marked = record.is_some_and(|it| it.status != LogStatus::Current);

        let backlog_len_max = (limit / BACKLOG_DIVISOR).clamp(BACKLOG_LEN_MIN, BACKLOG_LEN_MAX);
        let is_overflowing = self.state.backlog_len() > GAP_FACTOR * backlog_len_max;
        if is_overflowing && is_marked && (cover.has_any || progress.is_lossy()) {
            mark("log.gap");
            self.state.has_gap.store(true, Relaxed);
            progress.contents = Contents::Lossy;
            // The shards drop their records when a section ends.
            self.state.end_point();
        }
        progress.is_left_behind |= cover.has_any && (progress.is_stall_long || progress.is_lossy());
        let is_leased = progress.renew_lease(cover, &view.map, &self.state, now);
        let brake = if is_leased && is_marked && !progress.has_reserve {
            Brake::Off
        } else if has_failed && !cover.has_all {
            Brake::Refuse
        } else if is_stuck || is_late || progress.is_lossy() || progress.has_reserve {
            Brake::Wait
        } else if is_unconfirmed && !without(Rule::LogConfirmationWait) {
            mark("log.confirmation-wait");
            Brake::Wait
        } else {
            Brake::OnBacklog
        };
        let is_unfit = progress.lacks_loads && progress.is_lossy();
        self.state.holds_every_write.store(is_unfit || progress.has_reserve, Relaxed);
        progress.count_pauses(self.state.brake(), brake, now);
        self.state.set_limits(backlog_len_max, brake);

        progress.is_late = is_late;
        progress.next_report(view, now).map(|change| Command::WriteLog { by: view.me, change })
    }
}

/// Returns whether the changes from `since` on have been at risk for too long.
fn is_overdue(since: Option<Instant>, now: Instant) -> bool {
    since.is_some_and(|since| now.since(since) >= UNSAFE_TIME_MAX)
}

impl Progress {
    /// Returns whether the write in progress has put the changes at risk for too long.
    pub(crate) fn is_disk_slow(&self, now: Instant) -> bool {
        is_overdue(self.unsynced_since, now)
            && self.writing_since.is_some_and(|since| now.since(since) >= SLOW_WRITE_TIME)
    }

    /// Returns for how long the disk has been stalled, if it is.
    fn note_stall(&mut self, is_stuck: bool, now: Instant) -> Option<Duration> {
        if is_stuck || self.is_lagging {
            return Some(now.since(*self.stalled_since.get_or_insert(now)));
        }
        self.stalled_since = None;
        self.is_left_behind &= self.is_lossy();
        None
    }

    fn is_lossy(&self) -> bool {
        self.contents == Contents::Lossy
    }

    /// Returns whether other logs have this member's changes, apart from the last second.
    fn renew_lease(&mut self, cover: Cover, map: &Map, state: &LogState, now: Instant) -> bool {
        if !cover.has_all {
            self.lease = None;
            return false;
        }
        let unsynced_since = self.unsynced_since.unwrap_or(now);
        let lease = self.lease.get_or_insert_with(|| Lease::new(unsynced_since, state, now));
        lease.renew(map, state, now);
        !lease.has_expired(now) || without(Rule::LogLease)
    }

    /// Returns what the map has yet to learn about this log, unless that has just been sent.
    fn next_report(&mut self, view: &View, now: Instant) -> Option<LogChange> {
        let status = self.status(view);
        let wanted = self.wanted.max(self.lease.as_ref().map_or(0, Lease::wanted));
        let point = view.map.wanted_sync_point();
        let is_shown = |record: LogRecord| {
            // No stable point waits for this log, so it reports again only once it has got further.
            let is_passed_over =
                status != LogStatus::Current && record.synced == self.synced && self.synced < point;
            record.status == status
                && (record.confirmed >= wanted.max(point) || is_passed_over && wanted <= point)
        };
        let change = if view.map.must_release(view.me) {
            LogChange::Release { as_of: view.map.idx }
        } else if view.map.write_log(view.me).is_some_and(is_shown) {
            return None;
        } else {
            LogChange::Report { status, synced: self.synced, joined: self.joined, wanted }
        };
        if self.sent.is_some_and(|(sent, at)| sent == change && now.since(at) < RESEND_INTERVAL) {
            return None;
        }
        self.sent = Some((change, now));
        Some(change)
    }

    /// Notices a disk that keeps up with plain writes, but not with the confirmation of
    /// transactions, which takes several syncs.
    fn count_pauses(&mut self, before: Brake, brake: Brake, now: Instant) {
        if now.since(self.paused_at) > PAUSE_INTERVAL_MAX {
            self.pause_count = 0;
        }
        if brake == Brake::Wait && self.last_write_time >= SLOW_WRITE_TIME / 2 {
            self.pause_count = self.pause_count.saturating_add((before == Brake::Off).into());
            self.paused_at = now;
        }
    }

    fn status(&self, view: &View) -> LogStatus {
        if self.is_left_behind {
            LogStatus::Behind
        } else if self.contents != Contents::Whole {
            LogStatus::Starting
        } else if view.is_standalone() && !self.has_reserve {
            LogStatus::Current
        } else if self.stalled_since.is_some() {
            LogStatus::Stalled
        } else if self.is_late {
            LogStatus::Busy
        } else {
            LogStatus::Current
        }
    }
}
