//! Checks that the replicas of each slot are equal (S6 in docs/design/replication.md, section 16).
//!
//! In-sync members at the same log position must hold the same entries, apart from entries with an
//! expiry.

use ringhold_cluster::map::Map;
use ringhold_store::entry::{Lookup, ValueRef};
use ringhold_store::hash::HashSeed;
use ringhold_types::entry::Deadlines;
use ringhold_types::id::{NamespaceId, Seq};
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;

use crate::check::Anomaly;
use crate::cluster::node::{HASH_SEED, Node};
use crate::cluster::{KEYS_MAX, name_of};
use crate::history::Layout;

/// One entry of a replica.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    key: u32,
    version: u64,
    value: Vec<u8>,
}

/// Compares the in-sync replicas of every slot that holds keys.
///
/// # Errors
///
/// Returns `copies-differ` if two replicas at the same position differ.
pub(crate) fn compare(nodes: &[&Node], map: &Map, layout: Layout) -> Result<(), Anomaly> {
    for (_, slot) in layout.groups() {
        let is_in_sync = |node: &&&Node| {
            node.controller().me().is_some_and(|me| map.slot(slot).isr.contains(&me))
                && node.controller().map().slot(slot).ver == map.slot(slot).ver
        };
        let mut replicas: Vec<(Seq, Vec<Entry>)> = Vec::new();
        for node in nodes.iter().filter(is_in_sync) {
            let Some(replica) = replica_of(node, slot, layout) else { continue };
            let other = replicas.iter().find(|other| other.0 == replica.0);
            if let Some(other) = other.filter(|other| other.1 != replica.1) {
                let difference = |of: &[Entry], others: &[Entry]| {
                    let difference = of.iter().filter(|entry| !others.contains(entry));
                    difference.map(|entry| (entry.key, entry.version)).collect::<Vec<_>>()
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
fn replica_of(node: &Node, slot: Slot, layout: Layout) -> Option<(Seq, Vec<Entry>)> {
    let shard = node.shards().read(node.shards().shard_of(slot));
    let last = shard.replicas()?.last(slot);
    let seed = HashSeed::new(HASH_SEED);
    let entry = |key: u32| {
        let name = name_of(key);
        let (bytes, mut at) = (name.as_bytes(), seed.key(name.as_bytes()));
        at.slot = slot;
        let found = shard.store().peek(NamespaceId::DEFAULT, bytes, at, UnixTime(0));
        let Lookup::Hit(entry) = found else { return None };
        if entry.deadlines() != Deadlines::NEVER {
            // A replica synced after the deadline does not receive the entry, although the primary
            // may still hold it.
            return None;
        }
        let value = match (entry.collection(UnixTime(0)), entry.value()) {
            (Some(view), _) => view.contents().delta().bytes().to_vec(),
            (None, ValueRef::Bytes(bytes)) => bytes.to_vec(),
            (None, ValueRef::Large(large)) => large.chunks().collect::<Vec<_>>().concat(),
        };
        Some(Entry { key, version: entry.version().0, value })
    };
    let keys = (0..KEYS_MAX).filter(|&key| layout.slot_of(key) == slot);
    Some((last, keys.filter_map(entry).collect()))
}
