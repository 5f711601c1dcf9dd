//! The data directory, which holds the node's metadata log in the file `meta`.
//!
//! A process locks the directory for as long as it runs. [`ringhold_cluster::meta::disk`] defines
//! the file format.

use std::fs::{DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ringhold_cluster::map::ClusterId;
use ringhold_cluster::meta::disk::{self, DiskError, Expected, Recovered};
use ringhold_membership::Write;
use ringhold_membership::discovery::Joined;

use ringhold_host::directory::sync_directory;

const LOG: &str = "meta";
/// The name to which a discarded log is renamed.
const LOG_ASIDE: &str = "meta.aside";
/// The temporary file that is renamed to replace the log.
const LOG_NEW: &str = "meta.new";
/// The empty file that holds the log's reserve until the node first writes one.
const LOG_RESERVE: &str = "meta.reserve";
/// The file with the id of the cluster that the node has joined, as 32 hexadecimal digits and a
/// line feed. Only voters and learners have a log to show that. 0.4.0 leaves the file empty.
const JOINED: &str = "joined";
/// The files by which a data directory ties its node to a cluster.
pub const MEMBERSHIP_FILES: [&str; 2] = [LOG, JOINED];
/// Only the owner may read the files, because the log holds password digests.
const FILE_MODE: u32 = 0o600;
/// Minimum disk space in bytes that the log and its replacement each hold in advance. A log that
/// outgrows it on a full disk is compacted into the replacement, and then frees its own.
const RESERVE_LEN_MIN: u64 = 2 << 20;

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("data-dir: cannot use {}: {source}", .path.display())]
    Unusable {
        /// The path of the directory.
        path: PathBuf,
        /// The underlying I/O error.
        r#source: io::Error,
    },
    /// Another process has locked the directory.
    #[error(
        "data-dir: {} is in use by another running node: stop that node or use another directory",
        .path.display()
    )]
    InUse {
        /// The path of the directory.
        path: PathBuf,
    },
    /// The metadata log cannot be recovered.
    #[error("data-dir: cannot recover {}: {source} (--rejoin-empty does this)", .path.display())]
    Damaged {
        /// The path of the log file.
        path: PathBuf,
        /// The location and kind of the damage.
        r#source: DiskError,
    },
}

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
        match open_spare(path, 0) {
            Err(error) if !is_lack_of_space(&error) => return Err(unusable(error)),
            Ok(_) | Err(_) => {}
        }
        [LOG, LOG_NEW, LOG_ASIDE].iter().for_each(|name| make_private(&path.join(name)));
        let log = path.join(LOG);
        let found = match std::fs::read(&log) {
            Ok(bytes) => match disk::recover(&bytes, Expected::default()) {
                Ok(recovered) => Log::Intact(Box::new(recovered)),
                Err(source) => Log::Broken(DataDirError::Damaged { path: log, source }),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                reserve_first_log(path);
                Log::None
            }
            Err(source) => return Err(unusable(source)),
        };
        Ok((Self { path: path.to_owned(), folder }, found))
    }

    /// Returns the record that the directory's node has joined a cluster, if it ever has.
    pub(crate) fn joined(&self) -> Option<Joined> {
        self.path.join(JOINED).exists().then(|| Joined { cluster: joined_cluster(&self.path) })
    }

    /// Renames the log to `meta.aside`, replacing any earlier such file, so that the node starts
    /// without a log.
    ///
    /// # Errors
    ///
    /// [`DataDirError::Unusable`] if the rename or the fsync fails.
    pub(crate) fn set_aside(&self) -> Result<(), DataDirError> {
        let renamed = std::fs::rename(self.path.join(LOG), self.path.join(LOG_ASIDE));
        reserve_first_log(&self.path);
        let done = renamed.and_then(|()| sync_directory(&self.folder));
        done.map_err(|source| DataDirError::Unusable { path: self.path.clone(), source })
    }

    /// Returns whether the file system has less free space than one reserve.
    pub(super) fn is_full(&self) -> bool {
        rustix::fs::fstatvfs(&self.folder).is_ok_and(|it| {
            it.f_blocks > 0 && it.f_bavail.saturating_mul(it.f_frsize) < RESERVE_LEN_MIN
        })
    }

    /// Makes `write` durable. `file` is the log, once this process has written it.
    pub(super) fn write(&self, file: &mut Option<File>, write: Write) -> io::Result<()> {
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
                let mut next = open_spare(&self.path, bytes.len())?;
                next.write_all(&bytes)?;
                next.sync_all()?;
                std::fs::rename(&new, self.path.join(LOG))?;
                sync_directory(&self.folder)?;
                *file = Some(next);
                // Only the first log finds this file. The later ones claim the old log's space,
                // before another program does.
                drop(std::fs::rename(self.path.join(LOG_RESERVE), &new));
                drop(open_spare(&self.path, bytes.len()));
                Ok(())
            }
        }
    }
}

fn is_lack_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Opens the empty file that will replace the log, and tries to reserve space for a log that starts
/// with `len` bytes.
fn open_spare(folder: &Path, len: usize) -> io::Result<File> {
    let file = create_private(&folder.join(LOG_NEW))?;
    // Truncating releases the reserve, even that of an empty file.
    if file.metadata()?.len() > 0 {
        file.set_len(0)?;
    }
    reserve(&file, RESERVE_LEN_MIN.max(2 * len as u64));
    Ok(file)
}

/// Tries to reserve the space of a log, so that a node can become a voter on a full disk.
fn reserve_first_log(folder: &Path) {
    if let Ok(file) = create_private(&folder.join(LOG_RESERVE)) {
        reserve(&file, RESERVE_LEN_MIN);
    }
}

/// Allocates `len` bytes without changing the file's length, if the file system can.
#[cfg(target_os = "linux")]
fn reserve(file: &File, len: u64) {
    let _is_reserved =
        rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, len).is_ok();
}

#[cfg(not(target_os = "linux"))]
fn reserve(_: &File, _: u64) {}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().create(true).truncate(false).write(true).mode(FILE_MODE).open(path)
}

/// Restricts an existing file. A failure is not fatal, because some volumes have no modes.
fn make_private(path: &Path) {
    if path.is_file()
        && let Err(error) = std::fs::set_permissions(path, Permissions::from_mode(FILE_MODE))
    {
        let path = path.display();
        tracing::warn!(
            "cannot protect the password digests in {path} ({error}): run chmod 600 on it"
        );
    }
}

/// Returns the cluster that the data directory at `path` names. A torn write names none.
fn joined_cluster(path: &Path) -> Option<ClusterId> {
    let text = std::fs::read_to_string(path.join(JOINED)).ok()?;
    u128::from_str_radix(text.strip_suffix('\n')?, 16).ok().map(ClusterId)
}

/// Records in the data directory at `path` that its node belongs to `cluster`.
pub(super) fn mark_joined(path: &Path, cluster: ClusterId) {
    if joined_cluster(path) == Some(cluster) {
        return;
    }
    let written = create_private(&path.join(JOINED)).and_then(|mut file| {
        file.write_all(format!("{:032x}\n", cluster.0).as_bytes())?;
        file.sync_all()?;
        sync_directory(&File::open(path)?)
    });
    if let Err(error) = written {
        tracing::warn!(
            "cannot write the file `{JOINED}` in --data-dir ({error}), so this node may enter \
             another cluster after a restart: free space or repair the disk"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn node_without_a_log_has_the_space_of_one_and_of_its_replacement() {
        use std::os::unix::fs::MetadataExt as _;

        let path = std::env::temp_dir().join(format!("ringhold-reserve-{}", std::process::id()));
        let allocated_len = || -> u64 {
            let files = std::fs::read_dir(&path).unwrap();
            files.map(|file| file.unwrap().metadata().unwrap().blocks() * 512).sum()
        };
        let (dir, _) = DataDir::open(&path).unwrap();
        let before = allocated_len();
        dir.write(&mut None, Write::Replace(b"log".to_vec())).unwrap();
        assert_eq!(allocated_len(), before);
        std::fs::remove_dir_all(path).unwrap();
    }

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
        assert_eq!(again.joined(), None);
        std::fs::write(path.join(JOINED), "").expect("the file can be written");
        assert_eq!(again.joined(), Some(Joined { cluster: None }));
        mark_joined(&path, ClusterId(7));
        assert_eq!(again.joined(), Some(Joined { cluster: Some(ClusterId(7)) }));
        drop(again);
        let (_, none) = DataDir::open(&path).expect("the directory is unlocked");
        assert!(matches!(none, Log::None));
        std::fs::remove_dir_all(path).expect("the directory can be removed");
    }
}
