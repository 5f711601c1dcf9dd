//! Messages between a slot's primary and its backups (docs/design/replication.md).
//!
//! Each message concerns one slot and travels between two members. State transfer messages
//! ([`Body::is_transfer`]) use one ordered stream, and all other messages use another.

use std::sync::Arc;

use ringhold_types::entry::Version;
use ringhold_types::id::{Epoch, Generation, MapIdx, NamespaceId, Seq};
use ringhold_types::slot::Slot;
use smallvec::SmallVec;

use crate::codec::{Decode, Encode, Malformed, Reader, encode_list, encoded_enum, encoded_struct};
use crate::replication::effect_buffer::EffectBytes;

/// The position of an operation in a slot's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The epoch of the primary that executed the operation.
    pub epoch: Epoch,
    /// The operation's sequence number.
    pub seq: Seq,
}

encoded_struct!(Position { epoch, seq });

/// An operation in a slot's log. Its sequence number is implied by its position in the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The epoch of the primary that executed the operation.
    pub epoch: Epoch,
    /// The changes that the operation makes.
    pub effect: EffectBytes,
}

encoded_struct!(Operation { epoch, effect });

impl Operation {
    /// Returns a clone that does not keep the received frame alive. See [`EffectBytes::detached`].
    #[must_use]
    pub(crate) fn detached(&self) -> Self {
        Self { epoch: self.epoch, effect: self.effect.detached() }
    }
}

/// Consecutive operations, usually just one.
pub(crate) type Operations = SmallVec<Operation, 1>;

impl Encode for Operations {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_list(self.iter(), out);
    }
}

impl Decode for Operations {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = reader.count()?;
        (0..count).map(|_| Operation::decode(reader)).collect()
    }
}

/// A primary's slot clock and highest version. A successor must not fall behind either.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The slot clock, in microseconds since the Unix epoch.
    pub clock_us: u64,
    /// The highest version assigned to any entry of the slot.
    pub version: u64,
}

encoded_struct!(Stamp { clock_us, version });

/// Identifies one version of an entry. No later value of the same key has the same version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryVersion {
    /// The namespace that contains the entry.
    pub namespace: NamespaceId,
    /// The hash of the key, computed with the cluster's seed.
    pub hash: u64,
    /// The version that the primary assigned to the entry's value.
    pub version: Version,
}

encoded_struct!(EntryVersion { namespace, hash, version });

/// A range of the order in which every member scans a slot's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanRange {
    /// The first cursor of the range.
    pub start: u64,
    /// The first cursor after the range.
    pub end: u64,
}

encoded_struct!(ScanRange { start, end });

impl ScanRange {
    /// The range of a whole slot.
    pub const ALL: Self = Self { start: 0, end: u64::MAX };
}

/// The digest of a [`ScanRange`] that starts where the previous one ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeDigest {
    /// The distance from the start of the range to its end.
    pub width: u64,
    /// A hash of all that the entries of the range consist of.
    pub hash: u64,
}

encoded_struct!(RangeDigest { width, hash });

/// Identifies the state of a slot. Replicas of one generation with equal marks have equal entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateMark {
    /// The last operation.
    pub last: Position,
    /// The slot's highest version. A log that starts again, as after a restore, repeats positions.
    pub version: u64,
}

encoded_struct!(StateMark { last, version });

/// A replication message about one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The slot that the message concerns.
    pub slot: Slot,
    /// The message type and its fields.
    pub body: Body,
    /// The sender's [sync point](crate::map::write_logs), or 0 if its cluster logs nothing.
    pub sync_point: u64,
}

impl Message {
    /// Creates a message. The owner of the shard adds the sync point.
    #[inline]
    #[must_use]
    pub const fn new(slot: Slot, body: Body) -> Self {
        Self { slot, body, sync_point: 0 }
    }
}

/// The first byte of an encoded message. The two messages that every write causes use fixed-width
/// integers, which are faster to encode and decode.
mod form {
    /// A slot followed by any [`Body`](super::Body).
    pub(crate) const ANY: u8 = 0;
    /// A [`Body::Replicate`](super::Body::Replicate) with one operation, in the same epoch as the
    /// previous operation.
    pub(crate) const NEXT: u8 = 1;
    /// A [`Body::Ack`](super::Body::Ack).
    pub(crate) const ACK: u8 = 2;
    /// A sync point, followed by one of the other forms. Needs feature version 6.
    pub(crate) const POINT: u8 = 3;
}

impl Encode for Message {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        if self.sync_point > 0 {
            out.push(form::POINT);
            self.sync_point.encode(out);
        }
        if let &Body::Replicate { epoch, sid, prev, ref operations, commit, stamp } = &self.body
            && let [operation] = &operations[..]
            && (operation.epoch, prev.epoch) == (epoch, epoch)
        {
            let Stamp { clock_us, version } = stamp;
            let numbers = [epoch.0, sid, prev.seq.0, commit.0, clock_us, version];
            encode_fixed(form::NEXT, self.slot, numbers, out);
            operation.effect.encode(out);
        } else if let &Body::Ack { epoch, sid, seq } = &self.body {
            encode_fixed(form::ACK, self.slot, [epoch.0, sid, seq.0], out);
        } else {
            out.push(form::ANY);
            self.slot.encode(out);
            self.body.encode(out);
        }
    }
}

impl Decode for Message {
    #[inline(always)] // Avoids a stall from copying the result.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut form = u8::decode(reader)?;
        let mut sync_point = 0;
        if form == form::POINT {
            sync_point = u64::decode(reader)?;
            form = u8::decode(reader)?;
        }
        match form {
            form::ANY => {
                Ok(Self { slot: Slot::decode(reader)?, body: Body::decode(reader)?, sync_point })
            }
            form::NEXT => {
                let (slot, [epoch, sid, seq, commit, clock_us, version]) = decode_fixed(reader)?;
                let epoch = Epoch(epoch);
                let operations =
                    SmallVec::from([Operation { epoch, effect: Decode::decode(reader)? }]);
                let (prev, stamp) =
                    (Position { epoch, seq: Seq(seq) }, Stamp { clock_us, version });
                let commit = Seq(commit);
                let body = Body::Replicate { epoch, sid, prev, operations, commit, stamp };
                Ok(Self { slot, body, sync_point })
            }
            form::ACK => {
                let (slot, [epoch, sid, seq]) = decode_fixed(reader)?;
                let body = Body::Ack { epoch: Epoch(epoch), sid, seq: Seq(seq) };
                Ok(Self { slot, body, sync_point })
            }
            tag => Err(Malformed::Unknown { field: "message form", tag }),
        }
    }
}

/// Appends the form byte, the slot and `numbers`, all with fixed widths.
#[inline(always)]
fn encode_fixed<const COUNT: usize>(
    form: u8,
    slot: Slot,
    numbers: [u64; COUNT],
    out: &mut Vec<u8>,
) {
    let mut bytes = [0; 64];
    bytes[0] = form;
    bytes[1..3].copy_from_slice(&slot.number().to_le_bytes());
    for (place, number) in bytes[3..].as_chunks_mut().0.iter_mut().zip(numbers) {
        *place = number.to_le_bytes();
    }
    out.extend_from_slice(&bytes[..3 + 8 * COUNT]);
}

/// Reads a slot and `COUNT` fixed-width integers.
#[inline(always)]
fn decode_fixed<const COUNT: usize>(
    reader: &mut Reader<'_>,
) -> Result<(Slot, [u64; COUNT]), Malformed> {
    let slot = Slot::new(u16::from_le_bytes(reader.array()?));
    let mut numbers = [0; COUNT];
    for (number, bytes) in numbers.iter_mut().zip(reader.take(8 * COUNT)?.as_chunks().0) {
        *number = u64::from_le_bytes(*bytes);
    }
    Ok((slot.ok_or(Malformed::OutOfRange { field: "slot" })?, numbers))
}

/// The contents of a replication message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Opens a session from a primary to a backup.
    Sync {
        /// The primary's epoch.
        epoch: Epoch,
        /// The generation of the primary's data.
        generation: Generation,
        /// The session id.
        sid: u64,
        /// The version of the slot configuration that the primary has applied.
        ver: MapIdx,
    },
    /// Accepts a session and reports the end of the backup's log.
    SyncAck {
        /// The epoch of the session.
        epoch: Epoch,
        /// The session id.
        sid: u64,
        /// The backup's last operation.
        last: Position,
    },
    /// Requests operations that a new primary lacks from a backup with a longer log.
    Fetch {
        /// The primary's epoch.
        epoch: Epoch,
        /// The session id.
        sid: u64,
        /// The first missing operation.
        from: Seq,
    },
    /// The reply to `Fetch`.
    Fetched {
        /// The primary's epoch.
        epoch: Epoch,
        /// The session id.
        sid: u64,
        /// The sequence number of the first operation.
        from: Seq,
        /// Consecutive operations from the backup's log.
        operations: Operations,
    },
    /// Carries the operations after `prev` to a backup.
    Replicate {
        /// The primary's epoch.
        epoch: Epoch,
        /// The session id.
        sid: u64,
        /// The position just before the first operation.
        prev: Position,
        /// Empty if the message only reports the commit.
        operations: Operations,
        /// The last operation that every in-sync member has.
        commit: Seq,
        /// The primary's slot clock and highest version.
        stamp: Stamp,
    },
    /// Acknowledges all operations up to `seq`.
    Ack {
        /// The epoch of the session.
        epoch: Epoch,
        /// The session id.
        sid: u64,
        /// The backup's last operation.
        seq: Seq,
    },
    /// Reports that operations are missing between the backup's log and a `Replicate` that it
    /// received.
    Gap {
        /// The epoch of the session.
        epoch: Epoch,
        /// The session id.
        sid: u64,
        /// The backup's last operation.
        last: Seq,
    },
    /// Rejects a message because the sender has promised a higher epoch.
    Stale {
        /// The highest epoch that the sender has promised.
        promised: Epoch,
    },
    /// Starts a state transfer. The receiver discards its data for the slot.
    TransferStart {
        /// The primary's epoch.
        epoch: Epoch,
        /// The generation of the primary's data.
        generation: Generation,
        /// The session id.
        sid: u64,
        /// The version of the slot configuration that the primary has applied.
        ver: MapIdx,
        /// The id under which the map lists the receiver as a transfer target.
        transfer_id: MapIdx,
    },
    /// Carries part of the slot's current data.
    TransferPart {
        /// The session id.
        sid: u64,
        /// The part number, counting from 1. A gap aborts the transfer.
        number: u64,
        /// A batch of entries, or an operation that was executed during the transfer.
        effect: EffectBytes,
    },
    /// Ends a state transfer and supplies the receiver's initial log.
    TransferDone {
        /// The session id.
        sid: u64,
        /// The number of the last part plus one.
        number: u64,
        /// The primary's commit position.
        base: Position,
        /// All operations after `base`. The transferred data already includes their effects.
        tail: Operations,
        /// The primary's slot clock and highest version.
        stamp: Stamp,
    },
    /// Reports that the backup has no memory for further operations on this slot.
    GaveUp {
        /// The session id.
        sid: u64,
    },
    /// Asks the primary to evict those of the listed entries that are not hot. A backup sends this
    /// when its memory is full and backup data takes more than its share.
    Evict {
        /// The candidates for eviction.
        entries: Vec<EntryVersion>,
    },
    /// Starts a state transfer to a member that retains an outdated replica, and keeps its entries.
    ResyncStart {
        /// The primary's epoch.
        epoch: Epoch,
        /// The generation of the primary's data.
        generation: Generation,
        /// The session id.
        sid: u64,
        /// The version of the slot configuration that the primary has applied.
        ver: MapIdx,
        /// The id under which the map lists the receiver as a transfer target.
        transfer_id: MapIdx,
        /// The primary's state before the first part.
        state: StateMark,
    },
    /// Requests the digests of the next entries that a resync has not compared.
    DigestRequest {
        /// The session id.
        sid: u64,
    },
    /// The reply to `DigestRequest`.
    Digests {
        /// The session id.
        sid: u64,
        /// The cursor up to which the sender's entries need no comparison.
        start: u64,
        /// Consecutive ranges from `start` on.
        ranges: Vec<RangeDigest>,
    },
    /// A part of a resync that reports the result of a comparison.
    Compared {
        /// The session id.
        sid: u64,
        /// The part number.
        number: u64,
        /// The cursor up to which the entries have been compared.
        end: u64,
        /// The ranges whose entries the receiver must remove. Later parts bring the current ones.
        outdated: Vec<ScanRange>,
    },
    /// Tests whether data gets through to a member and is processed. The slot has no meaning.
    Probe {
        /// The sender's time in nanoseconds.
        sent_at: u64,
        /// Bytes that make the probe fill a packet.
        padding: Arc<[u8]>,
    },
    /// The reply to `Probe`.
    ProbeAck {
        /// The time in the probe.
        sent_at: u64,
        /// The padding of the probe, which tests the way back.
        padding: Arc<[u8]>,
    },
    /// Like `Evict`, from a backup that is full of large collections that their primaries spare.
    EvictSpared {
        /// The candidates for eviction.
        entries: Vec<EntryVersion>,
    },
}

impl Body {
    /// Returns whether this is a state transfer message. Transfers are bulky and use their own
    /// stream, so that other messages never wait behind them.
    #[must_use]
    pub const fn is_transfer(&self) -> bool {
        matches!(
            self,
            Self::TransferStart { .. }
                | Self::TransferPart { .. }
                | Self::TransferDone { .. }
                | Self::ResyncStart { .. }
                | Self::DigestRequest { .. }
                | Self::Digests { .. }
                | Self::Compared { .. }
        )
    }

    /// Returns the first effect that the receiver will apply, if the message is a `TransferPart` or
    /// a `Replicate`.
    #[must_use]
    pub fn effect(&self) -> Option<&EffectBytes> {
        if let Self::TransferPart { effect, .. } = self {
            return Some(effect);
        }
        let Self::Replicate { operations, .. } = self else { return None };
        operations.first().map(|operation| &operation.effect)
    }

    /// Returns the total bytes of the message's effects.
    #[must_use]
    pub fn effects_len(&self) -> usize {
        if let Self::Replicate { operations, .. }
        | Self::Fetched { operations, .. }
        | Self::TransferDone { tail: operations, .. } = self
        {
            return operations.iter().map(|operation| operation.effect.len()).sum();
        }
        self.effect().map_or(0, |effect| effect.len())
    }
}

encoded_enum!(Body, "message" {
    1 => Sync { epoch, generation, sid, ver },
    2 => SyncAck { epoch, sid, last },
    3 => Fetch { epoch, sid, from },
    4 => Fetched { epoch, sid, from, operations },
    5 => Replicate { epoch, sid, prev, operations, commit, stamp },
    6 => Ack { epoch, sid, seq },
    7 => Gap { epoch, sid, last },
    8 => Stale { promised },
    9 => TransferStart { epoch, generation, sid, ver, transfer_id },
    10 => TransferPart { sid, number, effect },
    11 => TransferDone { sid, number, base, tail, stamp },
    12 => GaveUp { sid },
    13 => Evict { entries },
    14 => ResyncStart { epoch, generation, sid, ver, transfer_id, state },
    15 => DigestRequest { sid },
    16 => Digests { sid, start, ranges },
    17 => Compared { sid, number, end, outdated },
    18 => Probe { sent_at, padding },
    19 => ProbeAck { sent_at, padding },
    20 => EvictSpared { entries },
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_width_and_general_encodings_round_trip() {
        let operation = |epoch| Operation { epoch: Epoch(epoch), effect: vec![7; 200].into() };
        let replicate = |epoch, operations: Operations| Body::Replicate {
            epoch: Epoch(epoch),
            sid: u64::MAX,
            prev: Position { epoch: Epoch(3), seq: Seq(1 << 40) },
            operations,
            commit: Seq(9),
            stamp: Stamp { clock_us: 1 << 50, version: u64::MAX - 1 },
        };
        let bodies = [
            (replicate(3, SmallVec::from([operation(3)])), form::NEXT),
            (replicate(4, SmallVec::from([operation(4)])), form::ANY),
            (replicate(3, SmallVec::from([operation(2)])), form::ANY),
            (replicate(3, SmallVec::from([operation(3), operation(3)])), form::ANY),
            (replicate(3, SmallVec::new()), form::ANY),
            (Body::Ack { epoch: Epoch(1 << 33), sid: 1, seq: Seq(u64::MAX) }, form::ACK),
            (Body::GaveUp { sid: 2 }, form::ANY),
        ];
        for (body, form) in bodies {
            let message =
                Message::new(Slot::new(16_383).expect("16383 is the last valid slot"), body);
            let marked = Message { sync_point: 1 << 20, ..message.clone() };
            assert_eq!(Message::from_bytes(&marked.to_bytes()), Ok(marked));
            let bytes = message.to_bytes();
            assert_eq!((Message::from_bytes(&bytes), bytes[0]), (Ok(message), form));
            for len in 0..bytes.len() {
                assert_eq!(Message::from_bytes(&bytes[..len]), Err(Malformed::Truncated), "{len}");
            }
        }
        let outside = [&[form::ACK, 0, 0x40][..], &[0; 24]].concat();
        assert_eq!(Message::from_bytes(&outside), Err(Malformed::OutOfRange { field: "slot" }));
        let unknown = Malformed::Unknown { field: "message form", tag: 4 };
        assert_eq!(Message::from_bytes(&[4]), Err(unknown));
    }
}
