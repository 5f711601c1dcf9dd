//! A file that appears under its name only when it is complete and durable.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The extension of a file that is still being written.
pub(super) const PARTIAL: &str = "partial";

/// A file in progress, readable only by its owner. Dropping it deletes it.
#[derive(Debug)]
pub struct AtomicFile {
    file: File,
    partial: PathBuf,
    path: PathBuf,
}

impl AtomicFile {
    /// Starts the file that will replace `path`, and deletes earlier attempts whose process is
    /// gone.
    ///
    /// # Errors
    ///
    /// Fails if the directory is not writable, or `path` is a directory or a device.
    pub fn create(path: &Path) -> io::Result<Self> {
        if fs::metadata(path).is_ok_and(|it| !it.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }
        // Replace the target of a symbolic link, not the link.
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        remove_abandoned(&path);
        let partial =
            path.with_added_extension(format!("{:x}.{PARTIAL}", crate::random::random_u64()?));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
        // Where locks are not supported, no attempt counts as abandoned.
        drop(file.try_lock());
        Ok(Self { file, partial, path })
    }

    /// Removes what has been written.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.file.set_len(0).and_then(|()| self.file.rewind())
    }

    /// Makes the file durable under its name, and returns its length.
    ///
    /// # Errors
    ///
    /// Fails if the disk does.
    pub fn commit(self) -> io::Result<u64> {
        self.file.sync_all()?;
        fs::rename(&self.partial, &self.path)?;
        self.path.parent().map(|dir| sync_directory(&File::open(dir)?)).transpose()?;
        Ok(self.file.metadata()?.len())
    }
}

/// Makes the names in a directory durable. A file system that lacks this call, as some network and
/// FUSE ones do, offers no other way to do so, and that is no failure.
pub(crate) fn sync_directory(dir: &File) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};

    match dir.sync_all() {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        result => result,
    }
}

/// Deletes the partial files for `path` that no process has locked.
fn remove_abandoned(path: &Path) {
    let entries = path.parent().and_then(|dir| fs::read_dir(dir).ok());
    for partial in entries.into_iter().flatten().flatten().map(|entry| entry.path()) {
        let attempt = partial.with_extension("");
        let is_attempt = partial.extension().is_some_and(|it| it == PARTIAL)
            && attempt.with_extension("") == path
            && attempt
                .extension()
                .is_some_and(|it| it.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit));
        if is_attempt && is_abandoned(&partial) {
            drop(fs::remove_file(&partial));
        }
    }
}

/// Returns whether no process is writing the file at `partial`.
pub(super) fn is_abandoned(partial: &Path) -> bool {
    partial.is_file() && File::open(partial).is_ok_and(|it| it.try_lock().is_ok())
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        // After a commit there is nothing to remove.
        drop(fs::remove_file(&self.partial));
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn directory_that_cannot_be_synced_is_accepted() {
        let dir = File::open("/proc").unwrap();
        assert!(dir.sync_all().is_err());
        sync_directory(&dir).unwrap();
    }
}
