//! The cursors of scans.
//!
//! A scan visits slots in ascending order, and the keys of a slot in hash order. A cursor encodes a
//! position in that order, so it is valid on every node and after a failover.
//!
//! It also has the number of switches of the namespace's rules at the start of its *pass*. If keys
//! have entered the home since then, a second pass covers the home. A key that enters after
//! the first pass has been found in its hashed slot. If keys have left, they may be anywhere
//! behind the cursor, and the scan starts over.

use ringhold_store::hash::HashSeed;
use ringhold_types::slot::{SLOTS, Slot};

use crate::layout::SlotFinder;

/// Number of cursor bits that hold the hash fragment.
pub const FRAGMENT_BITS: u32 = 26;
const POSITION_BITS: u32 = FRAGMENT_BITS + SLOTS.ilog2();
/// Some clients keep a cursor in a double, which has 53 bits.
const STAMP_MODULUS: u32 = 1 << (53 - POSITION_BITS);
/// What the second pass adds to its number of switches.
const SECOND_PASS: u32 = STAMP_MODULUS / 2;

/// A position in a scan over all keys of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanPosition {
    /// The slot being scanned.
    pub slot: Slot,
    /// The first hash fragment that has not been visited.
    pub fragment: u32,
}

impl ScanPosition {
    /// The position at which a scan starts.
    pub const START: Self = Self { slot: Slot::MIN, fragment: 0 };

    #[must_use]
    pub fn of_key(key: &[u8], finder: &SlotFinder, seed: HashSeed) -> Self {
        Self { slot: finder.slot_of(key), fragment: seed.key(key).fragment() }
    }

    /// Encodes the position as a cursor. Cursor 0 is the start.
    #[must_use]
    pub fn cursor(self) -> u64 {
        u64::from(self.slot.number()) << FRAGMENT_BITS | u64::from(self.fragment)
    }

    /// Decodes a cursor. Returns `None` if it is invalid.
    #[must_use]
    pub fn of_cursor(cursor: u64) -> Option<Self> {
        let slot = u16::try_from(cursor >> FRAGMENT_BITS).ok()?;
        let fragment = u32::try_from(cursor & ((1 << FRAGMENT_BITS) - 1)).ok()?;
        Slot::new(slot).map(|slot| Self { slot, fragment })
    }
}

/// A client's position in a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanCursor {
    pub position: ScanPosition,
    /// Names the pass and its number of switches.
    stamp: u32,
}

impl ScanCursor {
    pub const START: Self = Self { position: ScanPosition::START, stamp: 0 };

    /// Starts a first pass at `position`.
    #[must_use]
    pub fn at(position: ScanPosition, finder: &SlotFinder) -> Self {
        Self { position, stamp: finder.switch_count() % STAMP_MODULUS }
    }

    /// Returns `None` if no cursor has this number.
    #[must_use]
    pub fn of_number(number: u64) -> Option<Self> {
        let stamp = u32::try_from(number >> POSITION_BITS).ok().filter(|it| *it < STAMP_MODULUS)?;
        Some(Self { position: ScanPosition::of_cursor(number % (1 << POSITION_BITS))?, stamp })
    }

    #[must_use]
    pub fn number(self) -> u64 {
        u64::from(self.stamp) << POSITION_BITS | self.position.cursor()
    }

    /// Returns the cursor with which the scan continues under the current rules.
    #[must_use]
    pub fn resume(self, finder: &SlotFinder) -> Self {
        let is_valid = self != Self::START
            && self.age(finder) % SECOND_PASS <= finder.inbound_count()
            && (!self.is_second_pass(finder) || self.position.slot == finder.home());
        if is_valid { self } else { Self::at(ScanPosition::START, finder) }
    }

    /// Returns what follows a page from this resumed cursor up to `next`, or `None` at the end.
    #[must_use]
    pub fn advance(self, next: Option<ScanPosition>, finder: &SlotFinder) -> Option<Self> {
        let next = next.map(|position| Self { position, ..self });
        if self.is_second_pass(finder) {
            return next.filter(|it| it.position.slot == finder.home());
        } else if next.is_some() || self.age(finder) == 0 {
            return next;
        }
        let position = ScanPosition { slot: finder.home(), fragment: 0 };
        let second =
            |count: u32| Self { position, stamp: count.wrapping_add(SECOND_PASS) % STAMP_MODULUS };
        // Either number serves, but cursor 0 would end the scan.
        [finder.switch_count(), self.stamp].map(second).into_iter().find(|it| *it != Self::START)
    }

    /// Returns a value by which the cursors that follow one page are in scan order.
    pub(crate) fn rank(self, finder: &SlotFinder) -> (bool, ScanPosition) {
        (self.is_second_pass(finder), self.position)
    }

    /// Returns where the page before this cursor has ended, unless that was the end of a pass.
    pub(crate) fn page_end(self, finder: &SlotFinder) -> Option<ScanPosition> {
        Some(self.position).filter(|it| it.fragment > 0 || !self.is_second_pass(finder))
    }

    fn is_second_pass(self, finder: &SlotFinder) -> bool {
        self.age(finder) >= SECOND_PASS
    }

    fn age(self, finder: &SlotFinder) -> u32 {
        finder.switch_count().wrapping_sub(self.stamp) % STAMP_MODULUS
    }
}
