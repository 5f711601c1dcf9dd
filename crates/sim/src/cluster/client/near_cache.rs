//! A simulated client's near cache, modeled on the one in the client library.
//!
//! The client polls each node for invalidations, and [`Freshness`] decides whether a cached value
//! is still usable.

use std::collections::BTreeMap;

use ringhold_cluster::codec::Decode as _;
use ringhold_request::client_policy::{Freshness, ReadStamp};
use ringhold_request::invalidation::{Invalidations, Position};
use ringhold_types::time::{Duration, Instant};

use crate::cluster::name_of;
use crate::cluster::node::PORT_INVALIDATIONS;
use crate::history::{CallId, Key, Value};
use crate::machine::{Address, ConnId, HostId, Input, Output, Outputs};

/// Maximum time that a value may be used after it was overwritten, on the client's clock.
const MAX_STALENESS: Duration = Duration::from_millis(400);
/// Interval between invalidation polls of one node.
const POLL_PERIOD: Duration = Duration::from_millis(130);
/// Timeout of an invalidation poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of keys that the client reads. It uses the last keys, which are written less often than
/// others.
const KEYS: u32 = 4;

/// A cached value.
#[derive(Clone, Copy, Debug)]
struct CachedValue {
    value: Value,
    reading: ReadStamp,
    /// The call that read the value. `sent` is the time of its request.
    call: CallId,
    sent: Instant,
}

/// The state of invalidation polling for one node.
#[derive(Debug, Default)]
struct Poller {
    conn: Option<ConnId>,
    is_open: bool,
    since: Option<Position>,
    /// Send time of the poll in flight, if any.
    sent: Option<Instant>,
    next_at: Instant,
}

/// The near cache of one client.
#[derive(Debug)]
pub(super) struct NearCache {
    freshness: Freshness,
    cached: BTreeMap<Key, CachedValue>,
    /// Total number of keys in the run.
    keys: u32,
    /// Polling state, indexed by host.
    nodes: Vec<Poller>,
}

impl NearCache {
    pub(super) fn new(nodes: u32, keys: u32) -> Self {
        let nodes = (0..nodes).map(|_| Poller::default()).collect();
        Self { freshness: Freshness::new(), cached: BTreeMap::new(), keys, nodes }
    }

    /// Maps any key to one of the few keys that this client caches.
    pub(super) fn cached_key(&self, key: Key) -> Key {
        Key(self.keys.saturating_sub(1 + key.0 % KEYS))
    }

    /// Serves a key from the cache if its value is fresh enough. Returns whether it did.
    pub(super) fn try_serve(&mut self, key: Key, now: Instant, out: &mut Outputs) -> bool {
        let Some(cached) = self.cached.get(&key) else { return false };
        match self.freshness.age(&cached.reading, now) {
            Some(age) if age < MAX_STALENESS => {}
            Some(_) => {
                out.cover("near.expired");
                return false;
            }
            None => {
                out.cover("near.changed");
                self.cached.remove(&key);
                return false;
            }
        }
        let is_long = now.since(cached.sent) >= MAX_STALENESS;
        out.cover(if is_long { "near.used-for-long" } else { "near.used" });
        let (call, value) = (cached.call, cached.value);
        out.push(Output::CacheHit { call, key, value, within: MAX_STALENESS });
        true
    }

    /// Records the start of a read.
    pub(super) fn read(&self, key: Key, now: Instant) -> ReadStamp {
        self.freshness.read(name_of(key.0).as_bytes(), now)
    }

    /// Caches the value returned by a read.
    pub(super) fn insert(&mut self, key: Key, value: Value, call: CallId, reading: ReadStamp) {
        let sent = reading.sent();
        self.cached.insert(key, CachedValue { value, reading, call, sent });
    }

    /// Records the start or end of a write to a key.
    pub(super) fn write(&self, key: Key) {
        drop(self.freshness.write(name_of(key.0).as_bytes()));
    }

    /// Polls the nodes that are due, and closes connections whose poll timed out.
    pub(super) fn tick(&mut self, now: Instant, conn_next: &mut u32, out: &mut Outputs) {
        for (host, node) in (0..).map(HostId).zip(&mut self.nodes) {
            if node.sent.is_some_and(|sent| now.since(sent) > POLL_TIMEOUT)
                && let Some(conn) = node.disconnect(now)
            {
                out.push(Output::Close(conn));
            }
            if now < node.next_at || node.sent.is_some() {
                continue;
            }
            node.sent = Some(now);
            match node.conn {
                Some(conn) if node.is_open => node.poll(conn, out),
                Some(_) => {}
                None => {
                    let conn = ConnId(*conn_next);
                    *conn_next += 1;
                    node.conn = Some(conn);
                    out.connect(conn, Address { host, port: PORT_INVALIDATIONS });
                }
            }
        }
    }

    /// Returns the polling state that owns a connection.
    fn node(&mut self, conn: ConnId) -> Option<&mut Poller> {
        self.nodes.iter_mut().find(|node| node.conn == Some(conn))
    }

    /// Handles an input for a polling connection. Returns false for any other input.
    pub(super) fn step(&mut self, now: Instant, input: &Input<'_>, out: &mut Outputs) -> bool {
        match input {
            Input::Opened(conn) => {
                let Some(node) = self.node(*conn) else { return false };
                node.is_open = true;
                // Freshness counts from the time the poll is actually sent, not from when it was
                // due.
                node.sent = Some(now);
                node.poll(*conn, out);
            }
            Input::Refused(conn) | Input::Closed(conn) => {
                let Some(node) = self.node(*conn) else { return false };
                node.disconnect(now);
            }
            Input::Received { conn, bytes } => {
                let Some(node) = self.node(*conn) else { return false };
                let invalidations =
                    Invalidations::from_bytes(bytes).expect("nodes send valid invalidations");
                let polled_at =
                    node.sent.take().expect("invalidations arrive only in reply to a poll");
                if invalidations.is_gap && node.since.is_some() {
                    out.cover("near.gap");
                }
                node.since = Some(invalidations.next);
                node.next_at = now.after(POLL_PERIOD);
                self.freshness.apply_invalidations(polled_at, &invalidations);
            }
            Input::Start
            | Input::Tick
            | Input::Accepted { .. }
            | Input::Synced(_)
            | Input::DiskFailed(_)
            | Input::Contents { .. } => return false,
        }
        true
    }
}

impl Poller {
    fn poll(&self, conn: ConnId, out: &mut Outputs) {
        let mut bytes = out.buffer();
        // An empty frame would mean that the client has closed its side.
        bytes.extend(self.since.map_or_else(|| "first".to_owned(), |it| it.to_string()).bytes());
        out.send(conn, bytes);
    }

    fn disconnect(&mut self, now: Instant) -> Option<ConnId> {
        self.is_open = false;
        self.sent = None;
        self.next_at = now.after(POLL_PERIOD);
        self.conn.take()
    }
}
