//! Builds the per-slot load report for the balancer on its own thread, in small steps.
//!
//! A report covers thousands of slots. Building it on the cluster thread would delay peer traffic,
//! and building it in one burst would stall a whole node that is limited to a fraction of a CPU.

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

/// Delay between two steps of a report. Each step takes tens of microseconds.
const PAUSE: Duration = Duration::from_millis(1);

/// A handle to the thread that builds the reports. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct LoadReporter {
    /// `None` only during drop.
    wanted: Option<SyncSender<Now>>,
    made: Arc<Mutex<Option<Box<LoadReport>>>>,
    is_ending: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for LoadReporter {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::Relaxed);
        drop(self.wanted.take());
        // Without pauses a report finishes in a few milliseconds. A panic has already been printed,
        // and nothing depends on the thread any more.
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl LoadReporter {
    /// Starts the thread and the first report. `bell` is woken whenever a report is ready.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(shared: Arc<Shared>, bell: Arc<Waker>, now: Now) -> io::Result<Self> {
        // The channel has no buffer, so a busy thread never starts a report later with a stale
        // time.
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
                // If the wake fails, the next tick picks up the report.
                drop(bell.wake());
            }
        })?;
        Ok(Self { wanted: Some(wanted), made, is_ending, thread: Some(thread) })
    }

    /// Starts a report unless one is in progress.
    pub(super) fn begin(&self, now: Now) {
        let _is_begun = self.wanted.as_ref().is_some_and(|wanted| wanted.try_send(now).is_ok());
    }

    /// Takes the report completed since the last call, if any.
    pub(super) fn take(&self) -> Option<Box<LoadReport>> {
        self.made.lock().take()
    }
}
