//! The compressed form of strings (docs/design/compression.md).
//!
//! ```text
//! dictionary u8 · raw length u16 · frame
//! dictionary u8 · 0 u16 · raw length u32 · frame      from 64 KiB on
//! ```
//!
//! This form never leaves its shard: the log, captures and [`EntryRef::value`] have the raw bytes.
//! The first byte is an index into the shard's own list of the namespace's dictionaries.
//!
//! Invariant: a dictionary stays in that list while an indexed entry uses it.
//!
//! [`EntryRef::value`]: crate::entry::EntryRef::value

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::RangeInclusive;

use ringhold_types::time::{Duration, UnixTime};

/// The kind of an item that holds a compressed string.
pub(crate) const KIND_COMPRESSED: u8 = 15;
/// The lengths of the strings that are compressed. A shorter one would save a few bytes, and a
/// longer one would hold its shard's lock for too long.
pub(crate) const RAW_LENS: RangeInclusive<usize> = 96..=1 << 20;
/// A string stays raw unless it shrinks by its length divided by this.
const SAVING_DIVISOR: usize = 8;
/// A shard with this many dictionaries in use converts the entries of the least used one.
pub(crate) const DICTIONARIES_MAX: usize = 8;
/// A dictionary is rarely used if it has at most the compressed entries divided by this.
const RARE_DIVISOR: u64 = 64;
/// Time between two searches for the users of old dictionaries, and the same if one has to go.
const REST_TIME: Duration = Duration::from_secs(600);
const REST_TIME_FULL: Duration = Duration::from_secs(60);
/// Raw bytes after which a shard reports its ratio.
const REPORTED_LEN: usize = 16 * 1024;

/// Compresses the values of one namespace.
pub trait Dictionary: fmt::Debug + Send + Sync {
    /// Writes the frame of `raw` and returns its length, or `None` if it does not fit `out`.
    fn compress(&self, raw: &[u8], out: &mut [u8]) -> Option<usize>;
    /// Returns whether `frame` has decompressed to exactly the length of `out`.
    fn decompress(&self, frame: &[u8], out: &mut [u8]) -> bool;
}

/// Where a sample comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleSource {
    /// A value that is being written.
    Written,
    /// A random entry.
    Stored,
}

/// Provides the dictionaries of one namespace to all shards of a node.
pub trait Trainer: fmt::Debug + Send + Sync {
    /// Returns a number that changes with [`Self::current`].
    fn generation(&self) -> u64;
    /// Returns the dictionary for new values.
    fn current(&self) -> Arc<dyn Dictionary>;
    /// Returns whether it needs more samples from `source`.
    fn wants(&self, source: SampleSource) -> bool;
    /// Takes a sample. An empty one stands for an entry that is no [candidate](is_candidate).
    fn add_sample(&self, source: SampleSource, value: &[u8]);
    /// Takes the lengths of recent values before and after compression.
    fn add_ratio(&self, raw_len: usize, stored_len: usize);
    /// Returns whether the node's dictionaries take so much memory that old ones should go.
    fn is_over_budget(&self) -> bool;
    /// Discards all that it has learned from the values so far.
    fn reset(&self);
}

/// The error for a compressed value that does not decompress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Self::TEXT)]
pub struct Damaged;

impl Damaged {
    /// An empty value of this kind stands for a damaged one that is copied to another shard. Its
    /// key is then an error there too, and no miss.
    pub const KIND: u8 = KIND_COMPRESSED;
    /// The message.
    pub const TEXT: &str =
        "a compressed value is damaged in memory: write its key again or delete it";
}

/// Returns whether `value` is worth an attempt to compress it.
///
/// Of 64 random bytes about 57 differ, against 41 in base64 and fewer in text. Counting them tells
/// compressed or encrypted values apart much faster than compressing does.
#[must_use]
pub fn is_candidate(value: &[u8]) -> bool {
    RAW_LENS.contains(&value.len()) && {
        let (mut seen, mut uniform_count) = ([0_u64; 4], 0);
        for byte in value.iter().step_by(value.len() / 64).take(64) {
            seen[usize::from(byte / 64)] |= 1 << (byte % 64);
            uniform_count += u32::from(matches!(*byte, 0 | u8::MAX));
        }
        // Each read of one bit would decompress all of it.
        let is_long_bitmap = value.len() > u16::MAX.into() && uniform_count >= 16;
        seen.iter().map(|it| it.count_ones()).sum::<u32>() <= 50 && !is_long_bitmap
    }
}

/// Returns the length that the [candidate](is_candidate) `raw` would have with `dictionary`.
#[must_use]
pub fn stored_len(raw: &[u8], dictionary: &dyn Dictionary) -> usize {
    encode(raw, 0, dictionary).map_or(raw.len(), |it| it.len())
}

fn encode(raw: &[u8], idx: u8, dictionary: &dyn Dictionary) -> Option<Vec<u8>> {
    let len_max = raw.len() - raw.len() / SAVING_DIVISOR;
    let mut stored = Vec::with_capacity(len_max);
    let short_len = u16::try_from(raw.len()).unwrap_or(0);
    stored.push(idx);
    stored.extend(short_len.to_le_bytes());
    if short_len == 0 {
        stored.extend(u32::try_from(raw.len()).ok()?.to_le_bytes());
    }
    let header_len = stored.len();
    stored.resize(len_max, 0);
    let len = dictionary.compress(raw, stored.get_mut(header_len..)?)?;
    stored.truncate(header_len + len);
    Some(stored)
}

/// Splits a compressed value, or its start, into its dictionary, its raw length and its frame.
fn parse(stored: &[u8]) -> Option<(u8, usize, &[u8])> {
    let (&[idx, low, high], rest) = stored.split_first_chunk()?;
    let (raw_len, frame) = match u16::from_le_bytes([low, high]) {
        0 => rest.split_first_chunk().map(|(len, it)| (u32::from_le_bytes(*len) as usize, it))?,
        len => (len.into(), rest),
    };
    RAW_LENS.contains(&raw_len).then_some((idx, raw_len, frame))
}

/// Returns the raw length of the compressed value that starts with `stored`.
pub(crate) fn raw_len(stored: &[u8]) -> usize {
    parse(stored).map_or(0, |it| it.1)
}

/// The dictionaries of one namespace in one shard.
#[derive(Debug, Default)]
pub(crate) struct Compression {
    /// `None` once compression has been turned off.
    pub(crate) trainer: Option<Arc<dyn Trainer>>,
    generation: Option<u64>,
    dictionaries: [Option<Arc<dyn Dictionary>>; DICTIONARIES_MAX],
    /// The index of the dictionary for new values.
    pub(crate) current: Option<u8>,
    /// The dictionaries whose entries are converted even if they grow: those that were trained on
    /// flushed values, and the least used one of a full list.
    pub(crate) must_go: [bool; DICTIONARIES_MAX],
    /// One of those with so few entries that they may grow even in full memory.
    pub(crate) rare: Option<usize>,
    /// The dictionary that the last rewrite was to free, and its number of users before that.
    left: Option<(usize, u32)>,
    pub(crate) upkeep: Upkeep,
    unreported_raw_len: usize,
    unreported_stored_len: usize,
}

/// The background work that follows a change of the current dictionary.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Upkeep {
    #[default]
    Done,
    /// Rewriting items from this position on, unless the segment has been reused since.
    Rewriting { seg: usize, creation_seq: u64, offset: usize },
    /// Visiting all entries to find the dictionaries that are still in use.
    Counting { table_idx: usize, fragment: u32, user_counts: [u32; DICTIONARIES_MAX] },
    /// Some old dictionaries are in use. The search is repeated at this time.
    Resting(UnixTime),
}

impl Upkeep {
    pub(crate) const REWRITING: Self = Self::Rewriting { seg: 0, creation_seq: 0, offset: 0 };
    pub(crate) const COUNTING: Self =
        Self::Counting { table_idx: 0, fragment: 0, user_counts: [0; DICTIONARIES_MAX] };
}

impl Compression {
    pub(crate) fn set_trainer(&mut self, trainer: Option<&Arc<dyn Trainer>>) {
        let address = |it: &Arc<dyn Trainer>| Arc::as_ptr(it).addr();
        if self.trainer.as_ref().map(address) != trainer.map(address) {
            self.trainer = trainer.cloned();
            (self.generation, self.current, self.upkeep) = (None, None, Upkeep::REWRITING);
        }
    }

    /// Adopts the trainer's dictionary if that is new.
    pub(crate) fn follow_trainer(&mut self) -> Option<()> {
        let trainer = self.trainer.as_ref()?;
        let generation = Some(trainer.generation()).filter(|it| self.generation != Some(*it))?;
        let (idx, free) = (0..).zip(&mut self.dictionaries).find(|it| it.1.is_none())?;
        *free = Some(trainer.current());
        self.must_go[usize::from(idx)] = false;
        self.generation = Some(generation);
        (self.current, self.upkeep) = (Some(idx), Upkeep::REWRITING);
        Some(())
    }

    /// Like [`Self::compress`] for a value that is being written, from which the trainer learns.
    pub(crate) fn compress_new(&mut self, raw: &[u8]) -> Option<Vec<u8>> {
        let trainer = self.trainer.as_ref().filter(|_| is_candidate(raw))?;
        if trainer.wants(SampleSource::Written) {
            trainer.add_sample(SampleSource::Written, raw);
        }
        if self.unreported_raw_len >= REPORTED_LEN {
            trainer.add_ratio(self.unreported_raw_len, self.unreported_stored_len);
            (self.unreported_raw_len, self.unreported_stored_len) = (0, 0);
        }
        self.follow_trainer();
        let stored = self.compress(raw);
        self.unreported_raw_len += raw.len();
        self.unreported_stored_len += stored.as_ref().map_or(raw.len(), Vec::len);
        stored
    }

    /// Returns the compressed form of a candidate, or `None` if it is to stay raw.
    pub(crate) fn compress(&self, raw: &[u8]) -> Option<Vec<u8>> {
        let idx = self.current?;
        encode(raw, idx, self.dictionaries[usize::from(idx)].as_deref()?)
    }

    /// Allocates no more than a candidate has, whatever `stored` contains.
    pub(crate) fn decompress(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (idx, raw_len, frame) = parse(stored)?;
        let mut raw = alloc::vec![0; raw_len];
        self.dictionaries
            .get(usize::from(idx))?
            .as_ref()?
            .decompress(frame, &mut raw)
            .then_some(raw)
    }

    /// Returns the indexes of the dictionaries that only older entries may use.
    pub(crate) fn retired(&self) -> impl Iterator<Item = usize> {
        let current = self.current.map(usize::from);
        (0..DICTIONARIES_MAX)
            .filter(move |&it| self.dictionaries[it].is_some() && current != Some(it))
    }

    /// Returns whether there is no place, no memory or no use for another dictionary.
    pub(crate) fn is_full(&self) -> bool {
        self.dictionaries.iter().all(Option::is_some)
            || self.trainer.as_ref().is_none_or(|it| it.is_over_budget())
    }

    /// Drops the dictionaries without users, and returns the work that follows.
    pub(crate) fn end_count(
        &mut self,
        user_counts: [u32; DICTIONARIES_MAX],
        now: UnixTime,
    ) -> Upkeep {
        for idx in Vec::from_iter(self.retired().filter(|&it| user_counts[it] == 0)) {
            self.dictionaries[idx] = None;
        }
        self.rare = None;
        let Some(least_used) = self.retired().min_by_key(|&it| user_counts[it]) else {
            return Upkeep::Done;
        };
        let total: u64 = user_counts.into_iter().map(u64::from).sum();
        let is_rare = u64::from(user_counts[least_used]) * RARE_DIVISOR <= total;
        self.rare = (is_rare && self.is_full()).then_some(least_used);
        // Items can escape a rewrite, so it is repeated while it makes progress.
        let left = (least_used, user_counts[least_used]);
        let is_full = self.is_full();
        let before = core::mem::replace(&mut self.left, is_full.then_some(left));
        if is_full && before.is_none_or(|it| it.0 != least_used || it.1 > left.1) {
            self.must_go[least_used] = true;
            return Upkeep::REWRITING;
        }
        let is_urgent = is_full && self.trainer.is_some();
        Upkeep::Resting(now.after(if is_urgent { REST_TIME_FULL } else { REST_TIME }))
    }
}
