//! Saves the snapshot of a node that stops.
//!
//! A stop cannot be undone, so a node that depends on its snapshot [checks](check_save) the disk
//! while it still serves. If the save fails all the same, it can [retry](OnFailure::Retry).

use crate::admin::manifest::local_manifest;
use crate::admin::namespaces::settings_body;
use crate::persistence::backup::Manifest;
use crate::persistence::{BUFFER_LEN, BackupDir, LogFiles, Progress, SavedNamespace, SnapshotDir};
use ringhold_cluster::map::backups::Recovery;
use ringhold_cluster::map::node::NodeState;
use ringhold_cluster::map::view::View;
use ringhold_host::clock::boot_time;
use ringhold_node::snapshot::file::{Encoding, FileWriter};
use ringhold_node::snapshot::save::{FinalState, depends_on_snapshot, has_only_copy, write_slots};
use ringhold_server::shared::Shared;
use ringhold_types::size::ByteSize;
use ringhold_types::slot::Slot;
use rustix::process::{Resource, getrlimit};
use serde_json::json;
use std::convert::identity;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::time::Duration;

/// The shortest pause between two attempts to save. It is at least as long as an attempt, too.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The bytes that test a disk which seems to have enough space.
const PROBE_LEN: usize = 4096;
const REMEDY: &str = "make that directory writable, with as much free space as --memory";

/// The reaction to a save that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFailure {
    /// Return the error.
    GiveUp,
    /// Try again without a limit if the node has the only copy of some entries.
    Retry,
}

/// Checks that a serving node could save the entries that no other node can take. Unless the disk
/// has space for them without compression, that takes a trial save.
///
/// # Errors
///
/// The file could not be written.
pub fn check_save(shared: &Shared, dir: &SnapshotDir) -> io::Result<()> {
    let suspects = shared.status.voter_status().suspects;
    let Some(view) = shared.status.view().filter(|view| depends_on_snapshot(view, &suspects))
    else {
        return Ok(());
    };
    let len_max = shared.raw_bytes();
    let is_ample = dir.obstacle(len_max, &shared.config).is_none()
        && getrlimit(Resource::Fsize).current.is_none_or(|limit| limit >= len_max);
    let path = dir.path_of(&view.map, view.me);
    // The file is never committed, because the node still accepts writes.
    let trial = dir.space(&shared.config).write_file(&path, 0, identity, |out| {
        if is_ample {
            return out.write_all(&[0; PROBE_LEN]);
        }
        let out = BufWriter::with_capacity(BUFFER_LEN, out);
        let file = FileWriter::new(out, Encoding::of(view.map.feature_version()))?;
        let slots = Slot::all().filter(|&slot| view.map.slot(slot).isr.contains(&view.me));
        let slots = Vec::from_iter(slots);
        let now = shared.node.clock.at(boot_time());
        write_slots(file, &shared.shards, &shared.node, &saved_namespaces(shared), &slots, now)
    });
    trial.map(drop).map_err(|error| failure(&path, &error))
}

fn failure(path: &Path, error: &io::Error) -> io::Error {
    let text = format!("cannot save the snapshot {}: {error}; {REMEDY}", path.display());
    io::Error::new(error.kind(), text)
}

/// Calls `attempt` until it succeeds.
fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> T {
    let mut reported = None;
    loop {
        let started_at = boot_time();
        let error = match attempt() {
            Ok(value) => return value,
            Err(error) => error,
        };
        if reported.replace(error.kind()) != Some(error.kind()) {
            tracing::error!(
                "{error}. This node has the only copy of some entries, so it keeps trying: \
                 another signal ends it without them"
            );
        }
        std::thread::park_timeout(boot_time().since(started_at).max(RETRY_PAUSE_MIN));
    }
}

/// Writes the snapshot of a node whose cluster thread has ended. The node serves nothing afterward.
///
/// # Errors
///
/// The file cannot be written.
pub fn save(shared: &Shared, dir: &SnapshotDir, on_failure: OnFailure) -> io::Result<()> {
    let is_removed = |it: &View| {
        it.map.holds_no_slots(it.me)
            && it.map.node(it.me.node).is_some_and(|it| it.state == NodeState::Leaving)
    };
    let Some(view) = shared.status.view() else { return Ok(()) };
    if is_removed(&view) {
        return LogFiles::new(dir, &view.map, view.me).remove();
    }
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
    let mut progress = Progress::start("saving the snapshot", count);
    let mut attempt = || {
        let written = dir.space(&shared.config).write_file(&path, 0, identity, |out| {
            let out = BufWriter::with_capacity(BUFFER_LEN, out);
            state.write(out, manifest.as_deref(), &namespaces, now, |done| progress.report(done))
        });
        let written = written.and_then(|(file, count)| Ok((file.commit()?, count)));
        written.map_err(|error| failure(&path, &error))
    };
    let (len, damaged_count) = match on_failure {
        _ if !has_only_copy(&view, &shared.status.voter_status().suspects) => attempt()?,
        OnFailure::Retry => retry(attempt),
        OnFailure::GiveUp => attempt().map_err(|error| {
            let text = format!("{error}. The entries that no other node holds are lost");
            io::Error::new(error.kind(), text)
        })?,
    };
    if damaged_count == 0
        && let Err(error) = LogFiles::new(dir, &view.map, view.me).remove()
    {
        tracing::warn!("cannot remove the write log, which the snapshot replaces: {error}");
    }
    if let Some(backups) = backups {
        backups.link(&path, node.clock.wall(now).unix().0);
    }
    let (path, took) = (path.display(), progress.elapsed());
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
    shared.after_save.run();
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

/// Returns the names and settings of the namespaces, in the order in which a file has them.
pub fn saved_namespaces(shared: &Shared) -> Vec<SavedNamespace> {
    let saved = |it| SavedNamespace {
        json: json!(settings_body(&it, &shared.node)).to_string().into(),
        id: it.id,
    };
    let mut namespaces = shared.node.namespaces.all();
    // If memory runs out during the load, the evictable entries are the ones left out.
    namespaces.sort_by_key(|namespace| namespace.policy.eviction.evicts());
    namespaces.into_iter().map(saved).collect()
}
