//! The state of scheduled backups, so that one node at a time works on them and all can report it.
//!
//! ```text
//!        Begin                    End
//! idle ────────▶ backup, restore ─────▶ idle
//!                  │        ▲
//!                  └────────┘ Begin by another member once the first is dead, or Replace
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_types::id::{Member, NodeId};

use super::Map;
use super::health::SlotCounts;
use super::slot_set::SlotSet;
use crate::codec::{encoded_enum, encoded_struct};

/// The scheduled backups of a cluster. Times are Unix milliseconds, and 0 means never.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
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
    /// Whether a restore has failed, and since then none has succeeded and no backup was requested.
    pub has_restore_failed: bool,
    /// The number of slot resets up to the last total loss. Files with fewer are from before it.
    pub resets_at_loss: u64,
    /// How the cluster went on after that loss, or after its creation.
    pub recovery: Recovery,
    /// The time of a file whose restore has begun and not ended, while no client has been served.
    pub partial_ms: u64,
    /// The time of the last file that was restored.
    pub restored_ms: u64,
    /// Whether the cluster's users and settings are newer than those in any file of another
    /// cluster.
    pub has_own_settings: bool,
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
    resets_at_loss,
    recovery,
    partial_ms,
    restored_ms,
    has_own_settings,
    saved_number,
    failed_number,
    saved_count,
    ended_ms,
    saved_ms,
    intact,
    last_node,
});

/// How a cluster went on after it had no entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Recovery {
    /// Without all entries of a backup, if it has gone on at all.
    #[default]
    Unrestored,
    /// The same, for lack of a file. One that turns up before the next backup is still restored.
    Waived,
    Restored,
}
encoded_enum!(Recovery, "recovery" { 0 => Unrestored, 1 => Waived, 2 => Restored });

/// A member's backup directory and its schedule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Time between backups, or 0 if they run only on request.
    pub interval_ms: u64,
    /// Whether the member restores a backup when the cluster has lost all entries.
    pub is_restoring: bool,
    /// When the newest usable backup began.
    pub newest_ms: u64,
    /// Whether it is from before the last total loss, or from another cluster.
    pub predates_loss: bool,
    /// The number of data nodes that a restore waits for.
    pub node_count: u64,
}
encoded_struct!(Directory { interval_ms, is_restoring, newest_ms, predates_loss, node_count });

/// A backup or restore in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Job {
    pub by: Member,
    pub kind: JobKind,
    /// Whether a slot has been reset since the job began, which makes it fail.
    pub has_lost_slots: bool,
    /// Whether the cluster may have entries from the interrupted restore of another file.
    pub has_leftovers: bool,
    /// Whether the job continues an interrupted restore, so that no client has written yet.
    pub is_continued: bool,
}
encoded_struct!(Job { by, kind, has_lost_slots, has_leftovers, is_continued });

/// How a [`Job`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    Done,
    Failed,
    /// The file to restore is gone or damaged, and the cluster has none of its entries.
    Unreadable,
    /// Nothing was restored, because the cluster has entries.
    Declined,
}
encoded_enum!(JobOutcome, "job outcome" { 0 => Done, 1 => Failed, 2 => Unreadable, 3 => Declined });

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
    End { after: u64, at_ms: u64, outcome: JobOutcome },
    /// Records that the cluster goes on without a restore.
    SkipRestore { after: u64 },
    /// Starts a backup in place of that of a silent member. Needs feature version 5.
    Replace { after: u64 },
}
encoded_enum!(BackupChange, "backup change" {
    1 => Announce { directory },
    2 => Request { id },
    3 => Begin { after, kind },
    4 => End { after, at_ms, outcome },
    5 => SkipRestore { after },
    6 => Replace { after },
});

impl Backups {
    /// Returns whether the last backup that ended has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.failed_number > self.saved_number
    }

    /// Returns whether no slot has the entries of the last backup or restore.
    #[must_use]
    pub fn is_all_lost(&self) -> bool {
        self.intact.is_empty()
    }

    fn begin(&mut self, by: Member, kind: JobKind) {
        let file_ms = self.directories.get(&by).map_or(0, |it| it.newest_ms);
        let is_continued = kind == JobKind::Restore && self.partial_ms != 0 && self.is_all_lost();
        let has_leftovers = is_continued && self.partial_ms != file_ms;
        self.job = Some(Job { by, kind, has_lost_slots: false, has_leftovers, is_continued });
        (self.begun_count, self.last_node) = (self.begun_count.saturating_add(1), Some(by.node));
        match kind {
            JobKind::Backup => {
                self.is_requested = false;
                self.has_restore_failed |= std::mem::take(&mut self.partial_ms) != 0;
            }
            // A mix of two files matches neither.
            JobKind::Restore => self.partial_ms = if has_leftovers { 1 } else { file_ms },
        }
    }

    /// Returns whether the cluster goes on with the entries that it has now.
    fn end_backup(&mut self, job: Job, at_ms: u64, outcome: JobOutcome) -> bool {
        self.ended_ms = at_ms;
        if outcome != JobOutcome::Done || job.has_lost_slots {
            self.failed_number = self.begun_count;
            return false;
        }
        (self.saved_number, self.saved_ms) = (self.begun_count, at_ms);
        self.saved_count = self.saved_count.saturating_add(1);
        if self.recovery == Recovery::Waived {
            self.recovery = Recovery::Unrestored;
        }
        true
    }

    /// Like [`Self::end_backup`]. Otherwise the restore is due again.
    fn end_restore(&mut self, job: Job, outcome: JobOutcome) -> bool {
        if job.has_lost_slots && self.is_all_lost() && outcome != JobOutcome::Unreadable {
            return false;
        }
        if outcome != JobOutcome::Unreadable || !job.is_continued {
            self.partial_ms = 0;
        }
        match outcome {
            JobOutcome::Done => {
                (self.recovery, self.has_restore_failed) = (Recovery::Restored, false);
                self.restored_ms = self.directories.get(&job.by).map_or(0, |it| it.newest_ms);
            }
            JobOutcome::Failed => {
                (self.recovery, self.has_restore_failed) = (Recovery::Unrestored, true);
            }
            JobOutcome::Declined => self.recovery = Recovery::Unrestored,
            JobOutcome::Unreadable => self.has_restore_failed = true,
        }
        outcome != JobOutcome::Unreadable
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
                backups.has_restore_failed = false;
            }
            BackupChange::SkipRestore { after }
                if after == number && running.is_none() && backups.is_all_lost() =>
            {
                backups.has_restore_failed |= std::mem::take(&mut backups.partial_ms) != 0;
                (backups.intact, backups.job) = (self.slots().collect(), None);
                backups.recovery = Recovery::Waived;
            }
            BackupChange::Begin { after, kind } if after == number && running.is_none() => {
                backups.begin(by, kind);
            }
            BackupChange::Replace { after }
                if after == number && running.is_some_and(|it| it.kind == JobKind::Backup) =>
            {
                backups.begin(by, JobKind::Backup);
            }
            BackupChange::End { after, at_ms, outcome } if after == number => {
                let Some(job) = backups.job.take_if(|it| it.by == by) else { return };
                let goes_on = match job.kind {
                    JobKind::Backup => backups.end_backup(job, at_ms, outcome),
                    JobKind::Restore => backups.end_restore(job, outcome),
                };
                if goes_on {
                    (backups.intact, backups.has_own_settings) = (self.slots().collect(), true);
                }
            }
            BackupChange::Request { .. }
            | BackupChange::Begin { .. }
            | BackupChange::Replace { .. }
            | BackupChange::End { .. }
            | BackupChange::SkipRestore { .. } => return,
        }
        if self.is_alive(by)
            && let Some(state) = self.enable_version_3()
        {
            state.backups = backups;
        }
    }

    /// Gives up an interrupted restore once a node may serve clients, whose writes it would undo.
    pub(super) fn settle_restore(&mut self) {
        let Backups { partial_ms: 1.., job, directories, .. } = self.backups() else { return };
        let restores = |member: Member| directories.get(&member).is_some_and(|it| it.is_restoring);
        let is_blocked = match job {
            Some(_) => self.members().any(restores),
            None => self.members().filter(|it| self.is_data_member(*it)).all(restores),
        };
        if !is_blocked && let Some(state) = self.version_3_mut() {
            (state.backups.partial_ms, state.backups.has_restore_failed) = (0, true);
        }
    }

    /// Records that `slots` have lost their entries.
    pub(super) fn note_resets(&mut self, slots: &SlotSet) {
        let (resets, idx) = (SlotCounts::of(self).resets, self.idx);
        if slots.is_empty() {
            return;
        }
        self.note_rules_at_loss(resets.saturating_sub(slots.len() as u64));
        let Some(state) = self.version_3_mut() else { return };
        state.records_lost_at = idx;
        let backups = &mut state.backups;
        slots.iter().for_each(|slot| backups.intact.remove(slot));
        backups.job.iter_mut().for_each(|job| job.has_lost_slots = true);
        if backups.is_all_lost() {
            (backups.resets_at_loss, backups.recovery) = (resets, Recovery::Unrestored);
        }
    }
}
