//! The thread that drives a node's backup [`Schedule`]. It does the file I/O itself, and has the
//! control plane carry out the same requests that `ringhold backup` and `ringhold restore` send.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::backups::{BackupChange, Directory, Job, JobKind, JobOutcome, Recovery};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_node::auth::Event;
use ringhold_node::snapshot::schedule::{Schedule, ScheduleStep};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::SLOTS;
use tokio::runtime::Handle;
use tracing::{error, warn};

use super::routes::{Reply, State, json_reply};
use crate::bodies::Problem;
use crate::persistence::backup::{
    BackupError, NamespaceRequest, Request, Response, Restore, Transport,
};
use crate::persistence::{BackupDir, BackupFile, BackupPlan, SnapshotDir};

/// Interval between polls of the schedule, and between attempts at a request.
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// The interval after a new proposal, for which `SAVE` or a flush may be waiting.
const COMMIT_TIME: Duration = Duration::from_millis(5);
/// Time after which a request that keeps failing fails the job.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// Time for all nodes to learn of a restore, and so to stop serving clients.
const BLOCKING_DELAY: Duration = Duration::from_millis(250);

struct Runner {
    state: Arc<State>,
    runtime: Handle,
    dir: BackupDir,
    newest: Option<BackupFile>,
    /// The number of slot resets for which the files have been kept from retention.
    protected_resets: Option<u64>,
    /// Whether the node has started with a snapshot, which the load deletes.
    is_warm: bool,
    proposed: Option<BackupChange>,
    schedule: Schedule,
}

/// Starts the thread if the node has a backup directory. It ends when the node drains its clients.
pub(super) fn start(state: &Arc<State>, runtime: &Handle) -> io::Result<Option<JoinHandle<()>>> {
    let config = &state.shared.config;
    let Some(dir) = BackupDir::of(config) else { return Ok(None) };
    let runner = Runner {
        state: Arc::clone(state),
        runtime: runtime.clone(),
        dir,
        newest: None,
        protected_resets: None,
        is_warm: config.snapshot_dir.clone().is_some_and(|it| SnapshotDir(it).has_snapshot()),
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
        while !self.is_stopping() {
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

    fn is_stopping(&self) -> bool {
        self.state.shared.node.process.is_draining.load(Relaxed)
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
            self.set_saved_entries(map.node_below(3).is_none());
        }
        // After the load, only this process has the writes between the last backup and the stop.
        if !node.loading.is_active()
            && std::mem::take(&mut self.is_warm)
            && is_alone
            && !config.backup_interval.is_zero()
        {
            node.process.unsaved.note_load();
        }
        if node.process.unsaved.take() {
            self.schedule.save_early(map.backups(), now);
        }
        if config.saves_writes {
            self.schedule.save_writes(map.backups(), now, || node.write_count());
        }
    }

    fn directory(&self, map: &Map) -> Directory {
        let (config, newest) = (&self.state.shared.config, self.newest.as_ref());
        let node_count = newest.map_or(0, |it| it.manifest.nodes);
        Directory {
            interval_ms: config.backup_interval.as_millis().try_into().unwrap_or(u64::MAX),
            is_restoring: config.restores_backup,
            newest_ms: newest.map_or(0, |it| it.time_ms),
            predates_loss: newest.is_some_and(|it| it.predates_loss(map)),
            node_count: node_count.max(config.bootstrap_expect.unwrap_or(1) as u64),
        }
    }

    fn step(&mut self, view: &View) {
        let (shared, directory) = (Arc::clone(&self.state.shared), self.directory(&view.map));
        let may_restore = directory.is_restoring && self.schedule.may_restore(view);
        shared.node.loading.set_may_restore(may_restore);
        if directory.is_restoring {
            self.follow_changes(&view.map);
        }
        self.protect_after_loss(&view.map);
        match self.schedule.poll(view, directory, shared.node.clock.wall(self.state.now())) {
            ScheduleStep::Wait => {}
            // The program may have loaded only a part of its entries.
            ScheduleStep::Propose(BackupChange::Begin { kind: JobKind::Backup, .. })
                if shared.node.loading.is_held() => {}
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
        files.filter(|it| it.has_lost_entries(map)).try_for_each(|it| it.protect())
    }

    fn back_up(&self, map: &Map) -> Result<JobOutcome, BackupError> {
        self.protect(map).map_err(BackupError::Write)?;
        let has_lost_slots = || {
            let job = self.state.shared.status.view().and_then(|it| it.map.backups().job);
            job.is_none_or(|job| job.has_lost_slots)
        };
        let plan = BackupPlan {
            is_early: self.schedule.is_early(),
            used_bytes: self.state.shared.raw_bytes(),
        };
        self.set_saved_entries(true);
        let entry_count = self.dir.write(self, plan, has_lost_slots)?;
        self.set_saved_entries(entry_count > 0 || map.nodes().count() > 1);
        Ok(JobOutcome::Done)
    }

    fn restore(&mut self, job: Job, map: &Map) -> Result<JobOutcome, BackupError> {
        let opened = self.newest.clone().and_then(|it| Some((self.dir.open(&it)?, it)));
        let Some(((file, contents), newest)) = opened else { return Ok(JobOutcome::Unreadable) };
        if job.is_continued {
            // Even on this node, the last attempt may have gone on to an older file.
            warn!("removing the entries of an interrupted restore");
            self.clear()?;
        } else {
            std::thread::park_timeout(BLOCKING_DELAY);
            if !is_empty(self)? {
                warn!("no backup is restored, because the cluster already has entries");
                return Ok(JobOutcome::Declined);
            }
        }
        let restore = Restore { cluster: self, file: &file, contents: &contents };
        BackupFile::restore_metadata(restore, map.backups())?;
        let older = Vec::from_iter(self.dir.usable().filter(|it| it.time_ms < newest.time_ms));
        match newest.restore(restore) {
            // A cache that has evicted some recent entries is better off than with outdated ones.
            Err(why @ (BackupError::Evicted(_) | BackupError::SlotsLost)) => return Err(why),
            Err(why) if !older.is_empty() && !self.is_stopping() => {
                error!("cannot restore {}: {why}", newest.path.display());
            }
            result => return result.map(|()| JobOutcome::Done),
        }
        if !self.restore_any(&older)? {
            warn!("no older backup can be restored either: loading what fits of the newest");
            self.clear()?;
            newest.restore(Restore { cluster: self, file: &file, contents: &contents })?;
        }
        Ok(JobOutcome::Done)
    }

    /// Restores the first of `backups` that loads in full. Returns whether there is one.
    fn restore_any(&mut self, backups: &[BackupFile]) -> Result<bool, BackupError> {
        for backup in backups {
            let Some((file, contents)) = self.dir.open(backup) else { continue };
            self.clear()?;
            match backup.restore(Restore { cluster: self, file: &file, contents: &contents }) {
                Ok(()) => {
                    self.dir.pass_over_newer(backup);
                    return Ok(true);
                }
                Err(why) => error!("cannot restore {}: {why}", backup.path.display()),
            }
        }
        Ok(false)
    }

    fn clear(&self) -> Result<(), BackupError> {
        self.state.shared.node.namespaces.all().iter().try_for_each(|namespace| {
            let id = namespace.id;
            let flush = move |state: Arc<State>| async move {
                let is_done = state.command(id, &[b"FLUSHDB"]).await == b"+OK\r\n";
                is_done.then(Reply::default).ok_or_else(|| state.not_served())
            };
            self.repeat(flush).map(drop)
        })
    }

    /// Runs the futures of `attempt` on the control plane until one succeeds or fails for good.
    fn repeat<F>(&self, attempt: impl Fn(Arc<State>) -> F) -> Result<Response, BackupError>
    where
        F: Future<Output = Result<Reply, Reply>> + Send + 'static,
    {
        let deadline = self.state.now().instant.after(RETRY_TIME);
        while !self.is_stopping() {
            let (future, (sender, receiver)) =
                (attempt(Arc::clone(&self.state)), mpsc::sync_channel(1));
            drop(self.runtime.spawn(async move { drop(sender.send(future.await)) }));
            let Ok(Ok(reply) | Err(reply)) = receiver.recv() else { break };
            let (head, body) = reply.into_parts();
            if head.status.is_success() {
                let cursor = head.headers.get("ringhold-cursor").and_then(|it| it.to_str().ok());
                return Ok((body.into_bytes(), cursor.map(str::to_owned)));
            }
            if !matches!(head.status.as_u16(), 503 | 504) || self.state.now().instant >= deadline {
                let problem: Problem =
                    serde_json::from_slice(&body.into_bytes()).unwrap_or_default();
                return Err(BackupError::Cluster(problem.detail));
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
        Err(BackupError::Cluster("the node is stopping".to_owned()))
    }
}

fn is_empty(cluster: &dyn Transport) -> Result<bool, BackupError> {
    cluster.manifest()?.namespaces.iter().try_fold(true, |all, it| Ok(all && cluster.is_empty(it)?))
}

impl Transport for Runner {
    fn send(&self, request: &Request) -> Result<Response, BackupError> {
        self.repeat(|state| {
            let request = request.clone();
            async move { state.execute(request).await }
        })
    }
}

impl State {
    /// Waits until an automatic restore would not undo the flush that has just ended.
    pub(super) async fn save_flush(&self) -> Result<(), Reply> {
        let is_saved = !self.shared.node.must_save_flush()
            || self.command(NamespaceId::DEFAULT, &[b"SAVE"]).await == b"+OK\r\n";
        let detail = "the keys were removed, but a restore would bring them back because no backup \
            was written: send SAVE, and check its error";
        is_saved.then_some(()).ok_or_else(|| self.problem(504, "in-doubt", detail))
    }

    async fn execute(&self, request: Request) -> Result<Reply, Reply> {
        let (name, request) = match request {
            Request::Manifest { .. } => return Ok(json_reply(&self.read_manifest().await?)),
            Request::ApplyManifest(json) => {
                let manifest =
                    serde_json::from_slice(&json).map_err(|it| self.bad_manifest(&it))?;
                return self.apply_manifest(manifest).await;
            }
            Request::ReadCut { only, cursor } => {
                let namespaces = self
                    .namespaces_of_cut(only.as_deref())
                    .ok_or_else(|| self.no_such_namespace())?;
                return self.read_cut(&namespaces, cursor.as_deref()).await;
            }
            Request::Namespace(name, request) => (name, request),
        };
        let id = self.shared.node.namespaces.id_of(&name).ok_or_else(|| self.no_such_namespace());
        match request {
            NamespaceRequest::Configure(json) => self.configure_namespace(&name, &json).await,
            NamespaceRequest::IsEmpty => {
                let count = self.count_keys(id?).await.ok_or_else(|| self.not_served())?;
                Ok(json_reply(&(count == 0)))
            }
            NamespaceRequest::Read(cursor) => {
                let cluster =
                    self.shared.status.view().ok_or_else(|| self.not_joined())?.map.cluster;
                self.read_pages(id?, cluster.0, cursor.as_deref()).await
            }
            NamespaceRequest::Write { pages, parts, is_refill, existing } => {
                if is_refill {
                    self.announce_refill().await;
                }
                self.write_pages(id?, &pages, parts, existing).await
            }
        }
    }
}
