//! Plans the migration from the current owners to the target owners, in steps that can run one at a
//! time or in batches.
//!
//! A [`Change`] covers one slot and has a fixed order: sync every new owner, hand over the primary
//! role, and then remove the old owners. A slot therefore never has fewer replicas than the smaller
//! of its old and new counts, and its primary always holds the data.
//!
//! Changes to different slots are independent and can be batched freely. They are sorted by
//! urgency, with the slots that lack the most replicas first. Among equally urgent changes, each
//! recipient's work is spread over the whole plan, so a batch sends a little data to many nodes
//! rather than a lot to one.

use alloc::vec::Vec;
use core::cmp::Reverse;

use ringhold_types::slot::Slot;

use crate::owners::{NodeIdx, Owners};

/// The move of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub slot: Slot,
    /// The node that gives up its replica, or `None` if the slot gains a replica.
    pub from: Option<NodeIdx>,
    /// The node that receives a replica, or `None` if the slot loses a replica.
    pub to: Option<NodeIdx>,
}

/// All changes to one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub slot: Slot,
    /// Step 1: the nodes to sync.
    pub add: Owners,
    /// Step 2: the new primary, or `None` if the primary does not change.
    pub primary: Option<NodeIdx>,
    /// Step 3: the nodes to remove.
    pub remove: Owners,
}

impl Change {
    /// Returns the replica moves, pairing each added owner with the one that it replaces.
    pub fn moves(&self) -> impl Iterator<Item = Move> {
        let (slot, add, remove) = (self.slot, self.add, self.remove);
        (0..add.len().max(remove.len())).map(move |idx| Move {
            slot,
            from: remove.get(idx).copied(),
            to: add.get(idx).copied(),
        })
    }
}

/// The changes between two placements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// One change per affected slot, in execution order.
    pub changes: Vec<Change>,
    /// Number of replicas to copy.
    pub replicas_moved: u64,
    /// Number of slots whose existing primary is replaced. This is much cheaper than copying a
    /// replica, but not free.
    pub primaries_changed: u64,
}

impl Plan {
    /// Plans the migration from `present` to `wanted`, for as many slots as the shorter list has.
    /// Every node in `present` counts as holding the slot, so a caller that lists syncing nodes
    /// must complete those syncs itself.
    #[must_use]
    pub fn between(present: &[Owners], wanted: &[Owners]) -> Self {
        let changes = Slot::all().zip(present.iter().zip(wanted));
        let mut keyed: Vec<((usize, u64), Change)> = changes
            .filter_map(|(slot, (present, wanted))| change(slot, present, wanted))
            .map(|(missing, change)| ((usize::MAX - missing, 0), change))
            .collect();
        spread(&mut keyed);
        keyed.sort_by_key(|(key, change)| (*key, change.slot));
        let changes: Vec<Change> = keyed.into_iter().map(|(_, change)| change).collect();
        let has_primary = |slot: Slot| present.get(slot.index()).is_some_and(|one| !one.is_empty());
        let changed = changes.iter().filter(|one| one.primary.is_some() && has_primary(one.slot));
        Self {
            replicas_moved: changes.iter().map(|change| change.add.len() as u64).sum(),
            primaries_changed: changed.count() as u64,
            changes,
        }
    }
}

/// Returns the change for one slot, if any, with the number of replicas that the slot currently
/// lacks.
fn change(slot: Slot, present: &Owners, wanted: &Owners) -> Option<(usize, Change)> {
    let without = |one: &Owners, other: &Owners| -> Owners {
        one.iter().copied().filter(|node| !other.contains(node)).collect()
    };
    let primary = wanted.primary().filter(|_| wanted.primary() != present.primary());
    let change =
        Change { slot, add: without(wanted, present), primary, remove: without(present, wanted) };
    let is_change = !change.add.is_empty() || !change.remove.is_empty() || primary.is_some();
    is_change.then(|| (wanted.len().saturating_sub(present.len()), change))
}

/// Sets the secondary sort key of each change: its relative position among the equally urgent
/// changes for the same recipient. The recipient is the first added owner, or the new primary if no
/// owner is added.
fn spread(keyed: &mut [((usize, u64), Change)]) {
    let recipient = |change: &Change| {
        let node = change.add.first().copied().or(change.primary);
        node.or_else(|| change.remove.first().copied()).unwrap_or_default()
    };
    keyed.sort_by_key(|(key, change)| (key.0, recipient(change), Reverse(change.slot)));
    let mut rest = keyed;
    while let Some((first, _)) = rest.split_first() {
        let group = (first.0.0, recipient(&first.1));
        let is_same = |one: &((usize, u64), Change)| (one.0.0, recipient(&one.1)) == group;
        let len = rest.iter().take_while(|one| is_same(one)).count();
        let (same, others) = rest.split_at_mut(len);
        for (idx, one) in same.iter_mut().enumerate() {
            one.0.1 = (2 * idx as u64 + 1) * (1 << 32) / (2 * len as u64);
        }
        rest = others;
    }
}
