//! Counts the changes that the last scheduled backup lacks.

use ringhold_cluster::map::backups::Backups;

use super::ShardState;

#[derive(Debug, Default)]
pub(super) struct ChangeCount {
    /// The changes that the shard has made as a primary, without expiry and eviction.
    pub(super) total: u64,
    /// The number of the last job, and `total` when that began.
    job: (u64, u64),
    saved: u64,
}

impl ShardState {
    /// Takes note of the jobs that have begun or succeeded.
    pub fn follow_backups(&mut self, backups: &Backups) {
        let count = &mut self.log.changes;
        let earlier = count.job;
        if count.job.0 != backups.begun_count {
            count.job = (backups.begun_count, count.total);
        }
        let saved = [count.job, earlier].into_iter().find(|it| it.0 == backups.saved_number);
        count.saved = saved.map_or(count.saved, |it| it.1);
    }

    /// Returns the number of changes since the last good backup began.
    #[must_use]
    pub fn unsaved_count(&self) -> u64 {
        self.log.changes.total - self.log.changes.saved
    }
}
