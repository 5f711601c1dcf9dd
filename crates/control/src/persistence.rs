//! The files of entries: snapshots, write logs, the threads that write and load them, and backups.
//!
//! [`ringhold_node::snapshot`] and [`ringhold_node::write_log`] have the formats and the decisions.

pub(crate) mod atomic_file;
pub mod backup;
mod backup_dir;
mod directory;
mod loader;
mod log_conversion;
mod log_files;
mod log_thread;
mod recovery;
mod space;

use std::path::Path;
use std::time::{Duration, SystemTime};

pub use atomic_file::AtomicFile;
pub(crate) use backup_dir::{BackupDir, BackupFile, BackupPlan, Layers, UnusableFile};
use directory::cluster_of;
pub use directory::{SnapshotDir, prepare_directory};
pub use loader::Loader;
pub use log_conversion::{ConversionError, convert_log};
pub(crate) use log_files::LogFiles;
pub use log_thread::LogThread;
pub use ringhold_node::snapshot::file::{Block, FileReader, FileWriter, SavedNamespace};
pub use ringhold_node::snapshot::page::{Page, Part, Parts};
use ringhold_types::time::Instant;

use ringhold_host::clock::boot_time;
use ringhold_server::settings::Settings;

/// Size of the buffer between a snapshot and its file.
pub const BUFFER_LEN: usize = 256 * 1024;
/// Interval between log lines about a save or load in progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The files that a start would load.
#[derive(Debug)]
pub struct LastSave {
    /// When the newest was written.
    pub at: SystemTime,
    /// The ids of their clusters, as a manifest has them.
    pub clusters: Vec<String>,
}

/// Returns `None` if a start would load no file.
#[must_use]
pub fn last_save(config: &Settings) -> Option<LastSave> {
    let mut paths = Vec::new();
    let mut clusters = Vec::new();
    for path in config.snapshot_dir.iter().flat_map(|dir| SnapshotDir(dir.clone()).saved_files()) {
        clusters.extend(cluster_of(&path));
        paths.push(path);
    }
    let backups = BackupDir::of(config).filter(|_| config.restores_backup);
    if let Some(backup) = backups.and_then(|dir| dir.newest()) {
        clusters.push(backup.manifest.cluster);
        paths.push(backup.path);
    }
    let at = paths.iter().filter_map(|path| path.metadata().ok()?.modified().ok()).max()?;
    Some(LastSave { at, clusters })
}

/// Returns the shell command with which an operator lets the node go on without a file.
pub(crate) fn skip_command(path: &Path) -> String {
    format!("`mv {} {}`", quoted(path), quoted(&path.with_added_extension("skipped")))
}

/// Returns the absolute form of `path` as one word of a shell.
fn quoted(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

/// Logs the progress of a long save or load.
pub(crate) struct Progress {
    action: &'static str,
    total: u64,
    started_at: Instant,
    logged_at: Instant,
}

impl Progress {
    pub(crate) fn start(action: &'static str, total: u64) -> Self {
        let now = boot_time();
        Self { action, total, started_at: now, logged_at: now }
    }

    pub(crate) fn report(&mut self, done: u64) {
        let now = boot_time();
        if now.since(self.logged_at) >= PROGRESS_INTERVAL {
            self.logged_at = now;
            tracing::info!("{}: {}%", self.action, done * 100 / self.total.max(1));
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        boot_time().since(self.started_at)
    }
}
