//! The data directory: the node's part of the metadata log, in the file `meta`, and the thread that writes it.
//!
//! One process at a time has the directory: it holds a lock on it as long as it lives. The bytes are those of
//! [`ringhold_cluster::meta::disk`].

use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use mio::Waker;
use parking_lot::Mutex;
use ringhold_cluster::meta::disk::{self, DiskError, Expected, Recovered};
use ringhold_node::membership::Write;

const LOG: &str = "meta";
/// A log that was set aside.
const LOG_ASIDE: &str = "meta.aside";
/// What replaces the log, until it has its name.
const LOG_NEW: &str = "meta.new";
/// Writes that may wait; the log asks for one at a time.
const WAITING_MAX: usize = 4;

/// A data directory that cannot be used.
#[derive(Debug)]
pub enum DataDirError {
    /// The system refused it.
    Unusable {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Another process has it.
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// Its log cannot be continued.
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where, and why.
        source: DiskError,
    },
}

impl fmt::Display for DataDirError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unusable { path, source } => {
                write!(f, "data-dir: {} cannot be used: {source}", path.display())
            }
            Self::InUse { path } => write!(
                f,
                "data-dir: {} is in use by another running node: stop it, or name another directory",
                path.display()
            ),
            Self::Damaged { path, source } => {
                write!(
                    f,
                    "data-dir: {} cannot be continued: {source}, which --rejoin-empty does",
                    path.display()
                )
            }
        }
    }
}

impl std::error::Error for DataDirError {}

/// The log that a data directory has.
#[derive(Debug)]
pub(crate) enum Log {
    /// None yet.
    None,
    /// One that can be continued.
    Sound(Box<Recovered>),
    /// One that cannot.
    Broken(DataDirError),
}

/// A data directory that this process holds.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    /// Locked; and what is synced after a rename.
    folder: File,
}

impl DataDir {
    /// Opens the directory, making it if it is missing, and reads the log that is there.
    ///
    /// # Errors
    ///
    /// [`DataDirError`]: it is in use, or refused by the system.
    pub(crate) fn open(path: &Path) -> Result<(Self, Log), DataDirError> {
        let unusable = |source| DataDirError::Unusable { path: path.to_owned(), source };
        std::fs::create_dir_all(path).map_err(unusable)?;
        let folder = File::open(path).map_err(unusable)?;
        match folder.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(DataDirError::InUse { path: path.to_owned() });
            }
            Err(TryLockError::Error(source)) => return Err(unusable(source)),
        }
        // That nothing can be written is to be known now, and not when the first vote is.
        File::create(path.join(LOG_NEW)).map_err(unusable)?;
        let log = path.join(LOG);
        let found = match std::fs::read(&log) {
            Ok(bytes) => match disk::recover(&bytes, Expected::default()) {
                Ok(recovered) => Log::Sound(Box::new(recovered)),
                Err(source) => Log::Broken(DataDirError::Damaged { path: log, source }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Log::None,
            Err(source) => return Err(unusable(source)),
        };
        Ok((Self { path: path.to_owned(), folder }, found))
    }

    /// Keeps the log under another name, in the place of one that was kept before: this node begins anew.
    ///
    /// # Errors
    ///
    /// [`DataDirError::Unusable`]: the system refused it.
    pub(crate) fn set_aside(&self) -> Result<(), DataDirError> {
        let renamed = std::fs::rename(self.path.join(LOG), self.path.join(LOG_ASIDE));
        let done = renamed.and_then(|()| self.folder.sync_all());
        done.map_err(|source| DataDirError::Unusable { path: self.path.clone(), source })
    }

    fn write(&self, file: &mut Option<File>, write: Write) -> io::Result<()> {
        match write {
            Write::Append(bytes) => {
                let file = file.as_mut().ok_or_else(|| io::Error::other("no log was begun"))?;
                file.write_all(&bytes)?;
                file.sync_data()
            }
            Write::Replace(bytes) => {
                let new = self.path.join(LOG_NEW);
                let mut next =
                    OpenOptions::new().create(true).truncate(true).write(true).open(&new)?;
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

/// The thread that writes the log.
#[derive(Debug)]
pub(super) struct Writer {
    /// `None` only at its end.
    sender: Option<SyncSender<Write>>,
    thread: Option<JoinHandle<()>>,
    done: Arc<Mutex<Vec<io::Result<()>>>>,
}

impl Writer {
    /// Starts the thread; it ends with this value, and gives the directory free.
    pub(super) fn start(folder: DataDir, bell: Arc<Waker>) -> io::Result<Self> {
        let (sender, writes) = sync_channel(WAITING_MAX);
        let done = Arc::<Mutex<Vec<io::Result<()>>>>::default();
        let to = Arc::clone(&done);
        let thread = std::thread::Builder::new().name("metadata-log".to_owned());
        let thread = thread.spawn(move || run(&folder, &writes, (&to, &bell)))?;
        Ok(Self { sender: Some(sender), thread: Some(thread), done })
    }

    /// Has it written; [`Writer::done`] tells when it is on the disk.
    pub(super) fn write(&self, write: Write) {
        // The thread ends only after this value.
        drop(self.sender.as_ref().map(|sender| sender.send(write)));
    }

    /// What became of the writes since the last call, in their order.
    pub(super) fn done(&self) -> Vec<io::Result<()>> {
        std::mem::take(&mut *self.done.lock())
    }
}

impl Drop for Writer {
    /// Waits for the last write: the directory is free then.
    fn drop(&mut self) {
        self.sender = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn run(
    folder: &DataDir,
    writes: &Receiver<Write>,
    (done, bell): (&Mutex<Vec<io::Result<()>>>, &Waker),
) {
    let mut file = None;
    for write in writes {
        done.lock().push(folder.write(&mut file, write));
        drop(bell.wake());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_process_and_its_log_is_checked() {
        let path = std::env::temp_dir().join(format!("ringhold-data-{}", std::process::id()));
        let (first, recovered) = DataDir::open(&path).expect("it is made");
        assert!(matches!(recovered, Log::None));
        assert!(matches!(DataDir::open(&path), Err(DataDirError::InUse { .. })));
        let mut file = None;
        first.write(&mut file, Write::Replace(b"no ".to_vec())).expect("there is room");
        first.write(&mut file, Write::Append(b"log".to_vec())).expect("there is room");
        assert_eq!(std::fs::read(path.join(LOG)).expect("it is there"), b"no log");
        drop(first);
        let (again, damaged) = DataDir::open(&path).expect("nobody has it");
        let Log::Broken(why) = damaged else { panic!("it is no log: {damaged:?}") };
        assert!(why.to_string().contains("--rejoin-empty"), "{why}");
        again.set_aside().expect("it is there");
        drop(again);
        let (_, none) = DataDir::open(&path).expect("nobody has it");
        assert!(matches!(none, Log::None));
        std::fs::remove_dir_all(path).expect("it was there");
    }
}
