//! A client's connections to one address, in one protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_types::slot::Slot;
use tokio::time::sleep;

use super::connection::{Broken, Language, NotSent, Pipe, connect};
use super::oneshot::{Reply, reply};
use super::request::Request;

/// Connections for requests that are answered at once: a node spreads connections over its threads.
const PIPES: usize = 4;
/// A connection for which so many requests wait is busy: the next one takes part. With twice as many, node and client wait for each other: 0.58 × the
/// throughput of the load generator in a run of `cargo xtask bench library`, and 0.92 × with these.
const BUSY: usize = 32;
/// The most requests that wait for one, those that nobody waits for any longer included.
const FULL: usize = 16 * 1024;
/// One that a request has for itself.
const ALONE: usize = 1;
/// How exactly the patience of a request is kept: 17 ms, as the logarithm of nanoseconds. Who is silent for 360 beats is given up: a node answers within its `ack_timeout`, 5 s, whatever happens.
const BEAT_LOG2: u32 = 24;
/// The same for requests that the node may hold, for 60 s at most: 268 ms.
const HELD_BEAT_LOG2: u32 = 28;
/// Idle connections for such requests that are kept.
const SPARE_MAX: usize = 8;
/// Between two attempts to reach a node again: at first, and at most.
const REVIVE_MIN: Duration = Duration::from_millis(50);
const REVIVE_MAX: Duration = Duration::from_secs(2);

/// Whether a node could be reached when that was tried last.
#[derive(Debug, Default)]
struct Reach {
    is_down: AtomicBool,
    /// Why it could not.
    why: Mutex<Option<Arc<str>>>,
}

/// A request that was sent.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) reply: Reply,
    /// The connection that it has for itself. It ends with this, unless it is given back after the answer: [`Lane::give_back`].
    pub(super) pipe: Option<Pipe>,
}

impl Sent {
    /// What was not sent, for this reason.
    pub(super) fn not_asked(why: Arc<str>) -> Self {
        let (answers, reply) = reply();
        answers.answer(Err(Broken::NotAsked(why)));
        Self { reply, pipe: None }
    }
}

/// The connections. They come about when they are needed.
pub(super) struct Lane {
    /// `HOST:PORT`
    pub(super) authority: Arc<str>,
    pub(super) language: Language,
    pipes: [Pipe; PIPES],
    /// The one of them that took a request last, which is the first to be tried.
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

    /// Whether the address could be reached when that was tried last.
    pub(super) fn is_up(&self) -> bool {
        !self.reach.is_down.load(Ordering::Relaxed)
    }

    /// Why it could not be reached, if so.
    pub(super) fn why_down(&self) -> Option<Arc<str>> {
        if self.is_up() { None } else { self.reach.why.lock().clone() }
    }

    /// Has a request sent, whose answer is late after `patience`: on a connection that it shares with others, or on one of its own if the node may hold it.
    ///
    /// # Errors
    ///
    /// Nothing is sent, for this reason.
    pub(super) fn ask(
        &self,
        request: &Request<'_>,
        slot: Slot,
        patience: Duration,
    ) -> Result<Sent, Arc<str>> {
        if request.is_held {
            return self.ask_alone(request, patience);
        }
        // The one that was used last is used until it is busy, so that many small requests take one system call while they are few; else as slots are, which fall to the node's threads alike.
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
            Err(NotSent::Busy) => Err("too many requests wait for this node".into()),
        }
    }

    /// Asks on a connection, which is opened before if it is not open.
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

    /// Keeps the connection that a request had for itself and that was answered.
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

/// Tries to reach a node until it is there, or nobody needs it any longer: requests go elsewhere meanwhile.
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
