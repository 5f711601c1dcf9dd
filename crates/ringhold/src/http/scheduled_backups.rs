//! The thread that drives a node's backup [`Schedule`]. It does the file I/O itself, and has the
//! control plane carry out the same requests that `ringhold backup` and `ringhold restore` send.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use ringhold_cluster::map::backups::{Directory, JobKind};
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_node::auth::audit::Event;
use ringhold_node::snapshot::schedule::{Schedule, ScheduleStep};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tracing::{error, warn};

use super::routes::{Reply, State, json_reply};
use crate::persistence::BackupDir;
use crate::persistence::backup::{BackupError, NamespaceRequest, Request, Response, Transport};

/// Interval between polls of the schedule, and between attempts at a request.
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// Time after which a request that keeps failing fails the job.
const RETRY_TIME: Duration = Duration::from_secs(60);

struct Runner {
    state: Arc<State>,
    runtime: Handle,
    dir: BackupDir,
    directory: Directory,
    schedule: Schedule,
}

/// Starts the thread if the node has a backup directory. It ends when the node drains its clients.
pub(super) fn start(state: &Arc<State>, runtime: &Handle) -> io::Result<Option<JoinHandle<()>>> {
    let config = &state.shared.config;
    let Some(path) = config.backup_dir.clone() else { return Ok(None) };
    let runner = Runner {
        state: Arc::clone(state),
        runtime: runtime.clone(),
        dir: BackupDir { path, keep: config.backup_keep },
        directory: Directory::default(),
        schedule: Schedule::new(state.now().instant, config.rebuild_delay),
    };
    std::thread::Builder::new().name("backup".to_owned()).spawn(|| runner.run()).map(Some)
}

impl Runner {
    fn run(mut self) {
        let _span = tracing::error_span!("node", name = %self.state.shared.node.name).entered();
        self.read_directory();
        while !self.is_stopping() {
            if let Some(view) = self.state.shared.status.view().filter(|it| it.map.is_alive(it.me))
            {
                self.step(&view);
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
    }

    fn is_stopping(&self) -> bool {
        self.state.shared.node.process.is_draining.load(Relaxed)
    }

    fn read_directory(&mut self) {
        let (config, (newest_ms, node_count)) =
            (&self.state.shared.config, self.dir.newest().unwrap_or_default());
        self.directory = Directory {
            interval_ms: config.backup_interval.as_millis().try_into().unwrap_or(u64::MAX),
            is_restoring: config.restores_backup,
            newest_ms,
            node_count: node_count.max(config.bootstrap_expect.unwrap_or(1) as u64),
        };
    }

    fn step(&mut self, view: &View) {
        let shared = Arc::clone(&self.state.shared);
        shared
            .node
            .loading
            .set_may_restore(self.directory.is_restoring && self.schedule.may_restore(view));
        match self.schedule.poll(view, self.directory, shared.node.clock.wall(self.state.now())) {
            ScheduleStep::Wait => {}
            ScheduleStep::Propose(change) => {
                shared.shards.outbox.send_command(Command::Backup { by: view.me, change });
            }
            ScheduleStep::Inspect => match is_empty(self) {
                Ok(true) => self.schedule.inspected(true),
                Ok(false) => {
                    warn!("no backup is restored, because the cluster already has entries");
                    self.schedule.inspected(false);
                }
                Err(why) => warn!("cannot tell yet whether a backup has to be restored: {why}"),
            },
            ScheduleStep::Run(kind) => {
                let (action, result) = match kind {
                    JobKind::Backup => ("scheduled backup", self.dir.write(self)),
                    JobKind::Restore => ("automatic restore", self.dir.restore(self)),
                };
                let is_ok = result.inspect_err(|why| error!("the {action} failed: {why}")).is_ok();
                let outcome = if is_ok { "ok" } else { "failed" };
                shared.node.audit(&Event { user: "(node)", client: "", action, outcome });
                self.schedule.finished(is_ok);
                self.read_directory();
            }
        }
    }
}

fn is_empty(cluster: &dyn Transport) -> Result<bool, BackupError> {
    cluster.manifest()?.namespaces.iter().try_fold(true, |all, it| Ok(all && cluster.is_empty(it)?))
}

impl Transport for Runner {
    fn send(&self, request: &Request) -> Result<Response, BackupError> {
        let deadline = self.state.now().instant.after(RETRY_TIME);
        while !self.is_stopping() {
            let (state, request, (sender, receiver)) =
                (Arc::clone(&self.state), request.clone(), mpsc::sync_channel(1));
            drop(
                self.runtime.spawn(async move { drop(sender.send(state.execute(request).await)) }),
            );
            let Ok(Ok(reply) | Err(reply)) = receiver.recv() else { break };
            let (head, body) = reply.into_parts();
            if head.status.is_success() {
                let cursor = head.headers.get("ringhold-cursor").and_then(|it| it.to_str().ok());
                return Ok((body.into_bytes(), cursor.map(str::to_owned)));
            }
            if !matches!(head.status.as_u16(), 503 | 504) || self.state.now().instant >= deadline {
                let problem: Value = serde_json::from_slice(&body.into_bytes()).unwrap_or_default();
                return Err(BackupError::Cluster(
                    problem["detail"].as_str().unwrap_or_default().into(),
                ));
            }
            std::thread::park_timeout(POLL_PERIOD);
        }
        Err(BackupError::Cluster("the node is stopping".to_owned()))
    }
}

impl State {
    async fn execute(&self, request: Request) -> Result<Reply, Reply> {
        let (name, request) = match request {
            Request::Manifest { .. } => return Ok(json_reply(&json!(self.read_manifest().await?))),
            Request::ApplyManifest(json) => {
                let manifest =
                    serde_json::from_slice(&json).map_err(|it| self.bad_manifest(&it))?;
                return self.apply_manifest(manifest).await;
            }
            Request::Namespace(name, request) => (name, request),
        };
        let id = self.shared.node.namespaces.id_of(&name).ok_or_else(|| self.no_such_namespace());
        match request {
            NamespaceRequest::Configure(json) => Ok(self.configure_namespace(&name, &json).await),
            NamespaceRequest::IsEmpty => {
                let count = self.count_keys(id?).await.ok_or_else(|| self.not_served())?;
                Ok(json_reply(&json!(count == 0)))
            }
            NamespaceRequest::Read(cursor) => {
                let cluster =
                    self.shared.status.view().ok_or_else(|| self.not_joined())?.map.cluster;
                self.read_pages(id?, cluster.0, cursor.as_deref()).await
            }
            NamespaceRequest::Write { pages, is_refill } => {
                if is_refill {
                    self.announce_refill().await;
                }
                self.write_pages(id?, &pages).await
            }
        }
    }
}
