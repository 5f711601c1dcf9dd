//! The load report that each member sends to the metadata leader.

use ringhold_types::slot::Slot;

use crate::codec::{Decode, Encode, Malformed, Reader, encoded_struct};

/// Resource use of a set of requests, as rates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// CPU time, in nanoseconds per second.
    pub cpu: u64,
    /// Request and reply bytes per second.
    pub bytes: u64,
    /// Requests per 1,000 seconds.
    pub operations: u64,
}

encoded_struct!(Cost { cpu, bytes, operations });

impl Cost {
    /// Returns the saturating sum of two costs.
    #[must_use]
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_add(other.cpu),
            bytes: self.bytes.saturating_add(other.bytes),
            operations: self.operations.saturating_add(other.operations),
        }
    }
}

/// The cost of one slot to its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotCost {
    pub slot: Slot,
    /// Cost of the slot's requests.
    pub cost: Cost,
    /// Memory used by the slot's entries, in bytes.
    pub len: u64,
}

encoded_struct!(SlotCost { slot, cost, len });

/// The memory that the entries of one slot take on a member and that may not be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtectedSlot {
    pub slot: Slot,
    /// In bytes, with a share of the engine's overhead.
    pub len: u64,
}

encoded_struct!(ProtectedSlot { slot, len });

/// The load and memory use of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadReport {
    /// The member's wall clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// CPU available to the member's threads, in thousandths of a core.
    pub capacity: u32,
    /// Memory used by entries, in bytes.
    pub used: u64,
    /// Memory limit for entries, in bytes.
    pub limit: u64,
    /// Cost of requests that touch no slot or only other members' slots.
    pub unattributed: Cost,
    /// Part of `unattributed` spent on forwarding requests to other members.
    pub forwarded: Cost,
    /// Slots with a nonzero cost that this member is the primary of, in ascending order.
    pub slots: Vec<SlotCost>,
    /// The member's replicas that have entries which may not be evicted, or `None` if no namespace
    /// can have such entries. It is not part of the encoding, which release 0.4.0 reads too.
    pub protected: Option<Vec<ProtectedSlot>>,
}

impl Encode for LoadReport {
    fn encode(&self, out: &mut Vec<u8>) {
        self.at_ms.encode(out);
        self.capacity.encode(out);
        self.used.encode(out);
        self.limit.encode(out);
        self.unattributed.encode(out);
        self.forwarded.encode(out);
        self.slots.encode(out);
    }
}

impl Decode for LoadReport {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            at_ms: Decode::decode(reader)?,
            capacity: Decode::decode(reader)?,
            used: Decode::decode(reader)?,
            limit: Decode::decode(reader)?,
            unattributed: Decode::decode(reader)?,
            forwarded: Decode::decode(reader)?,
            slots: Decode::decode(reader)?,
            protected: None,
        })
    }
}

impl LoadReport {
    /// Returns the total cost of the member's requests.
    #[must_use]
    pub fn sum(&self) -> Cost {
        self.slots.iter().fold(self.unattributed, |sum, of| sum.plus(of.cost))
    }

    /// Returns whether the report is sorted and claims at most twice the available CPU. A clock
    /// jump or a counter reset can produce a report that claims more.
    #[must_use]
    pub fn is_plausible(&self) -> bool {
        let most = u64::from(self.capacity).saturating_mul(2_000_000);
        let is_ascending = self.slots.windows(2).all(|pair| pair[0].slot < pair[1].slot);
        self.capacity > 0 && self.sum().cpu <= most && is_ascending
    }
}
