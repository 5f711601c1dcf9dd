//! The state of scheduled backups, so that one node at a time works on them and all can report it.
//!
//! ```text
//!        Begin                    End
//! idle ────────▶ backup, restore ─────▶ idle
//!                  │        ▲
//!                  └────────┘ Begin by another member, once the first is dead
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;

use super::Map;
use super::slot_set::SlotSet;
use crate::codec::{encoded_enum, encoded_struct};

/// The scheduled backups of a cluster. Times are Unix milliseconds, and 0 means never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// The members with a backup directory.
    pub directories: BTreeMap<Member, Directory>,
    /// The number of jobs that have begun.
    pub begun_count: u64,
    /// The last of them, unless it has ended. Its member may be dead.
    pub job: Option<Job>,
    /// The id of the last request for a backup, and the number of jobs that had begun by then.
    pub request_id: u64,
    pub requested_after: u64,
    /// Whether no backup has begun since that request.
    pub is_requested: bool,
    /// Whether the last job to end was a restore that failed.
    pub has_restore_failed: bool,
    /// The number of the last job that wrote a backup, and of the last that failed to.
    pub saved_number: u64,
    pub failed_number: u64,
    pub saved_count: u64,
    /// When the last backup ended, and when the last good one did.
    pub ended_ms: u64,
    pub saved_ms: u64,
    /// The slots that have not been reset since the last backup or restore.
    pub intact: SlotSet,
    /// The node that began the last job.
    pub last_node: Option<NodeId>,
}
encoded_struct!(Backups {
    directories,
    begun_count,
    job,
    request_id,
    requested_after,
    is_requested,
    has_restore_failed,
    saved_number,
    failed_number,
    saved_count,
    ended_ms,
    saved_ms,
    intact,
    last_node,
});

/// A member's backup directory and its schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Time between backups, or 0 if they run only on request.
    pub interval_ms: u64,
    /// Whether the member restores a backup when the cluster has lost all entries.
    pub is_restoring: bool,
    /// When the newest usable backup began.
    pub newest_ms: u64,
    /// The number of data nodes that a restore waits for.
    pub node_count: u64,
}
encoded_struct!(Directory { interval_ms, is_restoring, newest_ms, node_count });

/// A backup or restore in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    pub by: Member,
    pub kind: JobKind,
}
encoded_struct!(Job { by, kind });

/// The direction of a [`Job`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Backup,
    Restore,
}
encoded_enum!(JobKind, "job kind" { 0 => Backup, 1 => Restore });

/// A member's request about backups. `after` is the [`Backups::begun_count`] that it has seen, so a
/// delayed copy has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupChange {
    /// Describes the member's directory.
    Announce { directory: Directory },
    /// Asks for a backup now.
    Request { id: u64 },
    /// Starts a job, unless a live member has one.
    Begin { after: u64, kind: JobKind },
    /// Ends the member's job.
    End { after: u64, at_ms: u64, is_ok: bool },
    /// Records that the cluster goes on without a restore.
    SkipRestore { after: u64 },
}
encoded_enum!(BackupChange, "backup change" {
    1 => Announce { directory },
    2 => Request { id },
    3 => Begin { after, kind },
    4 => End { after, at_ms, is_ok },
    5 => SkipRestore { after },
});

impl Backups {
    /// Returns whether the last backup that ended has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.failed_number > self.saved_number
    }
}

impl Map {
    /// Returns the state of scheduled backups.
    #[must_use]
    pub fn backups(&self) -> &Backups {
        &self.version_3().backups
    }

    /// Returns the backup directories of the live members, in node id order.
    pub fn backup_directories(&self) -> impl Iterator<Item = (Member, Directory)> + Clone {
        let all = self.backups().directories.iter().map(|(member, it)| (*member, *it));
        all.filter(|(member, _)| self.is_alive(*member))
    }

    /// Returns the shortest interval of the nodes that write backups, or are expected back.
    #[must_use]
    pub fn backup_interval(&self) -> Option<Duration> {
        let is_current =
            |member: &Member| !self.is_removed(member.node) && !self.is_proven_dead(*member);
        let current = self.backups().directories.iter().filter(|(member, _)| is_current(member));
        current.map(|(_, it)| it.interval_ms).filter(|ms| *ms > 0).min().map(Duration::from_millis)
    }

    /// Returns the job that a live member is working on.
    #[must_use]
    pub fn running_job(&self) -> Option<Job> {
        self.backups().job.filter(|job| self.is_alive(job.by))
    }

    pub(super) fn change_backups(&mut self, by: Member, change: BackupChange) {
        let (running, mut backups) = (self.running_job(), self.backups().clone());
        let number = backups.begun_count;
        match change {
            BackupChange::Announce { directory } => {
                // A node that is down keeps its entry, so that its backups become overdue.
                backups
                    .directories
                    .retain(|it, _| it.node != by.node && self.node(it.node).is_some());
                backups.directories.insert(by, directory);
                backups.saved_ms = backups.saved_ms.max(directory.newest_ms);
            }
            BackupChange::Request { id } if id != backups.request_id => {
                (backups.request_id, backups.requested_after, backups.is_requested) =
                    (id, number, true);
            }
            BackupChange::SkipRestore { after } if after == number && running.is_none() => {
                (backups.intact, backups.job) = (self.slots().collect(), None);
            }
            BackupChange::Begin { after, kind } if after == number && running.is_none() => {
                backups.begun_count = number.saturating_add(1);
                (backups.job, backups.last_node) = (Some(Job { by, kind }), Some(by.node));
                backups.is_requested &= kind == JobKind::Restore;
            }
            BackupChange::End { after, at_ms, is_ok } if after == number => {
                let Some(Job { kind, .. }) = backups.job.take_if(|it| it.by == by) else { return };
                match (kind, is_ok) {
                    (JobKind::Backup, true) => {
                        (backups.saved_number, backups.saved_ms, backups.ended_ms) =
                            (number, at_ms, at_ms);
                        backups.saved_count = backups.saved_count.saturating_add(1);
                    }
                    (JobKind::Backup, false) => {
                        (backups.failed_number, backups.ended_ms) = (number, at_ms);
                    }
                    (JobKind::Restore, _) => {}
                }
                backups.has_restore_failed = kind == JobKind::Restore && !is_ok;
                if is_ok || kind == JobKind::Restore {
                    backups.intact = self.slots().collect();
                }
            }
            BackupChange::Request { .. }
            | BackupChange::Begin { .. }
            | BackupChange::End { .. }
            | BackupChange::SkipRestore { .. } => return,
        }
        if self.is_alive(by)
            && let Some(state) = self.enable_version_3()
        {
            state.backups = backups;
        }
    }

    /// Records that `slots` have lost their entries.
    pub(super) fn note_resets(&mut self, slots: impl Iterator<Item = Slot>) {
        if let Some(state) = self.version_3_mut() {
            slots.for_each(|slot| state.backups.intact.remove(slot));
        }
    }
}
