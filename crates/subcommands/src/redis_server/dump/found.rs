//! Finds the files that Redis would load, and renames them once they are outdated.

use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use tracing::info;

use super::identity::Identity;
use crate::format::escaped;

/// The extension that is added to an outdated file.
const OLD: &str = "old";

/// The places of the files of Redis.
#[derive(Clone, Debug)]
pub(crate) struct RedisPaths {
    pub(crate) dump: PathBuf,
    /// The append-only file before Redis 7. The files of the directory start with its name.
    pub(crate) log: PathBuf,
    pub(crate) log_dir: PathBuf,
}

/// A dump, an append-only file, or the files of an append-only directory.
#[derive(Debug)]
pub(super) struct Found {
    /// The file or the directory.
    pub(super) path: PathBuf,
    /// The file to import.
    pub(super) source: PathBuf,
    /// One word that a copy of the volume does not change.
    pub(super) fingerprint: String,
    pub(super) len: u64,
    pub(super) modified: SystemTime,
    /// `None` for a log.
    pub(super) dump: Option<Identity>,
}

impl RedisPaths {
    /// Returns the files that exist, the dump first.
    pub(super) fn find(&self) -> anyhow::Result<Vec<Found>> {
        let mut manifest = self.log.file_name().unwrap_or_default().to_owned();
        manifest.push(".manifest");
        let mut all = Vec::new();
        for (path, found) in [
            (&self.dump, Found::dump(&self.dump)),
            (&self.log, Found::log(&self.log, &self.log)),
            (&self.log_dir, Found::log(&self.log_dir, &self.log_dir.join(manifest))),
        ] {
            match found {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                found => all.push(found.with_context(|| {
                    let name = escaped(&path.to_string_lossy());
                    format!("cannot read {name} (make it readable, or move it away)")
                })?),
            }
        }
        Ok(all)
    }
}

impl Found {
    fn dump(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        let identity = Identity::read(path)?;
        Ok(Self {
            path: path.to_owned(),
            source: path.to_owned(),
            fingerprint: identity.fingerprint.clone(),
            len: metadata.len(),
            modified: metadata.modified()?,
            dump: Some(identity),
        })
    }

    fn log(path: &Path, source: &Path) -> io::Result<Self> {
        let parts = parts_of(path, source)?;
        if parts.is_empty() {
            return Err(ErrorKind::NotFound.into());
        }
        let mut len = 0;
        let mut modified = UNIX_EPOCH;
        for part in &parts {
            let metadata = part.metadata()?;
            len += metadata.len();
            modified = modified.max(metadata.modified()?);
        }
        Ok(Self {
            path: path.to_owned(),
            source: source.to_owned(),
            fingerprint: format!("log-{}-{len}", parts.len()),
            len,
            modified,
            dump: None,
        })
    }

    /// Returns whether this is a dump that began after the last write to `log`. Its own time of
    /// creation decides, because a copy of the volume can put the files in any order.
    pub(super) fn has_writes_of(&self, log: &Self) -> bool {
        let Some(created_secs) = self.dump.as_ref().and_then(|dump| dump.created_secs) else {
            return false;
        };
        let written = log.modified.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        written.as_secs() <= created_secs && log.modified <= self.modified
    }

    /// Renames the files, unless they have been removed or replaced since they were found.
    pub(super) fn set_aside(&self) -> io::Result<()> {
        let current = match self.dump {
            Some(_) => Self::dump(&self.path),
            None => Self::log(&self.path, &self.source),
        };
        match current {
            Ok(current) if current.fingerprint == self.fingerprint => {}
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(_) | Err(_) => return Ok(()),
        }
        let mut parts = parts_of(&self.path, &self.source)?;
        // Several servers can share an append-only directory.
        if self.path.is_dir() && self.path.read_dir()?.count() == parts.len() {
            parts = vec![self.path.clone()];
        }
        for part in parts {
            let target = unused_name(&part);
            fs::rename(&part, &target)?;
            let [from, to] = [part, target].map(|path| escaped(&path.to_string_lossy()));
            info!("renamed {from} to {to}, because this node has saved newer entries");
        }
        Ok(())
    }
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escaped(&self.path.to_string_lossy()))
    }
}

/// Returns the files of the directory `path` that belong to the manifest `source`, or else `path`.
fn parts_of(path: &Path, source: &Path) -> io::Result<Vec<PathBuf>> {
    if path == source {
        return Ok(vec![path.to_owned()]);
    }
    let mut prefix = source.file_stem().unwrap_or_default().to_owned();
    prefix.push(".");
    let is_part = |name: &OsString| {
        name.as_encoded_bytes().starts_with(prefix.as_encoded_bytes())
            && Path::new(name).extension().is_none_or(|extension| extension != OLD)
    };
    let mut parts = Vec::new();
    for entry in path.read_dir()? {
        let name = entry?.file_name();
        if is_part(&name) {
            parts.push(path.join(name));
        }
    }
    Ok(parts)
}

/// Returns `NAME.old`, or else the first free one of `NAME.2.old`, `NAME.3.old` and so on.
fn unused_name(path: &Path) -> PathBuf {
    let mut target = path.with_added_extension(OLD);
    let mut number = 1_u64;
    while target.symlink_metadata().is_ok() {
        number += 1;
        target = path.with_added_extension(format!("{number}.{OLD}"));
    }
    target
}
