//! What was changed in a node's slots lately, for clients that keep values.
//!
//! A client asks again and again. Each question has a number, greater than those that the node was asked before, and a change is marked with the last one
//! that its shard has seen. So a client that names its last question is told all that was changed since: what has that mark or a greater one. Keys are told by
//! [`PARTS`] of their slot, so the marks of a shard have one size, however much is written, and no change is ever pushed out by others.
//!
//! A slot that the node begins to serve counts as changed: what happened to it elsewhere is not known here. So what is not told, of a slot that is
//! [`served`](News::served), is as it was when the client asked last.
//!
//! Marks are made only while somebody asks. Who asked too long ago, or another process, is told that there is a gap, and that everything may have been changed.

#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader};
use ringhold_cluster::map::ClusterId;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_store::entry::Change;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use crate::shard::access::ShardLocks;

/// The parts of a slot, by which its keys are told; a mask of them is a byte.
pub const PARTS: usize = 8;
/// Marks are made for so long after a question.
pub const ASKED_WITHIN: Duration = Duration::from_secs(10);
/// What an answer begins with.
const FORMAT: u8 = 1;

/// The part of its slot that a key is in: the first three bits of its 32-bit FNV-1a hash.
#[inline]
#[must_use]
pub fn part_of(key: &[u8]) -> usize {
    let hash = key
        .iter()
        .fold(0x811C_9DC5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    (hash >> 29) as usize
}

/// A question that a node was asked: where the next one goes on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    process: u64,
    number: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.process, self.number)
    }
}

/// Text that is no [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoPosition;

impl FromStr for Position {
    type Err = NoPosition;

    fn from_str(text: &str) -> Result<Self, NoPosition> {
        let (process, number) = text.split_once('-').ok_or(NoPosition)?;
        let number_of = |text| u64::from_str_radix(text, 16).map_err(|_| NoPosition);
        Ok(Self { process: number_of(process)?, number: number_of(number)? })
    }
}

/// What a client is told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invalidations {
    /// The cluster that the node is a member of. What others serve says nothing of its keys.
    pub cluster: ClusterId,
    /// What to name in the next question.
    pub next: Position,
    /// Whether the question before is not known here: everything counts as changed.
    pub is_gap: bool,
    /// The slots that the node serves now.
    pub served: SlotSet,
    /// In which slots something was changed since the question before, and in which parts of each.
    pub changed: Vec<(Slot, u8)>,
}

impl Encode for Invalidations {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend([FORMAT, u8::from(self.is_gap)]);
        self.cluster.0.encode(out);
        self.next.process.encode(out);
        self.next.number.encode(out);
        self.served.encode(out);
        (self.changed.len() as u64).encode(out);
        for (slot, parts) in &self.changed {
            slot.encode(out);
            parts.encode(out);
        }
    }
}

impl Decode for Invalidations {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match u8::decode(reader)? {
            FORMAT => {}
            tag => return Err(Malformed::Unknown { what: "news", tag }),
        }
        let is_gap = match u8::decode(reader)? {
            0 => false,
            1 => true,
            tag => return Err(Malformed::Unknown { what: "gap", tag }),
        };
        let cluster = ClusterId(u128::decode(reader)?);
        let next = Position { process: u64::decode(reader)?, number: u64::decode(reader)? };
        let served = SlotSet::decode(reader)?;
        let count = reader.count()?;
        let changed = (0..count).map(|_| Ok((Slot::decode(reader)?, u8::decode(reader)?)));
        Ok(Self {
            cluster,
            next,
            is_gap,
            served,
            changed: changed.collect::<Result<_, Malformed>>()?,
        })
    }
}

/// The questions that a process was asked.
#[derive(Debug)]
pub struct Questions {
    process: u64,
    last: AtomicU64,
}

impl Questions {
    /// None yet; `process` is a random number, by which this process is told from others.
    #[must_use]
    pub const fn new(process: u64) -> Self {
        Self { process, last: AtomicU64::new(0) }
    }

    /// Answers a client of a member of `cluster` whose question before was `since`, if it had one. `now` was read after this one came.
    pub fn answer(
        &self,
        (cells, cluster): (&impl ShardLocks, ClusterId),
        since: Option<Position>,
        now: Now,
    ) -> Invalidations {
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let next = Position { process: self.process, number };
        let since = since.filter(|since| since.process == self.process && since.number < number);
        let mut news =
            Invalidations { cluster, next, is_gap: since.is_none(), ..Invalidations::default() };
        let since = since.map_or(0, |since| since.number);
        for idx in 0..cells.count() {
            cells.write(idx).tell_changes((since, number), now, &mut news);
        }
        news
    }
}

/// The marks of one shard.
#[derive(Debug)]
pub(crate) struct Marks {
    /// The last question that this shard has seen.
    last: u64,
    /// The first one.
    first: u64,
    asked_at: Instant,
    /// Those of the parts of each slot; index: slot number / shards.
    parts: Box<[[u64; PARTS]]>,
    /// The greatest of each slot: most of them are all that is looked at.
    slots: Box<[u64]>,
    shards_log2: u32,
}

impl Marks {
    /// Those of a shard with so many slots, of which nothing is known before question `number`.
    pub(crate) fn new(slots: usize, shards_log2: u32, number: u64) -> Self {
        Self {
            last: number,
            first: number,
            asked_at: Instant::default(),
            parts: vec![[0; PARTS]; slots].into_boxed_slice(),
            slots: vec![0; slots].into_boxed_slice(),
            shards_log2,
        }
    }

    /// Notes a question.
    pub(crate) fn ask(&mut self, number: u64, now: Instant) {
        self.last = self.last.max(number);
        self.asked_at = now;
    }

    /// Whether nobody asks any longer.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        now.since(self.asked_at) > ASKED_WITHIN
    }

    /// Whether changes since that question may be missing.
    pub(crate) fn is_gap(&self, since: u64) -> bool {
        since < self.first
    }

    /// The parts of a slot that were changed since a question.
    #[inline]
    pub(crate) fn changed(&self, slot: Slot, since: u64) -> u8 {
        let idx = slot.index() >> self.shards_log2;
        if self.slots[idx] < since {
            return 0;
        }
        let marks = &self.parts[idx];
        (0..PARTS).fold(0, |parts, part| parts | u8::from(marks[part] >= since) << part)
    }

    /// Notes a change of a slot's keys. Most nodes are never asked: the way of a write is kept free of this.
    #[inline(never)]
    pub(crate) fn note(&mut self, slot: Slot, change: &Change<'_>) {
        if without(Rule::ChangesTold) {
            return;
        }
        match change {
            Change::Put { key, .. }
            | Change::Touch { key, .. }
            | Change::Delete { key }
            | Change::Expire { key }
            | Change::Evict { key } => {
                let idx = slot.index() >> self.shards_log2;
                self.parts[idx][part_of(key)] = self.last;
                self.slots[idx] = self.last;
            }
            Change::Clear => self.note_slot(slot),
        }
    }

    /// Notes that anything may have happened to a slot.
    pub(crate) fn note_slot(&mut self, slot: Slot) {
        let idx = slot.index() >> self.shards_log2;
        self.parts[idx] = [self.last; PARTS];
        self.slots[idx] = self.last;
    }

    /// Notes that this member is something else to a slot: what others do there is not known here.
    pub(crate) fn note_role(&mut self, slot: Slot) {
        if !without(Rule::ServingTold) {
            self.note_slot(slot);
        }
    }

    /// Notes that anything may have happened.
    pub(crate) fn note_all(&mut self) {
        self.parts.fill([self.last; PARTS]);
        self.slots.fill(self.last);
    }
}
