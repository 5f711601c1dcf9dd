//! How far the node's [write log](crate::write_log) has got, and what follows from that: the
//! report to the cluster, and whether clients may write.
//!
//! The writer records its progress here. Another thread [reviews](LogProgress::review) it, because
//! the writer itself may be stuck on the disk.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::write_logs::{LogChange, LogStatus};
use ringhold_cluster::map::{Map, SlotConfig};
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

/// What the writer has recorded.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub(crate) struct Progress {
    pub(crate) scope: Scope,
    pub(crate) is_started: bool,
    /// Whether the files have all logged entries.
    pub(crate) is_whole: bool,
    /// Whether they lack some because the disk did not take them.
    pub(crate) has_lost_records: bool,
    /// Whether they lack slots that have been loaded, until the next base is complete.
    pub(crate) lacks_loads: bool,
    pub(crate) is_compacting: bool,
    pub(crate) files_len: u64,
    /// The last sync point that is on the disk.
    pub(crate) synced: u64,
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

/// The other logs of this member's slots.
#[derive(Clone, Copy, Default)]
struct Cover {
    /// Whether one takes writes that this log lacks.
    has_any: bool,
    /// Whether there is one for each slot that this member serves, or may yet restore.
    has_all: bool,
}

impl Cover {
    fn of(View { map, me, .. }: &View) -> Self {
        let is_covered = |config: &SlotConfig| map.has_current_log(config, *me);
        let is_own =
            |config: &SlotConfig| config.isr.contains(me) || config.transfer_id_of(*me).is_some();
        let is_served = |config: &SlotConfig| {
            config.primary == Some(*me)
                || map.is_lost(config) && config.isr.iter().any(|saved| saved.node == me.node)
        };
        let configs = || map.configs().map(|(config, _)| config);
        Self {
            has_any: configs().any(|config| is_own(config) && is_covered(config)),
            has_all: configs().all(|config| !is_served(config) || is_covered(config)),
        }
    }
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
                || progress.has_lost_records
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
            || is_current && progress.is_whole && !progress.lacks_loads
    }

    /// Returns whether the loaded slots may be served: this log has them, or the map knows that it
    /// fails, and so will keep their old files as a reserve.
    pub(crate) fn may_restore(&self, view: &View) -> bool {
        let record = view.map.write_log(view.me);
        let is_marked = record.is_some_and(|it| it.status != LogStatus::Current);
        self.is_safe(view) || is_marked && self.lock().has_lost_records
    }

    /// Notes a map before any shard gets it.
    pub(crate) fn announce(&self, map: &Map) {
        self.lock().map_idx = map.idx;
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
        let is_late = self.state.backlog_len() > 0 && is_overdue(progress.unsynced_since, now);
        let is_stuck = progress.error.is_some() || is_late && progress.is_disk_slow(now);
        let is_unconfirmed = is_overdue(progress.unconfirmed_since, now);
        let write_time = progress.writing_since.map_or(Duration::ZERO, |since| now.since(since));
        let has_failed = progress.error.is_some() || write_time >= FAILURE_TIME;
        if has_failed && progress.lacks_loads {
            progress.note_loss();
        }
        let stall_time = progress.note_stall(is_stuck, now);
        progress.is_stall_long = stall_time >= Some(BEHIND_TIME);
        let is_unwell = stall_time.is_some() || !progress.is_whole;
        let cover = if is_unwell { Cover::of(view) } else { Cover::default() };
        let is_marked = record.is_some_and(|it| it.status != LogStatus::Current);

        let backlog_len_max = (limit / BACKLOG_DIVISOR).clamp(BACKLOG_LEN_MIN, BACKLOG_LEN_MAX);
        let is_overflowing = self.state.backlog_len() > GAP_FACTOR * backlog_len_max;
        if is_overflowing && is_marked && (cover.has_any || progress.has_lost_records) {
            mark("log.gap");
            self.state.has_gap.store(true, Relaxed);
            progress.note_loss();
            // The shards drop their records when a section ends.
            self.state.end_point();
        }
        progress.is_left_behind |=
            cover.has_any && (progress.is_stall_long || progress.has_lost_records);
        let brake = if cover.has_all && is_marked {
            Brake::Off
        } else if has_failed && !cover.has_all {
            Brake::Refuse
        } else if is_stuck || is_late || progress.has_lost_records || relies_on_reserve(view) {
            Brake::Wait
        } else if is_unconfirmed && !without(Rule::LogConfirmationWait) {
            mark("log.confirmation-wait");
            Brake::Wait
        } else {
            Brake::OnBacklog
        };
        let is_unfit = progress.lacks_loads && progress.has_lost_records;
        self.state.holds_every_write.store(is_unfit || has_source(view), Relaxed);
        progress.count_pauses(self.state.brake(), brake, now);
        self.state.set_limits(backlog_len_max, brake);

        progress.is_late = is_late;
        let status = progress.status(view);
        let wanted = progress.wanted.max(view.map.wanted_sync_point());
        let change = if view.map.reserves().iter().any(|it| it.member == view.me) {
            LogChange::Release { as_of: view.map.idx }
        } else if record.is_some_and(|it| it.status == status && it.confirmed >= wanted) {
            return None;
        } else {
            LogChange::Report { status, synced: progress.synced, wanted: progress.wanted }
        };
        let is_repeated =
            |(sent, at): (LogChange, Instant)| sent == change && now.since(at) < RESEND_INTERVAL;
        if progress.sent.is_some_and(is_repeated) {
            return None;
        }
        progress.sent = Some((change, now));
        Some(Command::WriteLog { by: view.me, change })
    }
}

/// Returns whether the changes from `since` on have been at risk for too long.
fn is_overdue(since: Option<Instant>, now: Instant) -> bool {
    since.is_some_and(|since| now.since(since) >= UNSAFE_TIME_MAX)
}

/// Returns whether this member serves a slot that a crash would return to the state of a reserve.
fn relies_on_reserve(View { map, me, .. }: &View) -> bool {
    let mut slots = map.reserves().iter().flat_map(|reserve| reserve.slots.iter());
    slots.any(|slot| map.slot(slot).primary == Some(*me))
}

/// Returns whether a crash would return one of this member's slots to the files of its last
/// restore. Those may have entries that are not logged, so the old value of any key could return.
fn has_source(View { map, me, .. }: &View) -> bool {
    let sources = map.reserves().iter().filter(|reserve| reserve.is_source);
    sources.flat_map(|source| source.slots.iter()).any(|slot| map.slot(slot).isr.contains(me))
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
        self.is_left_behind &= self.has_lost_records;
        None
    }

    fn note_loss(&mut self) {
        self.is_whole = false;
        self.has_lost_records = true;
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
        } else if !self.is_whole {
            LogStatus::Starting
        } else if (self.is_late || self.stalled_since.is_some()) && !view.is_standalone() {
            LogStatus::Stalled
        } else {
            LogStatus::Current
        }
    }
}
