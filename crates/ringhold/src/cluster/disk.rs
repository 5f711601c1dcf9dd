//! The data directory, which holds the node's metadata log in the file `meta`, and the thread that
//! writes the log.
//!
//! A process locks the directory for as long as it runs. [`ringhold_cluster::meta::disk`] defines
//! the file format.

use std::fmt;
use std::fs::{DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::Waker;
use parking_lot::Mutex;
use ringhold_cluster::meta::disk::{self, DiskError, Expected, Recovered};
use ringhold_membership::Write;

use crate::clock::boot_time;

const LOG: &str = "meta";
/// The name to which a discarded log is renamed.
const LOG_ASIDE: &str = "meta.aside";
/// The temporary file that is renamed to replace the log.
const LOG_NEW: &str = "meta.new";
/// An empty file that shows that the node has joined a cluster. Only voters and learners have a log
/// to show that.
pub(super) const JOINED: &str = "joined";
/// Only the owner may read the files, because the log holds password digests.
const FILE_MODE: u32 = 0o600;
/// Capacity of the write queue. The log requests one write at a time.
const WAITING_MAX: usize = 4;
/// A write that takes longer is logged. It is twice the longest election timeout.
const SLOW_WRITE: Duration = Duration::from_secs(1);

/// The reason why a data directory cannot be used.
#[derive(Debug)]
pub enum DataDirError {
    /// A file system operation failed.
    Unusable {
        /// The path of the directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process has locked the directory.
    InUse {
        /// The path of the directory.
        path: PathBuf,
    },
    /// The metadata log cannot be recovered.
    Damaged {
        /// The path of the log file.
        path: PathBuf,
        /// The location and kind of the damage.
        source: DiskError,
    },
}

impl fmt::Display for DataDirError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unusable { path, source } => {
                write!(f, "data-dir: cannot use {}: {source}", path.display())
            }
            Self::InUse { path } => write!(
                f,
                "data-dir: {} is in use by another running node: stop that node or use another \
                 directory",
                path.display()
            ),
            Self::Damaged { path, source } => {
                write!(
                    f,
                    "data-dir: cannot recover {}: {source} (--rejoin-empty does this)",
                    path.display()
                )
            }
        }
    }
}

impl std::error::Error for DataDirError {}

/// The state of the log found in a data directory.
#[derive(Debug)]
pub(crate) enum Log {
    /// There is no log yet.
    None,
    /// The log was recovered.
    Intact(Box<Recovered>),
    /// The log cannot be recovered.
    Broken(DataDirError),
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// The directory handle, which holds the lock and is fsynced after a rename.
    folder: File,
}

impl DataDir {
    /// Opens and locks the directory, creating it if necessary, and reads its log.
    ///
    /// # Errors
    ///
    /// [`DataDirError`] if the directory is in use or a file system operation fails.
    pub(crate) fn open(path: &Path) -> Result<(Self, Log), DataDirError> {
        let unusable = |source| DataDirError::Unusable { path: path.to_owned(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(unusable)?;
        let folder = File::open(path).map_err(unusable)?;
        match folder.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(DataDirError::InUse { path: path.to_owned() });
            }
            Err(TryLockError::Error(source)) => return Err(unusable(source)),
        }
        // Detect a read-only directory now rather than at the first vote.
        create_private(&path.join(LOG_NEW)).map_err(unusable)?;
        [LOG, LOG_NEW, LOG_ASIDE].iter().for_each(|name| make_private(&path.join(name)));
        let log = path.join(LOG);
        let found = match std::fs::read(&log) {
            Ok(bytes) => match disk::recover(&bytes, Expected::default()) {
                Ok(recovered) => Log::Intact(Box::new(recovered)),
                Err(source) => Log::Broken(DataDirError::Damaged { path: log, source }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Log::None,
            Err(source) => return Err(unusable(source)),
        };
        Ok((Self { path: path.to_owned(), folder }, found))
    }

    /// Returns whether the directory's node has ever joined a cluster.
    pub(crate) fn has_joined(&self) -> bool {
        self.path.join(JOINED).exists()
    }

    /// Renames the log to `meta.aside`, replacing any earlier such file, so that the node starts
    /// without a log.
    ///
    /// # Errors
    ///
    /// [`DataDirError::Unusable`] if the rename or the fsync fails.
    pub(crate) fn set_aside(&self) -> Result<(), DataDirError> {
        let renamed = std::fs::rename(self.path.join(LOG), self.path.join(LOG_ASIDE));
        let done = renamed.and_then(|()| self.folder.sync_all());
        done.map_err(|source| DataDirError::Unusable { path: self.path.clone(), source })
    }

    fn write(&self, file: &mut Option<File>, write: Write) -> io::Result<()> {
        match write {
            Write::Append(bytes) => {
                let file = file
                    .as_mut()
                    .ok_or_else(|| io::Error::other("cannot append before the log is created"))?;
                file.write_all(&bytes)?;
                file.sync_data()
            }
            Write::Replace(bytes) => {
                let new = self.path.join(LOG_NEW);
                let mut next = create_private(&new)?;
                next.write_all(&bytes)?;
                next.sync_all()?;
                std::fs::rename(&new, self.path.join(LOG))?;
                self.folder.sync_all()?;
                *file = Some(next);
                Ok(())
            }
        }
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().create(true).truncate(true).write(true).mode(FILE_MODE).open(path)
}

/// Restricts an existing file. A failure is not fatal, because some volumes have no modes.
fn make_private(path: &Path) {
    if let Err(error) = std::fs::set_permissions(path, Permissions::from_mode(FILE_MODE))
        && error.kind() != io::ErrorKind::NotFound
    {
        let path = path.display();
        tracing::warn!(
            "cannot protect the password digests in {path} ({error}): run chmod 600 on it"
        );
    }
}

/// Records in the data directory at `path` that its node has joined a cluster.
pub(super) fn mark_joined(path: &Path) -> Result<(), DataDirError> {
    let created = create_private(&path.join(JOINED)).and_then(|_| File::open(path)?.sync_all());
    created.map_err(|source| DataDirError::Unusable { path: path.to_owned(), source })
}

/// A handle to the thread that writes the log.
#[derive(Debug)]
pub(super) struct Writer {
    /// `None` only during drop.
    sender: Option<SyncSender<Write>>,
    thread: Option<JoinHandle<()>>,
    done: Arc<Mutex<Vec<io::Result<()>>>>,
}

impl Writer {
    /// Starts the thread. Dropping the writer stops it and unlocks the directory.
    pub(super) fn start(folder: DataDir, waker: Arc<Waker>) -> io::Result<Self> {
        let (sender, writes) = sync_channel(WAITING_MAX);
        let done = Arc::<Mutex<Vec<io::Result<()>>>>::default();
        let to = Arc::clone(&done);
        let thread = std::thread::Builder::new().name("metadata-log".to_owned());
        let thread = thread.spawn(move || run(&folder, &writes, &to, &waker))?;
        Ok(Self { sender: Some(sender), thread: Some(thread), done })
    }

    /// Queues a write. [`Writer::done`] reports when it is durable.
    pub(super) fn write(&self, write: Write) {
        // The send cannot fail, because the thread outlives the sender.
        drop(self.sender.as_ref().map(|sender| sender.send(write)));
    }

    /// Returns the results of the writes completed since the last call, in order.
    pub(super) fn done(&self) -> Vec<io::Result<()>> {
        std::mem::take(&mut *self.done.lock())
    }
}

impl Drop for Writer {
    /// Waits for the last write, after which the directory is unlocked.
    fn drop(&mut self) {
        self.sender = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn run(
    folder: &DataDir,
    writes: &Receiver<Write>,
    done: &Mutex<Vec<io::Result<()>>>,
    waker: &Waker,
) {
    let mut file = None;
    for write in writes {
        let started = boot_time();
        let result = folder.write(&mut file, write);
        done.lock().push(result);
        drop(waker.wake());
        let took = boot_time().since(started);
        if took > SLOW_WRITE {
            tracing::warn!(
                "writing the metadata log took {took:.1?}, which delays failovers and can cost the \
                 quorum: put --data-dir on a disk that is less busy"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_is_locked_and_a_damaged_log_is_detected() {
        let path = std::env::temp_dir().join(format!("ringhold-data-{}", std::process::id()));
        let (first, recovered) = DataDir::open(&path).expect("the directory can be created");
        assert!(matches!(recovered, Log::None));
        assert!(matches!(DataDir::open(&path), Err(DataDirError::InUse { .. })));
        let mut file = None;
        first.write(&mut file, Write::Replace(b"no ".to_vec())).expect("the log can be replaced");
        first.write(&mut file, Write::Append(b"log".to_vec())).expect("the log can be appended to");
        assert_eq!(std::fs::read(path.join(LOG)).expect("the log exists"), b"no log");
        drop(first);
        let (again, damaged) = DataDir::open(&path).expect("the directory is unlocked");
        let Log::Broken(why) = damaged else { panic!("expected a damaged log, got {damaged:?}") };
        assert!(why.to_string().contains("--rejoin-empty"), "{why}");
        again.set_aside().expect("the log can be renamed");
        drop(again);
        let (_, none) = DataDir::open(&path).expect("the directory is unlocked");
        assert!(matches!(none, Log::None));
        std::fs::remove_dir_all(path).expect("the directory can be removed");
    }
}
