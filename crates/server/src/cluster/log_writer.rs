//! The thread that writes the metadata log, and watches the condition of its disk.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::Waker;
use parking_lot::Mutex;
use ringhold_membership::{Input, Write};
use ringhold_types::time::Instant;

use super::disk::DataDir;
use crate::status::DiskProblem;
use ringhold_host::clock::boot_time;

/// Capacity of the write queue. The log requests one write at a time.
const WAITING_MAX: usize = 4;
/// A write that takes longer is slow. It is twice the longest election timeout.
const SLOW_WRITE: Duration = Duration::from_secs(1);
/// How long a slow write is reported, unless a prompt one follows.
const SLOW_REPORT_TIME: Duration = Duration::from_secs(300);
/// Interval between checks of the free space.
const SPACE_POLL_PERIOD: Duration = Duration::from_secs(2);

/// The state that the thread publishes.
#[derive(Debug, Default)]
struct Progress {
    /// The outcome of the last write, until the member machine gets it.
    outcome: Option<Input<'static>>,
    writing_since: Option<Instant>,
    /// When the last write ended, if it was slow.
    slow_at: Option<Instant>,
    is_failing: bool,
    is_full: bool,
}

/// A handle to the thread.
#[derive(Debug)]
pub(super) struct Writer {
    /// `None` only during drop.
    sender: Option<SyncSender<Write>>,
    thread: Option<JoinHandle<()>>,
    progress: Arc<Mutex<Progress>>,
}

impl Writer {
    /// Starts the thread. Dropping the writer stops it and unlocks the directory.
    pub(super) fn start(folder: DataDir, waker: Arc<Waker>) -> io::Result<Self> {
        let (sender, writes) = sync_channel(WAITING_MAX);
        let progress = Arc::<Mutex<Progress>>::default();
        let to = Arc::clone(&progress);
        let thread = std::thread::Builder::new().name("metadata-log".to_owned());
        let thread = thread.spawn(move || run(&folder, &writes, &to, &waker))?;
        Ok(Self { sender: Some(sender), thread: Some(thread), progress })
    }

    /// Queues a write. [`Writer::take_outcome`] reports its end.
    pub(super) fn write(&self, write: Write) {
        self.progress.lock().writing_since = Some(boot_time());
        // The send cannot fail, because the thread outlives the sender.
        drop(self.sender.as_ref().map(|sender| sender.send(write)));
    }

    /// Returns the input that reports the last write, once that has ended.
    pub(super) fn take_outcome(&self) -> Option<Input<'static>> {
        self.progress.lock().outcome.take()
    }

    /// Returns the current problem of the disk.
    pub(super) fn problem(&self) -> Option<DiskProblem> {
        self.progress.lock().problem(boot_time())
    }
}

impl Drop for Writer {
    /// Waits for the last write, after which the directory is unlocked.
    fn drop(&mut self) {
        self.sender = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Progress {
    fn problem(&self, now: Instant) -> Option<DiskProblem> {
        let is_slow = self.writing_since.is_some_and(|since| now.since(since) > SLOW_WRITE)
            || self.slow_at.is_some_and(|at| now.since(at) < SLOW_REPORT_TIME);
        [
            (self.is_failing, DiskProblem::Failing),
            (self.is_full, DiskProblem::Full),
            (is_slow, DiskProblem::Slow),
        ]
        .into_iter()
        .find_map(|(applies, problem)| applies.then_some(problem))
    }

    /// Records the end of a write, and returns its duration.
    fn finish(&mut self, now: Instant, result: &io::Result<()>) -> Duration {
        let took = now.since(self.writing_since.take().unwrap_or(now));
        self.slow_at = (took > SLOW_WRITE).then_some(now);
        self.outcome = Some(if result.is_ok() { Input::Persisted } else { Input::WriteFailed });
        took
    }
}

fn run(folder: &DataDir, writes: &Receiver<Write>, progress: &Mutex<Progress>, waker: &Waker) {
    let mut file = None;
    loop {
        let is_full = folder.is_full();
        if !std::mem::replace(&mut progress.lock().is_full, is_full) && is_full {
            tracing::warn!("the disk of --data-dir is full: free space on it");
        }
        let write = match writes.recv_timeout(SPACE_POLL_PERIOD) {
            Ok(write) => write,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        // A failed append is repeated as a replacement, which has space of its own.
        let is_last_resort = matches!(write, Write::Replace(_));
        let result = folder.write(&mut file, write);
        let took = progress.lock().finish(boot_time(), &result);
        drop(waker.wake());
        let is_failing = result.is_err() && is_last_resort;
        if std::mem::replace(&mut progress.lock().is_failing, is_failing) != is_failing {
            log_change(&result);
        }
        if took > SLOW_WRITE {
            tracing::warn!(
                "writing the metadata log took {took:.1?}, which delays failovers: put --data-dir \
                 on a disk that is less busy"
            );
        }
    }
}

fn log_change(result: &io::Result<()>) {
    match result {
        Ok(()) => tracing::info!("the metadata log can be written again"),
        Err(error) => tracing::error!(
            "cannot write the metadata log ({error}): this node keeps its entries and retries, \
             but does not vote until then; free space in --data-dir or repair the disk"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_slow_during_a_long_write_and_until_a_prompt_one() {
        let at = |seconds| Instant(0).after(Duration::from_secs(seconds));
        let mut progress = Progress { writing_since: Some(at(0)), ..Progress::default() };
        assert_eq!([1, 2].map(|it| progress.problem(at(it))), [None, Some(DiskProblem::Slow)]);
        progress.finish(at(3), &Ok(()));
        assert_eq!([9, 400].map(|it| progress.problem(at(it))), [Some(DiskProblem::Slow), None]);
        progress.writing_since = Some(at(10));
        progress.finish(at(10), &Ok(()));
        assert_eq!(progress.problem(at(10)), None);
    }
}
