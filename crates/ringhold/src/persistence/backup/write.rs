//! Writes a backup. Only a complete one gets its end block, so no other passes for intact.

use std::io::{BufWriter, Write};

use ringhold_node::snapshot::file::{FileWriter, SavedNamespace};
use ringhold_node::snapshot::page::Page;
use ringhold_types::id::NamespaceId;

use super::contents::Namespace;
use super::{BackupError, Manifest, NamespaceRequest, Transport};
use crate::persistence::BUFFER_LEN;

/// Writes the namespaces of a fresh `manifest`, and calls `progress` with the entries so far.
/// Returns the numbers of entries and bytes.
///
/// # Errors
///
/// [`BackupError`] if the backup would lack any entry.
pub fn write(
    cluster: &dyn Transport,
    manifest: &Manifest,
    out: &mut dyn Write,
    progress: &mut dyn FnMut(u64),
) -> Result<(u64, u64), BackupError> {
    let out = BufWriter::with_capacity(BUFFER_LEN, out);
    let mut file =
        FileWriter::with_manifest(out, &manifest.to_json()).map_err(BackupError::Write)?;
    let mut entry_count = 0;
    for settings in &manifest.namespaces {
        let id = settings["id"].as_u64().and_then(|id| id.try_into().ok()).map(NamespaceId);
        let id = id.ok_or_else(|| BackupError::Cluster("a namespace has no id".to_owned()))?;
        file.namespace(&SavedNamespace { id, json: settings.to_string().into() })
            .map_err(BackupError::Write)?;
        let (mut namespace, mut next) = (Namespace::default(), Some(None));
        while let Some(cursor) = next {
            let (pages, cursor) = cluster.send(&NamespaceRequest::Read(cursor).about(settings))?;
            for page in Page::list(&pages) {
                let page = page?;
                if page.header.namespace != id {
                    return Err(BackupError::Cluster(
                        "a namespace was replaced: try again".to_owned(),
                    ));
                }
                namespace.add(&page)?;
                file.page(page.bytes).map_err(BackupError::Write)?;
            }
            namespace.unstable_key.take().map_or(Ok(()), |key| Err(BackupError::Unstable(key)))?;
            progress(entry_count + namespace.entry_count);
            next = cursor.map(Some);
        }
        entry_count += namespace.entry_count;
    }
    let after = cluster.manifest()?;
    if (&after.cluster, after.resets) != (&manifest.cluster, manifest.resets) {
        return Err(BackupError::SlotsLost);
    }
    Ok((entry_count, file.finish().map_err(BackupError::Write)?))
}
