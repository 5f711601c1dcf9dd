//! The thread that drives a node's [`FlushSchedule`]. It is not the backup thread, so that a flush
//! does not wait for a backup in progress.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use ringhold_node::snapshot::flushes::{Durability, FlushSchedule, FlushStep, FlushWait};
use ringhold_types::id::{NamespaceId, NodeId};
use tokio::time::timeout;

use crate::admin::Admin;
use crate::admin::cut::read_cut;
use crate::admin::manifest::local_manifest;
use crate::admin::problem::Problem;
use crate::backups::transport::LocalTransport;
use crate::persistence::BackupDir;
use crate::persistence::backup::{BackupError, Manifest, Request, Response, Transport, name_of};

/// The longest interval between polls. A new map ends it.
const POLL_PERIOD: Duration = Duration::from_millis(250);

/// Starts the thread if the node restores backups. It ends when the node drains its clients.
pub(crate) fn start(cluster: &LocalTransport) -> io::Result<Option<JoinHandle<()>>> {
    let (admin, config) = (Arc::clone(&cluster.admin), &cluster.admin.shared.config);
    let Some(dir) = BackupDir::of(config).filter(|_| config.restores_backup) else {
        return Ok(None);
    };
    let own = cluster.clone();
    let handle =
        std::thread::Builder::new().name("flush".to_owned()).spawn(move || run(&own, &dir))?;
    let thread = handle.thread().clone();
    drop(cluster.runtime.spawn(async move {
        loop {
            let idx = admin.applied_idx();
            thread.unpark();
            admin.shared.status.await_newer(idx).await;
        }
    }));
    Ok(Some(handle))
}

fn run(cluster: &LocalTransport, dir: &BackupDir) {
    let (admin, mut schedule) = (&cluster.admin, FlushSchedule::default());
    let node = &admin.shared.node;
    let _span = tracing::error_span!("node", name = %node.name).entered();
    while !cluster.is_stopping() {
        if let Some(view) = admin.shared.status.view().filter(|_| !node.loading.is_blocking()) {
            match schedule.poll(&view, &node.process.unsaved, admin.now().instant) {
                FlushStep::Wait => {}
                FlushStep::Propose(command) => admin.shared.shards.outbox.send_command(command),
                FlushStep::Write(names) => {
                    if let Err(why) = (Flushed { cluster, names }).save(dir, view.me.node) {
                        tracing::error!("cannot save a flush in --backup-dir: {why}");
                        schedule.failed(admin.now().instant);
                    } else {
                        schedule.saved();
                    }
                    continue;
                }
            }
        }
        std::thread::park_timeout(POLL_PERIOD);
    }
}

/// The part of a cluster that one flush file covers.
struct Flushed<'a> {
    cluster: &'a LocalTransport,
    /// Some may have been deleted.
    names: BTreeSet<Arc<str>>,
}

impl Flushed<'_> {
    fn save(&self, dir: &BackupDir, writer: NodeId) -> Result<(), BackupError> {
        let shared = &self.cluster.admin.shared;
        shared.node.process.unsaved.begin_flush_file(&self.names);
        let is_only_job = shared.status.view().is_some_and(|it| it.map.backups().job.is_none());
        if dir.write_flush_file(self, writer)? == 0 && is_only_job {
            shared.node.process.unsaved.note_empty_flush_file();
        }
        Ok(())
    }

    /// Builds the manifest without the other nodes, of which one may be unresponsive.
    fn local_manifest(&self) -> Option<Manifest> {
        let admin = &self.cluster.admin;
        let view = admin.shared.status.view().filter(|it| !it.map.backups().is_all_lost())?;
        let mut all = local_manifest(&admin.shared.node, &view.map, admin.now());
        all.namespaces.retain(|it| self.names.contains(name_of(it)));
        let number_of = |name: &str| all.flushes.get(name).copied().unwrap_or(0);
        let flushes = self.names.iter().map(|it| (it.to_string(), number_of(it))).collect();
        Some(Manifest { flushes, settings: None, users: None, libraries: None, ..all })
    }
}

impl Transport for Flushed<'_> {
    fn send(&self, request: &Request) -> Result<Response, BackupError> {
        match request {
            Request::Manifest { .. } => {
                Ok((self.local_manifest().ok_or(BackupError::SlotsLost)?.to_json(), None))
            }
            Request::ReadCut { cursor, .. } => self.cluster.repeat(|admin| {
                let ids = self.names.iter().filter_map(|it| admin.shared.node.namespaces.id_of(it));
                let (ids, cursor) = (Vec::from_iter(ids), cursor.clone());
                async move { read_cut(&admin, &ids, cursor.as_deref()).await }
            }),
            Request::ApplyManifest(_) | Request::Namespace(..) => self.cluster.send(request),
        }
    }
}

impl Admin {
    /// Records that a namespace has been cleared or deleted, and waits until an automatic restore
    /// would not undo that.
    pub(crate) async fn save_flush(&self, id: NamespaceId, name: &str) -> Result<(), Problem> {
        let (node, outbox) = (&self.shared.node, &self.shared.shards.outbox);
        // Even a namespace whose saved entries are gone must not return after its deletion.
        let would_return = node.must_save_flush() && node.namespaces.id_of(name).is_none();
        if !node.note_flush(id, name, self.now()) && !would_return {
            return Ok(());
        }
        let mut wait = FlushWait::new(vec![name.to_owned()], node, self.now().instant);
        loop {
            let change = self.shared.status.await_newer(self.applied_idx());
            match wait.poll(node, self.now().instant, |it| outbox.send_command(it)) {
                Durability::Saved => return Ok(()),
                Durability::Pending => drop(timeout(POLL_PERIOD, change).await),
                Durability::NeedsBackup => break,
            }
        }
        let is_saved = self.command(NamespaceId::DEFAULT, &[b"SAVE"]).await == b"+OK\r\n";
        let detail = "the keys were removed, but a restore would bring them back because no backup \
            was written: send SAVE, and check its error";
        is_saved.then_some(()).ok_or_else(|| Problem::new(504, "in-doubt", detail))
    }

    fn applied_idx(&self) -> u64 {
        self.shared.status.view().map_or(0, |view| view.map.idx.0)
    }
}
