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
use ringhold_cluster::balancer::REPORT_INTERVAL;
use ringhold_cluster::balancer::report::LoadReport;
use ringhold_node::commands::load_report;
use ringhold_node::state::NodeState;
use ringhold_shard::access::Access;
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Instant, Now};

use crate::process::measure_capacity;
use crate::shared::Shared;
use ringhold_host::clock::boot_time;

/// Delay between two steps of a report. Each step takes tens of microseconds.
const PAUSE: Duration = Duration::from_millis(1);
/// Minimum work between two pauses. On an idle node, waking up costs more than a step.
const WORK_MIN: Duration = Duration::from_micros(50);

/// Number of reports in a row that a node leaves out while nothing changes. The leader accepts a
/// report for five intervals.
const SKIPPED_MAX: u32 = 2;

/// Decides when a periodic report is due.
#[derive(Debug, Default)]
pub(super) struct ReportSchedule {
    next_at: Instant,
    skipped_count: u32,
    /// What the last report depended on: the map, the memory in use and the last sampled request.
    inputs: (MapIdx, u64, Option<Instant>),
}

impl ReportSchedule {
    /// Returns whether to build a report now.
    pub(super) fn take_due(&mut self, now: Instant, map: MapIdx, node: &NodeState) -> bool {
        if now < self.next_at {
            return false;
        }
        self.next_at = now.after(REPORT_INTERVAL);
        let inputs = (map, node.budget.used(), node.load.slot_sampled_at());
        let is_due = std::mem::replace(&mut self.inputs, inputs) != inputs
            || self.skipped_count == SKIPPED_MAX;
        self.skipped_count = if is_due { 0 } else { self.skipped_count + 1 };
        is_due
    }
}

/// A handle to the thread that builds the reports. Dropping it stops the thread.
#[derive(Debug)]
pub(super) struct LoadReporter {
    /// `None` only during drop.
    request_sender: Option<SyncSender<Now>>,
    finished: Arc<Mutex<Option<Box<LoadReport>>>>,
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for LoadReporter {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        drop(self.request_sender.take());
        // Without pauses a report finishes in a few milliseconds. A panic has already been printed,
        // and nothing depends on the thread any more.
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl LoadReporter {
    /// Starts the thread and the first report. `waker` is woken whenever a report is ready.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(shared: Arc<Shared>, waker: Arc<Waker>, now: Now) -> io::Result<Self> {
        // The channel has no buffer, so a busy thread never starts a report later with a stale
        // time.
        let (request_sender, requests) = sync_channel::<Now>(0);
        let finished = Arc::new(Mutex::new(None));
        let is_stopping = Arc::new(AtomicBool::new(false));
        let (result, skips_pauses) = (Arc::clone(&finished), Arc::clone(&is_stopping));
        let thread = Builder::new().name("load".to_owned()).spawn(move || {
            for now in std::iter::once(now).chain(requests) {
                measure_capacity(&shared.node.process, shared.node.workers);
                let access = Access::each(&shared.shards);
                let mut resumed_at = boot_time();
                let pause = || {
                    if boot_time().since(resumed_at) >= WORK_MIN
                        && !skips_pauses.load(Ordering::Relaxed)
                    {
                        park_timeout(PAUSE);
                        resumed_at = boot_time();
                    }
                };
                let now = shared.node.clock.at(now.instant);
                let report = load_report(&access, &shared.node, now, pause);
                *result.lock() = Some(Box::new(report));
                // If the wake fails, the next tick picks up the report.
                drop(waker.wake());
            }
        })?;
        Ok(Self {
            request_sender: Some(request_sender),
            finished,
            is_stopping,
            thread: Some(thread),
        })
    }

    /// Starts a report unless one is in progress.
    pub(super) fn begin(&self, now: Now) {
        let _is_begun = self
            .request_sender
            .as_ref()
            .is_some_and(|request_sender| request_sender.try_send(now).is_ok());
    }

    /// Takes the report completed since the last call, if any.
    pub(super) fn take(&self) -> Option<Box<LoadReport>> {
        self.finished.lock().take()
    }
}
