//! How a request reaches the shards that it needs.
//!
//! [`ShardLocks`] is what the edge provides: the node's [`ShardState`]s behind locks (or behind nothing, in a
//! simulator). [`Access`] is what command execution is given: it takes a shard for one key at a time, or
//! holds all shards of a multi-key command or a transaction at once.
//!
//! Deadlock freedom: whoever holds one cell and waits for another waits for one with a greater index;
//! whoever needs room in another shard only *tries* its lock ([`with_room`]).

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

/// The node's shards, each behind its lock.
pub trait ShardLocks: 'static {
    /// Shared access to a cell.
    type Read<'a>: Deref<Target = ShardState>
    where
        Self: 'a;
    /// Exclusive access to a cell.
    type Write<'a>: DerefMut<Target = ShardState>
    where
        Self: 'a;

    /// The view of the cluster that requests are routed by.
    type Routes<'a>: Deref<Target = Option<Arc<View>>>
    where
        Self: 'a;

    /// What requests are routed by; `None`: this node is alone and serves every slot. It changes for nobody before it is
    /// dropped, so whoever has seen that the node is alone may change shards without asking them.
    fn routes(&self) -> Self::Routes<'_>;

    /// Takes what `cell` wants sent to other members, and told to those whose replies wait. To be called after each step
    /// of a shard with copies, under its lock: so the messages about a slot leave in the slot's order.
    fn settle(&self, cell: &mut ShardState, now: Now);

    /// Sends a frame of [`crate::forward_frame`] to another member.
    fn send_request(&self, to: Member, frame: Vec<u8>);

    /// Has a frame of [`crate::forward_frame`] executed by this member, which is `me`, as if another had sent it.
    fn request_here(&self, me: Member, frame: Vec<u8>);

    /// The bytes of long answers ([`crate::forward_frame::long_answer_len`]) of this `length` that wait here on their way to `to`, which may be this
    /// member, `me`.
    fn undelivered_len(&self, to: Member, me: Member, length: Length) -> usize;

    /// The number of shards, a power of two.
    fn count(&self) -> usize;

    /// Waits for shared access to shard `idx`.
    fn read(&self, idx: usize) -> Self::Read<'_>;

    /// Waits for exclusive access to shard `idx`.
    fn write(&self, idx: usize) -> Self::Write<'_>;

    /// Exclusive access to shard `idx` if nobody has it now.
    fn try_write(&self, idx: usize) -> Option<Self::Write<'_>>;

    /// The shard that holds `slot`.
    #[inline]
    fn shard_of(&self, slot: Slot) -> usize {
        slot.index() & (self.count() - 1)
    }
}

/// The shards that one command works on.
pub struct Access<'c, C: ShardLocks> {
    cells: &'c C,
    /// Cells held for the whole command, in ascending order; empty: each key takes its own.
    held: Vec<(usize, C::Write<'c>)>,
    /// What decides which slots a command that names no key works on; `None`: all that this member answers for.
    tour: Option<SlotWalk<'c>>,
    /// What was done beside reading and writing single entries, in bytes that were touched.
    effort: u64,
}

/// What a look at a slot or at an entry on the way through all of them counts, in bytes.
const VISIT_EFFORT: u64 = 128;

impl<C: ShardLocks> std::fmt::Debug for Access<'_, C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let held: Vec<usize> = self.held.iter().map(|(idx, _)| *idx).collect();
        f.debug_struct("Access").field("held", &held).finish_non_exhaustive()
    }
}

impl<'c, C: ShardLocks> Access<'c, C> {
    /// Access that takes each key's shard when it is needed.
    #[inline]
    pub fn each(cells: &'c C) -> Self {
        Self { cells, held: Vec::new(), tour: None, effort: 0 }
    }

    /// Access of a command that names no key, on a member of a cluster.
    pub(crate) fn touring(cells: &'c C, tour: SlotWalk<'c>) -> Self {
        Self { cells, held: Vec::new(), tour: Some(tour), effort: 0 }
    }

    /// What became of such a command.
    pub(crate) fn end_tour(&mut self) -> Option<SlotWalk<'c>> {
        self.tour.take()
    }

    /// Access that holds `shards` (any order, repeats allowed) until it is dropped, so that what happens on
    /// them is seen by others at once or not at all.
    pub fn holding(cells: &'c C, mut shards: Vec<usize>) -> Self {
        shards.sort_unstable();
        shards.dedup();
        let held = shards.into_iter().map(|idx| (idx, cells.write(idx))).collect();
        Self { cells, held, tour: None, effort: 0 }
    }

    /// Notes that so many slots or entries were looked at.
    pub(crate) fn visited(&mut self, count: u64) {
        self.add_effort(count * VISIT_EFFORT);
    }

    /// Notes that so many bytes of values were copied.
    pub(crate) fn copied(&mut self, len: usize) {
        self.add_effort(len as u64);
    }

    /// Adds what was noted at another access for the same command.
    pub(crate) fn add_effort(&mut self, effort: u64) {
        self.effort += effort;
    }

    /// What was noted since the last call, in bytes.
    pub(crate) fn take_effort(&mut self) -> u64 {
        std::mem::take(&mut self.effort)
    }

    /// The slots behind `slot` in which a namespace has entries, the last one first. It takes about as long as a look at two
    /// thousand slots, one by one.
    pub(crate) fn used_behind(&self, namespace: NamespaceId, slot: Slot) -> Vec<Slot> {
        let mut used = Vec::new();
        self.read_each(|cell| {
            let lens = cell.slots().zip(cell.shard().slot_lens(namespace));
            used.extend(lens.filter(|(at, len)| *len > 0 && *at > slot).map(|(at, _)| at));
        });
        used.sort_unstable_by(|one, other| other.cmp(one));
        used
    }

    /// Whether it holds its shards: what is done is seen at once or not at all.
    #[must_use]
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Reads every shard, one after another.
    pub fn read_each(&self, read: impl FnMut(&ShardState)) {
        self.read_slowly(read, || {});
    }

    /// The same; `pause` is called after each, when it is locked no longer.
    pub fn read_slowly(&self, mut read: impl FnMut(&ShardState), mut pause: impl FnMut()) {
        for idx in 0..self.cells.count() {
            match self.held.iter().find(|(held, _)| *held == idx) {
                Some((_, cell)) => read(cell),
                None => read(&self.cells.read(idx)),
            }
            pause();
        }
    }

    /// Whether this member answers for some slots only, each of which has to be asked.
    #[must_use]
    pub fn is_touring(&self) -> bool {
        self.tour.is_some()
    }

    /// Reads the shard of `slot` for a command that names no key; `None`: another member answers for the slot, or nobody may
    /// now.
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

    /// Calls `change` with each slot that this member answers for and its shard, one shard after another.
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

    /// The cells behind this access.
    #[inline]
    pub fn cells(&self) -> &'c C {
        self.cells
    }

    /// Reads the shard of `slot`.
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

    /// Changes the shard of `slot`, with every cell of the node at hand for finding room.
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

/// How many segments a write may have evicted for its room: a value of the greatest default length takes 512 of the
/// smallest ones. Beyond: `Full`, worth a retry.
const ROOM_ROUNDS_MAX: usize = 1024;
/// How many evictions one after another may have nothing to evict before a write is refused.
const ROOM_MISSES_MAX: usize = 8;

/// Repeats `attempt` on `cell` while it asks for room: first in the shards that it names, if their locks are
/// free, else in its own. At most `ROOM_ROUNDS_MAX` times, and not when nothing can be evicted.
///
/// # Errors
///
/// What `attempt` says last; [`UpdateError::Full`] when no room could be made.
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
