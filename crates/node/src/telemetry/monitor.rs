//! The request feed of `MONITOR`.
//!
//! All workers append to one bounded queue of lines, and each monitor polls it at its own pace. A
//! monitor that falls behind is told how many lines it missed, so it can neither delay other
//! clients nor make the node's memory grow.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use ringhold_types::id::NamespaceId;
use ringhold_types::time::{Duration, Now};

use super::lock;
use super::slow_log::abbreviated;

/// Interval at which a monitor that has caught up checks for new lines.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Bytes of lines that are retained.
const FEED_LEN_MAX: usize = 4 << 20;
/// One poll takes whole lines until it has this many bytes.
const CHUNK_LEN: usize = 256 * 1024;
/// A line has at most this many arguments, and this many bytes of each.
pub(crate) const ARGS_MAX: usize = 256;
pub(crate) const ARG_LEN_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Feed {
    monitor_count: AtomicUsize,
    lines: Mutex<Lines>,
}

#[derive(Debug, Default)]
struct Lines {
    /// Oldest first.
    retained: VecDeque<Box<[u8]>>,
    /// Total bytes of `retained`.
    len: usize,
    /// The number of the next line.
    end: u64,
}

/// One monitor's position in the feed.
#[derive(Debug)]
pub(crate) struct Subscription {
    feed: Arc<Feed>,
    next: u64,
}

impl Feed {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.monitor_count.load(Relaxed) > 0
    }

    pub(crate) fn subscribe(self: &Arc<Self>) -> Subscription {
        let lines = lock(&self.lines);
        self.monitor_count.fetch_add(1, Relaxed);
        Subscription { feed: Arc::clone(self), next: lines.end }
    }

    /// Shows a request from `source` to all monitors, with the wall time `wall`.
    #[cold]
    pub(crate) fn publish<'a>(
        &self,
        wall: Now,
        namespace: NamespaceId,
        source: &str,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let line = line(wall, namespace, source, &abbreviated(args, ARGS_MAX, ARG_LEN_MAX));
        let mut lines = lock(&self.lines);
        lines.len += line.len();
        lines.end += 1;
        lines.retained.push_back(line.into());
        while lines.len > FEED_LEN_MAX
            && let Some(oldest) = lines.retained.pop_front()
        {
            lines.len -= oldest.len();
        }
    }
}

impl Subscription {
    /// Appends the next lines to `out`. Returns whether more are waiting.
    pub(crate) fn poll(&mut self, wall: Now, out: &mut Vec<u8>) -> bool {
        let lines = lock(&self.feed.lines);
        let first = lines.end - lines.retained.len() as u64;
        if self.next < first {
            let note =
                format!("({} requests skipped: this monitor is too slow)", first - self.next);
            out.extend(line(wall, NamespaceId::DEFAULT, "monitor:0", &[note.into_bytes()]));
            self.next = first;
        }
        let start = usize::try_from(self.next - first).expect("the line is retained");
        let len_max = out.len() + CHUNK_LEN;
        for line in lines.retained.range(start..) {
            if out.len() >= len_max {
                return true;
            }
            out.extend_from_slice(line);
            self.next += 1;
        }
        false
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut lines = lock(&self.feed.lines);
        if self.feed.monitor_count.fetch_sub(1, Relaxed) == 1 {
            *lines = Lines::default();
        }
    }
}

/// Formats a request as a simple string, in the notation that clients of Redis parse.
fn line(wall: Now, namespace: NamespaceId, source: &str, args: &[Vec<u8>]) -> Vec<u8> {
    let (seconds, micros) = (wall.unix_micros / 1_000_000, wall.unix_micros % 1_000_000);
    let mut line = format!("+{seconds}.{micros:06} [{} {source}]", namespace.0).into_bytes();
    for arg in args {
        line.extend_from_slice(b" \"");
        for &byte in arg {
            match byte {
                b'\'' => line.push(byte),
                0x07 => line.extend(b"\\a"),
                0x08 => line.extend(b"\\b"),
                _ => line.extend(byte.escape_ascii()),
            }
        }
        line.push(b'"');
    }
    line.extend_from_slice(b"\r\n");
    line
}
