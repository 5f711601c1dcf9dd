//! Decides which collections are [copied in parts](crate::cross_slot::copies), and describes them.

use ringhold_cluster::codec::encoded_struct;
use ringhold_request::error::Failure;
use ringhold_store::entry::EntryRef;
use ringhold_types::entry::Version;
use ringhold_types::time::UnixTime;

/// A collection is copied in parts from the memory limit divided by this on, or from the maximum.
const PART_DIVISOR: u64 = 4096;
const PART_LEN_MIN_MAX: u64 = 1 << 20;
/// Parts grow so that there are about this many, because each takes two round trips.
const PART_COUNT: u64 = 16;
/// A part is held about ten times on its way, without a reservation. It therefore has at most the
/// memory limit divided by this, and the maximum.
const PART_MAX_DIVISOR: u64 = 512;
pub(crate) const PART_LEN_MAX: u64 = 8 << 20;

/// The source has changed or a part is missing, as after a failover to a new replica.
pub(crate) const COPY_LOST: Failure =
    Failure::limit_text("TRYAGAIN a node has failed while the value was being copied");

/// What `CLUSTER KEY-EXPORT … PARTS` returns in place of a large collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outline {
    pub(crate) version: Version,
    pub(crate) kind: u8,
    pub(crate) deadline_ms: Option<u64>,
    pub(crate) count: u64,
    pub(crate) part_len: u64,
}
encoded_struct!(Outline { version, kind, deadline_ms, count, part_len });

impl Outline {
    /// Returns `None` unless `entry` is worth copying in parts on a node with this memory limit.
    pub(crate) fn of(entry: &EntryRef<'_>, memory_len: u64) -> Option<Self> {
        let part_len_min = (memory_len / PART_DIVISOR).min(PART_LEN_MIN_MAX);
        let part_len_max = (memory_len / PART_MAX_DIVISOR).min(PART_LEN_MAX);
        // The expiry of a field would change the source in the middle.
        let trees = entry
            .trees()
            .filter(|it| it.charge() >= part_len_min && it.next_deadline().is_none())?;
        Some(Self {
            version: entry.version(),
            kind: trees.kind() as u8,
            deadline_ms: entry.deadlines().hard.map(UnixTime::as_millis),
            count: trees.count() as u64,
            part_len: (trees.charge() / PART_COUNT).clamp(part_len_min, part_len_max),
        })
    }
}
