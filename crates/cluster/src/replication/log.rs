//! A slot's log: the retained operations after a base position, and the replies that wait for them
//! to commit.
//!
//! Writes spread over all slots, but few slots have operations in flight at any time. Slots
//! therefore take their log storage from a per-shard pool ([`Spares`]), which reuses memory that is
//! still in the CPU cache.

use std::collections::BTreeSet;

use ringhold_types::id::Seq;
use ringhold_types::prefetch::prefetch_lines;

use super::Ticket;
use super::queue::Queue;
use crate::replication::effect_buffer::BufferPool;
use crate::replication::message::{Operation, Operations, Position, Stamp};

/// The key hash of an operation that may affect any key of the slot.
pub(super) const TOUCHES_ALL: u64 = 0;

/// Maximum number of `Pending` allocations that a shard pools.
const SPARES_MAX: usize = 64;
/// A `Pending` whose queues grew beyond this many entries is freed instead of pooled.
const SPARE_COUNT_MAX: usize = 64;

/// A shard's pool of reusable log storage and effect buffers.
#[derive(Debug, Default)]
pub(super) struct Spares {
    #[expect(clippy::vec_box, reason = "the box itself is moved into a slot's log")]
    pendings: Vec<Box<Pending>>,
    pub(super) buffers: BufferPool,
}

impl Spares {
    /// Prefetches the allocations that will be taken next.
    #[inline]
    pub(super) fn prefetch(&self) {
        if let Some(pending) = self.pendings.last() {
            pending.prefetch();
        }
        self.buffers.prefetch_next();
    }
}

/// A reply that waits until `commit_point` is committed.
#[derive(Clone, Copy, Debug)]
pub struct WaitingReply {
    /// The operation that must be committed before the reply is sent.
    pub commit_point: Seq,
    /// Identifies the reply when it is released.
    pub ticket: Ticket,
    /// Whether the request is a write, whose outcome is unknown if the primary steps down.
    pub is_write: bool,
}

/// A retained operation and the hash of the key that it touched (see [`super::Replicas::append`]).
#[derive(Debug)]
struct LogEntry {
    operation: Operation,
    touched: u64,
}

/// The storage of a non-empty log.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct Pending {
    operations: Queue<LogEntry>,
    /// Total size of the effects in bytes.
    len: usize,
    /// The primary's stamp after the last operation.
    stamp: Stamp,
    /// Waiting replies, sorted by commit point.
    waiting: Queue<WaitingReply>,
}

impl Pending {
    #[inline]
    fn prefetch(&self) {
        prefetch_lines::<{ size_of::<Self>() / align_of::<Self>() }>(self);
    }
}

/// The operations of a slot after a base position.
#[derive(Debug, Default)]
pub(super) struct SlotLog {
    base: Position,
    /// `None` if the log is empty.
    pending: Option<Box<Pending>>,
}

impl SlotLog {
    /// Prefetches the log's storage. Returns false if the log is empty.
    #[inline]
    pub(super) fn prefetch(&self) -> bool {
        self.pending.as_deref().inspect(|pending| pending.prefetch()).is_some()
    }

    /// Returns the position just before the first retained operation.
    pub(super) fn base(&self) -> Position {
        self.base
    }

    /// Returns the position of the last operation, or the base if the log is empty.
    #[inline]
    pub(super) fn last(&self) -> Position {
        let Some(pending) = &self.pending else { return self.base };
        let seq = Seq(self.base.seq.0 + pending.operations.len() as u64);
        let last = pending.operations.back();
        last.map_or(self.base, |last| Position { epoch: last.operation.epoch, seq })
    }

    /// Returns the position of `seq`, or `None` if it is neither retained nor the base.
    pub(super) fn at(&self, seq: Seq) -> Option<Position> {
        if seq == self.base.seq {
            return Some(self.base);
        }
        self.operation(seq).map(|operation| Position { epoch: operation.epoch, seq })
    }

    /// Returns operation `seq` if it is retained.
    pub(super) fn operation(&self, seq: Seq) -> Option<&Operation> {
        let entry = self.pending.as_ref()?.operations.get(self.index(seq)?);
        entry.map(|entry| &entry.operation)
    }

    fn index(&self, seq: Seq) -> Option<usize> {
        usize::try_from(seq.0.checked_sub(self.base.seq.0 + 1)?).ok()
    }

    /// Returns the operations after `seq`, up to `len_max` bytes of effects but at least one
    /// operation. `seq` must be retained or be the base.
    #[inline]
    pub(super) fn after(&self, seq: Seq, len_max: usize) -> Operations {
        let Some(pending) = &self.pending else { return Operations::new() };
        let first = self.index(seq.next()).unwrap_or(0);
        if first + 1 == pending.operations.len()
            && let Some(last) = pending.operations.back()
        {
            // Fast path: there is almost always exactly one.
            return Operations::from([last.operation.clone()]);
        }
        let mut len = 0;
        let operations = pending.operations.iter().map(|entry| &entry.operation);
        let within = operations.skip(first).take_while(|operation| {
            let is_first = len == 0;
            len += operation.effect.len();
            is_first || len <= len_max
        });
        within.cloned().collect()
    }

    /// Appends an operation. `touched` is the hash of its key (see [`super::Replicas::append`]).
    #[inline]
    pub(super) fn push(&mut self, operation: Operation, touched: u64, spares: &mut Spares) {
        let pending = self.pending.get_or_insert_with(|| spares.pendings.pop().unwrap_or_default());
        pending.len += operation.effect.len();
        pending.operations.push_back(LogEntry { operation, touched });
    }

    /// Appends an operation received from the primary. If the log is empty and the operation is
    /// already committed, only the base advances.
    pub(super) fn push_replicated(
        &mut self,
        operation: &Operation,
        commit: Seq,
        spares: &mut Spares,
    ) {
        let seq = self.base.seq.next();
        if self.pending.is_none() && seq <= commit {
            self.base = Position { epoch: operation.epoch, seq };
        } else {
            self.push(operation.detached(), TOUCHES_ALL, spares);
        }
    }

    /// Discards the operations up to and including `seq`.
    pub(super) fn trim(&mut self, seq: Seq, spares: &mut Spares) {
        let Some(pending) = &mut self.pending else { return };
        while let Some(LogEntry { operation, .. }) =
            pending.operations.pop_front_if(|_| self.base.seq < seq)
        {
            pending.len -= operation.effect.len();
            self.base = Position { epoch: operation.epoch, seq: self.base.seq.next() };
            spares.buffers.recycle(operation.effect);
        }
        if pending.operations.is_empty() && pending.waiting.is_empty() {
            pending.stamp = Stamp::default();
            let capacity = pending.operations.capacity().max(pending.waiting.capacity());
            let spare = self.pending.take();
            if capacity <= SPARE_COUNT_MAX && spares.pendings.len() < SPARES_MAX {
                spares.pendings.extend(spare);
            }
        }
    }

    /// Returns the last operation that touched any of `keys`. If `keys` contains [`TOUCHES_ALL`],
    /// every operation matches.
    #[inline]
    pub(super) fn last_touching(&self, keys: &[u64]) -> Option<Seq> {
        let operations = &self.pending.as_ref()?.operations;
        let is_any = keys.contains(&TOUCHES_ALL);
        let touches = |entry: &LogEntry| {
            is_any || entry.touched == TOUCHES_ALL || keys.contains(&entry.touched)
        };
        let later = operations.iter().rev().position(touches)?;
        Some(Seq(self.base.seq.0 + (operations.len() - later) as u64))
    }

    /// Returns the total size of the retained effects in bytes.
    pub(super) fn len(&self) -> usize {
        self.pending.as_ref().map_or(0, |pending| pending.len)
    }

    /// Returns the number of retained operations.
    pub(super) fn count(&self) -> usize {
        self.pending.as_ref().map_or(0, |pending| pending.operations.len())
    }

    /// Returns the stamp of the last operation. It is set only on the primary that executed the
    /// operation.
    pub(super) fn stamp(&self) -> Stamp {
        self.pending.as_ref().map_or_else(Stamp::default, |pending| pending.stamp)
    }

    /// Records the stamp of the last operation.
    pub(super) fn set_stamp(&mut self, stamp: Stamp) {
        if let Some(pending) = &mut self.pending {
            pending.stamp = stamp;
        }
    }

    /// Queues a reply until its commit point, which must be a retained operation, is reached.
    pub(super) fn wait(&mut self, reply: WaitingReply) {
        let Some(Pending { waiting, .. }) = self.pending.as_deref_mut() else {
            unreachable!("a reply waits only for a retained operation")
        };
        // Keep the queue sorted by commit point: a read may wait for an older operation than the
        // newest write.
        waiting.insert_sorted(reply, |other| other.commit_point <= reply.commit_point);
    }

    /// Returns whether any reply is waiting.
    pub(super) fn has_waiting(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| !pending.waiting.is_empty())
    }

    /// Checks invariant A8: waiting replies are uncommitted, are sorted by commit point and have
    /// unique tickets.
    pub(super) fn is_in_order(&self, commit: Seq) -> bool {
        let Some(Pending { waiting, .. }) = self.pending.as_deref() else { return true };
        let tickets: BTreeSet<Ticket> = waiting.iter().map(|reply| reply.ticket).collect();
        waiting.iter().all(|reply| reply.commit_point > commit)
            && waiting.iter().is_sorted_by_key(|reply| reply.commit_point)
            && tickets.len() == waiting.len()
    }

    /// Removes and returns the first waiting reply if its commit point is at most `commit`.
    pub(super) fn release(&mut self, commit: Seq) -> Option<WaitingReply> {
        let pending = self.pending.as_mut()?;
        pending.waiting.pop_front_if(|reply| reply.commit_point <= commit)
    }

    /// Removes a waiting reply. Returns whether it was found.
    pub(super) fn cancel_wait(&mut self, ticket: Ticket) -> bool {
        let Some(pending) = &mut self.pending else { return false };
        let before = pending.waiting.len();
        pending.waiting.retain(|waiting| waiting.ticket != ticket);
        pending.waiting.len() < before
    }

    /// Empties the log and restarts it at `base`.
    pub(super) fn reset(&mut self, base: Position) {
        *self = Self { base, pending: None };
    }
}
