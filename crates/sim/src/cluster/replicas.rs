//! Checks that the replicas of each slot are equal (S6 in docs/design/replication.md, section 16).
//!
//! In-sync members at the same log position must hold the same entries, apart from entries that may
//! have expired.

use std::collections::BTreeSet;

use ringhold_cluster::map::Map;
use ringhold_store::entry::ValueRef;
use ringhold_types::id::{NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, UnixTime};

use crate::check::Anomaly;
use crate::cluster::node::Node;

/// No run lasts this long, whatever its clocks do.
pub(super) const TTL_BEYOND_RUN: Duration = Duration::from_secs(10 * 365 * 86_400);

/// One entry of a replica.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    key: String,
    version: u64,
    deadline: Option<UnixTime>,
    value: Vec<u8>,
}

/// Compares the in-sync replicas of every slot.
///
/// # Errors
///
/// Returns `copies-differ` if two replicas at the same position differ.
pub(crate) fn compare(nodes: &[&Node], map: &Map) -> Result<(), Anomaly> {
    for slot in map.slots() {
        let is_in_sync = |node: &&&Node| {
            node.controller().me().is_some_and(|me| map.slot(slot).isr.contains(&me))
                && node.controller().map().slot(slot).ver == map.slot(slot).ver
        };
        let mut replicas: Vec<(Seq, BTreeSet<Entry>)> = Vec::new();
        for node in nodes.iter().filter(is_in_sync) {
            let Some(replica) = replica_of(node, slot) else { continue };
            let other = replicas.iter().find(|other| other.0 == replica.0);
            if let Some(other) = other.filter(|other| other.1 != replica.1) {
                let difference = |of: &BTreeSet<Entry>, others| {
                    Vec::from_iter(
                        of.difference(others).map(|it| (it.key.clone(), it.version, it.deadline)),
                    )
                };
                let text = format!(
                    "{slot:?} at {:?}: only one replica has {:?}, only the other has {:?}",
                    replica.0,
                    difference(&other.1, &replica.1),
                    difference(&replica.1, &other.1)
                );
                return Err(Anomaly { kind: "copies-differ", text });
            }
            replicas.push(replica);
        }
    }
    Ok(())
}

/// Returns the last sequence number and the entries of a node's replica. Returns `None` if the node
/// has always been the only member.
fn replica_of(node: &Node, slot: Slot) -> Option<(Seq, BTreeSet<Entry>)> {
    let shard = node.shards().read(node.shards().shard_of(slot));
    let last = shard.replicas()?.last(slot);
    let mut entries = BTreeSet::new();
    shard.store().scan(NamespaceId::DEFAULT, slot, 0, usize::MAX, UnixTime(0), |entry| {
        let (version, deadline) = (entry.version().0, entry.deadlines().hard);
        // A version is about the time of the write, in microseconds.
        if deadline.is_some_and(|it| it < UnixTime(version / 1000).after(TTL_BEYOND_RUN / 2)) {
            // A replica synced after the deadline does not receive the entry, although the primary
            // may still hold it.
            return;
        }
        let value = match (
            entry.collection(UnixTime(0)),
            entry.value().expect("no value is damaged").get(),
        ) {
            (Some(view), _) => view.contents().delta().bytes().to_vec(),
            (None, ValueRef::Bytes(bytes)) => bytes.to_vec(),
            (None, ValueRef::Large(large)) => large.chunks().collect::<Vec<_>>().concat(),
        };
        entries.insert(Entry {
            key: entry.key().escape_ascii().to_string(),
            version,
            deadline,
            value,
        });
    });
    Some((last, entries))
}
