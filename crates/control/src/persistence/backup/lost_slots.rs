//! Narrows a restore to the part of a backup that a serving cluster lacks.
//!
//! A manifest has the number of resets of each slot. The slots that were lost since a backup are
//! those for which the cluster's number is higher.
//!
//! If keys have moved since the backup, the slot of a page no longer says where they were lost.
//! The rules in force at the loss then select them one by one.

use std::collections::BTreeMap;
use std::fs::File;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::colocation::{Colocation, RulesAtLoss};
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::id::{Generation, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_wire::rdb;
use serde::{Deserialize, Serialize};

use super::{BackupError, Contents, Existing, Manifest, Transport, name_of};

const REMEDY: &str = "use --keep-existing instead, which adds every missing key";

/// The slots that have been reset, as ascending ranges: the first slot, the last, and the count.
#[derive(Clone, Debug, Default, Deserialize, Serialize, schemars::JsonSchema)]
#[schemars(inline)]
pub struct SlotResets(#[schemars(with = "Vec<[u64; 3]>")] Vec<(u16, u16, u64)>);

impl SlotResets {
    /// Takes the generations of ascending slots.
    pub(crate) fn of(slots: impl Iterator<Item = (Slot, Generation)>) -> Self {
        let mut ranges = Vec::new();
        for (slot, count) in slots.map(|it| (it.0.number(), it.1.resets())).filter(|it| it.1 > 0) {
            match ranges.last_mut() {
                Some((_, last, same)) if *last + 1 == slot && *same == count => *last = slot,
                Some(_) | None => ranges.push((slot, slot, count)),
            }
        }
        Self(ranges)
    }

    fn count(&self, slot: Slot) -> u64 {
        let range = self.0.get(self.0.partition_point(|it| it.1 < slot.number()));
        range.filter(|it| it.0 <= slot.number()).map_or(0, |it| it.2)
    }
}

impl Manifest {
    pub(crate) fn encode_rules_at_loss(map: &Map) -> Option<String> {
        map.move_history().map(|it| STANDARD.encode(it.at_loss.to_bytes()))
    }

    /// Returns the rules that were in force at every reset after the first `resets`, if they are
    /// known and were the same each time.
    fn rules_of_losses(&self, namespace: NamespaceId, resets: u64) -> Option<Colocation> {
        let bytes = STANDARD.decode(self.rules_at_loss.as_ref()?).ok()?;
        match BTreeMap::<NamespaceId, RulesAtLoss>::from_bytes(&bytes).ok()?.remove(&namespace) {
            Some(RulesAtLoss { record, since_resets }) => {
                (since_resets <= resets).then_some(record)
            }
            None => Some(Colocation::default()),
        }
    }
}

impl Contents {
    /// Keeps only the slots that `cluster` has lost since the backup, in the namespaces that it
    /// still has. Returns the number of those slots.
    ///
    /// # Errors
    ///
    /// [`BackupError::Cluster`] if there are none, or they cannot be determined, and
    /// [`BackupError::Read`] if `file` is damaged.
    pub fn select_lost(
        &mut self,
        file: &File,
        cluster: &dyn Transport,
    ) -> Result<usize, BackupError> {
        let current = cluster.manifest()?;
        let slots = lost_slots(&self.manifest, &current).map_err(BackupError::Cluster)?;
        let row_of = |name: &str| current.namespaces.iter().find(|it| name_of(it) == name);
        self.namespaces.retain(|_, it| row_of(name_of(&it.settings)).is_some());
        for (&id, saved) in self.namespaces.iter_mut().filter(|it| it.1.entry_count > 0) {
            let name = name_of(&saved.settings);
            let refusal = |cause| {
                BackupError::Cluster(format!(
                    "namespace {name:?} has changed its {cause} since the backup: select another \
                     with --namespace, or {REMEDY}"
                ))
            };
            if row_of(name).is_some_and(|it| it["layout"] != saved.settings["layout"]) {
                return Err(refusal("layout"));
            }
            let moves = |of: &Manifest| of.moves.iter().copied().find(|it| it.0 == id.0);
            if moves(&current) != moves(&self.manifest) {
                let rules = current.rules_of_losses(id, self.manifest.resets);
                saved.rules = Some(rules.ok_or_else(|| refusal("colocation rules"))?);
            }
        }
        let count = slots.len();
        self.select_slots(slots, file).map(|()| count)
    }

    /// Makes a restore leave the keys and libraries that `cluster` has as they are.
    ///
    /// # Errors
    ///
    /// [`BackupError::Cluster`] if the cluster does not send its manifest.
    pub fn keep_existing(&mut self, cluster: &dyn Transport) -> Result<(), BackupError> {
        let current = cluster.manifest()?;
        let (saved, kept) = (self.manifest.library_sources()?, current.library_sources()?);
        let missing = saved.iter().filter(|it| !kept.contains_key(it.0)).map(|it| &it.1[..]);
        self.manifest.libraries = Some(STANDARD.encode(rdb::libraries::encode(missing)));
        self.existing = Existing::Keep;
        Ok(())
    }
}

fn lost_slots(saved: &Manifest, current: &Manifest) -> Result<SlotSet, String> {
    let none = SlotResets::default();
    let after = current.slot_resets.as_ref().unwrap_or(&none);
    if saved.cluster != current.cluster {
        return Err(format!("the file is not a backup of this cluster: {REMEDY}"));
    }
    let before = saved.slot_resets.as_ref().or_else(|| (saved.resets == 0).then_some(&none));
    let before = before.ok_or_else(|| {
        format!("the backup is from an older release, and does not list its resets: {REMEDY}")
    })?;
    let slots: SlotSet = Slot::all().filter(|it| after.count(*it) > before.count(*it)).collect();
    if slots.is_empty() {
        return Err("no slot has been reset since this backup: use an earlier one, or wait until \
                    `ringhold status` shows no unavailable slots"
            .to_owned());
    }
    Ok(slots)
}
