//! Lets a long read yield to other clients.
//!
//! The command builds its reply in chunks. After each one it saves its [`Progress`] in the
//! connection and [yields](crate::commands::deferral), which releases its locks until the next
//! batch. Admission is checked for every chunk, and the reply waits for the commits that the last
//! chunk finds.

use ringhold_request::error::Failure;
use ringhold_types::time::Duration;

use crate::commands::Call;
use crate::connection::long_read::Progress;

/// Number of keys or elements that a read examines before it yields (at most about 2 ms).
pub(crate) const CHUNK_COUNT: usize = 10_000;
/// Time after which a read for another member stops yielding, well before that member gives up.
const PEER_YIELD_TIME_MAX: Duration = Duration::from_secs(2);

impl Call<'_, '_> {
    /// Takes the progress of the command, if it has yielded under the current map.
    #[inline]
    pub(crate) fn resume(&mut self) -> Option<Box<Progress>> {
        self.state.long_read.take().filter(|it| it.map_idx == self.node.latest_view.idx())
    }

    /// Returns the progress of a read that starts now.
    pub(crate) fn new_progress(&self) -> Box<Progress> {
        let (map_idx, started) = (self.node.latest_view.idx(), self.now.instant);
        Box::new(Progress { map_idx, started, ..Progress::default() })
    }

    /// Returns the number of keys or elements that this chunk may examine.
    #[inline]
    pub(crate) fn chunk_count(&self, progress: Option<&Progress>) -> usize {
        // A member's request cannot wait for the buffer budget.
        let must_finish = |progress: &Progress| {
            self.state.record.is_internal()
                && (self.now.instant.since(progress.started) > PEER_YIELD_TIME_MAX
                    || self.node.buffer_budget.is_full())
        };
        if self.access.transaction.is_some()
            || self.diversion.is_some()
            || progress.is_some_and(must_finish)
        {
            usize::MAX
        } else {
            CHUNK_COUNT
        }
    }

    /// Saves `progress`, and returns the failure that makes the command yield.
    pub(crate) fn yield_with(&mut self, progress: Box<Progress>) -> Failure {
        if !self.may_exceed_budget && self.node.buffer_budget.is_full() {
            return Failure::OVER_BUDGET;
        }
        self.state.long_read = Some(progress);
        Failure::UNFINISHED
    }
}
