//! Appends audit events to a file, on a thread of its own so that a slow disk delays no request.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use serde_json::{Value, json};

/// Number of lines that may wait for the disk. Further ones are dropped, and the log says so.
const QUEUE_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct AuditLog {
    lines: SyncSender<String>,
    dropped: Arc<AtomicU64>,
}

impl AuditLog {
    /// Creates the file if necessary, and starts the thread. It ends when the log is dropped.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        open(path)?;
        let ((lines, queue), dropped) = (sync_channel(QUEUE_MAX), Arc::default());
        let (log, path) = (Self { lines, dropped: Arc::clone(&dropped) }, path.to_owned());
        let thread = std::thread::Builder::new().name("audit".to_owned());
        thread.spawn(move || write_all(&queue, &path, &dropped))?;
        Ok(log)
    }

    pub(super) fn add(&self, event: &Value) {
        if self.lines.try_send(format!("{event}\n")).is_err() {
            self.dropped.fetch_add(1, Relaxed);
        }
    }
}

/// Opens the file for each burst of lines, so that it can be rotated by renaming it.
fn write_all(queue: &Receiver<String>, path: &Path, dropped: &AtomicU64) {
    while let Ok(mut text) = queue.recv() {
        text.extend(queue.try_iter().take(QUEUE_MAX));
        let (count, missing) = (text.lines().count() as u64, dropped.swap(0, Relaxed));
        if missing > 0 {
            text.extend([&json!({ "dropped_events": missing }).to_string(), "\n"]);
        }
        if let Err(error) = append(path, &text) {
            dropped.fetch_add(count + missing, Relaxed);
            tracing::error!("cannot append to the audit log {}: {error}", path.display());
        }
    }
}

/// Appends all of `text` or nothing. A torn line would also spoil the next one.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let mut file = open(path)?;
    let len = file.metadata()?.len();
    // A pipe or a device cannot be truncated.
    file.write_all(text.as_bytes()).inspect_err(|_| drop(file.set_len(len)))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}
