//! Saves the entries that a recovery drops because they may be outdated, so that an operator can
//! still decide to load them.

use std::io::BufWriter;

use ringhold_node::snapshot::file::{Encoding, FileWriter};
use ringhold_node::snapshot::save::write_slots;
use ringhold_types::slot::Slot;

use crate::backups::snapshot::saved_namespaces;
use crate::persistence::BUFFER_LEN;
use crate::persistence::atomic_file::AtomicFile;
use ringhold_host::clock::boot_time;
use ringhold_server::shared::Shared;

/// Writes the node's complete replicas, if it has a directory for entries.
/// The node must no longer serve them.
pub fn save_discarded(shared: &Shared) {
    let Shared { config, node, shards, status, .. } = shared;
    let dir = config.backup_dir.as_ref().or(config.snapshot_dir.as_ref());
    let Some((dir, view)) = dir.zip(status.view()) else { return };
    let slots = Vec::from_iter(Slot::all().filter(|&it| view.map.slot(it).isr.contains(&view.me)));
    if slots.is_empty() {
        return;
    }
    let now = node.clock.at(boot_time());
    let path = dir.join(format!("discarded-{}-{}.unused", now.unix().0, view.me.node.0));
    let written = AtomicFile::create(&path).and_then(|mut file| {
        let out = BufWriter::with_capacity(BUFFER_LEN, &mut file);
        let out = FileWriter::new(out, Encoding::of(view.map.feature_version()))?;
        write_slots(out, shards, node, &saved_namespaces(shared), &slots, now)?;
        file.commit()
    });
    let path = path.display();
    match written {
        Ok(_) => tracing::warn!(
            "the dropped entries are kept as {path}: delete it, or load its possibly outdated \
             entries with `ringhold restore`"
        ),
        Err(error) => tracing::error!("cannot save the dropped entries to {path}: {error}"),
    }
}
