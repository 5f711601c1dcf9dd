//! The reports that a node gives about a missing key and about its hit ratios. Their encodings are
//! part of the peer protocol (docs/protocol/peer.md).

use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};
use ringhold_store::sizing::SizingCounts;
use ringhold_types::id::NamespaceId;

/// The reason why a key was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its TTL ended.
    Expired,
    /// Its memory was needed.
    Evicted,
    /// A client deleted or renamed it, or removed its last element.
    Deleted,
    /// A client cleared the namespace. The key may not have existed then.
    Cleared,
    /// The slot lost its data. The key may not have existed then.
    Reset,
}

encoded_enum!(Cause, "cause of a removal" {
    0 => Expired,
    1 => Evicted,
    2 => Deleted,
    3 => Cleared,
    4 => Reset,
});

/// The latest event that removed a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The kind of event.
    pub cause: Cause,
    /// The time since the event.
    pub age_ms: u64,
}

encoded_struct!(Removal { cause, age_ms });

/// The state of a key on its primary. Times are relative, so they do not depend on its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The key exists.
    Present {
        /// The time until it expires, if it does.
        ttl_ms: Option<u64>,
    },
    /// The key has expired and its entry has not been removed yet.
    PastDeadline {
        /// The time since the deadline.
        age_ms: u64,
    },
    /// The key has no entry.
    Missing {
        /// The latest known removal.
        removal: Option<Removal>,
        /// How far back every removal is known, or `None` if that is since the node started.
        window_ms: Option<u64>,
    },
}

encoded_enum!(Finding, "finding" {
    0 => Present { ttl_ms },
    1 => PastDeadline { age_ms },
    2 => Missing { removal, window_ms },
});

/// The reply to `CLUSTER KEY-EXPLAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The name of the key's primary.
    pub node: Arc<str>,
    /// The state of the key there.
    pub finding: Finding,
}

encoded_struct!(Explanation { node, finding });

/// One element of the reply to `CLUSTER SIZING`: the counts of one namespace on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizingReport {
    /// The namespace that the counts describe.
    pub namespace: NamespaceId,
    /// The sum over the node's shards.
    pub counts: SizingCounts,
}

impl Encode for SizingReport {
    fn encode(&self, out: &mut Vec<u8>) {
        let SizingCounts { memory_bytes, sampled_keys, reads, misses, simulated_misses } =
            self.counts;
        self.namespace.encode(out);
        for number in [memory_bytes, sampled_keys, reads, misses].iter().chain(&simulated_misses) {
            number.encode(out);
        }
    }
}

impl Decode for SizingReport {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (namespace, mut counts) = (NamespaceId::decode(reader)?, SizingCounts::default());
        let SizingCounts { memory_bytes, sampled_keys, reads, misses, simulated_misses } =
            &mut counts;
        for number in
            [memory_bytes, sampled_keys, reads, misses].into_iter().chain(simulated_misses)
        {
            *number = u64::decode(reader)?;
        }
        Ok(Self { namespace, counts })
    }
}
