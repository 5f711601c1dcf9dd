//! The files in `--backup-dir`. A backup is called `ringhold-TIME.backup`, with a Unix time in
//! milliseconds. Other files than those and their [`flush_files`] are left alone.

mod flush_files;

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::backups::{Backups, Recovery};
use ringhold_cluster::map::health::SlotCounts;
use ringhold_node::snapshot::file::{Block, FileReader};
use ringhold_types::size::ByteSize;
use tracing::{info, warn};

use self::flush_files::Layer;
pub(crate) use self::flush_files::Layers;
use super::backup::{self, BackupError, Manifest, Newer, Request, Restore, Transport};
use super::space::{Space, is_same_volume};
use super::{AtomicFile, prepare_directory};
use crate::persistence::atomic_file::{PARTIAL, sync_directory};
use ringhold_server::settings::Settings;

/// A name with a later time than this, which is in the year 2286, is not one of ours.
const TIME_MS_MAX: u64 = 9_999_999_999_999;
/// The bytes that a backup leaves free, because the metadata log may be on the same disk.
const MARGIN_LEN: u64 = 1 << 20;

/// The directory for a node's scheduled backups.
#[derive(Clone, Debug)]
pub(crate) struct BackupDir {
    path: PathBuf,
    /// The number of files to keep.
    keep: usize,
    interval: Duration,
    snapshot_dir: Option<PathBuf>,
}

/// A backup in the directory.
#[derive(Clone, Debug)]
pub(crate) struct BackupFile {
    pub(crate) time_ms: u64,
    pub(crate) path: PathBuf,
    /// The default if it cannot be read.
    pub(crate) manifest: Manifest,
}

/// A file that keeps a restore from completing.
#[derive(Debug)]
pub(crate) struct UnusableFile {
    pub(crate) path: PathBuf,
    pub(crate) why: BackupError,
}

/// The circumstances of a new backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupPlan {
    /// Whether a change has made it due ahead of the schedule.
    pub(crate) is_early: bool,
    /// The memory that this node's entries use, in bytes.
    pub(crate) used_bytes: u64,
}

impl BackupDir {
    /// Returns the node's directory, if it has one.
    pub(crate) fn of(config: &Settings) -> Option<Self> {
        Some(Self {
            path: config.backup_dir.clone()?,
            keep: config.backup_keep,
            interval: config.backup_interval,
            snapshot_dir: config.snapshot_dir.clone(),
        })
    }

    /// Returns the newest file.
    pub(crate) fn newest(&self) -> Option<BackupFile> {
        self.newest_first().next()
    }

    fn newest_first(&self) -> impl Iterator<Item = BackupFile> {
        self.backups().into_iter().rev().map(BackupFile::at)
    }

    /// Returns the files before the newest, in the order in which they are deleted. Extra ones come
    /// first, so that a series of them cannot displace the scheduled backups.
    pub(super) fn older(&self) -> Vec<PathBuf> {
        let newest_ms = self.newest().map_or(0, |it| it.time_ms);
        let older = self.backups().into_iter().filter(|it| it.0 < newest_ms);
        let mut paths = Vec::from_iter(older.map(|it| it.1));
        // The last one has the latest state from before a mistaken flush.
        if let Some((_, earlier)) = paths.split_last_mut() {
            earlier.sort_by_cached_key(|path| !manifest_of(path).is_some_and(|it| it.is_extra));
        }
        paths
    }

    /// Writes a backup with users and settings, and returns its number of entries. Older ones are
    /// deleted afterward, or earlier if the disk is full. The newest is always kept until then.
    /// `check_job` fails if the finished file must not be kept.
    pub(crate) fn write(
        &self,
        cluster: &dyn Transport,
        plan: BackupPlan,
        check_job: impl Fn() -> Result<(), BackupError>,
    ) -> Result<u64, BackupError> {
        // A process that was killed has left these. No other node is writing now.
        remove(self.partial_backups().into_iter().map(|it| it.1));
        let mut manifest: Manifest = cluster.json(&Request::Manifest { has_users: true })?;
        manifest.is_extra = plan.is_early && self.has_scheduled_backup(manifest.time_ms);
        let time_ms = self.next_time_ms(manifest.time_ms);
        let path = self.path.join(format!("ringhold-{time_ms}.backup"));
        let space = Space::new(&self.path, self.older());
        let (file, (entries, len)) =
            space.write_file(&path, MARGIN_LEN, BackupError::Write, |out| {
                backup::write(cluster, &manifest, out, &mut drop)
            })?;
        check_job()?;
        // A node's snapshot has a part of the cluster's entries, in the same format.
        let snapshot_len = self.check_snapshot_space(plan.used_bytes.min(len))?;
        file.commit().map_err(BackupError::Write)?;
        info!(
            entries,
            "wrote a backup of {entries} entries ({}) to {}",
            ByteSize(len),
            path.display()
        );
        remove(self.older().into_iter().rev().skip(self.keep - 1));
        self.remove_obsolete_flush_files();
        Space::new(&self.path, self.older()).reserve(snapshot_len);
        Ok(entries)
    }

    /// Returns whether the interval that ends at `now_ms` has a file that is not an extra one.
    fn has_scheduled_backup(&self, now_ms: u64) -> bool {
        self.newest_first().find(|it| !it.manifest.is_extra).is_some_and(|it| {
            self.interval.is_zero()
                || Duration::from_millis(now_ms.abs_diff(it.time_ms)) < self.interval
        })
    }

    /// Fails if a snapshot of `len` bytes would not fit beside the backup in progress, even in
    /// place of all others. Returns the bytes that it needs on this disk.
    fn check_snapshot_space(&self, len: u64) -> Result<u64, BackupError> {
        if !self.snapshot_dir.as_ref().is_some_and(|it| is_same_volume(it, &self.path)) {
            return Ok(0);
        }
        let space = Space::new(&self.path, self.backups().into_iter().map(|it| it.1));
        if space.available_len() < len {
            return Err(BackupError::Write(io::Error::other(format!(
                "it would not leave the {} that the snapshot needs: enlarge the disk, delete \
                 *.unused files, or move --backup-dir to another disk",
                ByteSize(len)
            ))));
        }
        Ok(len)
    }

    /// Opens and checks a backup and its flush files.
    pub(crate) fn open(&self, backup: &BackupFile) -> Result<Layers, UnusableFile> {
        Layers::new(Layer::open(backup)?, &self.flush_files_after(backup.time_ms))
    }

    /// Makes a snapshot the newest backup too, if that takes no space.
    pub(crate) fn link(&self, snapshot: &Path, time_ms: u64) {
        let time_ms = self.next_time_ms(time_ms);
        let link = self.path.join(format!("ringhold-{time_ms}.backup"));
        // An operator may have replaced a lost volume, so that the snapshot could be saved.
        let linked = prepare_directory(&self.path).and_then(|()| fs::hard_link(snapshot, link));
        if let Err(error) = linked.and_then(|()| sync_directory(&File::open(&self.path)?)) {
            info!("the snapshot counts as no backup ({error}), so the next start writes one");
        }
    }

    pub(crate) fn backups(&self) -> Vec<(u64, PathBuf)> {
        self.files(|rest| rest == "backup")
    }

    fn partial_backups(&self) -> Vec<(u64, PathBuf)> {
        self.files(|rest| rest.starts_with("backup") && rest.ends_with(PARTIAL))
    }

    /// Returns the time for the name of a new file. The names ascend in the order in which the
    /// files begin, even if the clock has been set back.
    fn next_time_ms(&self, now_ms: u64) -> u64 {
        self.files(|_| true).iter().map(|(time_ms, _)| time_ms + 1).fold(now_ms, u64::max)
    }

    /// Returns the files whose name has a matching rest after the time, oldest first.
    fn files(&self, is_match: impl Fn(&str) -> bool) -> Vec<(u64, PathBuf)> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let mut files = Vec::from_iter(entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let (time, rest) = name.strip_prefix("ringhold-")?.split_once('.')?;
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
    fn at((time_ms, path): (u64, PathBuf)) -> Self {
        Self { time_ms, manifest: manifest_of(&path).unwrap_or_default(), path }
    }

    /// Restores the users if the cluster has no settings of its own.
    pub(crate) fn restore_users(
        restore: Restore<'_>,
        backups: &Backups,
    ) -> Result<Newer, BackupError> {
        if restore.contents.manifest.cluster == restore.cluster.manifest()?.cluster
            || backups.has_own_settings
        {
            return Ok(Newer::Cluster);
        }
        restore.users().map(|()| Newer::File)
    }

    /// Restores the namespaces and their entries.
    pub(crate) fn restore(
        &self,
        layers: &Layers,
        cluster: &dyn Transport,
        newer: Newer,
    ) -> Result<(), BackupError> {
        let (saved, current) = (&layers.base(cluster).contents.manifest, cluster.manifest()?);
        let age_seconds = current.time_ms.saturating_sub(saved.time_ms) / 1000;
        warn!(
            age_seconds,
            "the cluster has lost its entries: restoring {}, which is {age_seconds}s old; keys that \
             were changed or deleted since then get their old values back",
            self.path.display()
        );
        layers.all(cluster).try_for_each(|it| it.check_values())?;
        let (mut entries, mut expired, mut result) = (0, 0, Ok(()));
        for restore in layers.all(cluster) {
            restore.configure_namespaces(newer)?.iter().for_each(|warning| warn!("{warning}"));
            if restore.contents.entry_count() > 0 {
                let restored = restore.write_entries(&mut drop)?;
                (entries, expired) = (entries + restored.entries, expired + restored.expired);
                result = result.and_then(|()| restored.check());
            }
        }
        if newer == Newer::File {
            layers.base(cluster).ended_imports()?;
        }
        result?;
        info!(entries, "restored {entries} entries; {expired} had expired");
        Ok(())
    }

    /// Returns whether the file is from before the cluster last lost all its entries.
    pub(crate) fn predates_loss(&self, map: &Map) -> bool {
        self.manifest.cluster != format!("{:032x}", map.cluster.0)
            || self.manifest.resets < map.backups().resets_at_loss
    }

    /// Returns whether the cluster has lost any slot since this backup, and has not restored it.
    pub(crate) fn has_lost_entries(&self, map: &Map) -> bool {
        let Backups { recovery, restored_ms, resets_at_loss, .. } = *map.backups();
        let resets = SlotCounts::of(map).resets;
        if self.predates_loss(map) {
            recovery != Recovery::Restored || self.time_ms > restored_ms || resets > resets_at_loss
        } else {
            resets > self.manifest.resets
        }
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
            "the cluster lacks entries of its last backup, which is kept as {}: load it with \
             `ringhold restore`, with --lost-slots if other slots have survived, and delete it",
            kept.display()
        );
        Ok(())
    }
}

fn remove(files: impl IntoIterator<Item = PathBuf>) {
    for path in files {
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!("cannot delete {}: {error}", path.display());
        }
    }
}

fn manifest_of(path: &Path) -> Option<Manifest> {
    let mut reader = FileReader::new(BufReader::new(File::open(path).ok()?)).ok()?;
    loop {
        match reader.next_block().ok()?? {
            Block::Manifest(json) => return serde_json::from_slice(json).ok(),
            Block::Origin(_) | Block::Record(_) => {}
            Block::Namespace(_) | Block::Page(_) | Block::Transition(_) => return None,
        }
    }
}
