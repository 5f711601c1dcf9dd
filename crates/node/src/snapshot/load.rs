//! Loads lost slots from the snapshot of a node's earlier process.
//!
//! Nothing that is loaded is served until the whole file has been verified and the map has restored
//! the slot. The node is a member meanwhile, so a load locks a shard for one page at a time.

use std::io::Read;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::locks::Shards;
use ringhold_shard::{Key, SavedSlot, ShardState};
use ringhold_store::entry::{Decision, UpdateError};
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::time::Now;

use super::file::{Block, FileReader, ReadError};
use super::import::{Import, Tally};
use super::page::{Contents, Page, Part, Record};
use crate::state::NodeState;

/// Number of entries between two hints about the size of a table.
const HINT_INTERVAL: usize = 32;

/// Slots to load from the snapshot of one member.
#[derive(Clone, Debug)]
pub struct LoadRequest {
    pub saved: Member,
    pub slots: SlotSet,
}

/// The reason why a load failed.
#[derive(Debug)]
pub enum LoadError {
    File(ReadError),
    /// The snapshot is from another member, or from before a takeover. The new metadata log may not
    /// know all that happened to a slot.
    OtherHistory,
    /// An entry of this namespace does not fit, and may not be evicted.
    NoMemory {
        namespace: String,
        cause: UpdateError,
    },
}

impl From<ReadError> for LoadError {
    fn from(error: ReadError) -> Self {
        Self::File(error)
    }
}

/// A load in progress.
#[derive(Debug)]
pub struct Load<R> {
    file: FileReader<R>,
    slots: SlotSet,
    pub tally: Tally,
    pub dropped: Dropped,
    /// See [`super::file::Origin::needs_single`].
    pub needs_single: Vec<NamespaceId>,
}

/// The entries that a load has left out.
#[derive(Debug, Default)]
pub struct Dropped {
    /// The number of evictable entries that did not fit.
    pub for_memory: u64,
    /// The number of entries that an unfinished layout conversion had moved.
    pub for_layout: u64,
    /// Whether the current value has been dropped, so that its later parts must be too.
    is_current: bool,
}

impl<R: Read> Load<R> {
    /// Starts to load the requested slots that the file has in their current generation.
    ///
    /// # Errors
    ///
    /// [`LoadError`] if the file is not the requested snapshot.
    pub fn begin(
        input: R,
        request: &LoadRequest,
        map: &Map,
        shards: &Shards,
    ) -> Result<Self, LoadError> {
        let mut file = FileReader::new(input)?;
        let origin = file.origin()?;
        if (origin.cluster, origin.cluster_incarnation, origin.member)
            != (map.cluster.0, map.cluster_incarnation, request.saved)
            && !without(Rule::SnapshotOrigin)
        {
            return Err(LoadError::OtherHistory);
        }
        let begin = |it: &SavedSlot| {
            request.slots.contains(it.slot)
                && map.slot(it.slot).generation == it.generation
                && shards.write(shards.shard_of(it.slot)).begin_load(*it, request.saved)
        };
        let slots = origin.slots.into_iter().filter(begin).map(|it| it.slot).collect();
        Ok(Self {
            file,
            slots,
            tally: Tally::default(),
            dropped: Dropped::default(),
            needs_single: origin.needs_single,
        })
    }

    /// Returns the number of bytes that have been read.
    pub fn position(&self) -> u64 {
        self.file.position()
    }

    /// Loads one block. At the end of the file, returns the slots that can be restored.
    ///
    /// # Errors
    ///
    /// [`LoadError`]. The entries loaded so far are dropped when their slots are forfeited.
    pub fn step(
        &mut self,
        shards: &Shards,
        node: &NodeState,
        now: Now,
    ) -> Result<Option<SlotSet>, LoadError> {
        let block = match self.file.next_block() {
            Err(_) if without(Rule::SnapshotVerified) => None,
            block => block?,
        };
        match block {
            None => {
                let complete = |slot: &_| shards.write(shards.shard_of(*slot)).complete_load(*slot);
                return Ok(Some(self.slots.iter().filter(complete).collect()));
            }
            Some(Block::Page(page)) if self.slots.contains(page.header.slot) => {
                let mut shard = shards.write(shards.shard_of(page.header.slot));
                if shard.is_loading(page.header.slot) {
                    self.tally += load_page(&page, &mut shard, node, now, &mut self.dropped)?;
                }
            }
            Some(Block::Page(_) | Block::Namespace(_) | Block::Origin(_)) => {}
        }
        Ok(None)
    }
}

fn load_page(
    page: &Page<'_>,
    shard: &mut ShardState,
    node: &NodeState,
    now: Now,
    dropped: &mut Dropped,
) -> Result<Tally, LoadError> {
    let (namespace, slot) = (page.header.namespace, page.header.slot);
    if node.namespaces.is_deleted(namespace) {
        return Ok(Tally::default());
    }
    let mut import = Import::new(&page.header, now.unix(), node, now);
    let mut settings = None;
    for (idx, record) in page.records().enumerate() {
        let record = record.map_err(ReadError::Invalid)?;
        let key = Key { namespace, bytes: record.key, at: node.locate(namespace, record.key) };
        dropped.is_current &= record.part != Part::First;
        if key.at.slot != slot || dropped.is_current {
            dropped.for_layout += u64::from(record.part == Part::First);
            continue;
        }
        let written = shard.with_version(record.version, |shard| {
            if !shard.store().can_fit_replicated(slot, memory_needed(&record))
                && !import.is_expired(&record)
            {
                return Err(UpdateError::Full { retry: false });
            }
            import.apply(shard, key, &record)
        });
        if let Err(cause) = written {
            let all = settings.get_or_insert_with(|| node.namespaces.all());
            if all
                .iter()
                .any(|it| it.id == namespace && !it.eviction().applies_to(record.deadlines.hard))
            {
                return Err(LoadError::NoMemory {
                    namespace: node.namespaces.name_of(namespace),
                    cause,
                });
            }
            let deleted =
                shard.with_version(record.version, |it| it.update(key, now, |_| Decision::Delete));
            assert!(deleted.is_ok(), "deleting the earlier parts needs no memory");
            (dropped.for_memory, dropped.is_current) = (dropped.for_memory + 1, true);
        } else if idx % HINT_INTERVAL == 0 {
            shard.store_mut().reserve(namespace, key.at, page.header.slot_entry_count);
        }
    }
    Ok(import.tally)
}

/// Estimates the memory for a record. The store does not check edits of a backup slot itself.
fn memory_needed(record: &Record<'_>) -> u64 {
    match record.contents {
        Contents::Bytes(_, bytes) => bytes.len() as u64,
        Contents::Elements(delta) => delta.growth(),
    }
}
