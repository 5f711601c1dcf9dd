//! The files in `--backup-dir`. Each is called `ringhold-TIME.backup`, with a Unix time in
//! milliseconds. Other files are left alone.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringhold_node::snapshot::file::{Block, FileReader, ReadError};
use ringhold_types::size::ByteSize;
use tracing::{error, info, warn};

use super::AtomicFile;
use super::atomic_file::PARTIAL;
use super::backup::{self, BackupError, Contents, Manifest, Request, Restore, Transport};

/// The directory for a node's scheduled backups.
#[derive(Clone, Debug)]
pub(crate) struct BackupDir {
    pub(crate) path: PathBuf,
    /// The number of files to keep.
    pub(crate) keep: usize,
}

impl BackupDir {
    /// Returns the time of the newest file and the number of nodes that it is from.
    pub(crate) fn newest(&self) -> Option<(u64, u64)> {
        let (time_ms, path) = self.backups().pop()?;
        Some((time_ms, manifest_of(&path).map_or(0, |it| it.nodes)))
    }

    /// Writes a backup with users and settings, and only then deletes the oldest ones.
    pub(crate) fn write(&self, cluster: &dyn Transport) -> Result<(), BackupError> {
        // A process that was killed has left these. No other node is writing now.
        remove(self.files(|rest| rest.ends_with(PARTIAL)));
        let manifest: Manifest = cluster.json(&Request::Manifest { has_users: true })?;
        // The names must ascend even if the clock has been set back.
        let time_ms =
            manifest.time_ms.max(self.backups().last().map_or(0, |it| it.0.saturating_add(1)));
        let path = self.path.join(format!("ringhold-{time_ms}.backup"));
        let mut file = AtomicFile::create(&path).map_err(BackupError::Write)?;
        let (entries, len) = backup::write(cluster, &manifest, &mut file, &mut drop)?;
        file.commit().map_err(BackupError::Write)?;
        info!(
            entries,
            "wrote a backup of {entries} entries ({}) to {}",
            ByteSize(len),
            path.display()
        );
        remove(self.backups().into_iter().rev().skip(self.keep));
        Ok(())
    }

    /// Restores the newest intact backup.
    pub(crate) fn restore(&self, cluster: &dyn Transport) -> Result<(), BackupError> {
        for (_, path) in self.backups().into_iter().rev() {
            let file = File::open(&path).map_err(|error| BackupError::Read(ReadError::Io(error)));
            match file.and_then(|file| Ok((Contents::of(&file, &mut drop)?, file))) {
                Ok((contents, file)) => {
                    return restore(&path, Restore { cluster, file: &file, contents: &contents })
                        .inspect_err(|_| protect(&path));
                }
                Err(why) => error!("cannot restore {}: {why}", path.display()),
            }
        }
        Err(ReadError::Io(io::Error::other("--backup-dir has no intact backup")).into())
    }

    fn backups(&self) -> Vec<(u64, PathBuf)> {
        self.files(str::is_empty)
    }

    /// Returns the files whose name has a matching rest after `.backup`, oldest first.
    fn files(&self, is_match: impl Fn(&str) -> bool) -> Vec<(u64, PathBuf)> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let mut files = Vec::from_iter(entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let (time, rest) = name.strip_prefix("ringhold-")?.split_once(".backup")?;
            Some((time.parse().ok().filter(|_| is_match(rest))?, entry.path()))
        }));
        files.sort_unstable();
        files
    }
}

fn restore(path: &Path, restore: Restore<'_>) -> Result<(), BackupError> {
    let (saved, current) = (&restore.contents.manifest, restore.cluster.manifest()?);
    let age = Duration::from_secs(current.time_ms.saturating_sub(saved.time_ms) / 1000);
    warn!(
        age_seconds = age.as_secs(),
        "the cluster has lost its entries: restoring {}, which is {age:?} old; keys that were \
         changed or deleted since then get their old values back",
        path.display()
    );
    // A cluster that has kept its metadata has newer users and settings than the file.
    if saved.cluster != current.cluster {
        restore.users()?;
        if let Err(why) = restore.settings() {
            warn!("cannot restore the cluster settings: {why}");
        }
    }
    restore.namespaces()?.iter().for_each(|warning| warn!("{warning}"));
    let restored = restore.entries(&mut drop)?;
    restored.check()?;
    info!(
        entries = restored.entries,
        "restored {} entries; {} had expired", restored.entries, restored.expired
    );
    Ok(())
}

/// Keeps a backup that could not be restored from being deleted for newer ones.
fn protect(path: &Path) {
    let kept = path.with_extension("unused");
    if fs::hard_link(path, &kept).is_ok() {
        warn!("the backup is also kept as {} until you delete it", kept.display());
    }
}

fn remove(files: impl IntoIterator<Item = (u64, PathBuf)>) {
    for (_, path) in files {
        if let Err(error) = fs::remove_file(&path) {
            warn!("cannot delete {}: {error}", path.display());
        }
    }
}

fn manifest_of(path: &Path) -> Option<Manifest> {
    let mut reader = FileReader::new(BufReader::new(File::open(path).ok()?)).ok()?;
    let Block::Manifest(json) = reader.next_block().ok()?? else { return None };
    serde_json::from_slice(json).ok()
}
