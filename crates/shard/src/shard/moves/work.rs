//! Refuses to move what would hold its clients for too long.
//!
//! A round moves an entry whole, and all keys of a hash tag together. Their *work* is counted in
//! bytes, of which about 100 MB move in a second.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ringhold_store::hash::FRAGMENT_BITS;
use ringhold_types::slot::hash_tag;

/// A larger entry does not move. Its clients would wait too long, and a string must fit a request.
pub const ENTRY_LEN_MAX: usize = 60 << 20;
/// An entry is *slow* if it has more bytes than this, and more work than [`QUICK_WORK_MAX`].
pub const QUICK_LEN_MAX: usize = 4 << 20;
/// About twice the work that a round aims for. A hash tag with more is slow.
pub const QUICK_WORK_MAX: usize = 20 << 20;
/// The work that ends well within the timeout of a copy.
pub const ROUND_WORK_MAX: usize = 400 << 20;
const KEY_WORK: usize = 1200;
const ELEMENT_WORK: usize = 400;
/// From this many keys on, those of a hash tag are a fair sample of the rest.
const SAMPLE_COUNT_MIN: usize = 4096;

/// The most work that a round takes on for one entry, and for one hash tag.
#[derive(Clone, Copy, Debug)]
pub struct WorkLimits {
    pub entry: usize,
    pub tag: usize,
}

impl Default for WorkLimits {
    fn default() -> Self {
        Self { entry: usize::MAX, tag: usize::MAX }
    }
}

/// An entry that a round's scan has reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found<'a> {
    pub(super) key: &'a [u8],
    pub(super) len: usize,
    pub(super) element_count: usize,
    /// The position of the scan in the entry's slot.
    pub(super) fragment: u32,
}

/// The work that one round has found.
#[derive(Debug, Default)]
pub(super) struct WorkMeter {
    limits: WorkLimits,
    tags: BTreeMap<Box<[u8]>, TagWork>,
}

#[derive(Debug, Default)]
struct TagWork {
    key_count: usize,
    work: usize,
}

impl WorkMeter {
    pub(super) fn new(limits: WorkLimits) -> Self {
        Self { limits, tags: BTreeMap::new() }
    }

    /// Counts an entry. Returns whether it and its hash tag are within the limits.
    pub(super) fn admit(&mut self, Found { key, len, element_count, fragment }: Found<'_>) -> bool {
        let work = KEY_WORK + len + ELEMENT_WORK * element_count;
        if len > ENTRY_LEN_MAX || len > QUICK_LEN_MAX && work > self.limits.entry {
            return false;
        }
        let tag = hash_tag(key);
        if tag.len() == key.len() {
            return true;
        }
        let found = self.tags.entry(tag.into()).or_default();
        found.key_count += 1;
        found.work += work;
        found.estimate(fragment) <= self.limits.tag
    }

    /// Returns how many keys with the hash tag of `key` have been counted.
    pub(super) fn key_count(&self, key: &[u8]) -> usize {
        self.tags.get(hash_tag(key)).map_or(0, |found| found.key_count)
    }
}

impl TagWork {
    /// Returns the work of the whole tag. A scan is in the order of a hash, so it can give up long
    /// before it reaches a limit, while the keys have been held only briefly.
    fn estimate(&self, fragment: u32) -> usize {
        if self.key_count < SAMPLE_COUNT_MIN {
            return self.work;
        }
        let whole = ((self.work as u128) << FRAGMENT_BITS) / (u128::from(fragment) + 1);
        usize::try_from(whole).unwrap_or(usize::MAX)
    }
}
