//! Adds the removal of elements to a shard's [deletions](ringhold_shard::deletions).
//!
//! Only commands that name their elements count. A position or a range, as in `LPOP` or
//! `ZREMRANGEBYSCORE`, means elements in another cluster that the client has never seen.

use ringhold_shard::deletions::Subject;
use ringhold_wire::resp::command::command;
use ringhold_wire::resp::table::CommandId;

use crate::commands::Call;

impl Call<'_, '_> {
    /// Records command `id`, which has succeeded, if it removes elements by name.
    #[inline]
    pub(in crate::commands) fn note_removal(&mut self, id: CommandId) {
        use CommandId as C;
        if matches!(id, C::HDel | C::HGetDel | C::SRem | C::ZRem | C::LRem | C::XDel) {
            self.record_removal();
        }
    }

    #[inline(never)]
    fn record_removal(&mut self) {
        let key = self.key(1);
        self.access.write(key.at.slot, |shard, _| {
            let deletions = shard.deletions();
            let mut bytes = Vec::new();
            if !deletions.is_full() {
                command(&mut bytes, &Vec::from_iter(self.args.values()));
            }
            deletions.note(key.namespace, Subject::Command, &bytes, self.now);
        });
    }
}
