//! The thread that drives a [`LogWriter`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle, Thread};

use ringhold_cluster::map::view::View;
use ringhold_host::clock::boot_time;
use ringhold_node::write_log::writer::{COMPACTION_LEN_MIN, LogWriter, WriterStep};
use ringhold_server::shared::Shared;
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};
use tracing::{error, info};

use super::log_files::LogFiles;
use super::space::Space;
use super::{SavedNamespace, SnapshotDir};

/// Interval at which the free space is measured for the health check.
const SPACE_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the names and settings of a node's namespaces.
type Describe = fn(&Shared) -> Vec<SavedNamespace>;

/// A handle to the thread. Dropping it syncs the log and stops the thread.
#[derive(Debug)]
pub struct LogThread {
    thread: Option<JoinHandle<()>>,
    is_stopping: Arc<AtomicBool>,
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl LogThread {
    /// Starts the thread of a member. It waits until the log is
    /// [turned on](ringhold_node::log_progress::LogProgress::turn_on).
    ///
    /// # Errors
    ///
    /// The thread cannot be started.
    pub fn start(shared: &Arc<Shared>, dir: SnapshotDir, describe: Describe) -> io::Result<Self> {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let task = Task {
            shared: Arc::clone(shared),
            writer: LogWriter::new(COMPACTION_LEN_MIN),
            dir,
            describe,
            described_at: None,
            files: None,
            failure: None,
            measure_at: Instant(0),
            is_stopping: Arc::clone(&is_stopping),
        };
        let thread = thread::Builder::new().name("write-log".to_owned()).spawn(|| task.run())?;
        Ok(Self { thread: Some(thread), is_stopping })
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let Some(thread) = self.thread.take() else { return };
        thread.thread().unpark();
        let is_clean_exit = thread.join().is_ok();
        assert!(is_clean_exit || thread::panicking(), "the thread of the write log panicked");
    }
}

struct Task {
    shared: Arc<Shared>,
    writer: LogWriter,
    dir: SnapshotDir,
    describe: Describe,
    /// The map whose namespaces the writer has.
    described_at: Option<MapIdx>,
    files: Option<LogFiles>,
    /// The kind of the last error, while writes fail.
    failure: Option<io::ErrorKind>,
    measure_at: Instant,
    is_stopping: Arc<AtomicBool>,
}

impl Task {
    fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let Shared { node, shards, .. } = &*shared;
        let _span = tracing::error_span!("node", name = %node.name).entered();
        node.write_log.state.waker.get_or_init(|| Waker::from(Arc::new(Unpark(thread::current()))));
        let mut last_point = None;
        while last_point.is_none_or(|point| self.writer.synced() < point && self.failure.is_none())
        {
            if self.is_stopping.load(Ordering::Relaxed) {
                last_point.get_or_insert_with(|| node.write_log.request_sync());
            }
            let idx = node.latest_view.get().map(|view| view.map.idx);
            if std::mem::replace(&mut self.described_at, idx) != idx {
                self.writer.set_namespaces((self.describe)(&shared));
            }
            let mut wait = None;
            match self.writer.poll(shards, node, node.clock.at(boot_time())) {
                WriterStep::Run(job) => {
                    let view = node.latest_view.get().expect("only a member writes");
                    let View { map, me, .. } = &*view;
                    let files =
                        self.files.get_or_insert_with(|| LogFiles::new(&self.dir, map, *me));
                    let result = files.run(job);
                    if result.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::StorageFull) {
                        self.dir.space(&shared.config).delete_next();
                    }
                    self.writer.free_len = Space::new(&self.dir.0, []).free_len();
                    self.report(&result);
                    self.writer.finish(result.map_err(|it| it.to_string()), node, boot_time());
                }
                WriterStep::Again => {}
                WriterStep::Wait(until) => wait = Some(until),
            }
            if wait.is_some() && last_point.is_some() && !self.writer.awaits_mark() {
                return;
            }
            // The periodic review would do, but a command or a client may be waiting.
            if let Some(view) = node.latest_view.get()
                && let Some(command) =
                    node.write_log.review(&view, node.budget.limit(), boot_time())
            {
                shards.outbox.send_command(command);
            }
            self.measure_space();
            match wait {
                Some(Some(until)) => thread::park_timeout(until.since(boot_time())),
                Some(None) => thread::park(),
                None => {}
            }
        }
    }

    /// Runs on this thread, because a disk that hangs must not stop any other.
    fn measure_space(&mut self) {
        let Shared { node, config, .. } = &*self.shared;
        let now = boot_time();
        if now >= self.measure_at {
            self.measure_at = now.after(SPACE_INTERVAL);
            // The backups may be on another disk, which must not hold up the log.
            node.write_log.check_space(|len| {
                Space::new(&self.dir.0, []).free_len() >= len
                    || self.dir.space(config).available_len() >= len
            });
        }
    }

    fn report(&mut self, result: &io::Result<()>) {
        let before =
            std::mem::replace(&mut self.failure, result.as_ref().err().map(io::Error::kind));
        match result {
            _ if before == self.failure => {}
            Ok(()) => info!("the write log takes writes again"),
            Err(error) => error!(
                "cannot append to the write log in {}: {error}. Writes are refused unless another \
                 node logs them: free some space there, or repair the disk. A restart with \
                 --write-log off loads the log, and then deletes it",
                self.dir.0.display()
            ),
        }
    }
}
