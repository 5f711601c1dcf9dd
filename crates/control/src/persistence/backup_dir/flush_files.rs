//! [Flush files](ringhold_node::snapshot::flushes): backups of some namespaces, which replace those
//! in every earlier file of the directory. Each is called `ringhold-TIME.NODE.flush`.
//!
//! A file gets its time before it reads an entry. It therefore has every change that was
//! acknowledged when a file with an earlier time began, even if the two are written at once.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;

use ringhold_node::snapshot::file::ReadError;
use ringhold_types::id::NodeId;

use super::{BackupDir, BackupFile, MARGIN_LEN, UnusableFile, manifest_of, remove};
use crate::persistence::atomic_file::{PARTIAL, is_abandoned};
use crate::persistence::backup;
use crate::persistence::backup::{BackupError, Contents, Restore, Transport, name_of};
use crate::persistence::space::Space;

const SUFFIX: &str = ".flush";

/// A backup and its flush files, each narrowed to the namespaces for which it is the newest.
#[derive(Debug)]
pub(crate) struct Layers {
    base: Layer,
    flushes: Vec<Layer>,
}

/// An intact file.
#[derive(Debug)]
pub(super) struct Layer {
    file: File,
    contents: Contents,
}

impl Layer {
    pub(super) fn open(BackupFile { path, .. }: &BackupFile) -> Result<Self, UnusableFile> {
        let open = || {
            let file = File::open(path).map_err(ReadError::Io)?;
            Contents::of(&file, &mut drop).map(|contents| Self { file, contents })
        };
        open().map_err(|why| UnusableFile { path: path.clone(), why })
    }

    fn restore<'a>(&'a self, cluster: &'a dyn Transport) -> Restore<'a> {
        Restore { cluster, file: &self.file, contents: &self.contents }
    }
}

impl Layers {
    /// Takes the flush files after `base`, newest first.
    pub(super) fn new(mut base: Layer, files: &[BackupFile]) -> Result<Self, UnusableFile> {
        let mut flushes = Vec::new();
        for file in files {
            let mut layer = Layer::open(file)?;
            layer.contents.retain(|name| base.contents.entry_counts().any(|it| it.0 == name));
            layer.contents.manifest.capacity_bytes = base.contents.manifest.capacity_bytes;
            flushes.push(layer);
            base.contents.retain(|name| !file.manifest.flushes.contains_key(name));
        }
        Ok(Self { base, flushes })
    }

    /// Returns the restore of the backup, which has the users and settings.
    pub(crate) fn base<'a>(&'a self, cluster: &'a dyn Transport) -> Restore<'a> {
        self.base.restore(cluster)
    }

    pub(super) fn all<'a>(
        &'a self,
        cluster: &'a dyn Transport,
    ) -> impl Iterator<Item = Restore<'a>> {
        [&self.base].into_iter().chain(&self.flushes).map(move |it| it.restore(cluster))
    }
}

impl BackupDir {
    /// Saves the namespaces in the manifest of `cluster`, unless there is no backup that could
    /// bring their keys back. Returns the number of entries.
    pub(crate) fn write_flush_file(
        &self,
        cluster: &dyn Transport,
        writer: NodeId,
    ) -> Result<u64, BackupError> {
        // A directory that cannot be listed must not pass for an empty one.
        self.path.read_dir().map_err(BackupError::Write)?;
        if self.partial_backups().is_empty() && self.backups().is_empty() {
            return Ok(0);
        }
        let manifest = cluster.manifest()?;
        let name = format!("ringhold-{}.{}{SUFFIX}", self.next_time_ms(manifest.time_ms), writer.0);
        let path = self.path.join(name);
        let space = Space::new(&self.path, self.older());
        // It must still fit when a backup has filled the disk up to its margin.
        let margin_len = MARGIN_LEN / 2;
        let (file, (entry_count, _)) =
            space.write_file(&path, margin_len, BackupError::Write, |out| {
                backup::write(cluster, &manifest, out, &mut drop)
            })?;
        file.commit().map_err(BackupError::Write)?;
        self.remove_obsolete_flush_files();
        Ok(entry_count)
    }

    /// Returns the flush files that began after `time_ms`, newest first.
    pub(super) fn flush_files_after(&self, time_ms: u64) -> Vec<BackupFile> {
        let files = self.files(|rest| rest.ends_with(SUFFIX)).into_iter().rev();
        files.filter(|it| it.0 > time_ms).map(BackupFile::at).collect()
    }

    /// [Protects](BackupFile::protect) the flush files of `backup` that have entries.
    pub(crate) fn protect_flush_files(&self, backup: &BackupFile) -> io::Result<()> {
        let mut files = self.flush_files_after(backup.time_ms);
        files.retain(|it| Layer::open(it).ok().is_none_or(|it| it.contents.entry_count() > 0));
        files.iter().try_for_each(BackupFile::protect)
    }

    /// Deletes the flush files that no restore would use.
    pub(super) fn remove_obsolete_flush_files(&self) {
        let partial = self.files(|rest| rest.contains(SUFFIX) && rest.ends_with(PARTIAL));
        remove(partial.into_iter().map(|it| it.1).filter(|it| is_abandoned(it)));
        // In this order, no listing misses a backup that begins or ends meanwhile.
        let (files, running, done) =
            (self.flush_files_after(0), self.partial_backups(), self.backups());
        let mut replaced = BTreeSet::new();
        for BackupFile { time_ms, path, manifest } in files {
            let is_unreadable = manifest.flushes.is_empty();
            let names = BTreeSet::from_iter(
                manifest.flushes.into_keys().filter(|it| replaced.insert(it.clone())),
            );
            let has_any = |rows: &[_]| rows.iter().any(|it| names.contains(name_of(it)));
            let mut earlier = done.iter().chain(&running).filter(|it| it.0 < time_ms);
            let is_needed = earlier.any(|(_, backup)| {
                is_unreadable
                    || !names.is_empty()
                        && manifest_of(backup).is_none_or(|it| has_any(&it.namespaces))
            });
            // No backups at all may mean that the listing has failed.
            if !is_needed && done.len() + running.len() > 0 {
                remove([path]);
            }
        }
    }
}
