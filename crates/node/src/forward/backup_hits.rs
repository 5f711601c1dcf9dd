//! Tells primaries which of their entries a backup has served, so that they do not evict those.
//!
//! ```text
//! hit = namespace (2 bytes), slot (2), hash fragment (4)
//! ```
//!
//! A lost report only makes an eviction less accurate, so none is repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_cluster::map::view::View;
use ringhold_request::forward_frame::{Frame, ticket};
use ringhold_shard::locks::Shards;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::FREQ_MAX;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

/// Hits are sent once there are this many, and at the end of each period.
const BATCH_COUNT: usize = 512;
/// An entry is reported at most [`FREQ_MAX`] times in this period.
const PERIOD: Duration = Duration::from_millis(100);
const RECENT_COUNT: usize = 4096;
/// One in this many hits on popular entries is reported while this node has memory to spare. Their
/// frequency falls only where entries are evicted.
const SAMPLE_DIVISOR: u8 = 32;

/// The hits that one worker has yet to report.
#[derive(Debug, Default)]
pub(crate) struct BackupHits {
    unsent: Vec<(NamespaceId, Slot, u32)>,
    /// The fragments of the period's entries, each with its number of hits.
    recent: Vec<(u32, u8)>,
    period_end: Instant,
    skipped_count: u8,
}

impl BackupHits {
    /// Notes a hit on an entry whose frequency here was `freq` before it.
    pub(crate) fn add(&mut self, key: Key<'_>, freq: u8, shard: &ShardState) {
        if freq == FREQ_MAX && !shard.store().is_nearly_full(key.namespace) {
            self.skipped_count = (self.skipped_count + 1) % SAMPLE_DIVISOR;
            if self.skipped_count > 0 {
                return;
            }
        }
        self.recent.resize(RECENT_COUNT, (0, 0));
        let fragment = key.at.fragment();
        let recent = &mut self.recent[fragment as usize % RECENT_COUNT];
        let count = if recent.0 == fragment { recent.1 } else { 0 };
        if count < FREQ_MAX {
            *recent = (fragment, count + 1);
            self.unsent.push((key.namespace, key.at.slot, fragment));
        }
    }

    pub(crate) fn send_if_due(
        &mut self,
        worker: usize,
        view: &View,
        shards: &Shards,
        now: Instant,
    ) {
        if !self.recent.is_empty() && now >= self.period_end {
            self.period_end = now.after(PERIOD);
            self.recent.clear();
        } else if self.unsent.len() < BATCH_COUNT {
            return;
        }
        let mut reports = BTreeMap::<_, Vec<u8>>::new();
        for (namespace, slot, fragment) in self.unsent.drain(..) {
            let Some(primary) = view.map.slot(slot).primary.filter(|it| *it != view.me) else {
                continue;
            };
            let report = reports.entry(primary).or_default();
            report.extend(namespace.0.to_le_bytes());
            report.extend(slot.number().to_le_bytes());
            report.extend(fragment.to_le_bytes());
        }
        for (primary, bytes) in &reports {
            shards.outbox.send_request(
                *primary,
                Frame::Hits { ticket: ticket(worker, 0, 0), bytes }.to_bytes(),
            );
        }
    }
}

/// Counts the hits of a report.
pub(crate) fn receive(bytes: &[u8], shards: &Shards) {
    for &[n0, n1, s0, s1, f0, f1, f2, f3] in bytes.as_chunks().0 {
        let Some(slot) = Slot::new(u16::from_le_bytes([s0, s1])) else { continue };
        let namespace = NamespaceId(u16::from_le_bytes([n0, n1]));
        let fragment = u32::from_le_bytes([f0, f1, f2, f3]);
        shards.read(shards.shard_of(slot)).store().record_remote_hit(namespace, slot, fragment);
    }
}
