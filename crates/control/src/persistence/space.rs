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
pub(crate) struct Space {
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

    /// Lets `write` fill the file for `path`, while `margin_len` bytes stay free. Returns the
    /// file, which is durable but not committed, and the result of `write`.
    ///
    /// A quota or another writer can fill the disk unforeseen. The file then starts over in place
    /// of the next backup, because a failed write [spoils](AtomicFile::commit) it.
    pub(crate) fn write_file<T, E>(
        mut self,
        path: &Path,
        margin_len: u64,
        error_of: fn(io::Error) -> E,
        mut write: impl FnMut(&mut SpaceWriter<'_>) -> Result<T, E>,
    ) -> Result<(AtomicFile, T), E> {
        let mut file = AtomicFile::create(path).map_err(error_of)?;
        loop {
            let written = write(&mut SpaceWriter { file: &mut file, space: &mut self, margin_len })
                .and_then(|value| file.sync().map(|()| value).map_err(error_of));
            if !file.has_met_full_disk() || self.delete_next().is_none() {
                return written.map(|value| (file, value));
            }
            file = AtomicFile::create(path).map_err(error_of)?;
        }
    }

    /// A file system that reports no size counts as unlimited.
    pub(super) fn free_len(&self) -> u64 {
        let stats = rustix::fs::statvfs(&self.dir).ok().filter(|it| it.f_blocks > 0);
        stats.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    /// Deletes one backup, and returns its length.
    pub(super) fn delete_next(&mut self) -> Option<u64> {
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
pub(crate) struct SpaceWriter<'a> {
    file: &'a mut AtomicFile,
    space: &'a mut Space,
    /// The bytes that must stay free.
    margin_len: u64,
}

impl Write for SpaceWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.space.reserve(self.margin_len + bytes.len() as u64) && self.margin_len > 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write(bytes)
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use ringhold_testkit::Folder;

    use super::*;

    /// Writes a file beside two older backups, on a disk that is full `failure_count` times.
    /// Returns the file's contents, and which backups are left.
    fn write(mut failure_count: u32) -> (Option<String>, [bool; 2]) {
        let folder = Folder::default();
        let older = ["oldest", "older"].map(|name| folder.write(name, name));
        let path = folder.join("new");
        let written = Space::new(&folder, older.clone()).write_file(
            &path,
            0,
            std::convert::identity,
            |out| {
                out.write_all(b"head ")?;
                if failure_count > 0 {
                    failure_count -= 1;
                    return Err(out.file.fail_once());
                }
                out.write_all(b"tail")
            },
        );
        let is_committed = written.and_then(|(file, ())| file.commit()).is_ok();
        assert_eq!(is_committed, path.exists());
        (fs::read_to_string(path).ok(), older.map(|it| it.exists()))
    }

    #[test]
    fn file_starts_over_in_place_of_an_older_backup() {
        let whole = || Some("head tail".to_owned());
        assert_eq!(write(0), (whole(), [true, true]));
        assert_eq!(write(1), (whole(), [false, true]));
        assert_eq!(write(3), (None, [false, false]));
    }
}
