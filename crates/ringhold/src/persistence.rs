//! The files of entries: snapshots and the thread that loads them, and backups.
//!
//! [`ringhold_node::snapshot`] has the format and the decisions.

mod atomic_file;
pub mod backup;
mod backup_dir;
mod directory;
mod discarded;
mod loader;
mod space;

use std::io::{self, BufWriter};
use std::time::{Duration, SystemTime};

pub use atomic_file::AtomicFile;
pub(crate) use atomic_file::sync_directory;
pub(crate) use backup_dir::{BackupDir, BackupFile, BackupPlan, Layers};
pub(crate) use directory::{SnapshotDir, prepare_directory};
pub(crate) use discarded::save_discarded;
pub(crate) use loader::Loader;
use ringhold_cluster::map::backups::Recovery;
use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::map::view::View;
use ringhold_node::lifecycle::{SavedFiles, Start};
pub use ringhold_node::snapshot::file::{Block, FileReader, FileWriter, SavedNamespace};
pub use ringhold_node::snapshot::page::{Page, Part, Parts};
use ringhold_node::snapshot::save::FinalState;
use ringhold_types::size::ByteSize;
use ringhold_types::time::Instant;
use serde_json::json;

use self::backup::Manifest;
use self::space::SpaceWriter;
use crate::clock::boot_time;
use crate::http::api::manifest::local_manifest;
use crate::http::api::namespaces::settings_body;
use crate::settings::NodeConfig;
use crate::shared::Shared;

/// Size of the buffer between a snapshot and its file.
pub const BUFFER_LEN: usize = 256 * 1024;
/// Interval between log lines about a save or load in progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Writes the snapshot of a node whose cluster thread has ended. The node serves nothing afterward.
pub(crate) fn save(shared: &Shared, dir: &SnapshotDir) -> io::Result<()> {
    let is_removed = |it: &View| {
        it.map.holds_no_slots(it.me)
            && it.map.node(it.me.node).is_some_and(|it| it.state == NodeState::Leaving)
    };
    let Some(view) = shared.status.view().filter(|view| !is_removed(view)) else { return Ok(()) };
    let (node, mut pause) = (&shared.node, shared.shards.pause());
    let state = FinalState::capture(&shared.shards, node, &view);
    pause.route_by(View::of_non_member());
    drop(pause);
    let namespaces = saved_namespaces(shared);
    let (backups, now) = (backups_that_need_snapshot(shared, &view), node.clock.at(boot_time()));
    let manifest = match backups {
        Some(_) => Some(Manifest { is_extra: true, ..local_manifest(node, &view.map, now) }),
        // A warm restart has the libraries in its map, but `ringhold restore` needs them too.
        None => Some(view.map.libraries()).filter(|it| !it.libraries.is_empty()).map(|it| {
            Manifest { libraries: Some(Manifest::encode_libraries(it)), ..Manifest::default() }
        }),
    };
    let manifest = manifest.map(|it| it.to_json());
    let (path, count) = (dir.path_of(&view.map, view.me), state.entry_count());
    tracing::info!("saving the snapshot: ending the process now would discard it");
    let mut progress = Progress::start("saving", count);
    let mut damaged_count = 0;
    let written = AtomicFile::create(&path).and_then(|mut file| {
        let out = SpaceWriter { file: &mut file, space: dir.space(&shared.config), margin_len: 0 };
        let out = BufWriter::with_capacity(BUFFER_LEN, out);
        damaged_count = state.write(out, manifest.as_deref(), &namespaces, now, |done| {
            progress.report(done);
        })?;
        file.commit()
    });
    if let Some(backups) = backups.filter(|_| written.is_ok()) {
        backups.link(&path, node.clock.wall(now).unix().0);
    }
    let (path, took) = (path.display(), progress.elapsed());
    let len = written.map_err(|error| {
        let text = format!(
            "cannot save the snapshot {path}: {error}; the entries that no other node holds are \
             lost: make --snapshot-dir writable, with as much free space as --memory"
        );
        io::Error::new(error.kind(), text)
    })?;
    if damaged_count > 0 {
        return Err(io::Error::other(format!(
            "the snapshot {path} lacks the damaged values of {damaged_count} slots, and has all \
             other entries: check the host's memory"
        )));
    }
    tracing::info!(
        entries = count,
        "saved {count} entries ({}) to {path} in {took:.2?}",
        ByteSize(len)
    );
    if !view.map.saves_snapshots(view.me.node) {
        tracing::warn!(
            "the cluster has not enabled snapshots yet, which needs a quorum and a current release \
             on every node: if entries are missing after the restart, use `ringhold restore`"
        );
    }
    Ok(())
}

/// Returns the backups of a lone node that restores them. Its next start uses up the snapshot, so
/// a crash after that must find the same entries among these.
fn backups_that_need_snapshot(
    Shared { node, config, .. }: &Shared,
    view: &View,
) -> Option<BackupDir> {
    let is_complete =
        view.is_standalone() && !node.loading.is_active() && !node.loading.is_blocking();
    BackupDir::of(config).filter(|it| {
        // A backup from before a loss stays the newest until the schedule has kept it.
        let is_loss_pending = view.map.backups().recovery != Recovery::Restored
            && it.newest().is_some_and(|it| it.predates_loss(&view.map));
        is_complete
            && config.restores_backup
            && !config.backup_interval.is_zero()
            && !is_loss_pending
    })
}

/// Returns when the newest of the files that a start would load was written.
#[must_use]
pub fn last_saved(config: &NodeConfig) -> Option<SystemTime> {
    let snapshots = config.snapshot_dir.iter().flat_map(|it| SnapshotDir(it.clone()).snapshots());
    let backup =
        BackupDir::of(config).filter(|_| config.restores_backup).and_then(|it| it.newest());
    let paths = snapshots.chain(backup.map(|it| it.path));
    paths.filter_map(|path| path.metadata().ok()?.modified().ok()).max()
}

/// Returns whether a node saves files, and whether it may have been upgraded.
pub(crate) fn saved_files(config: &NodeConfig, start: Start) -> SavedFiles {
    let backups = BackupDir::of(config);
    if backups.is_none() && config.snapshot_dir.is_none() {
        return SavedFiles::None;
    }
    let is_new = start == Start::Bootstrap
        && backups.and_then(|it| it.newest()).is_none_or(|it| it.manifest.compressed);
    if is_new { SavedFiles::New } else { SavedFiles::Inherited }
}

fn saved_namespaces(shared: &Shared) -> Vec<SavedNamespace> {
    let saved = |it| SavedNamespace {
        json: json!(settings_body(&it, &shared.node)).to_string().into(),
        id: it.id,
    };
    let mut namespaces = shared.node.namespaces.all();
    // If memory runs out during the load, the evictable entries are the ones left out.
    namespaces.sort_by_key(|namespace| namespace.policy.is_evicted);
    namespaces.into_iter().map(saved).collect()
}

/// Logs the progress of a long save or load.
struct Progress {
    action: &'static str,
    total: u64,
    started_at: Instant,
    logged_at: Instant,
}

impl Progress {
    fn start(action: &'static str, total: u64) -> Self {
        let now = boot_time();
        Self { action, total, started_at: now, logged_at: now }
    }

    fn report(&mut self, done: u64) {
        let now = boot_time();
        if now.since(self.logged_at) >= PROGRESS_INTERVAL {
            self.logged_at = now;
            tracing::info!("{} the snapshot: {}%", self.action, done * 100 / self.total.max(1));
        }
    }

    fn elapsed(&self) -> Duration {
        boot_time().since(self.started_at)
    }
}
