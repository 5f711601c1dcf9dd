//! Tells the mover when no worker has a request from before the current round.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use ringhold_types::id::MapIdx;

/// The progress of a worker without unfinished requests.
const IDLE: u64 = u64::MAX;

/// The progress of all workers.
#[derive(Debug, Default)]
pub struct Drains(Mutex<Vec<Weak<AtomicU64>>>);

impl Drains {
    pub(crate) fn register(&self) -> DrainProgress {
        let progress = Arc::new(AtomicU64::new(IDLE));
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&progress));
        DrainProgress(progress)
    }

    /// The node's layouts must show the phase, so that an idle worker starts nothing that matters.
    pub(crate) fn are_done(&self, phase_id: MapIdx) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.iter().filter_map(Weak::upgrade).all(|it| it.load(Acquire) >= phase_id.0)
    }
}

/// The last drain that one worker has finished.
#[derive(Debug)]
pub(crate) struct DrainProgress(Arc<AtomicU64>);

impl DrainProgress {
    /// Call this within the batch that leaves a request unfinished.
    #[inline]
    pub(crate) fn note_busy(&self) {
        if self.0.load(Acquire) == IDLE {
            self.0.store(0, Release);
        }
    }

    pub(crate) fn note_idle(&self) {
        self.0.store(IDLE, Release);
    }

    pub(crate) fn note_done(&self, phase_id: MapIdx) {
        self.0.store(phase_id.0, Release);
    }
}
