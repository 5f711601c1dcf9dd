//! A load generator thread: an event loop over its share of the connections.
//!
//! The coordinator in [`load`](super::load) sets the phase: preload (write each key once), warm-up
//! and measurement (random keys), then stop. A broken connection is counted as an error and
//! reopened at most once per [`REOPEN_PERIOD`].
//!
//! In the open loop, the thread sleeps until the next request is due within [`SPIN_MAX`] and only
//! then spins, because the server may need this CPU.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use mio::{Events, Poll, Token};

#[cfg(target_os = "linux")]
use crate::bench::alarm::Alarm;
use crate::bench::clock::now;
use crate::bench::connection::Connection;
use crate::bench::keys::Random;
use crate::bench::protocol::Operation;
use crate::bench::settings::Plan;
use crate::bench::tally::Tally;

/// Interval between attempts to reopen broken connections.
const REOPEN_PERIOD: Duration = Duration::from_millis(100);
/// How long the server may be unreachable before a phase that is bounded by a reply count fails.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to spin instead of sleeping. Roughly the cost of a wake-up.
const SPIN_MAX: Duration = Duration::from_micros(50);
/// Poll token of the timer. No connection uses this value.
#[cfg(target_os = "linux")]
const ALARM: Token = Token(usize::MAX);
/// Maximum poll timeout. Bounds the delay in noticing a phase change.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// Size of the read buffer, in bytes.
const READ_LEN: usize = 256 * 1024;
/// Maximum number of requests in flight per connection during preload.
const PRELOAD_PIPELINE: usize = 64;
/// Maximum size of a preload batch, in bytes. A single larger value is still sent.
const PRELOAD_BATCH_LEN: usize = 1024 * 1024;

/// The measurement phase. The initial phase, 0, covers preload and warm-up.
pub(crate) const MEASURE: u8 = 1;
/// The final phase, in which the threads exit.
pub(crate) const STOP: u8 = 2;

/// State shared between the coordinator and the worker threads.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The current phase: 0, then `MEASURE`, then `STOP`.
    pub(crate) phase: AtomicU8,
    /// Number of threads that have opened their connections and finished preloading.
    pub(crate) ready: AtomicU64,
    /// Per-thread number of replies since the start.
    pub(crate) reply_counts: Vec<AtomicU64>,
}

/// The state of one worker thread.
#[derive(Debug)]
pub(crate) struct Worker<'a> {
    plan: &'a Plan,
    shared: &'a Shared,
    idx: usize,
    poll: Poll,
    #[cfg(target_os = "linux")]
    alarm: Alarm,
    connections: Vec<Option<Connection>>,
    buffer: Vec<u8>,
    random: Random,
    tally: Tally,
    start: Instant,
    reopen_at: Instant,
    /// Time since which every connection has been closed and reconnecting has failed.
    unreachable_since: Option<Instant>,
    /// The range of keys left to preload, as (next, end).
    preload: (u64, u64),
    /// Whether the thread is preloading. It draws no random keys until it has finished.
    is_preloading: bool,
    pipeline: usize,
    /// Open loop only: the due time of the next request and the request interval, in nanoseconds.
    due: Option<(f64, f64)>,
    /// Open loop only: the next connection in round-robin order.
    next_connection: usize,
}

impl<'a> Worker<'a> {
    /// Creates a worker and opens its share of the connections.
    pub(crate) fn new(plan: &'a Plan, shared: &'a Shared, idx: usize) -> anyhow::Result<Self> {
        let poll = Poll::new()?;
        let share =
            plan.connections / plan.threads + usize::from(idx < plan.connections % plan.threads);
        let mut connections = Vec::with_capacity(share);
        for token in 0..share {
            let opened = Connection::open(plan, poll.registry(), Token(token))?;
            connections.push(Some(opened));
        }
        let (at, of) = (u64::try_from(idx)?, u64::try_from(plan.threads)?);
        let first =
            |at: u64| u64::try_from(u128::from(plan.keys) * u128::from(at) / u128::from(of));
        let preload = if plan.has_preload { (first(at)?, first(at + 1)?) } else { (0, 0) };
        let batch = (PRELOAD_BATCH_LEN / (plan.value_len_max + 64)).clamp(1, PRELOAD_PIPELINE);
        let start = now();
        Ok(Self {
            plan,
            shared,
            idx,
            #[cfg(target_os = "linux")]
            alarm: Alarm::new(poll.registry(), ALARM)?,
            poll,
            connections,
            buffer: vec![0; READ_LEN],
            random: Random::new(plan.seed.wrapping_add(at.wrapping_mul(0xD134_2543_DE82_EF95))),
            tally: Tally::new()?,
            start,
            reopen_at: start,
            unreachable_since: None,
            preload,
            is_preloading: true,
            pipeline: batch,
            due: None,
            next_connection: 0,
        })
    }

    /// Runs all phases and returns the thread's tally.
    pub(crate) fn run(mut self) -> anyhow::Result<Tally> {
        let mut events = Events::with_capacity(1024);
        while self.preload.0 < self.preload.1 || self.waiting_count() > 0 {
            self.poll_once(&mut events)?;
            self.ensure_reachable()?;
        }
        self.shared.ready.fetch_add(1, Ordering::AcqRel);
        self.is_preloading = false;
        self.pipeline = self.plan.pipeline;
        if let Some(rate) = self.plan.rate {
            let interval = self.plan.threads as f64 / rate * 1e9;
            let offset = interval * self.idx as f64 / self.plan.threads as f64;
            self.due = Some((self.start_ns() as f64 + offset, interval));
        }
        let quota = self.plan.requests.map(|all| all.div_ceil(self.plan.threads as u64));
        let mut is_measuring = false;
        loop {
            match self.shared.phase.load(Ordering::Acquire) {
                STOP => break,
                MEASURE if !is_measuring => {
                    is_measuring = true;
                    self.tally.start_measuring();
                }
                _ => {}
            }
            if quota.is_some_and(|quota| self.tally.measured() >= quota) {
                break;
            }
            self.poll_once(&mut events)?;
            if quota.is_some() {
                self.ensure_reachable()?;
            }
        }
        Ok(self.tally)
    }

    /// Fails if the server has been unreachable for [`UNREACHABLE_TIMEOUT`].
    fn ensure_reachable(&self) -> anyhow::Result<()> {
        let is_unreachable = self
            .unreachable_since
            .is_some_and(|since| now().duration_since(since) >= UNREACHABLE_TIMEOUT);
        ensure!(
            !is_unreachable,
            "cannot reconnect to {}: check that the server is still running",
            self.plan.address
        );
        Ok(())
    }

    fn waiting_count(&self) -> usize {
        self.connections.iter().flatten().map(|connection| connection.waiting.len()).sum()
    }

    fn start_ns(&self) -> u64 {
        nanos_since(self.start)
    }

    /// Runs one event loop iteration: fills batches, waits for events, then sends and receives.
    fn poll_once(&mut self, events: &mut Events) -> anyhow::Result<()> {
        let due = match self.due {
            Some(_) => self.send_due(),
            None => {
                self.refill_all();
                None
            }
        };
        let timeout = self.timeout(due)?;
        match self.poll.poll(events, Some(timeout)) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        for event in events.iter() {
            let token = event.token().0;
            let start = self.start;
            let Some(Some(connection)) = self.connections.get_mut(token) else { continue };
            let mut outcome = Ok(());
            if event.is_readable() || event.is_error() || event.is_read_closed() {
                let clock = || nanos_since(start);
                let (codec, buffer) = (&self.plan.codec, &mut self.buffer);
                let is_ending = event.is_error() || event.is_read_closed();
                outcome = connection.receive(codec, buffer, &mut self.tally, clock, is_ending);
            }
            if outcome.is_ok() && event.is_writable() && !connection.is_flushed() {
                outcome = connection.send();
            }
            match outcome {
                Err(kind) => self.close_broken(token, kind),
                Ok(()) if self.due.is_none() => self.refill(token),
                Ok(()) => {}
            }
        }
        self.shared.reply_counts[self.idx].store(self.tally.reply_count, Ordering::Relaxed);
        if now() >= self.reopen_at {
            self.reopen();
        }
        Ok(())
    }

    /// Returns the poll timeout, and arms the timer if a request is due.
    fn timeout(&self, due: Option<f64>) -> anyhow::Result<Duration> {
        let Some(due_ns) = due else { return Ok(WAIT_MAX) };
        let left = Duration::from_nanos(whole_nanos(due_ns).saturating_sub(self.start_ns()));
        let Some(sleep) = left.checked_sub(SPIN_MAX) else { return Ok(Duration::ZERO) };
        #[cfg(target_os = "linux")]
        self.alarm.set(sleep)?;
        // The timeout of kqueue is precise enough without a timer.
        Ok(if cfg!(target_os = "linux") { WAIT_MAX } else { sleep.min(WAIT_MAX) })
    }

    /// Closed loop: sends a batch on every connection that has no request in flight.
    fn refill_all(&mut self) {
        for token in 0..self.connections.len() {
            if self.connections[token].as_ref().is_some_and(|one| one.waiting.is_empty()) {
                self.refill(token);
            }
        }
    }

    /// Closed loop: sends the connection's next batch if the previous one is complete.
    fn refill(&mut self, token: usize) {
        let Some(Some(connection)) = self.connections.get_mut(token) else { return };
        if !connection.waiting.is_empty() || !connection.is_flushed() {
            return;
        }
        let since_ns = nanos_since(self.start);
        for _ in 0..self.pipeline {
            let (number, operation) = if self.preload.0 < self.preload.1 {
                self.preload.0 += 1;
                (self.preload.0 - 1, Operation::Set)
            } else if self.is_preloading {
                break;
            } else {
                draw(self.plan, &mut self.random)
            };
            let Some(Some(connection)) = self.connections.get_mut(token) else { return };
            connection.push(&self.plan.codec, number, operation, since_ns);
        }
        self.flush(token);
    }

    /// Open loop: assigns each due request, round robin, to a connection with pipeline capacity.
    ///
    /// Returns the due time of the next request, or `None` if a request is already due and must
    /// wait for capacity.
    fn send_due(&mut self) -> Option<f64> {
        let now_ns = self.start_ns();
        let count = self.connections.len();
        let mut has_capacity = true;
        while let Some((due_ns, interval)) = self.due
            && whole_nanos(due_ns) <= now_ns
        {
            let available =
                (0..count).map(|step| (self.next_connection + step) % count).find(|token| {
                    let one = self.connections[*token].as_ref();
                    one.is_some_and(|one| one.waiting.len() < self.pipeline)
                });
            let Some(token) = available else {
                has_capacity = false;
                break;
            };
            let (number, operation) = draw(self.plan, &mut self.random);
            if let Some(connection) = &mut self.connections[token] {
                connection.push(&self.plan.codec, number, operation, whole_nanos(due_ns));
            }
            self.next_connection = (token + 1) % count;
            self.due = Some((due_ns + interval, interval));
        }
        for token in 0..count {
            self.flush(token);
        }
        self.due.filter(|_| has_capacity).map(|(due_ns, _)| due_ns)
    }

    fn flush(&mut self, token: usize) {
        let Some(Some(connection)) = self.connections.get_mut(token) else { return };
        if !connection.is_flushed()
            && let Err(kind) = connection.send()
        {
            self.close_broken(token, kind);
        }
    }

    /// Closes a broken connection and counts the error and the requests left without a reply.
    fn close_broken(&mut self, token: usize, kind: &str) {
        let Some(mut connection) = self.connections[token].take() else { return };
        let unanswered = connection.close(self.poll.registry());
        self.tally.error(&format!("connection {kind}"), 1);
        self.tally.error("unanswered", unanswered);
    }

    /// Reopens broken connections.
    fn reopen(&mut self) {
        self.reopen_at = now() + REOPEN_PERIOD;
        for (token, slot) in self.connections.iter_mut().enumerate().filter(|(_, c)| c.is_none()) {
            let (plan, registry) = (self.plan, self.poll.registry());
            match Connection::open(plan, registry, Token(token)) {
                Ok(connection) => *slot = Some(connection),
                Err(_) => {
                    self.tally.error("connection refused", 1);
                    if self.connections.iter().all(Option::is_none) {
                        self.unreachable_since.get_or_insert_with(now);
                    }
                    return;
                }
            }
        }
        self.unreachable_since = None;
    }
}

/// Draws the key number and type of the next request.
fn draw(plan: &Plan, random: &mut Random) -> (u64, Operation) {
    let number = plan.sampler.draw(random);
    let is_read = plan.read_share >= 1.0 || random.unit() < plan.read_share;
    (number, if is_read { Operation::Get } else { Operation::Set })
}

fn nanos_since(start: Instant) -> u64 {
    u64::try_from(now().duration_since(start).as_nanos()).unwrap_or(u64::MAX)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "saturates")]
fn whole_nanos(ns: f64) -> u64 {
    ns as u64
}
