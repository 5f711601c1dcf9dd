//! Reads the flush files of 0.4.0: backups of some namespaces, which replace those in every earlier
//! file of the directory. Each is called `ringhold-TIME.NODE.flush`.

use std::fs::File;
use std::io;

use ringhold_node::snapshot::file::ReadError;

use super::{BackupDir, BackupFile, UnusableFile, remove};
use crate::persistence::backup::{Contents, Restore, Transport};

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

    /// Deletes the flush files that are older than every backup.
    pub(super) fn remove_obsolete_flush_files(&self) {
        let oldest_ms = self.backups().first().map_or(0, |(time_ms, _)| *time_ms);
        let files = self.files(|rest| rest.contains(SUFFIX)).into_iter();
        remove(files.filter(|(time_ms, _)| *time_ms < oldest_ms).map(|(_, path)| path));
    }
}
