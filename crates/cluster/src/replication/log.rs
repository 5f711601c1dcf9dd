//! The order of a slot after a position: the operations that are kept, and the replies that wait for them.
//!
//! Every slot is written to, and few have something on its way at a time: what those need is given to them by their shard
//! ([`Spares`]), so that the same memory is used again while the processor still has it.

use std::collections::BTreeSet;

use ringhold_types::id::Seq;
use ringhold_types::prefetch::prefetch_lines;

use super::Ticket;
use super::queue::Queue;
use crate::replication::effect_buffer::BufferPool;
use crate::replication::message::{Operation, Operations, Position, Stamp};

/// What an operation touches that concerns every key of the slot.
pub(super) const TOUCHES_ALL: u64 = 0;

/// The most that a shard keeps to lend.
const SPARES_MAX: usize = 64;
/// Who had more operations than this at a time gives nothing back: its memory is large.
const SPARE_COUNT_MAX: usize = 64;

/// What is given.
#[derive(Debug, Default)]
pub(super) struct Spares {
    #[expect(clippy::vec_box, reason = "a slot is given the box")]
    pendings: Vec<Box<Pending>>,
    pub(super) buffers: BufferPool,
}

impl Spares {
    /// Has the processor fetch what is given next.
    #[inline]
    pub(super) fn fetch(&self) {
        if let Some(pending) = self.pendings.last() {
            pending.fetch();
        }
        self.buffers.fetch();
    }
}

/// A reply that waits until `gate` is committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gated {
    pub(super) gate: Seq,
    pub(super) ticket: Ticket,
    pub(super) is_write: bool,
}

/// An operation, and what it touched: see [`super::Replicas::append`].
#[derive(Debug)]
struct Kept {
    operation: Operation,
    touched: u64,
}

/// What a slot has while operations are kept.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct Pending {
    operations: Queue<Kept>,
    /// Bytes of the operations.
    len: usize,
    /// The primary's clocks at the last operation.
    stamp: Stamp,
    /// Replies that wait, in the order of what they wait for.
    gated: Queue<Gated>,
}

impl Pending {
    #[inline]
    fn fetch(&self) {
        prefetch_lines::<{ size_of::<Self>() / align_of::<Self>() }>(self);
    }
}

/// The operations after a position.
#[derive(Debug, Default)]
pub(super) struct SlotLog {
    base: Position,
    /// `None`: there are none.
    pending: Option<Box<Pending>>,
}

impl SlotLog {
    /// Has the processor fetch what is under way; whether there is any.
    #[inline]
    pub(super) fn fetch(&self) -> bool {
        self.pending.as_deref().inspect(|pending| pending.fetch()).is_some()
    }

    /// What is before the first operation.
    pub(super) fn base(&self) -> Position {
        self.base
    }

    /// The last operation.
    #[inline]
    pub(super) fn last(&self) -> Position {
        let Some(pending) = &self.pending else { return self.base };
        let seq = Seq(self.base.seq.0 + pending.operations.len() as u64);
        let last = pending.operations.back();
        last.map_or(self.base, |last| Position { epoch: last.operation.epoch, seq })
    }

    /// The operation `seq`, or the base; `None`: it is not kept.
    pub(super) fn at(&self, seq: Seq) -> Option<Position> {
        if seq == self.base.seq {
            return Some(self.base);
        }
        self.operation(seq).map(|operation| Position { epoch: operation.epoch, seq })
    }

    /// The operation `seq`.
    pub(super) fn operation(&self, seq: Seq) -> Option<&Operation> {
        let kept = self.pending.as_ref()?.operations.get(self.index(seq)?);
        kept.map(|kept| &kept.operation)
    }

    fn index(&self, seq: Seq) -> Option<usize> {
        usize::try_from(seq.0.checked_sub(self.base.seq.0 + 1)?).ok()
    }

    /// All operations after `seq`, which is kept or the base, `len_max` bytes of effects of them but at least one.
    #[inline]
    pub(super) fn after(&self, seq: Seq, len_max: usize) -> Operations {
        let Some(pending) = &self.pending else { return Operations::new() };
        let first = self.index(seq.next()).unwrap_or(0);
        if first + 1 == pending.operations.len()
            && let Some(last) = pending.operations.back()
        {
            // Nearly always.
            return Operations::from_buf([last.operation.clone()]);
        }
        let mut len = 0;
        let operations = pending.operations.iter().map(|kept| &kept.operation);
        let within = operations.skip(first).take_while(|operation| {
            let is_first = len == 0;
            len += operation.effect.len();
            is_first || len <= len_max
        });
        within.cloned().collect()
    }

    /// Takes the next operation, which touched this (see [`super::Replicas::append`]).
    #[inline]
    pub(super) fn push(&mut self, operation: Operation, touched: u64, spares: &mut Spares) {
        let pending = self.pending.get_or_insert_with(|| spares.pendings.pop().unwrap_or_default());
        pending.len += operation.effect.len();
        pending.operations.push_back(Kept { operation, touched });
    }

    /// Takes an operation of another member. One that is committed, as all before it are, need not be kept.
    pub(super) fn follow(&mut self, operation: &Operation, commit: Seq, spares: &mut Spares) {
        let seq = self.base.seq.next();
        if self.pending.is_none() && seq <= commit {
            self.base = Position { epoch: operation.epoch, seq };
        } else {
            self.push(operation.apart(), TOUCHES_ALL, spares);
        }
    }

    /// Forgets the operations up to `seq`.
    pub(super) fn trim(&mut self, seq: Seq, spares: &mut Spares) {
        let Some(pending) = &mut self.pending else { return };
        while let Some(Kept { operation, .. }) =
            pending.operations.pop_front_if(|_| self.base.seq < seq)
        {
            pending.len -= operation.effect.len();
            self.base = Position { epoch: operation.epoch, seq: self.base.seq.next() };
            spares.buffers.keep(operation.effect);
        }
        if pending.operations.is_empty() && pending.gated.is_empty() {
            pending.stamp = Stamp::default();
            let capacity = pending.operations.capacity().max(pending.gated.capacity());
            let spare = self.pending.take();
            if capacity <= SPARE_COUNT_MAX && spares.pendings.len() < SPARES_MAX {
                spares.pendings.extend(spare);
            }
        }
    }

    /// The last operation that touched one of `keys`; [`TOUCHES_ALL`] among them: any operation.
    #[inline]
    pub(super) fn last_touching(&self, keys: &[u64]) -> Option<Seq> {
        let operations = &self.pending.as_ref()?.operations;
        let is_any = keys.contains(&TOUCHES_ALL);
        let touches =
            |kept: &Kept| is_any || kept.touched == TOUCHES_ALL || keys.contains(&kept.touched);
        let later = operations.iter().rev().position(touches)?;
        Some(Seq(self.base.seq.0 + (operations.len() - later) as u64))
    }

    /// Bytes of the operations.
    pub(super) fn len(&self) -> usize {
        self.pending.as_ref().map_or(0, |pending| pending.len)
    }

    /// How many operations there are.
    pub(super) fn count(&self) -> usize {
        self.pending.as_ref().map_or(0, |pending| pending.operations.len())
    }

    /// The primary's clocks at the last operation, if this member is the primary that executed it.
    pub(super) fn stamp(&self) -> Stamp {
        self.pending.as_ref().map_or_else(Stamp::default, |pending| pending.stamp)
    }

    /// Notes the clocks at the last operation.
    pub(super) fn set_stamp(&mut self, stamp: Stamp) {
        if let Some(pending) = &mut self.pending {
            pending.stamp = stamp;
        }
    }

    /// Has a reply wait for an operation that is kept.
    pub(super) fn wait(&mut self, reply: Gated) {
        let Some(Pending { gated, .. }) = self.pending.as_deref_mut() else {
            unreachable!("who waits for an operation waits for one that is kept")
        };
        // A read of an old operation overtakes nothing that waits for an older one.
        gated.insert_behind(reply, |other| other.gate <= reply.gate);
    }

    /// Whether replies wait.
    pub(super) fn has_waiting(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| !pending.gated.is_empty())
    }

    /// Whether replies that wait do so for what is not committed, leave in the order of that, and each once (A8).
    pub(super) fn is_in_order(&self, commit: Seq) -> bool {
        let Some(Pending { gated, .. }) = self.pending.as_deref() else { return true };
        let tickets: BTreeSet<Ticket> = gated.iter().map(|reply| reply.ticket).collect();
        gated.iter().all(|reply| reply.gate > commit)
            && gated.iter().is_sorted_by_key(|reply| reply.gate)
            && tickets.len() == gated.len()
    }

    /// Takes out the first reply that waits, if it is for an operation up to `commit`.
    pub(super) fn release(&mut self, commit: Seq) -> Option<Gated> {
        let pending = self.pending.as_mut()?;
        pending.gated.pop_front_if(|reply| reply.gate <= commit)
    }

    /// Takes out a reply that waits. Whether it was there.
    pub(super) fn give_up(&mut self, ticket: Ticket) -> bool {
        let Some(pending) = &mut self.pending else { return false };
        let before = pending.gated.len();
        pending.gated.retain(|gated| gated.ticket != ticket);
        pending.gated.len() < before
    }

    /// Begins anew after `base`.
    pub(super) fn reset(&mut self, base: Position) {
        *self = Self { base, pending: None };
    }
}
