//! What a slot's primary and its backups say to each other.
//!
//! A message is about one slot and travels between two members. Those that fill a copy ([`Body::fills`]) are on one ordered
//! stream, all others about a slot on another. The names in docs/design/replication.md are in parentheses.

use ringhold_types::entry::Version;
use ringhold_types::id::{Epoch, Generation, MapIdx, NamespaceId, Seq};
use ringhold_types::slot::Slot;
use smallvec::{SmallVec, smallvec};

use crate::codec::{Decode, Encode, Malformed, Reader, encode_list, encoded_enum, encoded_struct};
use crate::replication::effect_buffer::EffectBytes;

/// A place in a slot's order: which operation, and in which epoch it was given its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The epoch of the primary that numbered it.
    pub epoch: Epoch,
    /// Its number.
    pub seq: Seq,
}

encoded_struct!(Position { epoch, seq });

/// An operation of a slot's order; its number follows from its place in the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The epoch of the primary that numbered it.
    pub epoch: Epoch,
    /// What it does.
    pub effect: EffectBytes,
}

encoded_struct!(Operation { epoch, effect });

impl Operation {
    /// The same for who keeps it: see [`EffectBytes::apart`].
    #[must_use]
    pub fn apart(&self) -> Self {
        Self { epoch: self.epoch, effect: self.effect.apart() }
    }
}

/// Operations that follow one another, mostly one.
pub type Operations = SmallVec<[Operation; 1]>;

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

/// The clocks of a slot's primary: what a successor's must not be behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The slot's clock, in microseconds since 1970.
    pub clock_us: u64,
    /// The greatest version that an entry of the slot was given.
    pub version: u64,
}

encoded_struct!(Stamp { clock_us, version });

/// An entry of a slot as it was when it was written: no later content of its key has the same version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// Its namespace.
    pub namespace: NamespaceId,
    /// The hash of its key under the cluster's seed.
    pub hash: u64,
    /// Its stamp.
    pub version: Version,
}

encoded_struct!(Written { namespace, hash, version });

/// A message about one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The slot.
    pub slot: Slot,
    /// What is said.
    pub body: Body,
}

/// What the bytes of a message begin with. What every write takes has numbers of a fixed length: they are many, and cost
/// less time so.
mod form {
    /// A slot and a [`Body`](super::Body).
    pub(crate) const ANY: u8 = 0;
    /// A [`Body::Replicate`](super::Body::Replicate) of one operation, in the epoch of the one before it.
    pub(crate) const NEXT: u8 = 1;
    /// A [`Body::Ack`](super::Body::Ack).
    pub(crate) const ACK: u8 = 2;
}

impl Encode for Message {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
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
    #[inline(always)] // Else it is written in parts and copied whole, which stalls.
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match u8::decode(reader)? {
            form::ANY => Ok(Self { slot: Slot::decode(reader)?, body: Body::decode(reader)? }),
            form::NEXT => {
                let (slot, [epoch, sid, seq, commit, clock_us, version]) = decode_fixed(reader)?;
                let epoch = Epoch(epoch);
                let operations = smallvec![Operation { epoch, effect: Decode::decode(reader)? }];
                let (prev, stamp) =
                    (Position { epoch, seq: Seq(seq) }, Stamp { clock_us, version });
                let commit = Seq(commit);
                let body = Body::Replicate { epoch, sid, prev, operations, commit, stamp };
                Ok(Self { slot, body })
            }
            form::ACK => {
                let (slot, [epoch, sid, seq]) = decode_fixed(reader)?;
                Ok(Self { slot, body: Body::Ack { epoch: Epoch(epoch), sid, seq: Seq(seq) } })
            }
            tag => Err(Malformed::Unknown { what: "form of a message", tag }),
        }
    }
}

/// Appends a form, a slot and numbers, each of a fixed length.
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
    for (place, number) in bytes[3..].chunks_exact_mut(8).zip(numbers) {
        place.copy_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&bytes[..3 + 8 * COUNT]);
}

/// Takes a slot and numbers of a fixed length.
#[inline(always)]
fn decode_fixed<const COUNT: usize>(
    reader: &mut Reader<'_>,
) -> Result<(Slot, [u64; COUNT]), Malformed> {
    let slot = Slot::new(u16::from_le_bytes(reader.array()?));
    let mut numbers = [0; COUNT];
    for (number, bytes) in numbers.iter_mut().zip(reader.take(8 * COUNT)?.as_chunks().0) {
        *number = u64::from_le_bytes(*bytes);
    }
    Ok((slot.ok_or(Malformed::OutOfRange { what: "slot" })?, numbers))
}

/// What is said about a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A primary opens a session with a backup.
    Sync {
        /// The primary's epoch.
        epoch: Epoch,
        /// The generation of its data.
        generation: Generation,
        /// The session.
        sid: u64,
        /// The configuration it acts on.
        ver: MapIdx,
    },
    /// The backup follows, and says how far its log goes.
    SyncAck {
        /// The epoch that it follows.
        epoch: Epoch,
        /// The session.
        sid: u64,
        /// Its last operation.
        last: Position,
    },
    /// A new primary lacks operations from this one on, which the backup has.
    Fetch {
        /// The primary's epoch.
        epoch: Epoch,
        /// The session.
        sid: u64,
        /// The first it lacks.
        from: Seq,
    },
    /// What was asked for, from there on. (`FetchResp`)
    Fetched {
        /// The primary's epoch.
        epoch: Epoch,
        /// The session.
        sid: u64,
        /// The number of the first.
        from: Seq,
        /// The operations.
        operations: Operations,
    },
    /// Operations that follow `prev`. (`Repl`)
    Replicate {
        /// The primary's epoch.
        epoch: Epoch,
        /// The session.
        sid: u64,
        /// What is before the first.
        prev: Position,
        /// The operations; none: only the commit is told.
        operations: Operations,
        /// Every in-sync member has everything up to here.
        commit: Seq,
        /// The primary's clocks.
        stamp: Stamp,
    },
    /// The backup has everything up to here.
    Ack {
        /// The epoch that it follows.
        epoch: Epoch,
        /// The session.
        sid: u64,
        /// Its last operation.
        seq: Seq,
    },
    /// Operations are missing between what the backup has and what it was sent.
    Gap {
        /// The epoch that it follows.
        epoch: Epoch,
        /// The session.
        sid: u64,
        /// Its last operation.
        last: Seq,
    },
    /// The sender has promised a later epoch.
    Stale {
        /// The latest epoch that it promised.
        promised: Epoch,
    },
    /// The slot's data follows; what the receiver has of it is void. (`XferStart`)
    TransferStart {
        /// The primary's epoch.
        epoch: Epoch,
        /// The generation of its data.
        generation: Generation,
        /// The session.
        sid: u64,
        /// The configuration it acts on.
        ver: MapIdx,
        /// The stint that this transfer fills.
        transfer_id: MapIdx,
    },
    /// A part of the data as it is at this moment. (`XferEntry`, `XferOp`)
    TransferPart {
        /// The session.
        sid: u64,
        /// 1, 2, 3 …: a hole voids the transfer.
        number: u64,
        /// Some entries, or an operation that came in meanwhile.
        effect: EffectBytes,
    },
    /// The data is complete up to `base`; these are the operations after it. (`XferDone`)
    TransferDone {
        /// The session.
        sid: u64,
        /// The number after the last part's.
        number: u64,
        /// The primary's commit.
        base: Position,
        /// All operations after it, which the data has in it already.
        tail: Operations,
        /// The primary's clocks.
        stamp: Stamp,
    },
    /// The backup has no room for further operations of this slot.
    GaveUp {
        /// The session.
        sid: u64,
    },
    /// The sender's memory is full, and others' entries have more than their part of it: the primary is asked to evict those
    /// of these that nobody uses.
    Room {
        /// The entries.
        entries: Vec<Written>,
    },
}

impl Body {
    /// Whether it fills a copy: there are many of these, and nothing else has to wait for them.
    #[must_use]
    pub const fn fills(&self) -> bool {
        matches!(
            self,
            Self::TransferStart { .. } | Self::TransferPart { .. } | Self::TransferDone { .. }
        )
    }

    /// The first thing that the receiver is to do to its copy.
    #[must_use]
    pub fn effect(&self) -> Option<&EffectBytes> {
        if let Self::TransferPart { effect, .. } = self {
            return Some(effect);
        }
        let Self::Replicate { operations, .. } = self else { return None };
        operations.first().map(|operation| &operation.effect)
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
    13 => Room { entries },
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_every_write_takes_is_read_as_it_was_written() {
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
            (replicate(3, smallvec![operation(3)]), form::NEXT),
            (replicate(4, smallvec![operation(4)]), form::ANY),
            (replicate(3, smallvec![operation(2)]), form::ANY),
            (replicate(3, smallvec![operation(3), operation(3)]), form::ANY),
            (replicate(3, smallvec![]), form::ANY),
            (Body::Ack { epoch: Epoch(1 << 33), sid: 1, seq: Seq(u64::MAX) }, form::ACK),
            (Body::GaveUp { sid: 2 }, form::ANY),
        ];
        for (body, form) in bodies {
            let message = Message { slot: Slot::new(16_383).expect("the last slot"), body };
            let bytes = message.to_bytes();
            assert_eq!((Message::from_bytes(&bytes), bytes[0]), (Ok(message), form));
            for len in 0..bytes.len() {
                assert_eq!(Message::from_bytes(&bytes[..len]), Err(Malformed::Truncated), "{len}");
            }
        }
        let outside = [&[form::ACK, 0, 0x40][..], &[0; 24]].concat();
        assert_eq!(Message::from_bytes(&outside), Err(Malformed::OutOfRange { what: "slot" }));
        let unknown = Malformed::Unknown { what: "form of a message", tag: 3 };
        assert_eq!(Message::from_bytes(&[3]), Err(unknown));
    }
}
