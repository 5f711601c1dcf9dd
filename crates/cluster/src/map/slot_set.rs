//! A set of slots, as used in metadata commands.
//!
//! In memory the set is a 2 KiB bitmap. On the wire it is a list of ranges, or the bitmap if that
//! is shorter. The failure of one node in three affects ten thousand slots and takes only a few
//! kilobytes to encode.

use std::fmt;

use ringhold_types::slot::{SLOTS, Slot};

use crate::codec::{Decode, Encode, Malformed, Reader};

/// Number of 64-bit words in the bitmap.
const WORDS: usize = SLOTS as usize / 64;
/// Size of the encoded bitmap, in bytes.
const BITMAP_LEN: usize = WORDS * 8;
/// Number of ranges above which the bitmap is the shorter encoding.
const RANGES_MAX: usize = BITMAP_LEN / 4;

#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    words: Box<[u64; WORDS]>,
}

impl Default for SlotSet {
    fn default() -> Self {
        Self { words: Box::new([0; WORDS]) }
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ranges().iter().map(|(first, last)| first..=last)).finish()
    }
}

impl SlotSet {
    #[must_use]
    pub fn all() -> Self {
        Self { words: Box::new([u64::MAX; WORDS]) }
    }

    /// Adds a slot.
    pub fn insert(&mut self, slot: Slot) {
        self.words[slot.index() / 64] |= 1 << (slot.index() % 64);
    }

    pub fn remove(&mut self, slot: Slot) {
        self.words[slot.index() / 64] &= !(1 << (slot.index() % 64));
    }

    #[must_use]
    pub fn contains(&self, slot: Slot) -> bool {
        self.words[slot.index() / 64] >> (slot.index() % 64) & 1 == 1
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|&word| word == 0)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Adds all slots of `other`.
    pub fn extend(&mut self, other: &Self) {
        for (word, more) in self.words.iter_mut().zip(other.words.iter()) {
            *word |= more;
        }
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        // Skip empty words: most sets have only a few slots, close together.
        let words = self.words.iter().zip(0u16..).filter(|(word, _)| **word != 0);
        words.flat_map(|(&word, idx)| {
            let mut rest = word;
            std::iter::from_fn(move || {
                let bit = u16::try_from(rest.trailing_zeros()).ok().filter(|&bit| bit < 64)?;
                rest &= rest - 1;
                Slot::new(idx * 64 + bit)
            })
        })
    }

    /// Returns the slots as inclusive (first, last) ranges, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for slot in self.iter().map(Slot::number) {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                _ => ranges.push((slot, slot)),
            }
        }
        ranges
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

impl Encode for SlotSet {
    fn encode(&self, out: &mut Vec<u8>) {
        let ranges = self.ranges();
        if ranges.len() > RANGES_MAX {
            u64::MAX.encode(out);
            self.words.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
            return;
        }
        (ranges.len() as u64).encode(out);
        for (first, last) in ranges {
            out.extend_from_slice(&first.to_le_bytes());
            out.extend_from_slice(&last.to_le_bytes());
        }
    }
}

impl Decode for SlotSet {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = u64::decode(reader)?;
        let mut set = Self::default();
        if count == u64::MAX {
            for word in set.words.iter_mut() {
                *word = u64::from_le_bytes(reader.array()?);
            }
            return Ok(set);
        }
        let mut next = 0;
        for _ in 0..count {
            let (first, last) =
                (u16::from_le_bytes(reader.array()?), u16::from_le_bytes(reader.array()?));
            if first < next || last < first || last >= SLOTS {
                return Err(Malformed::OutOfRange { field: "slot range" });
            }
            (first..=last).filter_map(Slot::new).for_each(|slot| set.insert(slot));
            // Adjacent ranges must be merged. This keeps the encoding unique and bounds the number
            // of ranges.
            next = last.saturating_add(2);
        }
        Ok(set)
    }
}
