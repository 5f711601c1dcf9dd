//! The response of `GET /v1/ns/{ns}/memory`, and how its pages add up in bounded memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ByteString;

/// The measurements of one part of a namespace.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemoryPage {
    /// The measurements.
    #[serde(flatten)]
    pub report: MemoryReport,
    /// The cursor of the next page. Null after the last.
    pub next: Option<String>,
    /// The share of the namespace that this and the earlier pages cover, from 0 to 1. Keys are
    /// visited in hash order, so the pages so far are a sample of it.
    pub progress: f64,
}

/// The memory of a set of keys. Each key counts once, without its other replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MemoryReport {
    /// All keys with the requested prefix.
    pub total: Usage,
    /// The keys of each type, such as `hash`.
    pub types: BTreeMap<String, Usage>,
    /// The 1,000 groups with the most memory, largest first.
    pub prefixes: Vec<PrefixMemory>,
    /// Whether smaller groups were left out. Their keys are still in `total` and `types`.
    pub prefixes_truncated: bool,
    /// The 50 keys with the most memory, largest first.
    pub largest: Vec<KeyMemory>,
    /// The bytes that the keys would take more without compression.
    #[serde(default)]
    pub compression_saved_bytes: u64,
    /// A low estimate of the bytes that compression would save in the values that are still raw.
    #[serde(default)]
    pub compression_estimated_bytes: u64,
}

/// The size of a set of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// The number of keys.
    pub keys: u64,
    /// The sum of their `MEMORY USAGE`.
    pub bytes: u64,
    /// The number of keys that have a TTL.
    pub expiring_keys: u64,
}

/// The keys that are the same up to the first delimiter after the requested prefix.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PrefixMemory {
    /// The start of the keys, including the delimiter. The keys that have no delimiter in their
    /// next 256 bytes are grouped under the requested prefix itself.
    pub prefix: ByteString,
    /// The size of the group.
    #[serde(flatten)]
    pub usage: Usage,
}

/// One key and its memory.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeyMemory {
    /// The key.
    pub key: ByteString,
    /// The result of `TYPE`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The result of `MEMORY USAGE`.
    pub bytes: u64,
    /// The milliseconds until the key expires. Null if it has no TTL.
    pub ttl_ms: Option<u64>,
}

impl Usage {
    pub const fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.expiring_keys = self.expiring_keys.saturating_add(other.expiring_keys);
    }
}

impl MemoryReport {
    /// The number of groups that a report keeps.
    pub const PREFIXES_MAX: usize = 1000;
    /// The number of keys that a report keeps.
    pub const LARGEST_MAX: usize = 50;

    /// Adds the report on another set of keys. A group that was left out earlier starts again from
    /// zero, so the figures of groups are lower bounds once `prefixes_truncated` is set.
    pub fn add(&mut self, other: Self) {
        self.total.add(other.total);
        self.compression_saved_bytes =
            self.compression_saved_bytes.saturating_add(other.compression_saved_bytes);
        self.compression_estimated_bytes =
            self.compression_estimated_bytes.saturating_add(other.compression_estimated_bytes);
        for (kind, usage) in other.types {
            self.types.entry(kind).or_default().add(usage);
        }
        let mut groups = BTreeMap::<ByteString, Usage>::new();
        for PrefixMemory { prefix, usage } in self.prefixes.drain(..).chain(other.prefixes) {
            groups.entry(prefix).or_default().add(usage);
        }
        self.prefixes
            .extend(groups.into_iter().map(|(prefix, usage)| PrefixMemory { prefix, usage }));
        self.prefixes_truncated |= other.prefixes_truncated;
        self.largest.extend(other.largest);
        self.trim();
    }

    /// Sorts the groups and keys, and drops those beyond the limits.
    pub fn trim(&mut self) {
        self.prefixes.sort_by_key(|group| Reverse(group.usage.bytes));
        self.prefixes_truncated |= self.prefixes.len() > Self::PREFIXES_MAX;
        self.prefixes.truncate(Self::PREFIXES_MAX);
        self.largest.sort_by_key(|key| Reverse(key.bytes));
        self.largest.truncate(Self::LARGEST_MAX);
    }
}
