//! Loads the `dump.rdb` that Redis has left.
//!
//! The file is never changed, so Redis can start from it again. It is loaded only while the node
//! has saved nothing of its own. No backup or snapshot is written during the load, so one that is
//! interrupted starts again.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, ensure};
use ringhold::Node;
use ringhold::settings::NodeConfig;
use tracing::{info, warn};

use crate::format::escaped;

/// Returns whether the node must load the file before it serves.
///
/// # Errors
///
/// Fails if the file is newer than the node's own, so that either choice could lose writes.
pub(crate) fn is_due(path: &Path, config: &NodeConfig) -> anyhow::Result<bool> {
    let name = escaped(&path.to_string_lossy());
    let modified = match path.metadata().and_then(|it| it.modified()) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        result => result.with_context(|| format!("cannot read {name}"))?,
    };
    let Some(saved) = ringhold::persistence::last_saved(config) else { return Ok(true) };
    ensure!(
        modified <= saved,
        "{name} is newer than the entries that this node has saved: move it away to keep those, \
         or move away the *.snapshot files and the backups to load it"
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
