//! Locked access to the shards that a request needs.
//!
//! The I/O layer implements [`ShardLocks`], which provides the node's [`ShardState`]s behind locks.
//! The simulator needs no real locks. Commands receive an [`Access`], which either locks one shard
//! per key as needed, or holds all shards of a multi-key command or transaction at once.
//!
//! Deadlock freedom: a thread that holds a shard lock only waits for a shard with a higher index. A
//! thread that needs to evict from another shard only *tries* its lock ([`with_room`]).

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use ringhold_cluster::map::view::View;
use ringhold_store::entry::UpdateError;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use crate::forward_frame::Length;
use crate::shard::ShardState;
use crate::shard::slot_walk::SlotWalk;

/// The node's shards, each behind its own lock.
pub trait ShardLocks: 'static {
    /// Guard for shared access to a shard.
    type Read<'a>: Deref<Target = ShardState>
    where
        Self: 'a;
    /// Guard for exclusive access to a shard.
    type Write<'a>: DerefMut<Target = ShardState>
    where
        Self: 'a;

    /// Guard for the cluster view that is used for routing.
    type Routes<'a>: Deref<Target = Option<Arc<View>>>
    where
        Self: 'a;

    /// Returns the view used for routing, which is `None` on a standalone node that serves every
    /// slot.
    ///
    /// The view cannot change while the guard exists, so a caller that sees `None` may write to
    /// shards without admission checks.
    fn routes(&self) -> Self::Routes<'_>;

    /// Flushes the pending replication messages and commit notifications of `cell`.
    ///
    /// Call it after each operation on a replicated shard while still holding the lock, so that a
    /// slot's messages are sent in the slot's order.
    fn settle(&self, cell: &mut ShardState, now: Now);

    /// Sends a [`crate::forward_frame`] frame to another member.
    fn send_request(&self, to: Member, frame: Vec<u8>);

    /// Delivers a [`crate::forward_frame`] frame to this member, `me`, as if a peer had sent it.
    fn request_here(&self, me: Member, frame: Vec<u8>);

    /// Returns the bytes of long replies ([`crate::forward_frame::long_answer_len`]) in class
    /// `length` that are queued for `to`. The recipient may be this member, `me`.
    fn undelivered_len(&self, to: Member, me: Member, length: Length) -> usize;

    /// Returns the number of shards, which is a power of two.
    fn count(&self) -> usize;

    /// Locks shard `idx` for reading, blocking if necessary.
    fn read(&self, idx: usize) -> Self::Read<'_>;

    /// Locks shard `idx` for writing, blocking if necessary.
    fn write(&self, idx: usize) -> Self::Write<'_>;

    /// Locks shard `idx` for writing if its lock is free.
    fn try_write(&self, idx: usize) -> Option<Self::Write<'_>>;

    /// Returns the index of the shard that holds `slot`.
    #[inline]
    fn shard_of(&self, slot: Slot) -> usize {
        slot.index() & (self.count() - 1)
    }
}

/// One command's access to the shards.
pub struct Access<'c, C: ShardLocks> {
    cells: &'c C,
    /// Shards that stay locked for the whole command, in ascending order. If empty, each key locks
    /// its shard separately.
    held: Vec<(usize, C::Write<'c>)>,
    /// Selects the slots of a keyless command. `None` means all slots for which this member is the
    /// primary.
    tour: Option<SlotWalk<'c>>,
    /// Work done in addition to reading and writing single entries, in bytes touched.
    effort: u64,
}

/// Work charged for each slot or entry that a scan visits, in bytes.
const VISIT_EFFORT: u64 = 128;

impl<C: ShardLocks> std::fmt::Debug for Access<'_, C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let held: Vec<usize> = self.held.iter().map(|(idx, _)| *idx).collect();
        f.debug_struct("Access").field("held", &held).finish_non_exhaustive()
    }
}

impl<'c, C: ShardLocks> Access<'c, C> {
    /// Creates an access that locks each key's shard on demand.
    #[inline]
    pub fn each(cells: &'c C) -> Self {
        Self { cells, held: Vec::new(), tour: None, effort: 0 }
    }

    /// Creates an access for a keyless command on a cluster member.
    pub(crate) fn touring(cells: &'c C, tour: SlotWalk<'c>) -> Self {
        Self { cells, held: Vec::new(), tour: Some(tour), effort: 0 }
    }

    /// Removes and returns the slot walk, which holds the outcome of a keyless command.
    pub(crate) fn end_tour(&mut self) -> Option<SlotWalk<'c>> {
        self.tour.take()
    }

    /// Creates an access that keeps `shards` locked until it is dropped, so that its operations are
    /// atomic. `shards` may be in any order and contain duplicates.
    pub fn holding(cells: &'c C, mut shards: Vec<usize>) -> Self {
        shards.sort_unstable();
        shards.dedup();
        let held = shards.into_iter().map(|idx| (idx, cells.write(idx))).collect();
        Self { cells, held, tour: None, effort: 0 }
    }

    /// Records the work of visiting `count` slots or entries.
    pub(crate) fn visited(&mut self, count: u64) {
        self.add_effort(count * VISIT_EFFORT);
    }

    /// Records the work of copying `len` bytes of values.
    pub(crate) fn copied(&mut self, len: usize) {
        self.add_effort(len as u64);
    }

    /// Adds work that another access recorded for the same command.
    pub(crate) fn add_effort(&mut self, effort: u64) {
        self.effort += effort;
    }

    /// Returns the work recorded since the last call, in bytes.
    pub(crate) fn take_effort(&mut self) -> u64 {
        std::mem::take(&mut self.effort)
    }

    /// Returns the slots after `slot` in which `namespace` has entries, in descending order. This
    /// costs about as much as visiting 2,000 slots individually.
    pub(crate) fn used_behind(&self, namespace: NamespaceId, slot: Slot) -> Vec<Slot> {
        let mut used = Vec::new();
        self.read_each(|cell| {
            let lens = cell.slots().zip(cell.shard().slot_lens(namespace));
            used.extend(lens.filter(|(at, len)| *len > 0 && *at > slot).map(|(at, _)| at));
        });
        used.sort_unstable_by(|one, other| other.cmp(one));
        used
    }

    /// Returns whether the shards stay locked, which makes the command atomic.
    #[must_use]
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Calls `read` for each shard in turn.
    pub fn read_each(&self, read: impl FnMut(&ShardState)) {
        self.read_slowly(read, || {});
    }

    /// Like [`Self::read_each`], but calls `pause` after each shard, once any lock taken for it has
    /// been released.
    pub fn read_slowly(&self, mut read: impl FnMut(&ShardState), mut pause: impl FnMut()) {
        for idx in 0..self.cells.count() {
            match self.held.iter().find(|(held, _)| *held == idx) {
                Some((_, cell)) => read(cell),
                None => read(&self.cells.read(idx)),
            }
            pause();
        }
    }

    /// Returns whether a slot walk is active, so that each slot needs its own admission check.
    #[must_use]
    pub fn is_touring(&self) -> bool {
        self.tour.is_some()
    }

    /// Reads the shard of `slot` for a keyless command. Returns `None` if another member is the
    /// slot's primary or the slot cannot be served now.
    #[inline]
    pub fn visit<R>(&mut self, slot: Slot, read: impl FnOnce(&ShardState) -> R) -> Option<R> {
        let Some(mut tour) = self.tour.take() else {
            return self.read(slot, |cell| cell.is_ours(slot).then(|| read(cell)));
        };
        let found = if tour.has(slot) {
            self.read(slot, |cell| {
                tour.enter(cell, slot).then(|| {
                    tour.leave(cell, slot);
                    read(cell)
                })
            })
        } else {
            None
        };
        self.tour = Some(tour);
        found
    }

    /// Calls `change` for each slot for which this member is the primary, one shard at a time.
    pub fn change_each(&mut self, mut change: impl FnMut(&mut ShardState, Slot)) {
        let mut tour = self.tour.take();
        for idx in 0..self.cells.count() {
            self.write_shard(idx, |cell, _| {
                for slot in cell.slots() {
                    let may_enter = match &mut tour {
                        Some(tour) => tour.enter(cell, slot),
                        None => cell.is_ours(slot),
                    };
                    if may_enter {
                        change(cell, slot);
                        tour.iter_mut().for_each(|tour| tour.leave(cell, slot));
                    }
                }
            });
        }
        self.tour = tour;
    }

    /// Returns the underlying shard locks.
    #[inline]
    pub fn cells(&self) -> &'c C {
        self.cells
    }

    /// Calls `read` with the shard of `slot`.
    #[inline]
    pub fn read<R>(&self, slot: Slot, read: impl FnOnce(&ShardState) -> R) -> R {
        let idx = self.cells.shard_of(slot);
        if self.held.is_empty() {
            return read(&self.cells.read(idx));
        }
        match self.held.binary_search_by_key(&idx, |(held, _)| *held) {
            Ok(at) => read(&self.held[at].1),
            Err(_) => unreachable!("a command touches only the shards of its keys"),
        }
    }

    /// Calls `write` with the shard of `slot`. It also receives all of the node's shards, so that
    /// it can evict from them.
    #[inline]
    pub fn write<R>(&mut self, slot: Slot, write: impl FnOnce(&mut ShardState, &C) -> R) -> R {
        self.write_shard(self.cells.shard_of(slot), write)
    }

    #[inline]
    fn write_shard<R>(&mut self, idx: usize, write: impl FnOnce(&mut ShardState, &C) -> R) -> R {
        if self.held.is_empty() {
            return write(&mut self.cells.write(idx), self.cells);
        }
        match self.held.binary_search_by_key(&idx, |(held, _)| *held) {
            Ok(at) => write(&mut self.held[at].1, self.cells),
            Err(_) => unreachable!("a command touches only the shards of its keys"),
        }
    }
}

/// Maximum number of segments that one write may evict. A value of the default maximum length needs
/// 512 of the smallest segments. Beyond this limit, the write fails with a retryable `Full`.
const ROOM_ROUNDS_MAX: usize = 1024;
/// Number of consecutive evictions that may find nothing to evict before a write is rejected.
const ROOM_MISSES_MAX: usize = 8;

/// Runs `attempt` on `cell`, evicting and retrying as long as it needs more memory.
///
/// Evicts from the shard that the error names if that shard's lock is free, and otherwise from
/// `cell`. Gives up after `ROOM_ROUNDS_MAX` evictions or when nothing can be evicted.
///
/// # Errors
///
/// The last error from `attempt`, or [`UpdateError::Full`] if not enough memory could be freed.
#[inline]
pub fn with_room<C: ShardLocks, R>(
    cells: &C,
    cell: &mut ShardState,
    now: Now,
    mut attempt: impl FnMut(&mut ShardState) -> Result<R, UpdateError>,
) -> Result<R, UpdateError> {
    match attempt(cell) {
        Err(UpdateError::NeedRoom { shard }) => make_room(cells, cell, now, shard, &mut attempt),
        done => done,
    }
}

#[cold]
fn make_room<C: ShardLocks, R>(
    cells: &C,
    cell: &mut ShardState,
    now: Now,
    first: usize,
    attempt: &mut impl FnMut(&mut ShardState) -> Result<R, UpdateError>,
) -> Result<R, UpdateError> {
    let (mut shard, mut misses) = (first, 0);
    for _ in 0..ROOM_ROUNDS_MAX {
        let is_made = match cells.try_write(shard) {
            Some(mut other) => {
                let is_made = other.evict_one(now);
                cells.settle(&mut other, now);
                is_made
            }
            None => cell.make_room(now),
        };
        misses = if is_made { 0 } else { misses + 1 };
        if misses > ROOM_MISSES_MAX {
            return Err(cell.shard().full());
        }
        match attempt(cell) {
            Err(UpdateError::NeedRoom { shard: next }) => shard = next,
            done => return done,
        }
    }
    Err(UpdateError::Full { retry: true })
}
