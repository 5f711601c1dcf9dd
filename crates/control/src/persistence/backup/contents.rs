//! Validates a backup, and finds out which of its pages count.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek};

use ringhold_cluster::codec::Malformed;
use ringhold_cluster::map::colocation::Colocation;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_node::namespaces::unaliased;
use ringhold_node::snapshot::file::{Block, FileReader, ReadError};
use ringhold_node::snapshot::page::{Page, Part};
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::NAMESPACES_MAX;
use ringhold_types::slot::Slot;
use serde_json::Value;

use super::{BackupError, Manifest, name_of};
use crate::persistence::BUFFER_LEN;

/// A summary of an intact file.
#[derive(Debug, Default)]
pub struct Contents {
    /// That of a snapshot, or of a backup of format version 1, has only the time and any libraries.
    pub manifest: Manifest,
    pub(super) namespaces: BTreeMap<NamespaceId, Namespace>,
    /// The slots to restore, or `None` for all.
    slots: Option<SlotSet>,
    pub(super) existing: Existing,
}

/// What a restore does with a key that the cluster already has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Existing {
    /// The entry of the file replaces it.
    #[default]
    Replace,
    /// It stays.
    Keep,
}

#[derive(Debug, Default)]
pub(super) struct Namespace {
    pub(super) settings: Value,
    pub(super) entry_count: u64,
    /// The bytes of its pages.
    len: u64,
    /// The length of the longest string, in bytes.
    pub(super) value_len_max: u64,
    /// A key that the backup lacks.
    pub(super) unstable_key: Option<Vec<u8>>,
    /// The rules that give the slots of its keys, if those of the pages are outdated.
    pub(super) rules: Option<Colocation>,
    slot_entry_counts: BTreeMap<Slot, u64>,
    /// How often each slot started over. Only the pages after the last time count.
    pub(super) withdrawals: BTreeMap<Slot, u64>,
    /// For each value in several records, the number of those after the first.
    pub(super) continuations: BTreeMap<Slot, BTreeMap<Vec<u8>, u64>>,
}

impl Namespace {
    /// Validates and counts the records of a page.
    pub(super) fn add(&mut self, page: &Page<'_>) -> Result<(), Malformed> {
        let count = self.slot_entry_counts.entry(page.header.slot).or_default();
        self.entry_count -= *count;
        self.len += page.bytes.len() as u64;
        if page.is_withdrawal() {
            *count = 0;
            self.continuations.remove(&page.header.slot);
            *self.withdrawals.entry(page.header.slot).or_default() += 1;
        }
        for record in page.records() {
            let record = record?;
            self.value_len_max = self.value_len_max.max(record.value_len());
            match record.part {
                Part::First => *count += 1,
                Part::After(_) => {}
                Part::Withdrawn | Part::Unstable => *count = count.saturating_sub(1),
            }
            if record.part != Part::First {
                let of_slot = self.continuations.entry(page.header.slot).or_default();
                *of_slot.entry(record.key.into()).or_default() += 1;
            }
            if record.part == Part::Unstable {
                self.unstable_key = Some(record.key.to_vec());
            }
        }
        self.entry_count += *count;
        Ok(())
    }
}

impl Contents {
    /// Returns whether the saved cluster had evicted entries, or was full enough to do so before a
    /// restart reset that count. Entries take more space in memory than here, so half is enough.
    pub(super) fn was_evicting(&self) -> bool {
        let Manifest { evictions, capacity_bytes, nodes, settings, .. } = &self.manifest;
        let replicas = settings.as_ref().and_then(|it| it["replicas"].as_u64()).unwrap_or(1);
        let share_count = (nodes / replicas.max(1)).max(1);
        let evictable = || self.namespaces.values().filter(|it| it.settings["eviction"] == true);
        let fills_quota = |it: &Namespace| {
            it.settings["quota"].as_u64().is_some_and(|quota| it.len / share_count > quota / 2)
        };
        let len: u64 = self.namespaces.values().map(|it| it.len).sum();
        evictions.values().any(|count| *count > 0)
            || (1..len.saturating_mul(2)).contains(capacity_bytes)
            || evictable().any(fills_quota)
    }

    /// Reads a whole file, and calls `progress` with the number of bytes so far.
    ///
    /// # Errors
    ///
    /// [`BackupError::Read`] if the file is damaged.
    pub fn of(file: &File, progress: &mut dyn FnMut(u64)) -> Result<Self, BackupError> {
        let (mut contents, invalid) = (Self::default(), |field| Malformed::OutOfRange { field });
        read_blocks(file, progress, |block| {
            let Self { manifest, namespaces, .. } = &mut contents;
            match block {
                Block::Origin(_) | Block::Transition(_) | Block::Record(_) => {}
                Block::Manifest(json) => {
                    *manifest = serde_json::from_slice(json).map_err(|_| invalid("manifest"))?;
                    manifest.library_sources()?;
                }
                Block::Namespace(saved) => {
                    let settings = serde_json::from_str(&saved.json)
                        .ok()
                        .filter(|_| namespaces.len() < NAMESPACES_MAX);
                    namespaces.entry(saved.id).or_default().settings =
                        settings.ok_or_else(|| invalid("namespace"))?;
                }
                Block::Page(page) => {
                    if manifest.time_ms == 0 {
                        manifest.time_ms = page.header.wall_ms;
                    }
                    let namespace = namespaces.get_mut(&page.header.namespace);
                    namespace.ok_or_else(|| invalid("namespace of a page"))?.add(&page)?;
                }
            }
            Ok(())
        })?;
        Ok(contents)
    }

    /// Keeps only the namespace called `name`, and no libraries. Returns whether there is one.
    pub fn select(&mut self, name: &str) -> bool {
        self.manifest.libraries = None;
        let exists = |name: &str| self.namespaces.values().any(|it| it.settings["name"] == name);
        let name = unaliased(name, exists);
        self.namespaces.retain(|_, it| it.settings["name"] == name);
        !self.namespaces.is_empty()
    }

    /// Keeps only the namespaces for whose name `is_kept` holds.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.namespaces.retain(|_, it| is_kept(name_of(&it.settings)));
    }

    /// Keeps only the entries of `slots`, and no libraries.
    pub(super) fn select_slots(&mut self, slots: SlotSet, file: &File) -> Result<(), BackupError> {
        self.manifest.libraries = None;
        for namespace in self.namespaces.values_mut() {
            namespace.slot_entry_counts.retain(|slot, _| slots.contains(*slot));
            namespace.entry_count = namespace.slot_entry_counts.values().sum();
        }
        self.slots = Some(slots);
        if self.namespaces.values().any(|it| it.rules.is_some()) {
            self.count_again(file)?;
        }
        self.namespaces.retain(|_, it| it.entry_count > 0);
        Ok(())
    }

    fn count_again(&mut self, file: &File) -> Result<(), BackupError> {
        let mut selected = BTreeMap::<_, Namespace>::new();
        read_blocks(file, &mut |_| (), |block| {
            if let Block::Page(page) = block
                && let Some((_, bytes)) = self.selected_part(&page)
            {
                selected.entry(page.header.namespace).or_default().add(&Page::parse(&bytes)?)?;
            }
            Ok(())
        })?;
        for (id, namespace) in &mut self.namespaces {
            namespace.entry_count = selected.get(id).map_or(0, |it| it.entry_count);
        }
        Ok(())
    }

    /// Returns the namespace of a page, and a page with its selected records, if it has any.
    pub(super) fn selected_part<'p>(&self, page: &Page<'p>) -> Option<(&Namespace, Cow<'p, [u8]>)> {
        let namespace = self.namespaces.get(&page.header.namespace)?;
        let is_selected = |slot| self.slots.as_ref().is_none_or(|it| it.contains(slot));
        let bytes = match &namespace.rules {
            None => is_selected(page.header.slot).then_some(page.bytes)?.into(),
            Some(_) if page.is_withdrawal() => page.bytes.into(),
            Some(rules) => {
                let home = Slot::home_of(page.header.namespace);
                let is_kept = |key: &[u8]| {
                    let hashed = Slot::of_key(key);
                    is_selected(rules.rule_of(key, hashed).map_or(hashed, |_| home))
                };
                page.filtered(is_kept)?.into()
            }
        };
        Some((namespace, bytes))
    }

    /// Returns the name of each namespace with its number of entries.
    pub fn entry_counts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.namespaces.values().map(|it| (name_of(&it.settings), it.entry_count))
    }

    /// Returns the names of the Lua libraries.
    #[must_use]
    pub fn library_names(&self) -> Vec<String> {
        self.manifest.library_sources().unwrap_or_default().into_keys().collect()
    }

    /// Returns the number of entries, including those that have expired since.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        self.namespaces.values().map(|it| it.entry_count).sum()
    }

    /// Returns a key that the backup lacks.
    #[must_use]
    pub fn unstable_key(&self) -> Option<&[u8]> {
        self.namespaces.values().find_map(|it| it.unstable_key.as_deref())
    }
}

/// Calls `visit` for each block of `file`.
pub(super) fn read_blocks(
    mut file: &File,
    progress: &mut dyn FnMut(u64),
    mut visit: impl FnMut(Block<'_>) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    file.rewind().map_err(ReadError::Io)?;
    let mut reader = FileReader::new(BufReader::with_capacity(BUFFER_LEN, file))?;
    while let Some(block) = reader.next_block()? {
        visit(block)?;
        progress(reader.position());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn full_memory_or_a_full_quota_counts_as_evicting() {
        for (len, quota, expected) in [(400, None, false), (600, None, true), (60, Some(100), true)]
        {
            let mut contents = Contents::default();
            (contents.manifest.capacity_bytes, contents.manifest.nodes) = (1000, 1);
            let settings = json!({ "eviction": true, "quota": quota });
            let namespace = Namespace { settings, len, ..Namespace::default() };
            contents.namespaces.insert(NamespaceId::DEFAULT, namespace);
            assert_eq!(contents.was_evicting(), expected, "{len}, {quota:?}");
        }
    }
}
