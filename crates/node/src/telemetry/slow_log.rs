//! The most recent requests whose execution time, size or reply reached a threshold.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

use ringhold_shard::client_registry::ClientEntry;
use ringhold_types::time::{Duration, Now};

use super::{lock, micros};

/// An entry keeps this many arguments, and this many bytes of each. Redis has the same limits.
const ARGS_MAX: usize = 32;
const ARG_LEN_MAX: usize = 128;
/// The largest `slowlog-max-len`. It bounds the log to about 60 MB.
pub(crate) const ENTRIES_MAX: u64 = 10_000;

#[derive(Clone, Debug)]
pub struct SlowRequest {
    /// The Unix time in microseconds, raised if necessary to exceed the previous id. Unlike a
    /// counter, it also orders the entries of different nodes.
    pub id: u64,
    /// The execution time.
    pub duration: Duration,
    /// The bytes of the request or of its reply, in the logs of large ones.
    pub len: Option<u64>,
    /// The command and its arguments, or the HTTP method and target.
    pub args: Vec<Vec<u8>>,
    /// The client's address, or `None` for HTTP.
    pub address: Option<Box<str>>,
    /// The name that the client has set, if any.
    pub client_name: Box<str>,
}

/// The slow log of a node.
#[derive(Debug)]
pub struct SlowLog {
    /// The microseconds or bytes from which a request is logged. Negative turns the log off.
    pub threshold: AtomicI64,
    len_max: AtomicUsize,
    total: AtomicU64,
    /// Newest first.
    entries: Mutex<VecDeque<SlowRequest>>,
}

impl SlowLog {
    pub(super) fn new(threshold: i64) -> Self {
        Self {
            threshold: AtomicI64::new(threshold),
            len_max: AtomicUsize::new(128),
            total: AtomicU64::new(0),
            entries: Mutex::default(),
        }
    }

    /// Returns whether `len` bytes exceed the threshold.
    #[inline]
    pub(crate) fn is_large(&self, len: usize) -> bool {
        self.threshold.load(Relaxed).cast_unsigned() < len as u64
    }

    #[inline]
    pub(super) fn has_threshold_below(&self, duration: Duration) -> bool {
        self.threshold.load(Relaxed).cast_unsigned() < micros(duration)
    }

    #[inline]
    pub(crate) fn is_slow(&self, duration: Duration) -> bool {
        self.threshold.load(Relaxed).cast_unsigned() <= micros(duration)
    }

    /// Logs a request that began at the wall time `wall`. An HTTP request has no `client`.
    #[cold]
    pub(crate) fn add<'a>(
        &self,
        wall: Now,
        duration: Duration,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
        client: Option<&ClientEntry>,
    ) {
        self.add_entry(wall, (duration, None), args, client);
    }

    /// Logs a request that has `len` bytes, or whose reply has.
    pub(crate) fn add_large<'a>(
        &self,
        wall: Now,
        len: usize,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
        client: &ClientEntry,
    ) {
        self.add_entry(wall, (Duration::ZERO, Some(len as u64)), args, Some(client));
    }

    fn add_entry<'a>(
        &self,
        wall: Now,
        (duration, len): (Duration, Option<u64>),
        args: impl ExactSizeIterator<Item = &'a [u8]>,
        client: Option<&ClientEntry>,
    ) {
        let args = abbreviated(args, ARGS_MAX, ARG_LEN_MAX);
        let address = client.map(|client| client.address.clone());
        let client_name = client.map(|client| client.names().name).unwrap_or_default();
        self.total.fetch_add(1, Relaxed);
        let mut entries = lock(&self.entries);
        let id = entries.front().map_or(0, |newest| newest.id + 1).max(wall.unix_micros);
        entries.push_front(SlowRequest { id, duration, len, args, address, client_name });
        entries.truncate(self.len_max());
    }

    /// Returns up to `count` entries, newest first.
    #[must_use]
    pub fn newest(&self, count: usize) -> Vec<SlowRequest> {
        lock(&self.entries).iter().take(count).cloned().collect()
    }

    /// Returns the number of slow requests since the node started.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.entries).len()
    }

    pub(crate) fn clear(&self) {
        lock(&self.entries).clear();
    }

    pub(crate) fn len_max(&self) -> usize {
        self.len_max.load(Relaxed)
    }

    /// Changes the capacity. Excess entries are dropped when the next one is added.
    pub(crate) fn set_len_max(&self, len_max: usize) {
        self.len_max.store(len_max, Relaxed);
    }
}

/// Copies at most `count_max` arguments and `len_max` bytes of each, and notes what is left out.
pub(crate) fn abbreviated<'a>(
    args: impl ExactSizeIterator<Item = &'a [u8]>,
    count_max: usize,
    len_max: usize,
) -> Vec<Vec<u8>> {
    let count = args.len();
    let kept_count = if count > count_max { count_max - 1 } else { count };
    let shortened = |arg: &[u8]| match arg.len().saturating_sub(len_max) {
        0 => arg.to_vec(),
        more => [&arg[..len_max], format!("... ({more} more bytes)").as_bytes()].concat(),
    };
    let note = (kept_count < count).then(|| format!("... ({} more arguments)", count - kept_count));
    args.take(kept_count).map(shortened).chain(note.map(String::into_bytes)).collect()
}
