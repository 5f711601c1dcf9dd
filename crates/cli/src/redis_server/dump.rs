//! Loads the `dump.rdb` that Redis has left.
//!
//! The file is never changed, so Redis can start from it again. It is loaded only while the node
//! has saved nothing of its own. No backup or snapshot is written during the load, so one that is
//! interrupted starts again.

mod identity;

use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use ringhold::Node;
use ringhold::settings::NodeConfig;
use tracing::{info, warn};

use crate::format::escaped;
use identity::Identity;

/// The marker with the cluster's id, and the fingerprint of the dump that the node last found.
const KNOWN: &str = "rdb.known";
/// The marker with the length and the modification time of that dump. Release 0.3.0 has only this
/// one, and accepts nothing else in it.
const SEEN: &str = "rdb.seen";
/// Stands in a marker for a dump that has never existed.
const NO_DUMP: &str = "none";

/// Returns whether the node must load the file before it serves.
///
/// # Errors
///
/// Fails if the file is from another server and has appeared after the node's own, so that either
/// choice could lose writes.
pub(crate) fn is_due(path: &Path, config: &NodeConfig) -> anyhow::Result<bool> {
    let name = escaped(&path.to_string_lossy());
    let unreadable = || format!("cannot read {name} (make it readable, or move it away)");
    let file = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        result => result.with_context(unreadable)?,
    };
    let Some(saved) = ringhold::persistence::last_saved(config) else { return Ok(true) };
    let is_untouched =
        file.modified()? <= saved && marker(SEEN, config).is_none_or(|it| it == stamp_of(&file));
    ensure!(
        is_untouched
            || is_known(&Identity::read(path).with_context(unreadable)?, &file, saved, config),
        "{name} is newer than the entries that this node has saved, or was copied in since: move it \
         away to keep those, or move away the *.snapshot files and the backups to load it"
    );
    warn!(
        "not loading {name}, because this node has a snapshot or backup of its own: delete it, or \
         load it with `ringhold import --replace`"
    );
    Ok(false)
}

/// Returns whether the dump is a copy of the node's own data, or one that it has found before.
fn is_known(dump: &Identity, file: &Metadata, saved: SystemTime, config: &NodeConfig) -> bool {
    if let Some((cluster, last)) = marker(KNOWN, config).as_ref().and_then(|it| it.split_once(' '))
    {
        let is_own = dump.is_export && dump.cluster.as_ref().is_none_or(|it| it == cluster);
        return is_own || dump.fingerprint == last;
    }
    let found_secs = match marker(SEEN, config) {
        Some(seen) => seen.strip_prefix(&format!("{} ", file.len())).and_then(|it| it.parse().ok()),
        // Within the same second, the dump may be the later file.
        None => saved.duration_since(UNIX_EPOCH).ok().and_then(|it| it.as_secs().checked_sub(1)),
    };
    dump.is_export || dump.created_secs.zip(found_secs).is_some_and(|(made, found)| made <= found)
}

/// Updates the markers of a node that has started.
pub(crate) fn remember(path: &Path, config: &NodeConfig, node: &Node) {
    let Some(directory) = &config.snapshot_dir else { return };
    let seen = path.metadata().ok().map(|it| stamp_of(&it)).or_else(|| marker(SEEN, config));
    let earlier = || Some(marker(KNOWN, config)?.split_once(' ')?.1.to_owned());
    let fingerprint = Identity::read(path).ok().map(|it| it.fingerprint).or_else(earlier);
    let known = format!("{} {}", node.cluster_id(), fingerprint.as_deref().unwrap_or(NO_DUMP));
    for (name, text) in [(SEEN, seen.as_deref().unwrap_or(NO_DUMP)), (KNOWN, &known)] {
        if marker(name, config).is_none_or(|it| it != text) {
            // Without the markers, as on a full disk, the times alone decide.
            drop(fs::write(directory.join(name), text));
        }
    }
}

fn marker(name: &str, config: &NodeConfig) -> Option<String> {
    fs::read_to_string(config.snapshot_dir.as_ref()?.join(name)).ok().filter(|it| !it.is_empty())
}

fn stamp_of(file: &Metadata) -> String {
    format!("{} {}", file.len(), file.mtime().max(0))
}

/// Loads the file into a node that holds its clients.
pub(crate) fn load(path: &Path, node: &Node) -> anyhow::Result<()> {
    let name = escaped(&path.to_string_lossy());
    if node.cluster().nodes.len() > 1 {
        let why =
            format!("{name} is not loaded into a cluster: move it away, and use `ringhold import`");
        ensure!(Identity::read(path).is_ok_and(|it| it.is_export), why);
        warn!("{why}");
        return Ok(());
    }
    info!("loading {name}");
    let report = crate::transfer::preload::run(path, node)
        .with_context(|| format!("cannot load all of {name} (move it away to start without it)"))?;
    info!("{name}: {report}");
    Ok(())
}
