//! Adds the removal of elements to a shard's [deletions](ringhold_shard::deletions).
//!
//! A command that names its elements is recorded as it is. A position or a range, as in `ZPOPMIN`,
//! means elements in another cluster that the client has never seen, so only its effect counts.

use ringhold_shard::deletions::Subject;
use ringhold_store::collection::{Delta, Kind};
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::table::CommandId;

use super::Editor;
use crate::commands::Call;

impl Call<'_, '_> {
    /// Records command `id`, which has succeeded, if it removes elements by name or by range.
    #[inline]
    pub(in crate::commands) fn note_removal(&mut self, id: CommandId) {
        use CommandId as C;
        if matches!(id, C::HDel | C::HGetDel | C::SRem | C::ZRem | C::LRem | C::XDel) {
            self.record_removal();
        } else if matches!(
            id,
            C::LTrim | C::XTrim | C::ZRemRangeByLex | C::ZRemRangeByRank | C::ZRemRangeByScore
        ) {
            self.record_trim();
        }
    }

    #[inline(never)]
    fn record_trim(&mut self) {
        let key = self.key(1);
        self.access.write(key.at.slot, |shard, _| {
            shard.deletions().suspect(key.namespace, key.bytes, self.now);
        });
    }

    #[inline(never)]
    fn record_removal(&mut self) {
        let key = self.key(1);
        self.access.write(key.at.slot, |shard, _| {
            let deletions = shard.deletions();
            if !deletions.is_full() {
                let mut bytes = Vec::new();
                command(&mut bytes, &Vec::from_iter(self.args.values()));
                deletions.note(key.namespace, Subject::Command, &bytes, self.now);
            }
            if deletions.is_full() {
                deletions.suspect(key.namespace, key.bytes, self.now);
            }
        });
    }
}

impl Editor<'_> {
    /// Records the elements that `delta` removes, or all that are stored if there is no delta.
    pub(super) fn note_removal(&mut self, kind: Kind, delta: Option<Delta<'_>>) {
        let Self { key, now, .. } = *self;
        if matches!(kind, Kind::Hash | Kind::Set | Kind::SortedSet) {
            self.shard.note_removed_elements(key, delta, now);
        } else if self.node.loading.restored_us() > 0 {
            // Only through a backup can two clusters have the same element of a queue.
            self.shard.deletions().suspect(key.namespace, key.bytes, now);
        }
    }
}
