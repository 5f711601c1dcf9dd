//! Decides where in Redis's `dir` a server keeps its own files.
//!
//! The first server uses the directory itself. One that finds it in use takes a subdirectory that
//! is named after its port, and returns to that from then on. A server that would not load the
//! entries that are saved in its place does not start.

use std::fs::{self, File, TryLockError};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use ringhold::settings::{ListenAddress, Settings};
use ringhold_control::persistence::{SnapshotDir, prepare_directory};
use tracing::warn;

use super::translation::{BACKUPS, has_own_files};
use crate::format::escaped;

/// The file that a server locks until it exits, with its port inside. The lock of the data
/// directory would not do: it is taken too late for servers that start together, and is released
/// before the snapshot is saved.
const LOCK: &str = "ringhold.port";

/// A server's hold on its directory. Dropping it releases the directory.
#[derive(Debug, Default)]
pub(crate) struct Claim {
    _lock: Option<File>,
}

/// Claims the server's place in `dir`, and moves the directories of `settings` there.
///
/// # Errors
///
/// Fails if a server with the same port has that place, or if it has entries that `settings` would
/// leave unloaded.
pub(crate) fn claim(dir: &Path, settings: &mut Settings) -> anyhow::Result<Claim> {
    let port = port_of(settings);
    let subdirectory = dir.join(format!("ringhold-{port}"));
    let is_dir = |path: &Option<PathBuf>| path.as_deref() == Some(dir);
    if !is_dir(&settings.snapshot_dir) || !is_dir(&settings.data_dir) {
        check_unloaded(if subdirectory.is_dir() { &subdirectory } else { dir }, settings)?;
        return Ok(Claim::default());
    }
    if !subdirectory.is_dir() {
        if let Some(claim) = lock(dir, &port) {
            return Ok(claim);
        }
        // That server may still be saving, with its port already closed.
        if fs::read_to_string(dir.join(LOCK)).is_ok_and(|owner| owner.trim() == port) {
            bail!(in_use(dir));
        }
        warn!(
            "another server uses {}, so this one keeps its files in {}",
            shown(dir),
            shown(&subdirectory)
        );
    }
    let Some(claim) = lock(&subdirectory, &port) else { bail!(in_use(&subdirectory)) };
    if settings.backup_dir == Some(dir.join(BACKUPS)) {
        settings.backup_dir = Some(subdirectory.join(BACKUPS));
    }
    settings.snapshot_dir = Some(subdirectory.clone());
    settings.data_dir = Some(subdirectory);
    Ok(claim)
}

/// Returns the port for Redis clients, or else the name of their socket.
fn port_of(settings: &Settings) -> String {
    match settings.resp.first() {
        Some(ListenAddress::Tcp(address)) => address.port().to_string(),
        Some(ListenAddress::Unix(path)) => {
            path.file_name().unwrap_or_default().to_string_lossy().into_owned()
        }
        None => "0".to_owned(),
    }
}

/// Returns `None` if another process uses `dir`. The start of the node reports any other failure.
fn lock(dir: &Path, port: &str) -> Option<Claim> {
    if !dir.is_dir() {
        drop(prepare_directory(dir));
    }
    let file = File::options().create(true).truncate(false).write(true).open(dir.join(LOCK)).ok();
    let is_taken = |file: &File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    if file.as_ref().is_some_and(is_taken) || is_locked(dir) {
        return None;
    }
    if let Some(mut file) = file.as_ref() {
        drop(file.set_len(0).and_then(|()| writeln!(file, "{port}")));
    }
    Some(Claim { _lock: file })
}

fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Fails if `place` has the entries of a server that is not running, and the node has none of its
/// own elsewhere.
fn check_unloaded(place: &Path, settings: &Settings) -> anyhow::Result<()> {
    let is_place = |path: &Path| path.canonicalize().ok() == place.canonicalize().ok();
    if settings.snapshot_dir.as_deref().is_some_and(|own| is_place(own) || has_own_files(own)) {
        return Ok(());
    }
    let backups = place.join(BACKUPS);
    let is_backup = |entry: fs::DirEntry| entry.path().extension().is_some_and(|it| it == "backup");
    let is_restored = settings.restores_backup && settings.backup_dir.as_ref() == Some(&backups);
    let has_entries = SnapshotDir(place.to_owned()).has_entries()
        || !is_restored && backups.read_dir().into_iter().flatten().flatten().any(is_backup);
    let is_unloaded = has_entries
        && (has_own_files(place) || place.join(LOCK).exists())
        && !is_locked(&place.join(LOCK))
        && !is_locked(place);
    let cause = match &settings.snapshot_dir {
        Some(own) => format!("its files are now in {}: remove that flag", shown(own)),
        None => "it saves nothing: remove `save \"\"`, or make the directory writable".to_owned(),
    };
    ensure!(
        !is_unloaded,
        "{} has saved entries that this server would not load, because {cause}. To start without \
         them, move away the *.snapshot and *.writes files and the backups there, or give it another --dir",
        shown(place)
    );
    Ok(())
}

fn in_use(dir: &Path) -> String {
    format!(
        "{} is in use by a server with the same port: wait for its exit, or use another --dir",
        shown(dir)
    )
}

fn shown(path: &Path) -> String {
    escaped(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).to_string_lossy())
}
