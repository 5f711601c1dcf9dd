//! Loads the `dump.rdb` or the append-only files that Redis has left.
//!
//! ```text
//! found ──the node has saved nothing──▶ loaded ──its first save──▶ renamed to NAME.old
//!   └─────the node has saved──────────▶ the start stops, unless the file is known
//! ```
//!
//! No backup, snapshot or write log is written during the load, so one that is interrupted starts
//! again. From the load until the renaming, [`PENDING`] lists the files. That tells them from files
//! that have appeared later, if the node crashes just after its save or cannot rename a mounted
//! file.
//!
//! A node without a write log that restores no backups never renames them. A start deletes its
//! snapshot, so they are all that a crash would leave.

mod found;
mod identity;
mod markers;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use ringhold::Node;
use ringhold::settings::{Settings, WriteLog};
use ringhold_control::persistence::{LastSave, last_save};
use tracing::{info, warn};

use found::Found;
pub(crate) use found::RedisPaths;
use markers::Markers;

/// The file with the fingerprints of the files that are yet to be renamed, one on each line.
const PENDING: &str = "rdb.pending";

/// The decision about the files of Redis, which must precede the start of the node.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The files that the node's own replace, now or with its first save.
    replaced: Vec<Found>,
    /// Whether the first of them must be loaded.
    has_load: bool,
    /// Whether the node's own files outlast a crash.
    may_rename: bool,
    /// The directory for [`PENDING`], if the node saves.
    directory: Option<PathBuf>,
    /// The paths that need no further warning.
    pub(super) handled: Vec<PathBuf>,
}

impl Plan {
    /// Examines the files at `paths`.
    ///
    /// # Errors
    ///
    /// Fails if a file can be neither loaded nor left out without a possible loss of writes.
    pub(crate) fn new(paths: &RedisPaths, config: &Settings) -> anyhow::Result<Self> {
        let files = paths.find()?;
        let backup_dir = config.backup_dir.as_ref().filter(|_| config.restores_backup);
        let mut plan = Self {
            may_rename: backup_dir.is_some()
                || config.snapshot_dir.is_some() && config.write_log != WriteLog::Off,
            directory: config.snapshot_dir.as_ref().or(backup_dir).cloned(),
            handled: files.iter().map(|file| file.path.clone()).collect(),
            ..Self::default()
        };
        if let Some(saved) = last_save(config) {
            for file in files {
                plan.add_beside_own(file, &saved)?;
            }
        } else if !config.join.is_empty() {
            files.iter().try_for_each(leave_out_of_cluster)?;
        } else if !files.is_empty() {
            // A server that stops writes its dump last, with all that the log has.
            let first = &files[0];
            if let Some(other) = files[1..].iter().find(|other| !first.has_writes_of(other)) {
                bail!(
                    "{other} may have later writes than {first}, or be left from an earlier \
                     time: move away the one that must not be loaded"
                );
            }
            ensure!(
                first.dump.is_some() || plan.directory.is_some(),
                "{first} would be loaded again at every start, because this node saves nothing: \
                 remove `save \"\"`, or move it away to start without it"
            );
            plan.has_load = true;
            plan.replaced = files;
        }
        Ok(plan)
    }

    fn add_beside_own(&mut self, file: Found, saved: &LastSave) -> anyhow::Result<()> {
        let directory = self.directory.as_deref().expect("the node has saved to a directory");
        let pending = fs::read_to_string(directory.join(PENDING)).unwrap_or_default();
        let markers = Markers::read(directory);
        if pending.lines().any(|line| line == file.fingerprint) || markers.list(&file, saved.at) {
            self.replaced.push(file);
            return Ok(());
        }
        let is_own = |cluster: &String| saved.clusters.contains(cluster) || markers.name(cluster);
        ensure!(
            file.dump
                .as_ref()
                .is_some_and(|it| it.is_export && it.cluster.as_ref().is_none_or(is_own)),
            "{file} is newer than the entries that this node has saved, or was copied in since: move \
             it away to keep those, or move away the *.snapshot and *.writes files and the backups to load it"
        );
        warn!(
            "not loading {file}, because this node has a snapshot or backup of its own: delete it, \
             or load it with `ringhold import --replace`"
        );
        Ok(())
    }

    /// Returns whether the node must hold its clients until [`Self::run`] has returned.
    pub(crate) fn has_load(&self) -> bool {
        self.has_load
    }

    /// Loads the file that is due, and renames the replaced ones once the node has saved.
    pub(crate) fn run(self, node: &Node) -> anyhow::Result<()> {
        let Self { replaced, has_load, may_rename, directory, .. } = self;
        let Some(file) = replaced.first().filter(|_| has_load) else {
            match directory {
                Some(directory) if may_rename => set_aside(&replaced, &directory),
                Some(directory) => record_pending(replaced.iter(), &directory),
                None => {}
            }
            return Ok(());
        };
        if node.cluster().nodes.len() > 1 {
            return replaced.iter().try_for_each(leave_out_of_cluster);
        }
        info!("loading {file}");
        let report = crate::transfer::preload::run(&file.source, node).with_context(|| {
            format!("cannot load all of {file} (move it away to start without it)")
        })?;
        info!("{file}: {report}");
        if let Some(directory) = directory {
            record_pending(replaced.iter(), &directory);
            if may_rename {
                node.after_next_save(move || set_aside(&replaced, &directory));
            }
        }
        Ok(())
    }
}

/// Fails unless the file is an export, whose entries the cluster may well have.
fn leave_out_of_cluster(file: &Found) -> anyhow::Result<()> {
    let why =
        format!("{file} is not loaded into a cluster: move it away, and use `ringhold import`");
    ensure!(file.dump.as_ref().is_some_and(|dump| dump.is_export), why);
    warn!("{why}");
    Ok(())
}

/// Renames the files, so that neither a copy job nor a Redis takes them for current.
fn set_aside(files: &[Found], directory: &Path) {
    let mut left = Vec::new();
    for file in files {
        if let Err(error) = file.set_aside() {
            warn!(
                "{file} is outdated, and cannot be renamed ({error}): remove it, and do not copy it"
            );
            left.push(file);
        }
    }
    record_pending(left.into_iter(), directory);
}

/// Replaces [`PENDING`] and the markers of earlier releases. Without a record, as on a full disk,
/// a file stops the start if it is still there after a save.
fn record_pending<'a>(files: impl Iterator<Item = &'a Found>, directory: &Path) {
    let lines = Vec::from_iter(files.map(|file| file.fingerprint.as_str()));
    let path = directory.join(PENDING);
    if lines.is_empty() {
        drop(fs::remove_file(path));
    } else if fs::write(path, lines.join("\n")).is_err() {
        return;
    }
    Markers::remove(directory);
}
