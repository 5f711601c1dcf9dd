//! The files in `--backup-dir`. Each is called `ringhold-TIME.backup`, with a Unix time in
//! milliseconds. Other files are left alone.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::backups::Backups;
use ringhold_node::snapshot::file::{Block, FileReader, ReadError};
use ringhold_types::size::ByteSize;
use tracing::{error, info, warn};

use super::AtomicFile;
use super::atomic_file::PARTIAL;
use super::backup::{self, BackupError, Contents, Manifest, Request, Restore, Transport};

/// A name with a later time than this, which is in the year 2286, is not one of ours.
const TIME_MS_MAX: u64 = 9_999_999_999_999;

/// The directory for a node's scheduled backups.
#[derive(Clone, Debug)]
pub(crate) struct BackupDir {
    path: PathBuf,
    /// The number of files to keep.
    keep: usize,
    /// The files that a restore has found damaged.
    damaged: Vec<PathBuf>,
}

/// A backup in the directory.
#[derive(Clone, Debug)]
pub(crate) struct BackupFile {
    pub(crate) time_ms: u64,
    path: PathBuf,
    /// The default if it cannot be read.
    pub(crate) manifest: Manifest,
}

impl BackupDir {
    pub(crate) fn new(path: PathBuf, keep: usize) -> Self {
        Self { path, keep, damaged: Vec::new() }
    }

    /// Returns the newest file that is not known to be damaged.
    pub(crate) fn newest(&self) -> Option<BackupFile> {
        let (time_ms, path) =
            self.backups().into_iter().rfind(|it| !self.damaged.contains(&it.1))?;
        Some(BackupFile { time_ms, manifest: manifest_of(&path).unwrap_or_default(), path })
    }

    /// Returns the files that a restore could not read.
    pub(crate) fn unread(&self) -> Vec<BackupFile> {
        let unread = self.backups().into_iter().filter(|it| self.damaged.contains(&it.1));
        unread
            .map(|(time_ms, path)| BackupFile { time_ms, path, manifest: Manifest::default() })
            .collect()
    }

    /// Writes a backup with users and settings, and only then deletes the oldest ones.
    /// `has_lost_slots` returns whether a slot has been reset since the job began.
    pub(crate) fn write(
        &self,
        cluster: &dyn Transport,
        has_lost_slots: impl Fn() -> bool,
    ) -> Result<(), BackupError> {
        // A process that was killed has left these. No other node is writing now.
        remove(self.files(|rest| rest.ends_with(PARTIAL)));
        let manifest: Manifest = cluster.json(&Request::Manifest { has_users: true })?;
        // The names must ascend even if the clock has been set back.
        let time_ms =
            manifest.time_ms.max(self.backups().last().map_or(0, |it| it.0.saturating_add(1)));
        let path = self.path.join(format!("ringhold-{time_ms}.backup"));
        let mut file = AtomicFile::create(&path).map_err(BackupError::Write)?;
        let (entries, len) = backup::write(cluster, &manifest, &mut file, &mut drop)?;
        if has_lost_slots() {
            return Err(BackupError::SlotsLost);
        }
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

    /// Opens and checks a file. One that is damaged no longer counts as the newest.
    pub(crate) fn open(
        &mut self,
        BackupFile { path, .. }: &BackupFile,
    ) -> Option<(File, Contents)> {
        let file = File::open(path).map_err(|error| BackupError::Read(ReadError::Io(error)));
        let opened = file.and_then(|file| Contents::of(&file, &mut drop).map(|it| (file, it)));
        let fail = |why: &BackupError| {
            error!("cannot restore {}: {why}", path.display());
            self.damaged.push(path.clone());
        };
        opened.inspect_err(fail).ok()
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
            Some((
                time.parse().ok().filter(|it| *it <= TIME_MS_MAX && is_match(rest))?,
                entry.path(),
            ))
        }));
        files.sort_unstable();
        files
    }
}

impl BackupFile {
    /// Restores the entries, and also the users and settings if the cluster has none of its own.
    pub(crate) fn restore(
        &self,
        restore: Restore<'_>,
        backups: &Backups,
    ) -> Result<(), BackupError> {
        let (saved, current) = (&restore.contents.manifest, restore.cluster.manifest()?);
        let age_seconds = current.time_ms.saturating_sub(saved.time_ms) / 1000;
        warn!(
            age_seconds,
            "the cluster has lost its entries: restoring {}, which is {age_seconds}s old; keys that \
             were changed or deleted since then get their old values back",
            self.path.display()
        );
        if saved.cluster != current.cluster && !backups.has_own_settings {
            restore.users()?;
            restore.libraries()?;
            if let Err(why) = restore.settings() {
                warn!("cannot restore the cluster settings: {why}");
            }
        }
        restore.check_values()?;
        restore.namespaces()?.iter().for_each(|warning| warn!("{warning}"));
        let restored = restore.write_entries(&mut drop)?;
        restored.check()?;
        info!(
            entries = restored.entries,
            "restored {} entries; {} had expired", restored.entries, restored.expired
        );
        Ok(())
    }

    /// Returns whether the file is from before the cluster last lost all its entries.
    pub(crate) fn predates_loss(&self, map: &Map) -> bool {
        self.manifest.cluster != format!("{:032x}", map.cluster.0)
            || self.manifest.resets < map.backups().resets_at_loss
    }

    /// Keeps the file from being deleted for newer ones, which lack its entries.
    ///
    /// # Errors
    ///
    /// Fails if the file can be neither linked nor copied.
    pub(crate) fn protect(&self) -> io::Result<()> {
        let kept = self.path.with_extension("unused");
        if kept.exists() || !self.path.exists() {
            return Ok(());
        }
        // Some network file systems have no hard links.
        fs::hard_link(&self.path, &kept).or_else(|_| {
            let mut copy = AtomicFile::create(&kept)?;
            io::copy(&mut File::open(&self.path)?, &mut copy)?;
            copy.commit().map(drop)
        })?;
        warn!(
            "the cluster lacks the entries of its last backup, which is kept as {}: load it with \
             `ringhold restore`, or delete it",
            kept.display()
        );
        Ok(())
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
