//! Decides when a node with a backup directory writes a backup or restores one.
//!
//! The nodes take turns, so that the load does not grow with their number and the files end up on
//! different disks. A restore is due once every slot has been reset since the last backup, or in a
//! new cluster. It falls to the node with the newest file.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use ringhold_cluster::map::backups::{BackupChange, Directory, JobKind};
use ringhold_cluster::map::health::is_complete;
use ringhold_cluster::map::view::View;
use ringhold_types::id::Member;
use ringhold_types::time::{Instant, Now};

/// The longest wait for a backup after a start or a failed attempt.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// How long a restore waits for running nodes to announce a directory, which they may not have.
const ANNOUNCE_TIME: Duration = Duration::from_secs(10);

/// The next action for the caller of [`Schedule::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleStep {
    /// Poll again after a pause.
    Wait,
    /// Propose the change, and poll again after a pause. It may be lost.
    Propose(BackupChange),
    /// Find out whether the cluster has entries, and call [`Schedule::inspected`].
    Inspect,
    /// Do the job, and call [`Schedule::finished`].
    Run(JobKind),
}

/// The schedule of one process.
#[derive(Debug)]
pub struct Schedule {
    started_at: Instant,
    /// How long a restore waits for missing nodes.
    rebuild_delay: Duration,
    /// Since when a restore has been due.
    lost_since: Option<Instant>,
    is_empty: Option<bool>,
    /// Whether a running member has been seen with a slot that has kept its entries.
    has_survivor: bool,
    /// The number of the last job that this process ran, and its outcome.
    job: Option<(u64, bool)>,
}

impl Schedule {
    /// Starts the schedule of a process.
    #[must_use]
    pub fn new(now: Instant, rebuild_delay: Duration) -> Self {
        Self {
            started_at: now,
            rebuild_delay,
            lost_since: None,
            is_empty: None,
            has_survivor: false,
            job: None,
        }
    }

    /// Records whether the cluster is without entries.
    pub fn inspected(&mut self, is_empty: bool) {
        self.is_empty = Some(is_empty);
    }

    /// Records whether the job succeeded.
    pub fn finished(&mut self, is_ok: bool) {
        self.job = self.job.map(|(number, _)| (number, is_ok));
    }

    /// Returns whether the cluster may have lost all entries, so that clients must wait.
    pub fn may_restore(&mut self, view: &View) -> bool {
        let (map, intact) = (&view.map, &view.map.backups().intact);
        // After a power cut, the map lists members that no longer exist.
        let is_running = |it: &Member| {
            *it == view.me || map.is_alive(*it) && view.leases.has_applied(*it, map.idx)
        };
        self.has_survivor = !intact.is_empty()
            && (self.has_survivor
                || map
                    .slots_where(|it| it.isr.iter().any(is_running))
                    .iter()
                    .any(|it| intact.contains(it)));
        !self.has_survivor && map.node_below(3).is_none()
    }

    /// Returns the next step. `now` has the wall time.
    pub fn poll(&mut self, view: &View, directory: Directory, now: Now) -> ScheduleStep {
        let (map, backups) = (&view.map, view.map.backups());
        let after = backups.begun_count;
        if map.node_below(3).is_some() {
            return ScheduleStep::Wait;
        }
        if backups.directories.get(&view.me) != Some(&directory) {
            return ScheduleStep::Propose(BackupChange::Announce { directory });
        }
        match (map.running_job(), self.job) {
            (Some(job), _) if job.by != view.me => return ScheduleStep::Wait,
            (Some(_), Some((number, is_ok))) if number == after => {
                return ScheduleStep::Propose(BackupChange::End {
                    after,
                    at_ms: now.unix().0,
                    is_ok,
                });
            }
            (Some(job), _) => {
                self.job = Some((after, false));
                return ScheduleStep::Run(job.kind);
            }
            (None, _) => {}
        }
        if backups.intact.is_empty() && map.backup_directories().any(|(_, it)| it.is_restoring) {
            return self.poll_restore(view, now.instant);
        }
        (self.lost_since, self.is_empty) = (None, None);
        match self.is_backup_due(view, directory, now) {
            true => ScheduleStep::Propose(BackupChange::Begin { after, kind: JobKind::Backup }),
            false => ScheduleStep::Wait,
        }
    }

    fn poll_restore(&mut self, View { map, me, .. }: &View, now: Instant) -> ScheduleStep {
        let (backups, directories) = (map.backups(), map.backup_directories());
        let restoring = directories.filter(|(_, it)| it.is_restoring);
        let newest = restoring.min_by_key(|(_, it)| Reverse(it.newest_ms));
        let is_late = now.since(*self.lost_since.get_or_insert(now)) >= self.rebuild_delay;
        let Some((_, directory)) = newest.filter(|(member, _)| member == me) else {
            return ScheduleStep::Wait;
        };
        let (after, has_file) = (backups.begun_count, directory.newest_ms > 0);
        // A node that is missing may have a newer file, and its memory is needed.
        let has_nodes = map.data_node_count() as u64 >= directory.node_count
            && is_complete(map)
            && (map.backup_directories().count() >= map.data_node_count()
                || now.since(self.lost_since.unwrap_or(now)) >= ANNOUNCE_TIME);
        let is_interrupted = backups.job.is_some_and(|job| job.kind == JobKind::Restore);
        let change = match self.is_empty {
            Some(false) => BackupChange::SkipRestore { after },
            _ if !has_nodes && !is_late => return ScheduleStep::Wait,
            _ if !has_file => BackupChange::SkipRestore { after },
            None if !is_interrupted => return ScheduleStep::Inspect,
            None | Some(true) => BackupChange::Begin { after, kind: JobKind::Restore },
        };
        ScheduleStep::Propose(change)
    }

    fn is_backup_due(&self, View { map, me, .. }: &View, directory: Directory, now: Now) -> bool {
        let backups = map.backups();
        // A job that is still listed was interrupted.
        let is_wanted = backups.is_requested || backups.job.is_some();
        let is_staying = |it: &Member| map.node(it.node).is_some_and(|it| !it.state.is_draining());
        let able = map
            .backup_directories()
            .filter(|(member, it)| is_staying(member) && (is_wanted || it.interval_ms > 0));
        let next =
            able.map(|(member, _)| member).min_by_key(|it| Some(it.node) <= backups.last_node);
        let interval = Duration::from_millis(directory.interval_ms);
        let delay = if backups.has_failed() { interval.min(RETRY_DELAY) } else { interval };
        // A wall clock that was set back must not suspend the backups.
        let age = Duration::from_millis(now.unix().0.abs_diff(if backups.ended_ms > 0 {
            backups.ended_ms
        } else {
            backups.saved_ms
        }));
        let is_time =
            age >= delay && now.instant.since(self.started_at) >= interval.min(RETRY_DELAY);
        next == Some(*me) && map.loading_nodes().next().is_none() && (is_wanted || is_time)
    }
}
