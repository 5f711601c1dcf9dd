//! The edits that take a collection back to an earlier state.

use alloc::boxed::Box;

use ringhold_types::time::UnixTime;

use super::delta::Edit;
use super::ordered::Replacement;
use super::transfer::TransferCursor;
use super::{Collection, DeltaWriter, Element, Garbage, Kind, Splice};

/// A rollback tolerates growth by the earlier charge divided by this, or by [`SLACK_BYTES_MIN`] if
/// that is more. A leaf that has merely grown by a step then causes no rebuild.
const SLACK_DIVISOR: u64 = 8;
const SLACK_BYTES_MIN: u64 = 256;

/// The inverses of a sequence of edits, which apply in reverse order.
#[derive(Debug)]
pub(crate) struct Inverse {
    edits: DeltaWriter,
    /// The earlier cursors. A receiver sees neither the edits nor their inverses.
    cursors: Box<[TransferCursor]>,
    /// The earlier charge in bytes, or `None` if the collection had an index.
    flat_charge: Option<u64>,
}

impl Inverse {
    /// Starts to record the way back to the current state of `collection`.
    pub(crate) fn of(collection: &Collection) -> Self {
        Self {
            edits: DeltaWriter::new(collection.kind),
            cursors: collection.cursors.clone(),
            flat_charge: (!collection.is_indexed).then(|| collection.charge()),
        }
    }

    /// Returns the encoded length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.edits.delta().bytes().len()
    }

    /// Records the inverse of `edit`, which is about to be applied to `collection`.
    pub(super) fn record(&mut self, edit: &Edit<'_>, collection: &Collection) {
        let (kind, view, edits) = (collection.kind, collection.view(UnixTime(0)), &mut self.edits);
        match *edit {
            Edit::Put(_) if kind == Kind::List => edits.remove_range(view.len()..view.len() + 1),
            Edit::Insert(idx, _) => edits.remove_range(idx..idx + 1),
            Edit::RemoveRange(ref ranks) => {
                view.range(ranks.clone()).for_each(|old| edits.insert(ranks.start, &old.name));
            }
            Edit::Splice(Splice { name, offset, removed_len, bytes }) => {
                let old = view.record(view.rank_of(name)).filter(|old| old.name == name);
                if let Some(old) = old.and_then(|old| old.value.get(offset..offset + removed_len)) {
                    edits.splice(Splice { name, offset, removed_len: bytes.len(), bytes: old });
                }
            }
            Edit::Put(_) | Edit::Remove(_) | Edit::RemoveSpan(_) if kind == Kind::Stream => {
                let Some(Replacement { removed, added }) = Replacement::of(edit, view) else {
                    return;
                };
                if let Some(new) = added.filter(|_| removed.is_empty()) {
                    edits.remove(Element::stored(kind, &new).name);
                }
                view.records(removed).for_each(|old| edits.put(old));
            }
            Edit::Put(new) => self.record_name(Element::stored(kind, new).name, collection),
            Edit::Remove(name) => self.record_name(name, collection),
            Edit::RemoveSpan(_) => unreachable!("only streams have these"),
        }
    }

    fn record_name(&mut self, name: &[u8], collection: &Collection) {
        match collection.record_of(name) {
            Some(old) => self.edits.put(old.stored().element()),
            None => self.edits.remove(name),
        }
    }

    /// Takes back all recorded edits. Frees what it removes at once.
    pub(crate) fn apply(self, collection: &mut Collection) {
        let garbage = &mut Garbage::default();
        self.edits.delta().edits_in_reverse().for_each(|edit| collection.edit(edit, garbage));
        collection.cursors = self.cursors;
        // The inverse edits neither remove an index nor narrow a leaf that was recoded.
        let Some(charge) = self.flat_charge else { return };
        let charge_max = charge + (charge / SLACK_DIVISOR).max(SLACK_BYTES_MIN);
        if collection.is_indexed || collection.charge() > charge_max {
            collection.flatten();
        }
    }
}
