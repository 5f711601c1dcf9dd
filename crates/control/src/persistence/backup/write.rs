//! Writes a backup. Only a complete one gets its end block, so no other passes for intact.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::time::Duration;

use ringhold_cluster::codec::Encode;
use ringhold_node::snapshot::file::{FileWriter, SavedNamespace};
use ringhold_node::snapshot::page::{Page, PageHeader};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::contents::Namespace;
use super::{BackupError, Manifest, RESTART_PREFIX, Request, Transport, name_of};
use crate::persistence::BUFFER_LEN;
use crate::persistence::atomic_file::AtomicFile;

/// Number of times that a backup starts over. Each waits this much longer than the one before.
const RESTARTS_MAX: u32 = 8;
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// The place that a backup is written to.
pub trait Destination: Write {
    /// Removes what has been written. Returns false if that is impossible.
    ///
    /// # Errors
    ///
    /// Fails if the disk does.
    fn start_over(&mut self) -> io::Result<bool>;
}

impl Destination for AtomicFile {
    fn start_over(&mut self) -> io::Result<bool> {
        self.clear().map(|()| true)
    }
}

/// Any other file may be a pipe.
impl Destination for File {
    fn start_over(&mut self) -> io::Result<bool> {
        Ok(false)
    }
}

/// Writes the namespaces of a fresh `manifest`, which lists one or all, and calls `progress` with
/// the entries so far. Returns the numbers of entries and bytes.
///
/// # Errors
///
/// [`BackupError`] if the backup would lack any entry.
pub fn write(
    cluster: &dyn Transport,
    manifest: &Manifest,
    out: &mut dyn Destination,
    progress: &mut dyn FnMut(u64),
) -> Result<(u64, u64), BackupError> {
    let output = Output::start(BufWriter::with_capacity(BUFFER_LEN, out), manifest)?;
    let output = read_cut(cluster, manifest, output, progress)?;
    current_manifest(cluster, manifest)?;
    Ok((output.entry_count(), output.file.finish().map_err(BackupError::Write)?))
}

fn read_cut<'a>(
    cluster: &dyn Transport,
    manifest: &Manifest,
    mut output: Output<'a>,
    progress: &mut dyn FnMut(u64),
) -> Result<Output<'a>, BackupError> {
    let only =
        if let [one] = &manifest.namespaces[..] { Some(name_of(one).to_owned()) } else { None };
    let (mut next, mut restart_count) = (Some(None), 0);
    while let Some(cursor) = next {
        let (pages, cursor) = cluster.send(&Request::ReadCut { only: only.clone(), cursor })?;
        output.add(&pages)?;
        if cursor.as_ref().is_some_and(|it| it.starts_with(RESTART_PREFIX)) {
            if restart_count == RESTARTS_MAX {
                return Err(BackupError::Spoiled);
            }
            std::thread::park_timeout(RESTART_DELAY * restart_count);
            restart_count += 1;
            let Manifest { time_ms, libraries, mut namespaces, .. } =
                current_manifest(cluster, manifest)?;
            namespaces.retain(|it| only.as_ref().is_none_or(|name| name == name_of(it)));
            output = output.start_over(&Manifest {
                time_ms,
                libraries,
                namespaces,
                ..manifest.clone()
            })?;
        }
        progress(output.entry_count());
        next = cursor.map(Some);
    }
    Ok(output)
}

/// Returns the manifest as it is now, unless a slot has been lost since the `first`.
fn current_manifest(cluster: &dyn Transport, first: &Manifest) -> Result<Manifest, BackupError> {
    let is_same = |it: &Manifest| (&it.cluster, it.resets) == (&first.cluster, first.resets);
    Some(cluster.manifest()?).filter(is_same).ok_or(BackupError::SlotsLost)
}

/// A backup in progress.
struct Output<'a> {
    file: FileWriter<BufWriter<&'a mut dyn Destination>>,
    namespaces: BTreeMap<NamespaceId, Namespace>,
    /// The slots that have pages.
    slots: BTreeSet<(NamespaceId, Slot)>,
}

impl<'a> Output<'a> {
    fn start(
        out: BufWriter<&'a mut dyn Destination>,
        manifest: &Manifest,
    ) -> Result<Self, BackupError> {
        let encoding = manifest.encoding();
        let file = FileWriter::with_manifest(out, encoding, &manifest.to_json())
            .map_err(BackupError::Write)?;
        Self::with_namespaces(file, manifest)
    }

    fn with_namespaces(
        mut file: FileWriter<BufWriter<&'a mut dyn Destination>>,
        manifest: &Manifest,
    ) -> Result<Self, BackupError> {
        let mut namespaces = BTreeMap::new();
        for settings in &manifest.namespaces {
            let id = settings["id"].as_u64().and_then(|id| id.try_into().ok()).map(NamespaceId);
            let id = id.ok_or_else(|| BackupError::Cluster("a namespace has no id".to_owned()))?;
            let saved = SavedNamespace { id, json: settings.to_string().into() };
            file.namespace(&saved).map_err(BackupError::Write)?;
            namespaces.insert(id, Namespace::default());
        }
        Ok(Self { file, namespaces, slots: BTreeSet::new() })
    }

    /// Empties the file, or else withdraws its pages.
    fn start_over(mut self, manifest: &Manifest) -> Result<Self, BackupError> {
        let out = self.file.out_mut();
        if out.flush().and_then(|()| out.get_mut().start_over()).map_err(BackupError::Write)? {
            return Self::start(self.file.into_out(), manifest);
        }
        for (namespace, slot) in self.slots {
            let header =
                PageHeader { namespace, slot, slot_entry_count: 0, clock_ms: 0, wall_ms: 0 };
            self.file.page(&header.to_bytes()).map_err(BackupError::Write)?;
        }
        self.file.manifest(&manifest.to_json()).map_err(BackupError::Write)?;
        Self::with_namespaces(self.file, manifest)
    }

    fn add(&mut self, pages: &[u8]) -> Result<(), BackupError> {
        for page in Page::list(pages) {
            let page = page?;
            let unknown =
                || BackupError::Cluster("a namespace has just been created: try again".to_owned());
            let namespace = self.namespaces.get_mut(&page.header.namespace).ok_or_else(unknown)?;
            namespace.add(&page)?;
            self.slots.insert((page.header.namespace, page.header.slot));
            self.file.page(page.bytes).map_err(BackupError::Write)?;
        }
        Ok(())
    }

    fn entry_count(&self) -> u64 {
        self.namespaces.values().map(|it| it.entry_count).sum()
    }
}
