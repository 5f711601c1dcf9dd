//! Passes each received message to its handler.

use std::sync::Arc;

use ringhold_types::id::Member;
use ringhold_types::time::Instant;

use super::message::{Body, Message};
use super::received::{
    Fetched, PartHeader, Replicate, Session, SessionHeader, TransferDone, TransferHeader,
};
use super::{Outbox, Replicas, SlotStore};

impl Replicas {
    /// Handles a replication message from another member.
    pub fn receive(
        &mut self,
        now: Instant,
        from: Member,
        message: &Message,
        store: &mut impl SlotStore,
        out: &mut Outbox,
    ) {
        let slot = message.slot;
        if !self.has(slot) || self.replica(slot).is_invalid && needs_valid_replica(&message.body) {
            return;
        }
        let header = |epoch, sid| SessionHeader { slot, from, epoch, sid };
        let part = |sid, number| PartHeader { slot, from, sid, number };
        let transfer = |sid| TransferHeader { slot, from, sid };
        let log_size = self.log_size_of(slot);
        match &message.body {
            &Body::Sync { epoch, generation, sid, ver } => {
                let session = Session { slot, from, epoch, generation, sid, ver };
                self.on_sync(session, store, out);
            }
            &Body::SyncAck { epoch, sid, last } => {
                self.on_sync_ack(now, header(epoch, sid), last, store, out);
            }
            &Body::Fetch { epoch, sid, from: first } => {
                self.on_fetch(header(epoch, sid), first, store, out);
            }
            &Body::Fetched { epoch, sid, from: first, ref operations } => {
                self.on_fetched(now, header(epoch, sid), Fetched { first, operations }, store, out);
            }
            &Body::Replicate { epoch, sid, prev, ref operations, commit, stamp } => {
                let replicate = Replicate { prev, operations, commit, stamp };
                self.on_replicate(now, header(epoch, sid), replicate, store, out);
            }
            &Body::Ack { epoch, sid, seq } => self.on_ack(now, header(epoch, sid), seq, store, out),
            &Body::Gap { epoch, sid, last } => self.on_gap(now, header(epoch, sid), last, out),
            &Body::Stale { promised } => self.on_stale(slot, promised, store, out),
            &Body::TransferStart { epoch, generation, sid, ver, transfer_id } => {
                let session = Session { slot, from, epoch, generation, sid, ver };
                self.on_transfer_start(session, transfer_id, store, out);
            }
            &Body::TransferPart { sid, number, ref effect } => {
                self.on_transfer_part(part(sid, number), effect, store, out);
            }
            &Body::TransferDone { sid, number, base, ref tail, stamp } => {
                let done = TransferDone { base, tail, stamp };
                self.on_transfer_done(part(sid, number), done, store, out);
            }
            &Body::ResyncStart { epoch, generation, sid, ver, transfer_id, state } => {
                let session = Session { slot, from, epoch, generation, sid, ver };
                self.on_resync_start(session, transfer_id, state, store, out);
            }
            &Body::DigestRequest { sid } => self.on_digest_request(transfer(sid), store, out),
            &Body::Digests { sid, start, ref ranges } => {
                self.on_digests(transfer(sid), start, ranges, store, out);
            }
            &Body::Compared { sid, number, end, ref outdated } => {
                self.on_compared(part(sid, number), end, outdated, store);
            }
            &Body::Probe { sent_at, ref padding } => {
                let body = Body::ProbeAck { sent_at, padding: Arc::clone(padding) };
                out.messages.push((from, Message::new(slot, body)));
            }
            &Body::ProbeAck { sent_at, .. } => self.view.leases.note_probe(from, Instant(sent_at)),
            &Body::GaveUp { sid } => self.on_gave_up(now, slot, from, sid),
            // The caller handles these, because evictions are executed like any other write.
            Body::Evict { .. } | Body::EvictSpared { .. } => {}
        }
        self.update_log_sizes(slot, log_size, out);
    }
}

/// Returns false for probes, and for the start of a transfer, which replaces an invalid replica.
fn needs_valid_replica(body: &Body) -> bool {
    !matches!(
        body,
        Body::TransferStart { .. }
            | Body::ResyncStart { .. }
            | Body::Probe { .. }
            | Body::ProbeAck { .. }
    )
}
