//! Staged values that belong to an attempt of a transaction, which copies a large collection to
//! another slot in parts (docs/design/cross-slot.md, "Large collections").
//!
//! The pending write holds only the copy's *name*, as the last argument of its command. A copy
//! stays as long as its attempt has an intent in the slot. Every replica with such an intent has
//! the copy: a transfer sends both. If one may have missed parts before the intent is stored, and
//! in a snapshot, the intent gets the contents in place of the name.

use std::convert::Infallible;
use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_store::collection::{Collection, DeltaWriter};
use ringhold_store::entry::UpdateError;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Now, UnixTime};
use ringhold_wire::resp::Protocol;
use ringhold_wire::resp::encode::Encoder;

use super::{Metadata, Name, PartId, Staged, Staging, StagingChange};
use crate::shard::content_types::ContentTypes;
use crate::shard::intents::{AttemptId, Intent, Transition};
use crate::shard::{Key, ShardState};

/// The start of a copy's name. No delta starts with its first byte.
const PREFIX: &[u8] = b"\xffcopy";

/// Returns the name of the copy with this `number` among those of attempt `id`.
#[must_use]
pub fn copy_name(id: AttemptId, number: u32) -> Vec<u8> {
    [PREFIX, &number.to_le_bytes(), &id.to_bytes()].concat()
}

/// Returns the attempt that `name` belongs to, if it is the name of a copy.
#[must_use]
pub fn attempt_of(name: &[u8]) -> Option<AttemptId> {
    AttemptId::from_bytes(name.strip_prefix(PREFIX)?.get(size_of::<u32>()..)?).ok()
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    Encoder::new(&mut encoded, Protocol::Two).bulk(bytes);
    encoded
}

impl Staging {
    fn copies(&self, slot: Slot, id: AttemptId) -> impl Iterator<Item = (&Name, &Staged)> {
        self.0
            .iter()
            .filter(move |(name, _)| name.slot == slot && attempt_of(&name.key) == Some(id))
    }

    /// Calls `emit` with encoded changes that build the copies of `slot`, as far as they have come.
    pub(in crate::shard) fn replay_copies(&self, slot: Slot, mut emit: impl FnMut(&[u8])) {
        let is_copy = |name: &Name| name.slot == slot && attempt_of(&name.key).is_some();
        for (name, staged) in self.0.iter().filter(|it| is_copy(it.0)) {
            let Some(collection) = &staged.collection else { continue };
            let (view, part_count) = (collection.view(UnixTime(0)), staged.last.number + 1);
            // Later changes refer to the number of the last part.
            let start = |number: u64| {
                usize::try_from(view.stored_len() as u64 * number / part_count)
                    .unwrap_or(usize::MAX)
            };
            for number in 0..part_count {
                let mut elements = DeltaWriter::new(view.kind());
                let Ok(()) = view.try_for_each(start(number)..start(number + 1), |element| {
                    elements.put(element);
                    Ok::<_, Infallible>(())
                });
                let (part, bytes) =
                    (PartId { number, ..staged.last }, elements.delta().bytes().into());
                let (name, kind) = (name.clone(), view.kind() as u8);
                emit(&StagingChange::Add { name, part, kind, bytes }.to_bytes());
            }
        }
    }

    /// Makes a transition of `slot` independent of its copies.
    pub(in crate::shard) fn inline(&self, slot: Slot, mut transition: Transition) -> Transition {
        let Transition::Prepare { id, intent } = &mut transition else { return transition };
        for (name, staged) in self.copies(slot, *id) {
            let (name, Some(collection)) = (bulk(&name.key), &staged.collection) else { continue };
            for write in &mut intent.writes {
                if let Some(start) = write.command.strip_suffix(&name[..]) {
                    let contents = bulk(collection.view(UnixTime(0)).contents().delta().bytes());
                    write.command = Arc::from_iter(start.iter().chain(&contents).copied());
                }
            }
        }
        transition
    }
}

impl ShardState {
    /// Returns the copy with this `name`, as far as it has arrived.
    #[must_use]
    pub fn copy(&self, slot: Slot, namespace: NamespaceId, name: &[u8]) -> Option<&Collection> {
        self.log.staging.0.get(&Name { slot, namespace, key: name.into() })?.collection.as_deref()
    }

    /// Returns the bytes of the copies of attempt `id` that some replica of `slot` may lack.
    #[must_use]
    pub fn unshared_copies_len(&self, slot: Slot, id: AttemptId) -> u64 {
        let copies = self.log.staging.copies(slot, id);
        let unshared = copies.filter(|(_, it)| !self.is_alone(slot) && !self.is_shared(slot, it));
        unshared.map(|(_, it)| it.charged_len).sum()
    }

    /// Returns the bytes of the copies that [`Self::saved_transitions`] would put into intents.
    pub(in crate::shard) fn named_copies_len(&self) -> u64 {
        let is_named = |name: &Name| {
            let Some(intent) = attempt_of(&name.key).and_then(|id| self.intent(name.slot, id))
            else {
                return false;
            };
            let argument = bulk(&name.key);
            intent.writes.iter().any(|write| write.command.ends_with(&argument))
        };
        let named = self.log.staging.0.iter().filter(|(name, _)| is_named(name));
        named.map(|(_, staged)| staged.charged_len).sum()
    }

    /// Stores `intent` as that of attempt `id`, so that every replica can resolve it.
    pub fn prepare(&mut self, slot: Slot, id: AttemptId, intent: Intent, now: Now) {
        let mut transition = Transition::Prepare { id, intent };
        if self.unshared_copies_len(slot, id) > 0 {
            transition = self.log.staging.inline(slot, transition);
        }
        self.transition(slot, transition, now);
    }

    /// Replaces `key` with the copy that has this `name`, for an attempt that has committed.
    /// Returns false if there is none.
    ///
    /// # Errors
    ///
    /// [`UpdateError`] if the namespace cannot be created.
    pub fn install_copy(
        &mut self,
        key: Key<'_>,
        name: &[u8],
        metadata: &Metadata,
        types: &ContentTypes,
        now: Now,
    ) -> Result<bool, UpdateError> {
        let name = Name { key: name.into(), ..Name::of(key) };
        let Some(mut staged) = self.log.staging.take(&name, &self.store) else { return Ok(false) };
        staged.quota = None;
        self.log.begin(now);
        let target = self.target_of(key, now);
        if self.is_alone(name.slot) {
            staged.store(target, metadata, types, &mut self.store, &mut self.log)?;
        } else {
            // The target of a running transfer lacks the copy so far, and starts over.
            self.install_on_all_replicas(name, staged, target, metadata, types)?;
        }
        Ok(true)
    }
}
