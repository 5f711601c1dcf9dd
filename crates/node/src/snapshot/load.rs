//! Loads slots from the snapshot of a node's earlier process.
//!
//! Nothing that is loaded is served until the whole file has been verified and the map has restored
//! the slot. The node is a member meanwhile, so a load locks a shard for one page at a time.

use std::io::Read;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::write_logs::LogStatus;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::intents::Transition;
use ringhold_shard::locks::Shards;
use ringhold_shard::{Key, SavedSlot};
use ringhold_store::entry::{Decision, UpdateError};
use ringhold_store::shard::Shard;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::file::{Block, FileReader, ReadError, SavedTransition};
use super::import::{Import, Tally, saved_clock_ms};
use super::page::{Contents, Page, Part, Record};
use crate::state::NodeState;

/// Number of entries between two hints about the size of a table.
const HINT_INTERVAL: usize = 32;

/// Slots to load from the snapshot of one member.
#[derive(Clone, Debug)]
pub struct LoadRequest {
    pub saved: Member,
    pub slots: SlotSet,
    pub purpose: Purpose,
}

impl LoadRequest {
    /// Returns whether the member had entries for its write log that its disk did not take. It may
    /// then have no file at all.
    #[must_use]
    pub fn has_missed_writes(&self, map: &Map) -> bool {
        map.has_protected_entries(self.saved)
            && map.write_log(self.saved).is_some_and(|log| log.status == LogStatus::Behind)
    }

    /// Returns whether the member's log lacks writes that a better one may have had. An operator
    /// must then accept their loss.
    #[must_use]
    pub fn lacks_better_log(&self, map: &Map) -> bool {
        map.write_log(self.saved).is_some_and(|log| log.status == LogStatus::Behind)
            && !self.slots.iter().all(|slot| map.has_latest_log(map.slot(slot), self.saved))
    }
}

/// The use of the entries that are loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The slots are lost, and will be served from these entries.
    Restore,
    /// Other members serve the slots, and will send what differs. Any part of the entries is of
    /// use.
    Resync,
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
    purpose: Purpose,
    slots: SlotSet,
    pub counts: LoadCounts,
    /// See [`super::file::Origin::spanned`].
    pub spanned: Vec<NamespaceId>,
}

/// The numbers of entries by their outcome.
#[derive(Debug, Default)]
pub struct LoadCounts {
    pub tally: Tally,
    /// Evictable entries that did not fit.
    pub dropped: u64,
    /// Entries that an unfinished layout conversion had moved, and that have moved back.
    pub relocated: u64,
    /// Whether the current value has been dropped, so that its later parts must be too.
    is_dropping: bool,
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
                && match (request.purpose, shards.write(shards.shard_of(it.slot))) {
                    (Purpose::Restore, mut shard) => shard.begin_load(*it, request.saved),
                    (Purpose::Resync, mut shard) => shard.begin_retained_load(*it),
                }
        };
        let slots = origin.slots.into_iter().filter(begin).map(|it| it.slot).collect();
        Ok(Self {
            file,
            purpose: request.purpose,
            slots,
            counts: LoadCounts::default(),
            spanned: origin.spanned,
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
                if self.counts.dropped > 0 {
                    // The limit has been lowered, so the node must come down to it.
                    node.budget.revoke_allowance();
                }
                let complete = |slot: &_| shards.write(shards.shard_of(*slot)).complete_load(*slot);
                return Ok(Some(self.slots.iter().filter(complete).collect()));
            }
            Some(Block::Page(page)) if self.slots.contains(page.header.slot) => {
                load_page(&page, self.purpose, shards, node, now, &mut self.counts)?;
            }
            Some(Block::Transition(it))
                if self.purpose == Purpose::Restore && self.slots.contains(it.slot) =>
            {
                load_transition(it, shards, node, now);
            }
            Some(Block::Record(it))
                if self.purpose == Purpose::Restore && self.slots.contains(it.slot) =>
            {
                it.load(shards, node, now);
            }
            Some(
                Block::Page(_)
                | Block::Record(_)
                | Block::Transition(_)
                | Block::Namespace(_)
                | Block::Origin(_)
                | Block::Manifest(_),
            ) => {}
        }
        Ok(None)
    }
}

/// Loads a transition. The time of an intent moves to this node's clock, as the deadlines do.
pub(crate) fn load_transition(saved: SavedTransition, shards: &Shards, node: &NodeState, now: Now) {
    let SavedTransition { slot, clock_ms, wall_ms, mut transition } = saved;
    if let Transition::Prepare { id, intent } = &mut transition {
        if id.pop_epoch.is_some() {
            return;
        }
        let [saved_us, own_us] = [saved_clock_ms(clock_ms, wall_ms, node, now), now.unix().0]
            .map(|it| it.saturating_mul(1000));
        intent.time.clock_us = intent.time.clock_us.saturating_add(own_us).saturating_sub(saved_us);
    }
    shards.write(shards.shard_of(slot)).load_transition(slot, transition, now);
}

fn load_page(
    page: &Page<'_>,
    purpose: Purpose,
    shards: &Shards,
    node: &NodeState,
    now: Now,
    counts: &mut LoadCounts,
) -> Result<(), LoadError> {
    let (namespace, mut slot) = (page.header.namespace, page.header.slot);
    if node.namespaces.is_deleted(namespace) {
        return Ok(());
    }
    let (mut shard, mut settings) = (shards.write(shards.shard_of(slot)), None);
    let mut import = match purpose {
        Purpose::Restore => Import::new(&page.header, now.unix(), node, now)
            .at_time(shard.before_intents(slot, now)),
        Purpose::Resync => Import::verbatim(node, now),
    };
    let mut is_loading = shard.is_loading(slot);
    // A move leaves copies in the wrong slot until its sweep, and a replica may have missed moves.
    let has_moves =
        node.layouts().has_rules(namespace) || node.layouts().finder(namespace).switch_count() > 0;
    for (idx, record) in page.records().enumerate() {
        let record = record.map_err(ReadError::Invalid)?;
        let mut key = Key { namespace, bytes: record.key, at: node.locate(namespace, record.key) };
        if has_moves && (slot == Slot::home_of(namespace) || slot == Slot::of_key(record.key)) {
            key.at.slot = slot;
        } else if std::mem::replace(&mut slot, key.at.slot) != slot {
            // Only the sole holder of all slots converts a layout, so it loads all of them.
            drop(shard);
            shard = shards.write(shards.shard_of(slot));
            is_loading = shard.is_loading(slot);
        }
        counts.is_dropping &= record.part != Part::First;
        if counts.is_dropping || !is_loading {
            continue;
        }
        if slot != page.header.slot {
            counts.relocated += u64::from(record.part == Part::First);
            shard.raise_version(slot, record.version);
        }
        let written = shard.with_version(record.version, |shard| {
            if !import.is_expired(&record) && !make_room(shard.store(), key, &record) {
                return Err(UpdateError::Full { retry: false });
            }
            import.apply(shard, key, &record)
        });
        if let Err(cause) = written {
            let all = settings.get_or_insert_with(|| node.namespaces.all());
            if purpose == Purpose::Resync
                || all.iter().any(|it| {
                    it.id == namespace && !it.eviction().applies_to(record.deadlines.lifetime())
                })
            {
                return Err(LoadError::NoMemory {
                    namespace: node.namespaces.name_of(namespace),
                    cause,
                });
            }
            let deleted =
                shard.with_version(record.version, |it| it.update(key, now, |_| Decision::Delete));
            assert!(deleted.is_ok(), "deleting the earlier parts needs no memory");
            (counts.dropped, counts.is_dropping) = (counts.dropped + 1, true);
            node.budget.count_left_out(1);
        } else if idx % HINT_INTERVAL == 0 && slot == page.header.slot {
            shard.reserve(namespace, key.at, page.header.slot_entry_count);
        }
    }
    counts.tally += import.tally;
    Ok(())
}

/// Returns whether a record fits. The store does not check edits of a backup slot itself.
fn make_room(store: &Shard, key: Key<'_>, record: &Record<'_>) -> bool {
    let need = match record.contents {
        Contents::Bytes(_, bytes) => bytes.len() as u64,
        Contents::Elements(delta) => delta.growth(),
    };
    store.budget().stretch(need);
    store.can_fit_replicated(key.at.slot, need)
}
