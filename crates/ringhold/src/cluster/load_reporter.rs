//! What this node's slots cost, for the balancer: found out beside the cluster's thread, a little at a time.
//!
//! There are thousands of slots, and whoever waits for another node waits for the cluster's thread. A node that may use a part of a processor
//! only would stand still as a whole.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle, park_timeout};
use std::time::Duration;

use mio::Waker;
use parking_lot::Mutex;
use ringhold_cluster::balancer::report::LoadReport;
use ringhold_node::commands::load_report;
use ringhold_node::shard::access::Access;
use ringhold_types::time::Now;

use crate::process::measure_capacity;
use crate::shared::Shared;

/// Between two pieces of a report, each of which takes some hundredths of a millisecond.
const PAUSE: Duration = Duration::from_millis(1);

/// Who makes the reports. The thread ends with this.
#[derive(Debug)]
pub(super) struct LoadReporter {
    /// `None` only while it ends.
    wanted: Option<SyncSender<Now>>,
    made: Arc<Mutex<Option<Box<LoadReport>>>>,
    is_ending: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for LoadReporter {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::Relaxed);
        drop(self.wanted.take());
        // Without pauses a report takes some milliseconds. A panic was told already, and nothing depends on the thread any more.
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl LoadReporter {
    /// Begins the first report, and rings `bell` when one is there.
    ///
    /// # Errors
    ///
    /// The system refused a thread.
    pub(super) fn start(shared: Arc<Shared>, bell: Arc<Waker>, now: Now) -> io::Result<Self> {
        // Nothing is kept in it: who is busy is not to begin with an old time later.
        let (wanted, asked) = sync_channel::<Now>(0);
        let made = Arc::new(Mutex::new(None));
        let is_ending = Arc::new(AtomicBool::new(false));
        let (place, is_hurried) = (Arc::clone(&made), Arc::clone(&is_ending));
        let thread = Builder::new().name("load".to_owned()).spawn(move || {
            for now in std::iter::once(now).chain(asked) {
                measure_capacity(&shared.node.process, shared.node.workers);
                let access = Access::each(&shared.shards);
                let pause = || {
                    if !is_hurried.load(Ordering::Relaxed) {
                        park_timeout(PAUSE);
                    }
                };
                let report = load_report(&access, (&shared.node, now), pause);
                *place.lock() = Some(Box::new(report));
                // Without the bell it is taken with the next tick.
                drop(bell.wake());
            }
        })?;
        Ok(Self { wanted: Some(wanted), made, is_ending, thread: Some(thread) })
    }

    /// Begins a report, unless one is being made.
    pub(super) fn begin(&self, now: Now) {
        let _is_begun = self.wanted.as_ref().is_some_and(|wanted| wanted.try_send(now).is_ok());
    }

    /// The report that was made since the last call.
    pub(super) fn take(&self) -> Option<Box<LoadReport>> {
        self.made.lock().take()
    }
}
