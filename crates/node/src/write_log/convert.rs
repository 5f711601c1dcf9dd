//! Turns a write log into a file that a restore loads, without the cluster that wrote it.
//!
//! Later records change earlier ones, so the entries pass through a store of their own. Nothing
//! confirms a sync point here: the replay ends at the last mark, and leaves out open transactions.

use std::io::{self, Read, Write};

use ringhold_shard::SavedSlot;
use ringhold_shard::locks::{NoPeers, Shards};
use ringhold_store::budget::Geometry;
use ringhold_store::hash::HashSeed;
use ringhold_types::id::{Generation, Member};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::outline::Outline;
use super::replay::{OnLoss, Replay, ReplayError};
use crate::snapshot::file::{Encoding, FileWriter};
use crate::snapshot::save::write_slots;
use crate::state::{BatchContext, NodeState};

/// The store that holds the entries of a log.
#[derive(Debug)]
pub struct Conversion<'a> {
    outline: &'a Outline,
    node: NodeState,
    pub(super) shards: Box<Shards>,
    now: Now,
}

impl<'a> Conversion<'a> {
    /// Creates an empty store for the log of `outline`.
    #[must_use]
    pub fn new(outline: &'a Outline, geometry: Geometry, hash_seed: HashSeed, now: Now) -> Self {
        let node = NodeState::new("conversion", geometry, hash_seed, 1, now);
        let shards = Box::new(Shards::new(node.new_shards(), NoPeers));
        Self { outline, node, shards, now }
    }

    /// Loads the `files` of the outline, and calls `progress` with the bytes read so far. Returns
    /// how often an entry was left out, because it is invalid or does not fit.
    ///
    /// # Errors
    ///
    /// [`ReplayError`] if a file cannot be read.
    pub fn load(
        &self,
        files: Vec<impl Read>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<u64, ReplayError> {
        let Self { outline, ref node, ref shards, now } = *self;
        let begin = |slot: &Slot| {
            let saved = SavedSlot { slot: *slot, generation: Generation::default(), version: 0 };
            shards.write(shards.shard_of(*slot)).begin_load(saved, Member::default())
        };
        let slots = Slot::all().filter(begin).collect();
        let ctx = BatchContext { shards, node, now };
        let mut replay = Replay::of_slots(files, outline, slots, OnLoss::Skip, ctx)?;
        while replay.step(shards, node, now)?.is_none() {
            progress(replay.position());
        }
        Ok(replay.dropped_count())
    }

    /// Writes the entries of the namespaces that the log lists last.
    ///
    /// # Errors
    ///
    /// The errors of `out`.
    pub fn write(&self, out: impl Write) -> io::Result<()> {
        let file = FileWriter::new(out, Encoding::WithCached)?;
        let slots = Vec::from_iter(Slot::all());
        write_slots(file, &self.shards, &self.node, &self.outline.namespaces, &slots, self.now)
    }
}
