//! The fields of received replication messages, grouped as their handlers take them.

use ringhold_types::id::{Epoch, Generation, MapIdx, Member, Seq};
use ringhold_types::slot::Slot;

use super::message::{Operations, Position, Stamp};

/// The slot, sender and session of a message between a primary and a backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionHeader {
    pub(super) slot: Slot,
    pub(super) from: Member,
    pub(super) epoch: Epoch,
    pub(super) sid: u64,
}

/// The session that a `Sync` or `TransferStart` message opens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    pub(super) slot: Slot,
    pub(super) from: Member,
    pub(super) epoch: Epoch,
    pub(super) generation: Generation,
    pub(super) sid: u64,
    pub(super) ver: MapIdx,
}

/// The payload of a `Replicate` message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replicate<'m> {
    pub(super) prev: Position,
    pub(super) operations: &'m Operations,
    pub(super) commit: Seq,
    pub(super) stamp: Stamp,
}

/// The payload of a `Fetched` message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fetched<'m> {
    /// The sequence number of the first operation.
    pub(super) first: Seq,
    pub(super) operations: &'m Operations,
}

/// The slot, sender and session of a `DigestRequest` or `Digests` message.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransferHeader {
    pub(super) slot: Slot,
    pub(super) from: Member,
    pub(super) sid: u64,
}

/// The slot, sender, session and part number of a numbered message of a transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartHeader {
    pub(super) slot: Slot,
    pub(super) from: Member,
    pub(super) sid: u64,
    pub(super) number: u64,
}

/// The payload of a `TransferDone` message.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransferDone<'m> {
    pub(super) base: Position,
    pub(super) tail: &'m Operations,
    pub(super) stamp: Stamp,
}
