//! Chooses and prepares the directories of `serve`.
//!
//! A node that others can find again, because its peer port is fixed, has a directory by default.
//! That directory is named after the port, which is unique on a machine, whereas several nodes
//! often share a working directory. It records the node's name, because the default name follows
//! the host name, and that of a container changes.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use ringhold::settings::{ConfigFile, ListenAddress, Settings};
use ringhold_control::persistence::{AtomicFile, SnapshotDir, prepare_directory};
use ringhold_host::directory::sync_directory;
use ringhold_server::cluster::MEMBERSHIP_FILES;
use tracing::warn;

use crate::NO_DIRECTORY;

/// The file of a default directory with the name of its node.
const NAME: &str = "node";
/// The file of a default directory with the id of its machine.
const MACHINE: &str = "machine";
const REMEDY: &str = "choose a directory with --data-dir, or keep nothing with --data-dir none";

/// Sets the directories that the flags name. Each of the two stands in for the other.
pub(super) fn set_given(given: &ConfigFile, config: &mut Settings) {
    let real = |path: &Option<PathBuf>| path.clone().filter(|it| it.as_os_str() != NO_DIRECTORY);
    config.snapshot_dir = real(&given.snapshot_dir);
    config.data_dir = real(&given.data_dir).or_else(|| config.snapshot_dir.clone());
}

/// Sets the directories that no flag names.
///
/// # Errors
///
/// The node needs a default directory and its user has no home, or it would leave that directory
/// without being told to.
pub(super) fn set_defaults(given: &ConfigFile, config: &mut Settings) -> anyhow::Result<()> {
    if let Some(port) = fixed_port(&config.peer).filter(|_| given.data_dir.is_none()) {
        match (&config.data_dir, default_path(port)) {
            (None, None) => bail!("data-dir: neither XDG_STATE_HOME nor HOME is set: {REMEDY}"),
            (None, default) => config.data_dir = default,
            (Some(path), Some(default)) if has_cluster(&default) && !has_cluster(path) => bail!(
                "snapshot-dir: this node has its cluster in {}: move the files from there to {1}, \
                 or start a new node with --data-dir {1}",
                default.display(),
                path.display()
            ),
            (Some(_), _) => {}
        }
    }
    if given.snapshot_dir.is_none() {
        config.snapshot_dir.clone_from(&config.data_dir);
    }
    Ok(())
}

fn has_cluster(directory: &Path) -> bool {
    MEMBERSHIP_FILES.iter().any(|name| directory.join(name).exists())
}

/// Returns the port of an address, unless the system chooses it.
pub(super) fn fixed_port(address: &ListenAddress) -> Option<u16> {
    match address {
        ListenAddress::Tcp(address) => Some(address.port()).filter(|port| *port != 0),
        ListenAddress::Unix(_) => None,
    }
}

/// Follows the XDG Base Directory Specification, by which a relative path counts as unset.
fn default_path(peer_port: u16) -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?;
    Some(state.join("ringhold").join(peer_port.to_string()))
}

/// Returns the data directory if it is the default one.
fn default_in_use(config: &Settings) -> Option<PathBuf> {
    default_path(fixed_port(&config.peer)?).filter(|path| config.data_dir.as_ref() == Some(path))
}

/// Returns the name under which a node last ran in the default directory.
pub(super) fn recorded_name(config: &Settings) -> Option<String> {
    let text = fs::read_to_string(default_in_use(config)?.join(NAME)).ok()?;
    Some(text.trim_end().to_owned())
}

/// Records the name of a node that has started. Its log has the name too, so a failure costs only
/// a flag after a change of the host name.
pub(super) fn record_name(config: &Settings) {
    let Some(directory) = default_in_use(config) else { return };
    if recorded_name(config).as_ref() == Some(&config.node) {
        return;
    }
    let path = directory.join(NAME);
    let written = AtomicFile::create(&path).and_then(|mut file| {
        writeln!(file, "{}", config.node)?;
        file.commit()
    });
    if let Err(error) = written {
        warn!("cannot write {} ({error}): keep the host name, or pass --node", path.display());
    }
}

/// Creates the data directory, and checks that this node may use it.
///
/// # Errors
///
/// The directory cannot be written, or belongs to another machine.
pub(super) fn prepare(config: &Settings) -> anyhow::Result<()> {
    let Some(path) = &config.data_dir else { return Ok(()) };
    if let Err(error) = prepare_directory(path) {
        bail!("data-dir: cannot write to {} ({error}): {REMEDY}", path.display());
    }
    default_in_use(config).map_or(Ok(()), |path| claim_for_this_machine(&path))
}

/// Fails if a node that joins no other would start without the snapshot in its data directory.
pub(super) fn check_snapshot(config: &Settings) -> anyhow::Result<()> {
    let has_snapshot = |path: &PathBuf| SnapshotDir(path.clone()).has_entries();
    let Some(data) = config.data_dir.as_ref().filter(|it| has_snapshot(it)) else { return Ok(()) };
    ensure!(
        !config.join.is_empty() || config.snapshot_dir.as_ref().is_some_and(has_snapshot),
        "snapshot-dir: the entries in {} would not be loaded: remove that flag, or move the \
         *.snapshot and *.writes files",
        data.display()
    );
    Ok(())
}

/// Keeps two machines from acting as one node, if they share a home directory or were cloned from
/// one disk. The lock of a directory does not reach across machines.
fn claim_for_this_machine(directory: &Path) -> anyhow::Result<()> {
    let Ok(own) = fs::read("/etc/machine-id") else { return Ok(()) };
    let path = directory.join(MACHINE);
    // The creation fails if the directory has been claimed, or on a full disk.
    drop(File::create_new(&path).and_then(|mut file| file.write_all(&own)));
    let claimed = fs::read(&path).unwrap_or_default();
    ensure!(
        claimed.is_empty() || claimed == own,
        "data-dir: {} belongs to another machine: {REMEDY}. If this machine replaces that one, \
         delete {}",
        directory.display(),
        path.display()
    );
    Ok(())
}

/// Moves the files that the node would load into a new subdirectory, so that it starts afresh.
/// The directory itself stays, because it can be a mount point and have other files.
///
/// # Errors
///
/// A running node uses the directory, or a file cannot be moved.
pub(super) fn set_aside(config: &Settings) -> anyhow::Result<()> {
    let Some(data) = config.data_dir.as_ref().filter(|it| it.exists()) else { return Ok(()) };
    let lock =
        File::open(data).with_context(|| format!("fresh: cannot open {}", data.display()))?;
    ensure!(
        lock.try_lock().is_ok(),
        "fresh: {} is in use by a running node: stop that node first",
        data.display()
    );
    // Backups elsewhere may be those of other nodes too.
    let is_restored = |path: &PathBuf| config.restores_backup && path.parent() == Some(data);
    let mut files = Vec::from_iter(config.backup_dir.clone().filter(is_restored));
    files.extend(MEMBERSHIP_FILES.iter().chain(&[NAME]).map(|name| data.join(name)));
    files.retain(|it| it.exists());
    files.extend(SnapshotDir(data.clone()).saved_files());
    move_aside(data, &files)?;
    let Some(snapshots) = &config.snapshot_dir else { return Ok(()) };
    move_aside(snapshots, &SnapshotDir(snapshots.clone()).saved_files())
}

fn move_aside(directory: &Path, files: &[PathBuf]) -> anyhow::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let rename_all = || -> io::Result<PathBuf> {
        let aside = tempfile::Builder::new().prefix("aside-").tempdir_in(directory)?.keep();
        for file in files {
            fs::rename(file, aside.join(file.file_name().expect("a file has a name")))?;
        }
        sync_directory(&File::open(&aside)?)?;
        sync_directory(&File::open(directory)?)?;
        Ok(aside)
    };
    let aside = rename_all()
        .with_context(|| format!("fresh: cannot move the files in {}", directory.display()))?;
    warn!(
        "--fresh has moved this node's files to {}: delete them, or move them back to undo that",
        aside.display()
    );
    Ok(())
}

/// Says where the node keeps its files, and what it finds there. Call it before the node starts.
pub(super) fn describe(config: &Settings) -> String {
    let Some(data) = &config.data_dir else { return NO_DIRECTORY.to_owned() };
    let found = match config.snapshot_dir.clone().map(SnapshotDir) {
        Some(snapshots) if snapshots.has_snapshot() && snapshots.0 == *data => {
            "has its cluster and a snapshot".to_owned()
        }
        Some(snapshots) if snapshots.has_snapshot() => {
            format!("has its cluster, and {} a snapshot", snapshots.0.display())
        }
        Some(snapshots) if snapshots.has_entries() => "has its cluster and a write log".to_owned(),
        Some(_) | None if has_cluster(data) => "has its cluster, but no snapshot".to_owned(),
        Some(_) | None => "new".to_owned(),
    };
    format!("{} ({found})", data.display())
}
