//! Limits a [state transfer](super::transfer) to the entries that its target lacks
//! (docs/design/resync.md).
//!
//! ```text
//! primary                              target
//!    │── ResyncStart ───────────────────▶│  keeps its entries
//!    │── DigestRequest ─────────────────▶│  ┐
//!    │◀─ Digests ────────────────────────│  │ once per page
//!    │── Compared ──────────────────────▶│  │ removes the ranges that differ
//!    │── TransferPart … ────────────────▶│  ┘
//!    │── TransferDone ──────────────────▶│
//! ```
//!
//! A cursor divides the target's entries. Before it, each entry is current or missing, as in a full
//! transfer, and operations apply. From it on, operations are ignored, so that digests stay true
//! while they travel. The primary compares and sends `Compared` in one step, on the stream of the
//! operations. Each operation is therefore either seen by the comparison or applied by the target.

use ringhold_types::id::MapIdx;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::message::{Body, Message, RangeDigest, ScanRange, StateMark};
use super::received::{PartHeader, Session, TransferHeader};
use super::replica::{Role, Transfer};
use super::{Outbox, Replicas, SlotStore, StoreRole};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// Bytes of entries per digest. A digest takes about 13 bytes, and a change resends its whole
/// range, so this is the cheapest length if 1% of entries of 100 bytes change.
const RANGE_LEN: usize = 384;
/// The primary stops hashing a range at this many bytes, since the target cannot have as many. The
/// margin is for entries that the two store in different forms.
const RANGE_LEN_MAX: usize = 4 * RANGE_LEN;
/// Bytes of entries whose digests travel together. Both sides hash them under the shard's lock.
const PAGE_LEN: usize = 1 << 20;
/// Maximum number of a shard's slots with a page in progress. Further ones wait.
const COMPARING_MAX: usize = 16;

impl Replicas {
    pub(super) fn state_mark(&self, slot: Slot, store: &impl SlotStore) -> StateMark {
        StateMark { last: self.replica(slot).log.last(), version: store.stamp(slot).version }
    }

    /// Frees the places of the slots that have no page in progress any more.
    pub(super) fn review_comparing(&mut self) {
        let has_page = |it: &Transfer| {
            !it.is_refused() && (it.requested_at.is_some() || !it.unsent.is_empty())
        };
        let mut comparing = std::mem::take(&mut self.comparing);
        comparing.retain(|slot| self.replica(*slot).transfers().iter().any(has_page));
        self.comparing = comparing;
    }

    /// Returns whether `transfer` needs digests, and cannot request them now.
    pub(super) fn awaits_digests(&self, transfer: &Transfer) -> bool {
        let needs_page = transfer.unsent.is_empty() && transfer.compared < ScanRange::ALL.end;
        transfer.requested_at.is_some() || needs_page && self.comparing.len() >= COMPARING_MAX
    }

    /// Requests the next page of digests for the transfer at `idx`.
    pub(super) fn request_digests(
        &mut self,
        now: Instant,
        slot: Slot,
        idx: usize,
        out: &mut Outbox,
    ) {
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        let transfer = &mut primary.transfers[idx];
        transfer.requested_at = Some(now.after(transfer.transmit_time()));
        let body = Body::DigestRequest { sid: transfer.sid };
        out.messages.push((transfer.member, Message::new(slot, body)));
        if !self.comparing.contains(&slot) {
            self.comparing.push(slot);
        }
        self.scheduler.await_reply(self.index(slot));
    }

    /// Handles `Digests`: finds the ranges that differ, and queues them for the scan.
    pub(super) fn on_digests(
        &mut self,
        TransferHeader { slot, from, sid }: TransferHeader,
        start: u64,
        digests: &[RangeDigest],
        store: &impl SlotStore,
        out: &mut Outbox,
    ) {
        let Some(primary) = &mut self.replica_mut(slot).primary else { return };
        let is_awaited = |it: &&mut Transfer| {
            (it.member, it.sid) == (from, sid)
                && it.requested_at.is_some()
                && (start == it.compared || start == ScanRange::ALL.end)
        };
        let Some(transfer) = primary.transfers.iter_mut().find(is_awaited) else { return };
        let (outdated, end) = compare(slot, start, digests, store);
        transfer.unsent = outdated.iter().rev().copied().collect();
        (transfer.compared, transfer.requested_at) = (end, None);
        transfer.parts += 1;
        let body = Body::Compared { sid, number: transfer.parts, end, outdated };
        out.messages.push((from, Message::new(slot, body)));
    }

    /// Handles `ResyncStart`. `state` is the primary's.
    pub(super) fn on_resync_start(
        &mut self,
        session: Session,
        transfer_id: MapIdx,
        state: StateMark,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let (slot, replica) = (session.slot, self.replica(session.slot));
        let is_same_generation = replica.generation == session.generation;
        let is_whole = self.whole_generation(slot).is_some();
        let is_unchanged = self.state_mark(slot, store) == state || without(Rule::ResyncState);
        if !self.accept_transfer(session, transfer_id, out) {
            return;
        }
        if is_same_generation {
            store.clear_records(slot);
        } else {
            store.clear(slot);
        }
        store.set_role(slot, StoreRole::Backup);
        if is_same_generation && is_whole && is_unchanged {
            mark("resync.unchanged");
        } else {
            self.replica_mut(slot).compared = ScanRange::ALL.start;
        }
    }

    /// Handles `DigestRequest`.
    pub(super) fn on_digest_request(
        &self,
        TransferHeader { slot, from, sid }: TransferHeader,
        store: &impl SlotStore,
        out: &mut Outbox,
    ) {
        let replica = self.replica(slot);
        let body =
            if (replica.role, replica.follows, replica.sid) == (Role::Syncing, Some(from), sid) {
                let start = replica.compared;
                Body::Digests { sid, start, ranges: digest_page(slot, start, store) }
            } else {
                Body::GaveUp { sid }
            };
        out.messages.push((from, Message::new(slot, body)));
    }

    /// Handles `Compared`.
    pub(super) fn on_compared(
        &mut self,
        header: PartHeader,
        end: u64,
        outdated: &[ScanRange],
        store: &mut impl SlotStore,
    ) {
        if !self.is_next_part(header, store) {
            return;
        }
        for range in outdated.iter().filter(|_| !without(Rule::ResyncDeletions)) {
            store.remove_range(header.slot, *range);
        }
        self.replica_mut(header.slot).compared = end;
    }
}

/// Returns the digests of about [`PAGE_LEN`] bytes of entries from `start` on.
fn digest_page(slot: Slot, start: u64, store: &impl SlotStore) -> Vec<RangeDigest> {
    let (mut digests, mut rest, mut len) = (Vec::new(), ScanRange { start, ..ScanRange::ALL }, 0);
    while rest.start < rest.end && len < PAGE_LEN {
        let digest = store.digest(slot, rest, RANGE_LEN);
        digests.push(RangeDigest { width: digest.end - rest.start, hash: digest.hash });
        (rest.start, len) = (digest.end, len + digest.len);
    }
    digests
}

/// Returns the ranges in which `store` differs from a page of digests, and the end of the page.
fn compare(
    slot: Slot,
    mut start: u64,
    digests: &[RangeDigest],
    store: &impl SlotStore,
) -> (Vec<ScanRange>, u64) {
    let mut outdated = Vec::<ScanRange>::new();
    for theirs in digests {
        let range = ScanRange { start, end: start.saturating_add(theirs.width) };
        let own = store.digest(slot, range, RANGE_LEN_MAX);
        if (own.end, own.hash) == (range.end, theirs.hash) {
            mark("resync.range-kept");
        } else if let Some(last) = outdated.last_mut().filter(|last| last.end == start) {
            last.end = range.end;
        } else {
            mark("resync.range-replaced");
            outdated.push(range);
        }
        start = range.end;
    }
    (outdated, start)
}
