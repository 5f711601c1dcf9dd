//! The undo journal: what a shard needs to take back the writes of a transaction
//! (docs/design/transactions.md).
//!
//! The first write to a key saves a copy of its item. A value outside the log is not copied: the
//! journal records the inverse of each edit, and takes the value over if the key loses it. A key
//! that was missing or has been replaced needs no further records, however often it is written.
//!
//! Invariant: every saved key is [pinned](crate::pins), so only the transaction changes it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use hashbrown::HashTable;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use crate::budget::Budget;
use crate::collection::Inverse;
use crate::handles::LargeValue;
use crate::hash::KeyHash;
use crate::namespace::DetachedTable;

/// A journal of up to this many bytes keeps its buffers for the next transaction.
const RETAINED_LEN_MAX: usize = 8 * 1024;

/// The undo journal of one shard.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) is_open: bool,
    /// Whether the transaction may use the [headroom](crate::shard::Shard::allow_headroom).
    pub(crate) may_use_headroom: bool,
    /// The records since the last savepoint.
    pub(crate) current: Records,
    /// The records before each savepoint, oldest first.
    pub(crate) earlier: Vec<Records>,
    /// The value that the current call may remove, and the index of its key in `current`.
    pub(crate) claim: Option<(NamespaceId, u32, usize)>,
    /// The estimated bytes of the cleared slots, for each namespace that has any.
    pub(crate) cleared_bytes: BTreeMap<NamespaceId, u64>,
    /// Bytes of removed data that are still allocated. The budget counts them as free until the
    /// journal closes, so that a transaction can replace data in full memory.
    pub(crate) uncharged_bytes: u64,
    /// Bytes of all records, without the removed data.
    pub(crate) len: usize,
}

/// The earlier state of the keys and slots that were written since one point.
#[derive(Debug, Default)]
pub(crate) struct Records {
    /// The keys and items of `keys`.
    pub(crate) bytes: Vec<u8>,
    pub(crate) keys: Vec<SavedKey>,
    /// Indices into `keys`, by key hash.
    idxs: HashTable<usize>,
    /// The tables of cleared slots. Later writes to such a slot need no records.
    pub(crate) tables: BTreeMap<(NamespaceId, Slot), DetachedTable>,
}

/// The state of a key before its first write.
#[derive(Debug)]
pub(crate) struct SavedKey {
    pub(crate) ns: NamespaceId,
    pub(crate) key_hash: KeyHash,
    pub(crate) key: Range<usize>,
    /// Empty if the key was missing.
    pub(crate) item: Range<usize>,
    pub(crate) freq: u8,
    /// `None` if the item holds the value.
    pub(crate) large: Option<Box<SavedValue>>,
}

/// The way back to the earlier state of a value outside the log.
#[derive(Debug, Default)]
pub(crate) struct SavedValue {
    /// The value, once the key has lost it.
    pub(crate) removed: Option<LargeValue>,
    /// The edits that restore a collection.
    pub(crate) inverse: Option<Inverse>,
    /// The offsets and earlier bytes of the patched parts of a string, oldest first.
    pub(crate) spans: Vec<(usize, Box<[u8]>)>,
}

impl Records {
    pub(crate) fn find(&self, ns: NamespaceId, key_hash: KeyHash, key: &[u8]) -> Option<usize> {
        let is_key = |it: &SavedKey| it.ns == ns && self.bytes[it.key.clone()] == *key;
        self.idxs.find(key_hash.hash, |&idx| is_key(&self.keys[idx])).copied()
    }

    /// Copies `bytes` into the records, and returns their position.
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }

    /// Adds a key that has no record yet, and returns its index.
    pub(crate) fn add(&mut self, saved: SavedKey) -> usize {
        let idx = self.keys.len();
        self.idxs.insert_unique(saved.key_hash.hash, idx, |&it| self.keys[it].key_hash.hash);
        self.keys.push(saved);
        idx
    }
}

impl Journal {
    /// Returns whether a rollback would restore this key.
    pub(crate) fn covers(&self, ns: NamespaceId, key_hash: KeyHash, key: &[u8]) -> bool {
        self.earlier.iter().chain([&self.current]).any(|records| {
            records.tables.contains_key(&(ns, key_hash.slot))
                || records.find(ns, key_hash, key).is_some()
        })
    }

    /// Returns the record of the value that the current call changes, if a rollback needs it.
    #[inline]
    pub(crate) fn claimed(&mut self) -> Option<&mut SavedValue> {
        self.current.keys[self.claim?.2].large.as_deref_mut()
    }

    /// Takes over the removed value of `handle` if it is claimed, and otherwise returns it.
    pub(crate) fn keep_if_claimed(
        &mut self,
        (ns, handle): (NamespaceId, u32),
        value: LargeValue,
        budget: &Budget,
    ) -> Option<LargeValue> {
        if self.claim.is_none_or(|it| (it.0, it.1) != (ns, handle)) {
            return Some(value);
        }
        self.uncharge(value.charge(), budget);
        self.claimed().expect("a claimed value has a record").removed = Some(value);
        self.claim = None;
        None
    }

    pub(crate) fn uncharge(&mut self, bytes: u64, budget: &Budget) {
        self.uncharged_bytes += bytes;
        budget.release(bytes);
    }

    /// Charges the removed data again, which must precede freeing or restoring it.
    pub(crate) fn recharge(&mut self, budget: &Budget) {
        if self.uncharged_bytes > 0 {
            budget.charge_unchecked(core::mem::take(&mut self.uncharged_bytes));
        }
    }

    /// Closes the journal, whose values and tables the caller has taken.
    pub(crate) fn close(&mut self) {
        if self.len > RETAINED_LEN_MAX {
            *self = Self::default();
        }
        self.current.bytes.clear();
        self.current.keys.clear();
        self.current.idxs.clear();
        self.cleared_bytes.clear();
        (self.is_open, self.may_use_headroom, self.claim, self.len) = (false, false, None, 0);
    }
}
