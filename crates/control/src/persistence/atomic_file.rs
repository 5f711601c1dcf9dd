//! A file that appears under its name only when it is complete and durable.

#![expect(clippy::missing_errors_doc, reason = "every error is the file system's")]

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub(crate) use ringhold_host::directory::sync_directory;

/// The extension of a file that is still being written.
pub(crate) const PARTIAL: &str = "partial";

/// A file in progress, readable only by its owner. Dropping it deletes it.
#[derive(Debug)]
pub struct AtomicFile {
    file: File,
    partial: PathBuf,
    path: PathBuf,
    /// The first failure. NFS has by then lost earlier pages, which no later call reports.
    failure: Option<io::ErrorKind>,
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
        let partial = path
            .with_added_extension(format!("{:x}.{PARTIAL}", ringhold_host::random::random_u64()?));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
        // Where locks are not supported, no attempt counts as abandoned.
        drop(file.try_lock());
        Ok(Self { file, partial, path, failure: None })
    }

    /// Removes what has been written.
    pub fn clear(&mut self) -> io::Result<()> {
        self.file.set_len(0).and_then(|()| self.file.rewind())
    }

    /// Makes the contents durable. A network file system may only now find that it is full.
    pub fn sync(&mut self) -> io::Result<()> {
        self.attempt(|file| file.sync_all())
    }

    /// Returns whether a write has failed for lack of space.
    pub fn has_met_full_disk(&self) -> bool {
        matches!(self.failure, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    /// Calls `call` unless an earlier one has failed.
    fn attempt<T>(&mut self, call: impl FnOnce(&mut File) -> io::Result<T>) -> io::Result<T> {
        if let Some(kind) = self.failure {
            return Err(kind.into());
        }
        let result = call(&mut self.file);
        let failure = result.as_ref().err().map(io::Error::kind);
        self.failure = failure.filter(|kind| *kind != io::ErrorKind::Interrupted);
        result
    }

    /// Makes the file durable under its name, and returns its length.
    ///
    /// # Errors
    ///
    /// Fails if the disk does, or has in any write of this file.
    pub fn commit(mut self) -> io::Result<u64> {
        self.sync()?;
        fs::rename(&self.partial, &self.path)?;
        self.path.parent().map(|dir| sync_directory(&File::open(dir)?)).transpose()?;
        Ok(self.file.metadata()?.len())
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
pub(crate) fn is_abandoned(partial: &Path) -> bool {
    partial.is_file() && File::open(partial).is_ok_and(|it| it.try_lock().is_ok())
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.attempt(|file| file.write(bytes))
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

    impl AtomicFile {
        /// Makes one write meet a full disk, which has space again afterward.
        pub(in crate::persistence) fn fail_once(&mut self) -> io::Error {
            let full = File::options().write(true).open("/dev/full").expect("Linux has it");
            let own = std::mem::replace(&mut self.file, full);
            let error = self.write_all(b"lost").expect_err("the device is full");
            self.file = own;
            error
        }
    }

    #[test]
    fn file_is_not_committed_after_a_failed_write() {
        let folder = ringhold_testkit::Folder::default();
        let mut file = AtomicFile::create(&folder.join("file")).unwrap();
        file.fail_once();
        file.write_all(b"more").unwrap_err();
        file.commit().unwrap_err();
        assert_eq!(fs::read_dir(&*folder).unwrap().count(), 0);
    }

    #[test]
    fn directory_that_cannot_be_synced_is_accepted() {
        let dir = File::open("/proc").unwrap();
        assert!(dir.sync_all().is_err());
        sync_directory(&dir).unwrap();
    }
}
