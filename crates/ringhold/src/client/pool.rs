//! A client's pool of connections to one address, for one protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_types::slot::Slot;
use tokio::time::sleep;

use super::connection::{Broken, Language, NotSent, Pipe, connect};
use super::oneshot::{Reply, reply};
use super::request::Request;

/// Number of shared connections. A node spreads connections over its threads, so several are needed
/// to use them.
const PIPES: usize = 4;
/// Number of pending requests at which a connection is busy and the next one is used.
///
/// With twice this value, the node and the client wait for each other. `cargo xtask bench library`
/// then reached 0.58 times the load generator's throughput, compared with 0.92 times.
const BUSY: usize = 32;
/// Maximum number of pending requests per connection, including canceled ones.
const FULL: usize = 16 * 1024;
/// Maximum number of pending requests on a dedicated connection.
const ALONE: usize = 1;
/// Timer tick of a shared connection, as log2 of nanoseconds (17 ms). A connection that is
/// unresponsive for 360 ticks is closed, since a node always responds within its `ack_timeout` of 5
/// s.
const BEAT_LOG2: u32 = 24;
/// Timer tick of a dedicated connection (268 ms), whose request a node may hold open for up to 60
/// s.
const HELD_BEAT_LOG2: u32 = 28;
/// Maximum number of idle dedicated connections to keep.
const SPARE_MAX: usize = 8;
/// Initial and maximum backoff between reconnection attempts.
const REVIVE_MIN: Duration = Duration::from_millis(50);
const REVIVE_MAX: Duration = Duration::from_secs(2);

/// The result of the last attempt to connect to an address.
#[derive(Debug, Default)]
struct Reach {
    is_down: AtomicBool,
    /// The cause of the last failure.
    why: Mutex<Option<Arc<str>>>,
}

/// A request that was sent.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) reply: Reply,
    /// The request's dedicated connection, if any. It closes on drop, unless it is returned with
    /// [`Lane::give_back`] after the response.
    pub(super) pipe: Option<Pipe>,
}

impl Sent {
    /// Creates an attempt that has already failed without being sent.
    pub(super) fn not_asked(why: Arc<str>) -> Self {
        let (answers, reply) = reply();
        answers.answer(Err(Broken::NotAsked(why)));
        Self { reply, pipe: None }
    }
}

/// A pool of connections, which are opened on demand.
pub(super) struct Lane {
    /// The address, as `HOST:PORT`.
    pub(super) authority: Arc<str>,
    pub(super) language: Language,
    pipes: [Pipe; PIPES],
    /// Index of the most recently used connection, which is tried first.
    latest: AtomicUsize,
    spare: Mutex<Vec<Pipe>>,
    reach: Arc<Reach>,
}

impl Lane {
    pub(super) fn new(authority: &str, language: Language) -> Self {
        Self {
            authority: authority.into(),
            language,
            pipes: std::array::from_fn(|_| Pipe::new(BEAT_LOG2)),
            latest: AtomicUsize::new(0),
            spare: Mutex::default(),
            reach: Arc::default(),
        }
    }

    /// Returns whether the last connection attempt succeeded.
    pub(super) fn is_up(&self) -> bool {
        !self.reach.is_down.load(Ordering::Relaxed)
    }

    /// Returns the reason why the address is unreachable, if it is.
    pub(super) fn why_down(&self) -> Option<Arc<str>> {
        if self.is_up() { None } else { self.reach.why.lock().clone() }
    }

    /// Sends a request whose response counts as late after `patience`. Uses a shared connection, or
    /// a dedicated one if the node may hold the request open.
    ///
    /// # Errors
    ///
    /// Returns the reason if the request was not sent.
    pub(super) fn ask(
        &self,
        request: &Request<'_>,
        slot: Slot,
        patience: Duration,
    ) -> Result<Sent, Arc<str>> {
        if request.is_held {
            return self.ask_alone(request, patience);
        }
        // Stay on one connection until it is busy, so that under light load small requests share
        // system calls. If all are busy, choose by slot, which spreads requests evenly over the
        // node's threads.
        let latest = self.latest.load(Ordering::Relaxed);
        for idx in (latest..PIPES).chain(0..latest) {
            if let Ok(reply) = self.ask_at(&self.pipes[idx], request, (patience, BUSY)) {
                if idx != latest {
                    self.latest.store(idx, Ordering::Relaxed);
                }
                return Ok(Sent { reply, pipe: None });
            }
        }
        let pipe = &self.pipes[slot.index() % PIPES];
        match self.ask_at(pipe, request, (patience, FULL)) {
            Ok(reply) => Ok(Sent { reply, pipe: None }),
            Err(NotSent::Ended(why)) => Err(why),
            Err(NotSent::Busy) => Err("too many requests in flight to this node".into()),
        }
    }

    /// Sends a request on `pipe`, opening it first if necessary.
    fn ask_at(
        &self,
        pipe: &Pipe,
        request: &Request<'_>,
        bounds: (Duration, usize),
    ) -> Result<Reply, NotSent> {
        match pipe.ask(request, &self.language, bounds) {
            Err(NotSent::Ended(_)) => {}
            result => return result,
        }
        self.open(pipe);
        pipe.ask(request, &self.language, bounds)
    }

    fn ask_alone(&self, request: &Request<'_>, patience: Duration) -> Result<Sent, Arc<str>> {
        loop {
            let pipe = self.spare.lock().pop().unwrap_or_else(|| Pipe::new(HELD_BEAT_LOG2));
            match self.ask_at(&pipe, request, (patience, ALONE)) {
                Ok(reply) => return Ok(Sent { reply, pipe: Some(pipe) }),
                Err(NotSent::Ended(why)) => return Err(why),
                Err(NotSent::Busy) => {}
            }
        }
    }

    /// Returns a dedicated connection to the pool after its response has arrived.
    pub(super) fn give_back(&self, pipe: Option<Pipe>) {
        let Some(pipe) = pipe else { return };
        let mut spare = self.spare.lock();
        if spare.len() < SPARE_MAX {
            spare.push(pipe);
        }
    }

    fn open(&self, pipe: &Pipe) {
        let (reach, authority) = (Arc::clone(&self.reach), Arc::clone(&self.authority));
        pipe.open((&self.authority, &self.language), move |reached| match reached {
            Ok(()) => reach.is_down.store(false, Ordering::Relaxed),
            Err(why) => {
                *reach.why.lock() = Some(Arc::clone(why));
                if !reach.is_down.swap(true, Ordering::Relaxed) {
                    tokio::spawn(revive(authority, reach));
                }
            }
        });
    }
}

/// Retries connecting, with backoff, until the node is reachable or the pool is dropped. Requests
/// go to other nodes meanwhile.
async fn revive(authority: Arc<str>, reach: Arc<Reach>) {
    let mut wait = REVIVE_MIN;
    while reach.is_down.load(Ordering::Relaxed) && Arc::strong_count(&reach) > 1 {
        sleep(wait).await;
        match connect(&authority).await {
            Ok(_) => reach.is_down.store(false, Ordering::Relaxed),
            Err(why) => *reach.why.lock() = Some(why),
        }
        wait = (2 * wait).min(REVIVE_MAX);
    }
}
