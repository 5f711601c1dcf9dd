//! Loads the `dump.rdb` that Redis has left.
//!
//! The file is never changed, so Redis can start from it again. It is loaded only while the node
//! has saved nothing of its own. No backup or snapshot is written during the load, so one that is
//! interrupted starts again.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, ensure};
use ringhold::Node;
use ringhold::settings::NodeConfig;
use tracing::{info, warn};

use crate::format::escaped;

/// The file that identifies the dump with which the node last started. A copy can keep its
/// modification time, so that time does not show whether a dump is new here.
const MARKER_NAME: &str = "rdb.seen";

/// Returns whether the node must load the file before it serves.
///
/// # Errors
///
/// Fails if the file is newer than the node's own, so that either choice could lose writes.
pub(crate) fn is_due(path: &Path, config: &NodeConfig) -> anyhow::Result<bool> {
    let name = escaped(&path.to_string_lossy());
    let found = match path.metadata().and_then(|it| Ok((it.len(), it.modified()?))) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        result => Some(result.with_context(|| format!("cannot read {name}"))?),
    };
    let identity = found.map_or_else(
        || "none".to_owned(),
        |(len, modified)| {
            format!("{len} {}", modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
        },
    );
    let marker = config.snapshot_dir.as_ref().map(|dir| dir.join(MARKER_NAME));
    let (Some((_, modified)), Some(saved)) = (found, ringhold::persistence::last_saved(config))
    else {
        // Without the marker, as on a full disk, the modification time alone decides.
        drop(marker.filter(|it| found.is_some() || !it.exists()).map(|it| fs::write(it, identity)));
        return Ok(found.is_some());
    };
    let seen = marker.and_then(|it| fs::read_to_string(it).ok()).filter(|it| !it.is_empty());
    ensure!(
        modified <= saved && seen.is_none_or(|seen| seen == identity),
        "{name} is newer than the entries that this node has saved, or was copied in since: move it \
         away to keep those, or move away the *.snapshot files and the backups to load it"
    );
    warn!(
        "not loading {name}, because this node has saved its entries since: delete it, or \
         load it with `ringhold import`"
    );
    Ok(false)
}

/// Loads the file into a node that holds its clients.
pub(crate) fn load(path: &Path, node: &Node) -> anyhow::Result<()> {
    let name = escaped(&path.to_string_lossy());
    ensure!(
        node.cluster().nodes.len() == 1,
        "{name} is not loaded into a cluster: move it away, and use `ringhold import`"
    );
    info!("loading {name}");
    let report = crate::transfer::preload::run(path, node)
        .with_context(|| format!("cannot load all of {name} (move it away to start without it)"))?;
    info!("{name}: {report}");
    Ok(())
}
