//! Writes the snapshot of a node that stops, or the slots that it is about to discard.

use std::io::{
    Write, {self},
};
use std::sync::Arc;

use ringhold_cluster::codec::Encode;
use ringhold_cluster::map::node::NodeState as MemberState;
use ringhold_cluster::map::view::View;
use ringhold_shard::SavedSlot;
use ringhold_shard::locks::{Shards, WriteGuard};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;

use super::export::Export;
use super::file::{
    Encoding, FileWriter, MANIFEST, Origin, SavedNamespace, SavedTransition, TRANSITION,
};
use super::records::SavedRecord;
use crate::state::NodeState;

/// Maximum number of peer addresses in a snapshot.
const PEERS_MAX: usize = 16;

/// Returns whether entries are lost if the member exits without a snapshot. A replica on one of
/// `suspects` does not count, nor does one on a node that stops too, whose own save may fail.
#[must_use]
pub fn has_only_copy(View { map, me, .. }: &View, suspects: &[Member]) -> bool {
    let is_staying =
        |member: &Member| member != me && map.is_data_member(*member) && !suspects.contains(member);
    map.configs().any(|(config, _)| config.isr.contains(me) && !config.isr.iter().any(is_staying))
}

/// Returns whether the member has the only copy of some slots, and no node could take them over.
#[must_use]
pub fn depends_on_snapshot(view: &View, suspects: &[Member]) -> bool {
    let is_successor = |member| {
        member != view.me && view.map.is_data_member(member) && !suspects.contains(&member)
    };
    has_only_copy(view, suspects) && !view.map.members().any(is_successor)
}

/// The final state of a member. Its shards stay locked for as long as this exists.
pub struct FinalState<'a> {
    shards: Vec<WriteGuard<'a>>,
    node: &'a NodeState,
    origin: Origin,
    encoding: Encoding,
}

impl std::fmt::Debug for FinalState<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FinalState").field("member", &self.origin.member).finish_non_exhaustive()
    }
}

impl<'a> FinalState<'a> {
    /// Takes every slot out of service for good, so that no write is acknowledged that the snapshot
    /// lacks. No batch may be executing, and the shards must get no further view.
    pub fn capture(shards: &'a Shards, node: &'a NodeState, view: &View) -> Self {
        let mut shards: Vec<_> = (0..shards.count()).map(|idx| shards.write(idx)).collect();
        let slots = shards.iter_mut().flat_map(|it| it.retire(view, &node.content_types)).collect();
        let others = view
            .map
            .nodes()
            .filter(|(id, it)| *id != view.me.node && it.state != MemberState::Leaving);
        let peers =
            others.filter_map(|(_, record)| record.announced.peer.0.first().map(Arc::clone));
        let origin = Origin {
            cluster: view.map.cluster.0,
            cluster_incarnation: view.map.cluster_incarnation,
            member: view.me,
            peers: peers.take(PEERS_MAX).collect(),
            slots,
            spanned: node
                .namespaces
                .all()
                .iter()
                .map(|it| it.id)
                .filter(|id| node.layouts().needs_isolation(*id))
                .collect(),
        };
        Self { shards, node, origin, encoding: Encoding::of(view.map.feature_version()) }
    }

    /// Returns the number of entries in the snapshot, including expired ones that it leaves out.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        let count = |saved: &SavedSlot| {
            let store = self.shards[saved.slot.index() % self.shards.len()].store();
            store.namespaces().map(|id| store.slot_stats(id, saved.slot).entries).sum::<u64>()
        };
        self.origin.slots.iter().map(count).sum()
    }

    /// Writes any `manifest` and the entries of `namespaces`. Calls `progress` after each page,
    /// with the number of entries in the finished slots. Returns the number of slots from which it
    /// had to leave out a damaged value.
    ///
    /// # Errors
    ///
    /// The errors of `out`.
    pub fn write(
        &self,
        out: impl Write,
        manifest: Option<&[u8]>,
        namespaces: &[SavedNamespace],
        now: Now,
        mut progress: impl FnMut(u64),
    ) -> io::Result<usize> {
        let mut damaged_count = 0;
        let (mut file, mut page, mut done_count) =
            (FileWriter::new(out, self.encoding)?, Vec::new(), 0);
        file.origin(&self.origin)?;
        let wall_ms = self.node.clock.wall(now).unix().0;
        // The records precede the manifest, because a reader uses the last one.
        for (slot, id, record) in self.shards.iter().flat_map(|it| it.client_records()) {
            let record = SavedRecord::new(slot, wall_ms, id, record);
            file.block(MANIFEST, &record.to_manifest())?;
        }
        manifest.map_or(Ok(()), |json| file.manifest(json))?;
        // The intents come first, because they keep the entries of their slots from expiring.
        for &SavedSlot { slot, .. } in &self.origin.slots {
            let shard = &self.shards[slot.index() % self.shards.len()];
            for transition in shard.saved_transitions(slot) {
                let clock_ms = shard.clock(slot, now).0;
                let saved = SavedTransition { slot, clock_ms, wall_ms, transition };
                file.block(TRANSITION, &saved.to_bytes())?;
            }
        }
        for saved @ &SavedNamespace { id: namespace, .. } in namespaces {
            file.namespace(saved)?;
            for &SavedSlot { slot, .. } in &self.origin.slots {
                let shard = &*self.shards[slot.index() % self.shards.len()];
                let export = Export { shard, node: self.node, namespace, slot, now };
                let is_whole = write_slot(&mut file, export, &mut page, || progress(done_count))?;
                damaged_count += usize::from(!is_whole);
                done_count += shard.store().slot_stats(namespace, slot).entries;
            }
        }
        file.finish().map(|_| damaged_count)
    }
}

/// Writes `slots` as a file that only a restore loads.
///
/// # Errors
///
/// The errors of `file`.
pub fn write_slots(
    mut file: FileWriter<impl Write>,
    shards: &Shards,
    node: &NodeState,
    namespaces: &[SavedNamespace],
    slots: &[Slot],
    now: Now,
) -> io::Result<()> {
    let mut page = Vec::new();
    for saved in namespaces {
        file.namespace(saved)?;
        for &slot in slots {
            let shard = &*shards.read(shards.shard_of(slot));
            let export = Export { shard, node, namespace: saved.id, slot, now };
            write_slot(&mut file, export, &mut page, || ())?;
        }
    }
    file.finish().map(drop)
}

/// Writes the pages of one slot through the buffer `page`. Returns false if a value is damaged.
fn write_slot(
    file: &mut FileWriter<impl Write>,
    export @ Export { shard, namespace, slot, now, .. }: Export<'_>,
    page: &mut Vec<u8>,
    mut after_page: impl FnMut(),
) -> io::Result<bool> {
    let count = shard.store().slot_stats(namespace, slot).entries;
    let mut capture = Export { now: shard.before_intents(slot, now), ..export }.begin();
    let mut has_more = count > 0;
    while has_more {
        has_more = export.read_page(&mut capture, page);
        if !page.is_empty() {
            file.page(page)?;
        }
        after_page();
    }
    Ok(!capture.has_damage())
}
