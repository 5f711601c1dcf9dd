//! The changes that make a [backup](crate::snapshot::schedule) due ahead of its time.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::view::View;
use ringhold_wire::resp::table::find;

use super::NodeState;

impl NodeState {
    /// Makes a backup due after a flush, which the restore of an earlier one would undo.
    pub fn note_flush(&self) {
        let has_backup =
            |view: &View| view.map.backups().saved_ms > 0 || view.map.backups().job.is_some();
        // An automatic restore clears the namespaces too.
        if !self.loading.is_blocking() && self.latest_view.get().is_some_and(|it| has_backup(&it)) {
            self.process.is_backup_due.store(true, Relaxed);
        }
    }

    /// Returns the number of calls of Redis commands that may write.
    #[must_use]
    pub fn write_count(&self) -> u64 {
        let may_write = |name: &str| {
            find(name.as_bytes()).is_some_and(|id| id.command().is_write() || id.runs_script())
        };
        self.stats.calls().filter(|it| may_write(it.name)).map(|it| it.calls).sum()
    }
}
