//! The files of a member's write log.
//!
//! A file is called `CLUSTER-NODE-INCARNATION-NUMBER.writes-next` until its base is complete, and
//! then `….writes`. A replay starts with the last complete one.

use std::fs::{self, File};
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use ringhold_cluster::map::Map;
use ringhold_host::directory::sync_directory;
use ringhold_node::write_log::file::header;
use ringhold_node::write_log::writer::Job;
use ringhold_types::id::Member;

use super::BUFFER_LEN;
use super::directory::{ACCEPTANCE, COMPLETE_LOG, NEXT_LOG, SnapshotDir, prefix};

/// The log of one member.
#[derive(Debug)]
pub(crate) struct LogFiles {
    dir: SnapshotDir,
    /// The start of the names.
    stem: String,
    /// The file that was last appended to, with its number.
    open: Option<(u32, File)>,
}

impl LogFiles {
    pub(crate) fn new(dir: &SnapshotDir, map: &Map, member: Member) -> Self {
        let stem = format!("{}{}-", prefix(map, member), member.incarnation.0);
        Self { dir: dir.clone(), stem, open: None }
    }

    /// Returns the files that a replay reads, in order. There are none without a complete one.
    pub(super) fn for_replay(&self) -> Vec<PathBuf> {
        let Some((first, path)) = self.numbered(COMPLETE_LOG).pop() else { return Vec::new() };
        let later = self.numbered(NEXT_LOG).into_iter().filter(|(number, _)| *number > first);
        [path].into_iter().chain(later.map(|(_, path)| path)).collect()
    }

    /// Returns the path that the first file has once it is complete.
    pub(super) fn first_path(&self) -> PathBuf {
        self.path_of(1, COMPLETE_LOG)
    }

    /// Returns the file with which an operator accepts that the log lacks writes.
    pub(super) fn acceptance(&self) -> PathBuf {
        self.dir.0.join(format!("{}{ACCEPTANCE}", self.stem))
    }

    /// Removes all files, once a snapshot has replaced them.
    pub(crate) fn remove(&self) -> io::Result<()> {
        // A complete file must not outlast the one that continues it.
        let files = [COMPLETE_LOG, NEXT_LOG].map(|extension| self.numbered(extension));
        files.into_iter().flatten().try_for_each(|(_, path)| fs::remove_file(path))
    }

    pub(super) fn run(&mut self, job: &Job) -> io::Result<()> {
        match *job {
            Job::Append { number, offset, ref parts } => self.append(number, offset, parts),
            Job::Complete { number } => self.complete(number),
            Job::Remove { number } => {
                self.open = None;
                match fs::remove_file(self.path_of(number, NEXT_LOG)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    result => result,
                }
            }
        }
    }

    fn append(&mut self, number: u32, offset: u64, parts: &[Vec<u8>]) -> io::Result<()> {
        if offset == 0 {
            let mut options = File::options();
            options.write(true).create(true).truncate(true).mode(0o600);
            self.open = Some((number, options.open(self.path_of(number, NEXT_LOG))?));
        }
        let Some((_, file)) = self.open.as_mut().filter(|(open, _)| *open == number) else {
            unreachable!("only the newest file grows")
        };
        // After a failed sync, the kernel may count the pages as written.
        if file.metadata()?.len() != offset {
            file.set_len(offset)?;
        }
        file.seek(SeekFrom::Start(offset))?;
        let mut out = BufWriter::with_capacity(BUFFER_LEN, &*file);
        parts.iter().try_for_each(|part| out.write_all(part))?;
        out.flush()?;
        drop(out);
        file.sync_data()?;
        if offset == 0 {
            sync_directory(&File::open(&self.dir.0)?)?;
        }
        let len = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        file.write_all_at(&header(len), 0)
    }

    fn complete(&self, number: u32) -> io::Result<()> {
        let path = self.path_of(number, COMPLETE_LOG);
        // The job may be a repetition.
        if !path.exists() {
            fs::rename(self.path_of(number, NEXT_LOG), path)?;
        }
        sync_directory(&File::open(&self.dir.0)?)?;
        let files = [COMPLETE_LOG, NEXT_LOG].map(|extension| self.numbered(extension));
        let earlier = Vec::from_iter(files.into_iter().flatten().filter(|it| it.0 < number));
        if !earlier.is_empty() {
            // Freeing a large file can take seconds. One that stays is removed the next time.
            let remove = move || earlier.iter().for_each(|(_, path)| drop(fs::remove_file(path)));
            drop(std::thread::Builder::new().name("log-removal".to_owned()).spawn(remove));
        }
        Ok(())
    }

    fn path_of(&self, number: u32, extension: &str) -> PathBuf {
        self.dir.0.join(format!("{}{number}.{extension}", self.stem))
    }

    /// Returns the files with `extension` and their numbers, in ascending order.
    fn numbered(&self, extension: &str) -> Vec<(u32, PathBuf)> {
        let number_of =
            |path: &Path| path.file_stem()?.to_str()?.strip_prefix(&self.stem)?.parse().ok();
        let paths = self.dir.files(extension).into_iter();
        let mut files = Vec::from_iter(paths.filter_map(|path| Some((number_of(&path)?, path))));
        files.sort_unstable();
        files
    }
}
