//! The names of a node's snapshots and write logs, and their removal.
//!
//! A snapshot is called `CLUSTER-NODE-INCARNATION.snapshot`. A node that stops during a load has
//! two. Only the map decides whether one is valid, so a file that is left behind does no harm.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_node::snapshot::file::{FileReader, Origin};
use ringhold_node::write_log::outline::Outline;
use ringhold_types::id::Member;
use ringhold_types::size::ByteSize;
use tracing::warn;

use super::BackupDir;
use super::space::Space;
use crate::persistence::atomic_file::{AtomicFile, PARTIAL};
use ringhold_server::settings::Settings;

const SNAPSHOT: &str = "snapshot";
pub(super) const COMPLETE_LOG: &str = "writes";
pub(super) const NEXT_LOG: &str = "writes-next";
const UNUSED: &str = "unused";
/// The end of the name with which an operator accepts that a log lacks writes.
pub(super) const ACCEPTANCE: &str = "accept-loss";

/// The directory for a node's snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotDir(pub PathBuf);

impl SnapshotDir {
    /// Returns whether the directory has a snapshot or a write log.
    pub fn has_entries(&self) -> bool {
        self.has_snapshot() || !self.files(COMPLETE_LOG).is_empty()
    }

    /// Returns whether the directory has a snapshot.
    pub fn has_snapshot(&self) -> bool {
        !self.files(SNAPSHOT).is_empty()
    }

    /// Returns the paths of the snapshots and of the write logs that can be loaded.
    pub fn saved_files(&self) -> Vec<PathBuf> {
        let mut logs = self.files(COMPLETE_LOG);
        if !logs.is_empty() {
            logs.extend(self.files(NEXT_LOG));
        }
        [self.files(SNAPSHOT), logs].concat()
    }

    /// Returns the space for a snapshot, which includes that of all backups but the newest.
    pub(crate) fn space(&self, config: &Settings) -> Space {
        Space::new(&self.0, BackupDir::of(config).iter().flat_map(BackupDir::older))
    }

    /// Returns the reason why a snapshot of `len` bytes could not be saved now.
    pub(crate) fn obstacle(&self, len: u64, config: &Settings) -> Option<String> {
        let writable = rustix::fs::access(&self.0, rustix::fs::Access::WRITE_OK);
        match writable.map(|()| self.space(config).available_len()) {
            Ok(free) if free >= len => None,
            Ok(free) => Some(format!(
                "--snapshot-dir has {} free, but a snapshot can take {}",
                ByteSize(free),
                ByteSize(len)
            )),
            Err(error) => Some(format!("--snapshot-dir is not writable ({error})")),
        }
    }

    /// Warns if the disk could not hold a full cache of `memory` bytes.
    pub(super) fn check_space(&self, memory: u64, config: &Settings) {
        self.obstacle(memory, config).inspect(|why| warn!("{why}: free some space"));
    }

    pub(crate) fn path_of(&self, map: &Map, member: Member) -> PathBuf {
        self.0.join(format!("{}{}.{SNAPSHOT}", prefix(map, member), member.incarnation.0))
    }

    /// Returns the peer addresses that the snapshots list.
    pub fn former_peers(&self) -> Vec<Arc<str>> {
        self.files(SNAPSHOT)
            .iter()
            .filter_map(|path| origin_of(path))
            .flat_map(|it| it.peers)
            .collect()
    }

    /// Deletes the files of this node's earlier processes. One that has entries which the cluster
    /// has lost is set aside instead.
    pub(super) fn remove_obsolete(&self, view: &View, incomplete: &[PathBuf]) -> io::Result<()> {
        self.remove_obsolete_snapshots(view, incomplete)?;
        self.remove_obsolete_logs(view, incomplete)
    }

    fn remove_obsolete_logs(
        &self,
        View { map, me, .. }: &View,
        incomplete: &[PathBuf],
    ) -> io::Result<()> {
        let prefix = prefix(map, *me);
        let current = format!("{prefix}{}-", me.incarnation.0);
        let is_superseded = |path: &Path| {
            let outline = File::open(path).map(|it| Outline::read([BufReader::new(it)], u64::MAX));
            !incomplete.iter().any(|it| it == path) && outline.is_ok_and(|it| it.is_current_in(map))
        };
        for path in fs::read_dir(&self.0)?.flatten().map(|entry| entry.path()) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let extension = path.extension().unwrap_or_default();
            if extension == COMPLETE_LOG && !name.starts_with(&prefix) {
                warn!(
                    "ignoring {}, which is not a write log of this node in this cluster: load it with \
                     `ringhold restore`, or delete it",
                    path.display()
                );
            }
            if !name.starts_with(&prefix) || name.starts_with(&current) {
                continue;
            }
            if extension == COMPLETE_LOG && !is_superseded(&path) {
                for file in with_continuations(&path) {
                    fs::rename(&file, file.with_added_extension(UNUSED))?;
                }
                warn!(
                    "a write log was not loaded in full, and is kept as {}: delete it, or load its \
                     possibly outdated entries with `ringhold restore`",
                    path.with_added_extension(UNUSED).display()
                );
            } else if extension == COMPLETE_LOG || name.ends_with(ACCEPTANCE) {
                fs::remove_file(&path)?;
            }
        }
        let is_earlier = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(&prefix) && !name.starts_with(&current)
        };
        self.files(NEXT_LOG).into_iter().filter(is_earlier).try_for_each(fs::remove_file)
    }

    fn remove_obsolete_snapshots(
        &self,
        View { map, me, .. }: &View,
        incomplete: &[PathBuf],
    ) -> io::Result<()> {
        let prefix = prefix(map, *me);
        let is_own = |path: &PathBuf| {
            path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(prefix.as_bytes()))
        };
        self.files(PARTIAL).into_iter().filter(is_own).try_for_each(fs::remove_file)?;
        let is_superseded = |origin: Origin| {
            origin.cluster == map.cluster.0
                && origin.slots.iter().all(|it| map.slot(it.slot).generation == it.generation)
        };
        for path in self.files(SNAPSHOT) {
            if !is_own(&path) {
                warn!(
                    "ignoring {}, which is not a snapshot of this node in this cluster: load it with \
                     `ringhold restore`, or delete it",
                    path.display()
                );
            } else if !incomplete.contains(&path) && origin_of(&path).is_some_and(is_superseded) {
                fs::remove_file(&path)?;
            } else {
                let aside = path.with_extension(UNUSED);
                fs::rename(&path, &aside)?;
                warn!(
                    "a snapshot was not loaded in full, and is kept as {}: delete it, or load its \
                     possibly outdated entries with `ringhold restore`",
                    aside.display()
                );
            }
        }
        Ok(())
    }

    pub(super) fn files(&self, extension: &str) -> Vec<PathBuf> {
        let paths = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path());
        paths
            .filter(|path| path.extension().is_some_and(|it| it == extension) && path.is_file())
            .collect()
    }
}

/// Creates a directory and checks that it is writable. When a file is due, that would be too late.
///
/// # Errors
///
/// It cannot be created or written to.
pub fn prepare_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    match AtomicFile::create(&path.join("probe")) {
        // Space may be free again by the time that a file is due.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ) =>
        {
            Ok(())
        }
        probe => probe.map(drop),
    }
}

pub(super) fn prefix(map: &Map, member: Member) -> String {
    format!("{:032x}-{}-", map.cluster.0, member.node.0)
}

/// Returns the complete write log at `path`, followed by the files that continue it.
pub(super) fn with_continuations(path: &Path) -> Vec<PathBuf> {
    let parts = || {
        let (stem, suffix) = path.file_name()?.to_str()?.split_once(&format!(".{COMPLETE_LOG}"))?;
        let (member, number) = stem.rsplit_once('-')?;
        Some((member, number.parse::<u32>().ok()?, suffix))
    };
    let mut paths = vec![path.to_owned()];
    if let Some((member, first, suffix)) = parts() {
        let path_of = |number| path.with_file_name(format!("{member}-{number}.{NEXT_LOG}{suffix}"));
        paths.extend((first..=u32::MAX).skip(1).map(path_of).take_while(|next| next.exists()));
    }
    paths
}

/// Returns the id of the cluster that a snapshot or a write log is named after.
pub(super) fn cluster_of(path: &Path) -> Option<String> {
    Some(path.file_name()?.to_str()?.split_once('-')?.0.to_owned())
}

fn origin_of(path: &Path) -> Option<Origin> {
    FileReader::new(BufReader::new(File::open(path).ok()?)).ok()?.origin().ok()
}

#[cfg(test)]
mod tests {
    use ringhold_testkit::Folder;

    use super::*;

    #[test]
    fn log_is_continued_by_the_files_that_follow_without_a_gap() {
        let folder = Folder::default();
        for suffix in ["", ".unused"] {
            let names = ["2.writes", "3.writes-next", "4.writes-next", "6.writes-next"];
            let paths = names.map(|name| folder.join(format!("c-1-7-{name}{suffix}")));
            paths.iter().for_each(|path| fs::write(path, "").unwrap());
            assert_eq!(with_continuations(&paths[0]), paths[..3]);
        }
        assert_eq!(with_continuations(Path::new("copy")), [Path::new("copy")]);
    }
}
