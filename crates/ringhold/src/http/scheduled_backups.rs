//! The thread that drives a node's backup [`Schedule`]. It does the file I/O itself.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ringhold_cluster::failover::neighbors::silent_peers;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::backups::{BackupChange, Directory, Job, JobKind, JobOutcome, Recovery};
use ringhold_cluster::map::colocation::{Colocation, ColocationChange};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_node::auth::Event;
use ringhold_node::snapshot::schedule::{SILENCE_TIME, Schedule, ScheduleStep};
use ringhold_types::slot::SLOTS;
use tracing::{error, warn};

use super::backup_transport::LocalTransport;
use super::routes::State;
use crate::persistence::backup::{BackupError, Newer, Transport};
use crate::persistence::{BackupDir, BackupFile, BackupPlan, Layers, SnapshotDir};

/// Interval between polls of the schedule.
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// The interval after a new proposal, for which `SAVE` may be waiting.
const COMMIT_TIME: Duration = Duration::from_millis(5);
/// Time for all nodes to learn of a restore, and so to stop serving clients.
const BLOCKING_DELAY: Duration = Duration::from_millis(250);
/// The longest wait of a restore for the learned rules to leave.
const UNLEARNING_TIME: Duration = Duration::from_secs(10);

struct Runner {
    state: Arc<State>,
    cluster: LocalTransport,
    dir: BackupDir,
    newest: Option<BackupFile>,
    /// The number of slot resets for which the files have been kept from retention.
    protected_resets: Option<u64>,
    /// Whether the node has started with a snapshot, which the load deletes.
    is_warm: bool,
    /// The number of imports in the last map.
    import_count: usize,
    proposed: Option<BackupChange>,
    schedule: Schedule,
}

/// Starts the thread if the node has a backup directory. It ends when the node drains its clients.
pub(super) fn start(cluster: &LocalTransport) -> io::Result<Option<JoinHandle<()>>> {
    let (state, config) = (&cluster.state, &cluster.state.shared.config);
    let Some(dir) = BackupDir::of(config) else { return Ok(None) };
    let runner = Runner {
        state: Arc::clone(state),
        cluster: cluster.clone(),
        dir,
        newest: None,
        protected_resets: None,
        is_warm: config.snapshot_dir.clone().is_some_and(|it| SnapshotDir(it).has_snapshot()),
        import_count: 0,
        proposed: None,
        schedule: Schedule::new(state.now().instant, config.rebuild_delay),
    };
    std::thread::Builder::new().name("backup".to_owned()).spawn(|| runner.run()).map(Some)
}

impl Runner {
    fn run(mut self) {
        let _span = tracing::error_span!("node", name = %self.state.shared.node.name).entered();
        self.newest = self.dir.newest();
        self.set_saved_entries(self.newest.is_some());
        while !self.cluster.is_stopping() {
            let before = self.proposed;
            if let Some(view) = self.state.shared.status.view().filter(|it| it.map.is_alive(it.me))
            {
                self.step(&view);
            }
            std::thread::park_timeout(if self.proposed == before {
                POLL_PERIOD
            } else {
                COMMIT_TIME
            });
        }
    }

    fn set_saved_entries(&self, has_entries: bool) {
        let shared = &self.state.shared;
        shared.node.process.unsaved.set_saved_entries(has_entries && shared.config.restores_backup);
    }

    /// Passes on the changes that an automatic restore must not undo.
    fn follow_changes(&mut self, map: &Map) {
        let (shared, now) = (&self.state.shared, self.state.now().instant);
        let (node, config, is_alone) = (&shared.node, &shared.config, map.nodes().count() == 1);
        if !is_alone {
            self.set_saved_entries(true);
        }
        // After the load, only this process has the writes between the last backup and the stop.
        if !node.loading.is_active()
            && std::mem::take(&mut self.is_warm)
            && is_alone
            && !config.backup_interval.is_zero()
        {
            node.process.unsaved.note_load();
        }
        // After an import, its source may soon be gone.
        let import_count = map.imports().by_id.len();
        let has_imported = std::mem::replace(&mut self.import_count, import_count) > import_count;
        if node.process.unsaved.take() || has_imported {
            self.schedule.save_early(map.backups(), now);
        }
        if config.saves_writes {
            self.schedule.save_writes(map.backups(), now, || node.write_count());
        }
    }

    fn directory(&self, map: &Map) -> Directory {
        let (config, newest) = (&self.state.shared.config, self.newest.as_ref());
        let node_count = newest.map_or(0, |it| it.manifest.nodes);
        let founder_count = config.bootstrap_expect.unwrap_or(1);
        let witness_count = map.nodes().filter(|(_, it)| it.announced.is_witness).count();
        Directory {
            interval_ms: config.backup_interval.as_millis().try_into().unwrap_or(u64::MAX),
            is_restoring: config.restores_backup,
            newest_ms: newest.map_or(0, |it| it.time_ms),
            predates_loss: newest.is_some_and(|it| it.predates_loss(map)),
            node_count: node_count.max(founder_count.saturating_sub(witness_count) as u64),
        }
    }

    fn step(&mut self, view: &View) {
        let (shared, directory) = (Arc::clone(&self.state.shared), self.directory(&view.map));
        // A flush finds the directories that must save it in the map.
        let is_unknown =
            view.map.has_version_5() && !view.map.backups().directories.contains_key(&view.me);
        let may_restore = directory.is_restoring && (self.schedule.may_restore(view) || is_unknown);
        shared.node.loading.set_may_restore(may_restore);
        if directory.is_restoring {
            self.follow_changes(&view.map);
        }
        self.protect_after_loss(&view.map);
        self.schedule.skip(silent_peers(view, self.state.now().instant, SILENCE_TIME));
        match self.schedule.poll(view, directory, shared.node.clock.wall(self.state.now())) {
            ScheduleStep::Wait => {}
            // The program may have loaded only a part of its entries, or a restore may be due.
            // The job of a lost node is no reason, because only another job ends it.
            ScheduleStep::Propose(
                BackupChange::Begin { kind: JobKind::Backup, .. } | BackupChange::Replace { .. },
            ) if shared.node.loading.is_held() || may_restore => {}
            ScheduleStep::Propose(change) => {
                self.proposed = Some(change);
                shared.shards.outbox.send_command(Command::Backup { by: view.me, change });
            }
            ScheduleStep::Run(job) => {
                let (action, result) = match job.kind {
                    JobKind::Backup => ("scheduled backup", self.back_up(&view.map)),
                    JobKind::Restore => ("automatic restore", self.restore(job, &view.map)),
                };
                let result = result.inspect_err(|why| error!("the {action} failed: {why}"));
                let result = result.unwrap_or(JobOutcome::Failed);
                let outcome = match result {
                    JobOutcome::Done => "ok",
                    JobOutcome::Failed | JobOutcome::Unreadable => "failed",
                    JobOutcome::Declined => "skipped",
                };
                shared.node.audit(&Event { user: "(node)", client: "", action, outcome });
                self.schedule.finished(result);
                (self.newest, self.proposed) = (self.dir.newest(), None);
            }
        }
    }

    /// Protects the files once the cluster has gone on after a loss. Until then, the loss may turn
    /// out to be a total one, which is restored.
    fn protect_after_loss(&mut self, map: &Map) {
        let backups = map.backups();
        if backups.intact.len() == usize::from(SLOTS) && backups.recovery != Recovery::Waived {
            let resets = SlotCounts::of(map).resets;
            if self.protected_resets.replace(resets) != Some(resets) {
                // A failure is reported by the next backup, which tries again.
                drop(self.protect(map));
            }
        }
    }

    /// Keeps the newest files from retention if the cluster has lost some of their entries and not
    /// restored them. One that could not be read may well be intact.
    fn protect(&self, map: &Map) -> io::Result<()> {
        // Another node may have written to the directory.
        let files = self.dir.newest().into_iter().chain(self.dir.unread());
        files
            .filter(|it| it.has_lost_entries(map))
            .try_for_each(|it| it.protect().and_then(|()| self.dir.protect_flush_files(&it)))
    }

    fn back_up(&self, map: &Map) -> Result<JobOutcome, BackupError> {
        self.protect(map).map_err(BackupError::Write)?;
        let check_job = || {
            let view = self.state.shared.status.view();
            match view.and_then(|it| it.map.backups().job.filter(|job| job.by == it.me)) {
                Some(job) if job.has_lost_slots => Err(BackupError::SlotsLost),
                Some(_) => Ok(()),
                None => Err(BackupError::Cluster("this node has lost its turn meanwhile".into())),
            }
        };
        let plan = BackupPlan {
            is_early: self.schedule.is_early(),
            used_bytes: self.state.shared.raw_bytes(),
        };
        self.set_saved_entries(true);
        let entry_count = self.dir.write(&self.cluster, plan, check_job)?;
        self.state.shared.node.process.unsaved.set_preloaded(false);
        // From feature version 5 on, a later flush file may have entries.
        let is_only_file = |it: Arc<View>| it.map.nodes().count() == 1 && !it.map.has_version_5();
        if entry_count == 0 && self.state.shared.status.view().is_some_and(is_only_file) {
            self.set_saved_entries(false);
        }
        Ok(JobOutcome::Done)
    }

    fn restore(&mut self, job: Job, map: &Map) -> Result<JobOutcome, BackupError> {
        if !job.is_continued {
            std::thread::park_timeout(BLOCKING_DELAY);
            if !is_empty(&self.cluster)? {
                warn!("no backup is restored, because the cluster already has entries");
                return Ok(JobOutcome::Declined);
            }
        }
        self.await_permission()?;
        let opened = self.newest.clone().and_then(|it| Some((self.dir.open(&it)?, it)));
        let Some((layers, newest)) = opened else { return Ok(JobOutcome::Unreadable) };
        if job.is_continued {
            // Even on this node, the last attempt may have gone on to an older file.
            warn!("removing the entries of an interrupted restore");
            self.cluster.clear()?;
        }
        self.unlearn_rules();
        let newer = BackupFile::restore_metadata(layers.base(&self.cluster), map.backups())?;
        let older = Vec::from_iter(self.dir.usable().filter(|it| it.time_ms < newest.time_ms));
        match self.load(&newest, &layers, newer) {
            // A cache that has evicted some recent entries is better off than with outdated ones.
            Err(why @ (BackupError::Evicted(_) | BackupError::SlotsLost)) => return Err(why),
            Err(why) if !older.is_empty() && !self.cluster.is_stopping() => {
                error!("cannot restore {}: {why}", newest.path.display());
            }
            result => return result,
        }
        if let Some(outcome) = self.restore_any(&older, newer)? {
            return Ok(outcome);
        }
        warn!("no older backup can be restored either: loading what fits of the newest");
        self.cluster.clear()?;
        self.load(&newest, &layers, newer)
    }

    /// Waits while a file is forbidden. It is most likely intact, so clients wait for it too.
    fn await_permission(&mut self) -> Result<(), BackupError> {
        let mut reported = None;
        while let Some(path) = self.dir.forbidden_file() {
            if self.cluster.is_stopping() {
                return Err(BackupError::Cluster("the node is stopping".to_owned()));
            }
            if reported.as_ref() != Some(&path) {
                error!(
                    "clients get LOADING, because this user may not read {}: correct its owner or \
                     mode, or move it away to go on without it",
                    reported.insert(path).display()
                );
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
        if reported.is_some() {
            self.newest = self.dir.newest();
        }
        Ok(())
    }

    /// Takes the learned rules out of force. In the backup, their keys may be too many for a home.
    fn unlearn_rules(&self) {
        let (shared, deadline) =
            (&self.state.shared, self.state.now().instant.after(UNLEARNING_TIME));
        let is_unlearned = |it: &Colocation| {
            it.learned.is_empty() && it.next_step().is_none_or(|step| step.is_inbound())
        };
        while let Some(view) = shared.status.view()
            && self.state.now().instant < deadline
            && !self.cluster.is_stopping()
        {
            let all = view.map.colocations();
            if all.round.is_none() && all.namespaces.values().all(is_unlearned) {
                return;
            }
            for (&namespace, record) in all.namespaces.iter().filter(|it| !it.1.learned.is_empty())
            {
                let change =
                    ColocationChange::Learn { as_of: record.ver, learned: BTreeMap::new() };
                shared.shards.outbox.send_command(Command::Colocate { namespace, change });
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
    }

    /// Restores the first of `backups` that loads in full, if there is one.
    fn restore_any(
        &mut self,
        backups: &[BackupFile],
        newer: Newer,
    ) -> Result<Option<JobOutcome>, BackupError> {
        for backup in backups {
            let Some(layers) = self.dir.open(backup) else { continue };
            self.cluster.clear()?;
            match self.load(backup, &layers, newer) {
                Ok(outcome) => {
                    self.dir.pass_over_newer(backup);
                    return Ok(Some(outcome));
                }
                Err(why) => error!("cannot restore {}: {why}", backup.path.display()),
            }
        }
        Ok(None)
    }

    fn load(
        &self,
        backup: &BackupFile,
        layers: &Layers,
        newer: Newer,
    ) -> Result<JobOutcome, BackupError> {
        backup.restore(layers, &self.cluster, newer)?;
        Ok(if layers.has_damage { JobOutcome::Failed } else { JobOutcome::Done })
    }
}

fn is_empty(cluster: &dyn Transport) -> Result<bool, BackupError> {
    cluster.manifest()?.namespaces.iter().try_fold(true, |all, it| Ok(all && cluster.is_empty(it)?))
}
