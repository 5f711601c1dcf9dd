//! Copies a large collection to another slot in parts, under the locks of its attempt
//! (docs/design/cross-slot.md, "Large collections").
//!
//! The coordinator reads one part from the source's primary, and has the target's primary
//! [stage](ringhold_shard::staging::copies) it. The call that writes the target then only names the
//! copy, so no node holds the value more than once besides its source.

use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, encoded_struct};
use ringhold_request::error::Failure;
use ringhold_shard::Key;
use ringhold_shard::access::with_eviction;
use ringhold_shard::intents::AttemptId;
use ringhold_shard::staging::PartId;
use ringhold_shard::staging::copies::{attempt_of, copy_name};
use ringhold_store::collection::{Delta, DeltaWriter, Kind};
use ringhold_store::entry::Lookup;
use ringhold_store::hash::KeyHash;
use ringhold_store::shard::capture::Contents;
use ringhold_types::entry::Deadlines;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use ringhold_types::time::UnixTime;
use ringhold_wire::resp::reply::Item;

use super::coordinator::round::Requests;
use super::message::Header;
use crate::commands::keys::outline::{COPY_LOST, Outline, PART_LEN_MAX};
use crate::commands::{Call, CommandResult};
use crate::encoding::head;

/// A key in its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) slot: Slot,
    pub(crate) namespace: NamespaceId,
    pub(crate) key: Arc<[u8]>,
}

/// A copy that a run of a program needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    pub(crate) source: Place,
    pub(crate) target: Place,
    pub(crate) outline: Outline,
}

/// How a copy has ended.
#[derive(Clone, Debug)]
pub(crate) enum Copied {
    /// The target's slot has it under this name.
    Staged(Arc<[u8]>),
    /// The value must travel whole. Only that may use the memory which is kept free for renames.
    Refused,
}

/// A copy in progress on its coordinator.
#[derive(Debug)]
pub(crate) struct Copying {
    need: Need,
    name: Arc<[u8]>,
    /// The parts and the elements that have been read.
    part_count: u64,
    count: u64,
    is_staging: bool,
}

/// The body of a [`Header::Export`].
#[derive(Debug)]
struct Export {
    namespace: NamespaceId,
    key: Arc<[u8]>,
    outline: Outline,
    from: u64,
}
encoded_struct!(Export { namespace, key, outline, from });

/// Describes the part in the body of a [`Header::Stage`].
#[derive(Debug)]
pub(crate) struct Part {
    namespace: NamespaceId,
    name: Arc<[u8]>,
    outline: Outline,
    number: u64,
    /// The elements of this part and the earlier ones.
    count: u64,
}
encoded_struct!(Part { namespace, name, outline, number, count });

impl Copying {
    /// Starts copy `number` of attempt `id`. Returns the first request.
    pub(super) fn start(need: Need, id: AttemptId, number: u32) -> (Self, Requests) {
        let name = copy_name(id, number).into();
        let copying = Self { need, name, part_count: 0, count: 0, is_staging: false };
        let requests = copying.export();
        (copying, requests)
    }

    fn export(&self) -> Requests {
        let Need { source: Place { slot, namespace, ref key }, outline, .. } = self.need;
        let export = Export { namespace, key: Arc::clone(key), outline, from: self.count };
        Requests::Reads(vec![(vec![slot], Header::Export.request(slot, &export.to_bytes()))])
    }

    /// Takes the reply to the last request. Returns the next one, or else the result.
    pub(super) fn advance(&mut self, reply: &[u8]) -> Result<Requests, Copied> {
        let Need { target: Place { slot, namespace, .. }, outline, .. } = self.need;
        let was_staging = self.is_staging;
        self.is_staging = !was_staging;
        match head(reply) {
            Some(Item::Bulk(bytes)) if !was_staging => {
                let delta = Kind::of(outline.kind).and_then(|kind| Delta::parse(kind, bytes));
                self.count +=
                    delta.filter(|it| it.edit_count() > 0).ok_or(Copied::Refused)?.edit_count()
                        as u64;
                let (name, number, count) = (Arc::clone(&self.name), self.part_count, self.count);
                self.part_count += 1;
                let header =
                    Header::Stage { part: Part { namespace, name, outline, number, count } };
                Ok(Requests::ToSlots(vec![(slot, header.request(slot, bytes))]))
            }
            Some(Item::Integer(_)) if self.count < outline.count => Ok(self.export()),
            Some(Item::Integer(_)) => Err(Copied::Staged(Arc::clone(&self.name))),
            _ => Err(Copied::Refused),
        }
    }
}

/// Replies with the next part of a source, which the attempt has locked.
pub(super) fn export(slot: Slot, call: &mut Call<'_, '_>) -> CommandResult {
    let Export { namespace, key, outline, from } =
        Export::from_bytes(call.args.get(4)).map_err(|_| Failure::SYNTAX)?;
    let key =
        Some(call.key_in(namespace, &key)).filter(|it| it.at.slot == slot).ok_or(COPY_LOST)?;
    let part = call.access.read(slot, |shard| {
        let Lookup::Hit(entry) = shard.peek(key, call.now) else { return None };
        let view = entry.trees().filter(|_| entry.version() == outline.version)?.view(UnixTime(0));
        let (mut part, len_max) =
            (DeltaWriter::new(view.kind()), outline.part_len.min(PART_LEN_MAX));
        let _is_last =
            view.try_for_each(usize::try_from(from).ok()?..view.stored_len(), |element| {
                part.put(element);
                if part.delta().bytes().len() as u64 >= len_max { Err(()) } else { Ok(()) }
            });
        Some(part)
    });
    let part = part.ok_or(COPY_LOST)?;
    call.access.record_copy(part.delta().bytes().len());
    call.reply().bulk(part.delta().bytes());
    Ok(())
}

/// Adds the part in the body of the request to its copy. An error drops the copy.
pub(super) fn stage(slot: Slot, part: &Part, call: &mut Call<'_, '_>) -> CommandResult {
    let Part { namespace, ref name, outline, number, count } = *part;
    let delta = Kind::of(outline.kind).and_then(|kind| Delta::parse(kind, call.args.get(4)));
    let contents = Contents::Elements(delta.ok_or(Failure::SYNTAX)?);
    let key = call.key_in(namespace, name);
    let key = Key { at: KeyHash { slot, ..key.at }, ..key };
    let now = call.now;
    let lifetime = Deadlines::from_millis([None, outline.deadline_ms]).lifetime();
    call.access.write(slot, |shard, shards| {
        attempt_of(name).and_then(|id| shard.intent(slot, id)).ok_or(COPY_LOST)?;
        let part = PartId { value: 0, number };
        let staged =
            with_eviction(shards, shard, now, |it| it.stage(key, part, contents, lifetime, now));
        // Every replica orders the elements alike. The count would reveal one that does not.
        if staged != Ok(true)
            || shard.copy(slot, namespace, name).is_none_or(|it| it.count() as u64 != count)
        {
            shard.discard_staged(key, now);
            return Err(COPY_LOST);
        }
        Ok(())
    })?;
    call.access.record_copy(call.args.get(4).len());
    call.reply().integer(1);
    Ok(())
}
