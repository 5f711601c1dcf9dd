//! Timeouts for control plane connections. They match those of worker connections.
//!
//! - Between requests, the node's idle timeout applies.
//! - A request head must be complete within [`HEAD_TIMEOUT`] of its first byte, or the client gets
//!   an error response.
//! - No timeout applies here while a body is received or a request executes. Bodies have their own
//!   minimum rate ([`read_body`](super::read_body)).
//! - Once a response is ready, the client must keep reading. If it reads nothing, the connection is
//!   closed after the stall timeout or the idle timeout, whichever is shorter.
//!
//! On HTTP/2 only requests and response frames count as activity ([`FrameScanner`]), because both
//! sides send pings on an idle connection.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::long_uri::LongTarget;
use crate::http::HEAD_TIMEOUT;
use ringhold_server::shared::Shared;
use ringhold_server::worker::linger::LINGER_TIME;

/// Maximum interval between checks, because the idle timeout can change at run time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Marks an unset timestamp.
const NEVER: u64 = u64::MAX;

/// The activity of a connection, as recorded by its socket and its requests.
#[derive(Debug)]
pub(crate) struct Activity {
    since: Instant,
    is_http2: bool,
    /// Total number of bytes received.
    pub(crate) received_len: AtomicUsize,
    /// Time of the last activity, in milliseconds after `since`.
    last_ms: AtomicU64,
    /// Arrival time of the first byte of the incomplete head, in milliseconds after `since`.
    /// [`NEVER`] if there is none.
    head_ms: AtomicU64,
    /// Time at which socket writes began to block, in milliseconds after `since`. [`NEVER`] if the
    /// socket is writable.
    blocked_ms: AtomicU64,
    /// Number of requests whose response has not been fully consumed, whether or not it is ready.
    in_flight: AtomicUsize,
    /// Number of in-flight requests whose response is ready.
    sending: AtomicUsize,
    /// Total number of complete request heads received.
    begun: AtomicU64,
    /// Whether hyper has consumed a response that it may not have flushed to the socket yet.
    is_unflushed: AtomicBool,
    /// Whether the incomplete head has timed out.
    is_head_timed_out: AtomicBool,
    /// End of a lingering close, in milliseconds after `since`. [`NEVER`] until one begins.
    closing_ms: AtomicU64,
    /// Waker of the reading task, while it waits for this state to change.
    reader: Mutex<Option<Waker>>,
    /// Target of the next request, if it is too long for hyper.
    target: Mutex<Option<LongTarget>>,
}

/// Guard that counts a request as in flight until its response is fully consumed or the request is
/// dropped.
#[derive(Debug)]
pub(crate) struct RequestGuard {
    activity: Arc<Activity>,
    /// Whether the response is ready.
    is_sending: bool,
}

impl RequestGuard {
    /// Records that the response is ready. From now on the client must keep reading.
    pub(crate) fn send(mut self) -> ResponseGuard {
        self.activity.response_ready(self.activity.now_ms());
        self.is_sending = true;
        ResponseGuard { _request: Arc::new(self) }
    }
}

/// Guard for a response that is being sent, shared by all its frames.
#[derive(Clone, Debug)]
pub(crate) struct ResponseGuard {
    _request: Arc<RequestGuard>,
}

impl ResponseGuard {
    /// Wraps `bytes` so that the response counts as unsent for as long as they are referenced.
    pub(crate) fn wrap(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(GuardedBytes { bytes, _guard: self.clone() })
    }
}

struct GuardedBytes {
    bytes: Bytes,
    _guard: ResponseGuard,
}

impl AsRef<[u8]> for GuardedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Activity {
    /// Creates the state for a connection that starts with `bytes`.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        Self {
            since: Instant::now(),
            is_http2: bytes.starts_with(b"PRI * HTTP/2"),
            received_len: AtomicUsize::new(bytes.len()),
            last_ms: AtomicU64::new(0),
            head_ms: AtomicU64::new(NEVER),
            blocked_ms: AtomicU64::new(NEVER),
            in_flight: AtomicUsize::new(0),
            sending: AtomicUsize::new(0),
            begun: AtomicU64::new(0),
            is_unflushed: AtomicBool::new(false),
            is_head_timed_out: AtomicBool::new(false),
            closing_ms: AtomicU64::new(NEVER),
            reader: Mutex::new(None),
            target: Mutex::new(None),
        }
    }

    /// Stores the target of the next request.
    pub(crate) fn keep_target(&self, target: LongTarget) {
        *self.target.lock() = Some(target);
    }

    /// Takes the target stored for the request that just arrived.
    pub(crate) fn take_target(&self) -> Option<LongTarget> {
        self.target.lock().take()
    }

    /// Returns the current time in milliseconds after `since`.
    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records that bytes were received.
    pub(crate) fn received(&self, now_ms: u64) {
        if self.is_http2 {
            return;
        }
        self.last_ms.store(now_ms, Relaxed);
        if self.in_flight.load(Relaxed) == 0 {
            self.head_started(now_ms);
        }
    }

    /// Records that a partial head has arrived.
    pub(crate) fn head_started(&self, now_ms: u64) {
        if self.head_ms.load(Relaxed) == NEVER {
            self.head_ms.store(now_ms, Relaxed);
        }
    }

    /// Returns whether `count` requests have started and all have finished, so that the next may be
    /// passed to hyper. If not, registers the caller's waker.
    pub(crate) fn has_finished(&self, count: u64, context: &Context<'_>) -> bool {
        let has = self.in_flight.load(Relaxed) == 0 && self.begun.load(Relaxed) == count;
        if !has {
            *self.reader.lock() = Some(context.waker().clone());
        }
        has
    }

    /// Returns whether all responses have been flushed to the socket. If not, registers the
    /// caller's waker.
    pub(crate) fn is_flushed(&self, context: &Context<'_>) -> bool {
        let is_flushed = !self.is_unflushed.load(Relaxed);
        if !is_flushed {
            *self.reader.lock() = Some(context.waker().clone());
        }
        is_flushed
    }

    /// Records that hyper has flushed its output to the socket.
    pub(crate) fn flushed(&self) {
        if self.in_flight.load(Relaxed) == 0 && self.is_unflushed.swap(false, Relaxed) {
            self.wake_reader();
        }
    }

    /// Returns whether the incomplete head has timed out. If not, registers the caller's waker.
    pub(crate) fn is_head_timed_out(&self, context: &Context<'_>) -> bool {
        let is_head_timed_out = self.is_head_timed_out.load(Relaxed);
        if !is_head_timed_out {
            *self.reader.lock() = Some(context.waker().clone());
        }
        is_head_timed_out
    }

    /// Records that the connection is closing with an error response, and may take `time` more.
    pub(crate) fn close_within(&self, time: Duration) {
        let end = self.since.elapsed() + time;
        self.closing_ms.store(u64::try_from(end.as_millis()).unwrap_or(0), Relaxed);
    }

    fn wake_reader(&self) {
        let reader = self.reader.lock().take();
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Returns a scanner for response frames in the outgoing bytes. Returns `None` on HTTP/1.1,
    /// where all outgoing bytes are responses.
    pub(crate) fn frames(&self) -> Option<FrameScanner> {
        self.is_http2.then(FrameScanner::default)
    }

    /// Records a successful socket write, and whether it contained response bytes.
    pub(crate) fn sent(&self, is_response: bool, now_ms: u64) {
        self.blocked_ms.store(NEVER, Relaxed);
        if is_response {
            self.last_ms.store(now_ms, Relaxed);
        }
    }

    /// Records that a socket write would block.
    pub(crate) fn blocked(&self, now_ms: u64) {
        if self.blocked_ms.load(Relaxed) == NEVER {
            self.blocked_ms.store(now_ms, Relaxed);
        }
    }

    /// Records a complete request head. The request is in flight until the returned guard is
    /// dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> RequestGuard {
        self.begun(self.now_ms());
        RequestGuard { activity: Arc::clone(self), is_sending: false }
    }

    fn begun(&self, now_ms: u64) {
        self.last_ms.store(now_ms, Relaxed);
        self.head_ms.store(NEVER, Relaxed);
        self.begun.fetch_add(1, Relaxed);
        self.in_flight.fetch_add(1, Relaxed);
    }

    fn response_ready(&self, now_ms: u64) {
        self.last_ms.store(now_ms, Relaxed);
        self.sending.fetch_add(1, Relaxed);
    }

    fn ended(&self, was_sending: bool, now_ms: u64) {
        self.last_ms.store(now_ms, Relaxed);
        self.in_flight.fetch_sub(1, Relaxed);
        self.sending.fetch_sub(usize::from(was_sending), Relaxed);
        self.is_unflushed.store(true, Relaxed);
        self.wake_reader();
    }

    /// Returns the time until the next check, or zero if the connection has timed out. A response
    /// may go unread for `stall_max`.
    fn time_left(&self, now_ms: u64, stall_max: Duration, idle_max: Option<Duration>) -> Duration {
        let now = Duration::from_millis(now_ms);
        let at = |time: &AtomicU64| {
            Some(time.load(Relaxed)).filter(|ms| *ms < NEVER).map(Duration::from_millis)
        };
        if let Some(end) = at(&self.closing_ms) {
            return end.saturating_sub(now);
        }
        let (last, blocked) = (at(&self.last_ms).unwrap_or_default(), at(&self.blocked_ms));
        if self.sending.load(Relaxed) > 0 || blocked.is_some() {
            let timeout = idle_max.map_or(stall_max, |idle_max| idle_max.min(stall_max));
            let end = last.max(blocked.unwrap_or_default()) + timeout;
            return end.saturating_sub(now).min(CHECK_INTERVAL);
        }
        if self.in_flight.load(Relaxed) > 0 {
            return CHECK_INTERVAL;
        }
        let head_end = at(&self.head_ms).map(|head| head + HEAD_TIMEOUT);
        let end = [head_end, idle_max.map(|timeout| last + timeout)].into_iter().flatten().min();
        end.map_or(CHECK_INTERVAL, |end| end.saturating_sub(now).min(CHECK_INTERVAL))
    }

    /// Returns whether a head is incomplete and a timeout response can be sent for it.
    fn can_send_timeout(&self) -> bool {
        !self.is_http2
            && !self.is_head_timed_out.load(Relaxed)
            && self.closing_ms.load(Relaxed) == NEVER
            && self.head_ms.load(Relaxed) < NEVER
            && self.in_flight.load(Relaxed) == 0
            && self.blocked_ms.load(Relaxed) == NEVER
    }

    /// Completes when the connection has timed out, after allowing time to send a timeout response.
    pub(crate) async fn timed_out(&self, shared: &Shared) {
        loop {
            let time_left =
                self.time_left(self.now_ms(), shared.stall_timeout, shared.idle_timeout());
            if !time_left.is_zero() {
                tokio::time::sleep(time_left).await;
            } else if self.can_send_timeout() {
                // The reading task sends the timeout response.
                self.close_within(LINGER_TIME);
                self.is_head_timed_out.store(true, Relaxed);
                self.wake_reader();
            } else {
                return;
            }
        }
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.activity.ended(self.is_sending, self.activity.now_ms());
    }
}

/// Length of an HTTP/2 frame header in bytes (RFC 9113, 4.1).
const FRAME_HEAD_LEN: usize = 9;

/// Detects response frames (`DATA`, `HEADERS` and `CONTINUATION`) in outgoing HTTP/2 bytes, however
/// the writes are split. Other frames (settings, pings, window updates, resets) do not show that
/// the client is reading its responses.
#[derive(Debug, Default)]
pub(crate) struct FrameScanner {
    /// The current frame header, which may be incomplete.
    head: [u8; FRAME_HEAD_LEN],
    head_len: usize,
    /// Unsent payload bytes of the current frame.
    payload_left: usize,
}

impl FrameScanner {
    /// Scans the next bytes written and returns whether any belong to a response frame.
    pub(crate) fn sent(&mut self, mut bytes: &[u8]) -> bool {
        let mut is_response = false;
        while !bytes.is_empty() {
            if self.payload_left == 0 {
                let len = bytes.len().min(FRAME_HEAD_LEN - self.head_len);
                self.head[self.head_len..self.head_len + len].copy_from_slice(&bytes[..len]);
                (self.head_len, bytes) = (self.head_len + len, &bytes[len..]);
                if self.head_len < FRAME_HEAD_LEN {
                    break;
                }
                let [high, middle, low, ..] = self.head;
                let len = usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low);
                (self.payload_left, self.head_len) = (len, 0);
            } else {
                let len = bytes.len().min(self.payload_left);
                (self.payload_left, bytes) = (self.payload_left - len, &bytes[len..]);
            }
            // Frame headers count too, so that an empty frame that ends a response is detected.
            is_response |= matches!(self.head[3], 0 | 1 | 9);
        }
        is_response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL: Duration = Duration::from_secs(60);

    #[test]
    fn timeout_depends_on_connection_state() {
        let (never, minute) = (None, Some(Duration::from_secs(60)));
        let two_secs = Duration::from_secs(2);
        let one = Activity::new(b"GET /");
        assert_eq!(
            one.time_left(100_000_000, STALL, never),
            CHECK_INTERVAL,
            "no idle timeout is set"
        );
        assert_eq!(one.time_left(60_000, STALL, minute), Duration::ZERO);
        one.received(100_000);
        one.received(128_000);
        assert_eq!(one.time_left(128_000, STALL, never), two_secs, "the head arrives byte by byte");
        assert_eq!(one.time_left(130_000, STALL, never), Duration::ZERO);
        one.begun(130_000);
        assert_eq!(
            one.time_left(500_000, STALL, minute),
            CHECK_INTERVAL,
            "the request is executing"
        );
        one.ended(false, 500_000);
        assert_eq!(one.time_left(558_000, STALL, minute), two_secs);
        one.sent(true, 558_000);
        assert_eq!(
            one.time_left(560_000, STALL, minute),
            CHECK_INTERVAL,
            "the response is still being sent"
        );
        let two = Activity::new(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        two.received(59_000);
        two.sent(false, 59_000);
        assert_eq!(two.time_left(60_000, STALL, minute), Duration::ZERO, "a ping is not a request");
        two.sent(true, 60_000);
        assert_eq!(
            two.time_left(118_000, STALL, minute),
            two_secs,
            "the response is still being sent"
        );
        assert_eq!(two.time_left(60_000, STALL, never), CHECK_INTERVAL);
    }

    #[test]
    fn stalled_reader_times_out_but_slow_reader_does_not() {
        let (never, half) = (None, Some(Duration::from_secs(30)));
        let two_secs = Duration::from_secs(2);
        let one = Activity::new(b"GET /");
        one.begun(0);
        one.response_ready(100_000);
        assert_eq!(
            one.time_left(158_000, STALL, never),
            two_secs,
            "the timeout starts when the response is ready"
        );
        assert_eq!(one.time_left(128_000, STALL, half), two_secs);
        assert_eq!(one.time_left(130_000, STALL, half), Duration::ZERO);
        for secs in (120..4_000).step_by(20) {
            assert_ne!(one.time_left(secs * 1000, STALL, half), Duration::ZERO, "a slow reader");
            one.sent(true, secs * 1000);
        }
        // Bytes handed to hyper may not have reached the socket.
        one.blocked(4_000_000);
        one.ended(true, 4_000_000);
        one.blocked(4_050_000);
        assert_eq!(one.time_left(4_058_000, STALL, never), two_secs);
        one.sent(true, 4_058_000);
        assert_eq!(
            one.time_left(9_000_000, STALL, never),
            CHECK_INTERVAL,
            "the whole response was read"
        );
    }

    #[test]
    fn response_frames_are_detected_across_split_writes() {
        let frame = |kind: u8, payload: &[u8]| {
            let len = u8::try_from(payload.len()).expect("the payload is short");
            [&[0, 0, len, kind, 0, 0, 0, 0, 1], payload].concat()
        };
        // Each payload looks like the header of the other frame type.
        let ping = frame(6, &[0; 8]);
        let data = frame(0, &[6; 40]);
        let (settings, end) = (frame(4, &[]), frame(0, &[]));
        for cut in 1..=20 {
            let mut frames = FrameScanner::default();
            let mut is_response =
                |bytes: &[u8]| bytes.chunks(cut).fold(false, |is, part| frames.sent(part) | is);
            for _ in 0..3 {
                assert!(!is_response(&settings) && !is_response(&ping), "{cut}");
                assert!(is_response(&data) && !is_response(&ping) && is_response(&end), "{cut}");
                assert!(is_response(&[ping.clone(), data.clone()].concat()), "{cut}");
            }
        }
    }
}
