//! The reply to a client that polls for changes to its near cache (docs/protocol/changes.md).

use std::fmt;
use std::str::FromStr;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader};
use ringhold_cluster::map::ClusterId;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::slot::Slot;

/// Number of parts into which a slot's keys are divided. A set of parts fits in one byte.
pub const PARTS: usize = 8;
/// Format version, the first byte of an encoded reply.
const FORMAT: u8 = 1;

/// Returns the part of its slot that `key` belongs to: the top three bits of its 32-bit FNV-1a
/// hash.
#[inline]
#[must_use]
pub fn part_of(key: &[u8]) -> usize {
    let hash = key
        .iter()
        .fold(0x811C_9DC5_u32, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193));
    (hash >> 29) as usize
}

/// Identifies a poll. The client passes it to the next poll to resume from there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The random number of the process that served the poll.
    pub process: u64,
    /// The number of the poll within that process.
    pub number: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.process, self.number)
    }
}

/// The error for text that is not a valid [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidPosition;

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let (process, number) = text.split_once('-').ok_or(InvalidPosition)?;
        let number_of = |text| u64::from_str_radix(text, 16).map_err(|_| InvalidPosition);
        Ok(Self { process: number_of(process)?, number: number_of(number)? })
    }
}

/// The reply to an invalidation poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invalidations {
    /// The node's cluster. A reply from one cluster says nothing about the keys of another.
    pub cluster: ClusterId,
    /// The position to pass to the next poll.
    pub next: Position,
    /// Whether the previous poll is unknown to this node, so that everything counts as changed.
    pub is_gap: bool,
    /// The slots that the node currently serves.
    pub served: SlotSet,
    /// The slots changed since the previous poll, each with a bit mask of its changed parts.
    pub changed: Vec<(Slot, u8)>,
}

impl Encode for Invalidations {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend([FORMAT, u8::from(self.is_gap)]);
        self.cluster.0.encode(out);
        self.next.process.encode(out);
        self.next.number.encode(out);
        self.served.encode(out);
        (self.changed.len() as u64).encode(out);
        for (slot, parts) in &self.changed {
            slot.encode(out);
            parts.encode(out);
        }
    }
}

impl Decode for Invalidations {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match u8::decode(reader)? {
            FORMAT => {}
            tag => return Err(Malformed::Unknown { field: "invalidation format", tag }),
        }
        let is_gap = match u8::decode(reader)? {
            0 => false,
            1 => true,
            tag => return Err(Malformed::Unknown { field: "gap", tag }),
        };
        let cluster = ClusterId(u128::decode(reader)?);
        let next = Position { process: u64::decode(reader)?, number: u64::decode(reader)? };
        let served = SlotSet::decode(reader)?;
        let count = reader.count()?;
        let changed = (0..count).map(|_| Ok((Slot::decode(reader)?, u8::decode(reader)?)));
        Ok(Self {
            cluster,
            next,
            is_gap,
            served,
            changed: changed.collect::<Result<_, Malformed>>()?,
        })
    }
}
