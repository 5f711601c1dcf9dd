//! Frees disk space for a new file by deleting older backups.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::AtomicFile;
use super::backup::Destination;

/// The file system of a directory.
#[derive(Debug)]
pub(super) struct Space {
    dir: PathBuf,
    /// The backups that may be deleted, in that order, each with its length.
    spare: VecDeque<(PathBuf, u64)>,
}

impl Space {
    /// Ignores the `spare` files whose deletion would free nothing for `dir`.
    pub(super) fn new(dir: &Path, spare: impl IntoIterator<Item = PathBuf>) -> Self {
        let with_len = |path: PathBuf| {
            let len = fs::metadata(&path).ok().filter(|it| it.nlink() == 1)?.len();
            is_same_volume(dir, &path).then_some((path, len))
        };
        Self { dir: dir.to_owned(), spare: spare.into_iter().filter_map(with_len).collect() }
    }

    /// Returns the bytes that are free or can be freed.
    pub(super) fn available_len(&self) -> u64 {
        self.spare.iter().map(|it| it.1).fold(self.free_len(), u64::saturating_add)
    }

    /// Deletes backups until `len` bytes are free. Returns false, and deletes none, if they would
    /// not suffice.
    pub(super) fn reserve(&mut self, len: u64) -> bool {
        let mut free_len = self.free_len();
        if free_len < len && self.available_len() >= len {
            // Some file systems report the space of a deleted file late.
            while free_len < len
                && let Some(freed_len) = self.delete_next()
            {
                free_len += freed_len;
            }
        }
        free_len >= len
    }

    /// A file system that reports no size counts as unlimited.
    fn free_len(&self) -> u64 {
        let stats = rustix::fs::statvfs(&self.dir).ok().filter(|it| it.f_blocks > 0);
        stats.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    fn delete_next(&mut self) -> Option<u64> {
        let (path, len) = self.spare.pop_front()?;
        warn!("deleting {} early, because the disk is full: enlarge it", path.display());
        Some(fs::remove_file(path).map_or(0, |()| len))
    }
}

/// Returns whether two paths exist on one file system.
pub(super) fn is_same_volume(one: &Path, other: &Path) -> bool {
    matches!([one, other].map(fs::metadata), [Ok(one), Ok(other)] if one.dev() == other.dev())
}

/// A writer that frees the space for its file as the file grows.
pub(super) struct SpaceWriter<'a> {
    pub(super) file: &'a mut AtomicFile,
    pub(super) space: Space,
    /// The bytes that must stay free.
    pub(super) margin_len: u64,
}

impl Write for SpaceWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        use io::ErrorKind::{QuotaExceeded, StorageFull};

        if !self.space.reserve(self.margin_len + bytes.len() as u64) && self.margin_len > 0 {
            return Err(StorageFull.into());
        }
        loop {
            match self.file.write(bytes) {
                Err(error)
                    if matches!(error.kind(), StorageFull | QuotaExceeded)
                        && self.space.delete_next().is_some() => {}
                result => return result,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Destination for SpaceWriter<'_> {
    fn start_over(&mut self) -> io::Result<bool> {
        self.file.start_over()
    }
}
