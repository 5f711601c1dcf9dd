//! A client's pool of connections to one address, for one protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_types::slot::Slot;
use tokio::time::sleep;

use super::connection::{Connection, NotSent, WireProtocol, connect};
use super::oneshot::{ResponseReceiver, response_channel};
use super::options::ConnectionOptions;
use super::options::Tls;
use super::request::Request;
use super::response::TransportError;

/// Number of shared connections. A node spreads connections over its threads, so several are needed
/// to use them.
const SHARED_CONNECTIONS: usize = 4;
/// Number of pending requests at which a connection is busy and the next one is used.
///
/// With twice this value, the node and the client wait for each other. The client
/// then reached 0.58 times the load generator's throughput, compared with 0.92 times.
const PENDING_BUSY: usize = 32;
/// Maximum number of pending requests per connection, including canceled ones.
const PENDING_MAX: usize = 16 * 1024;
/// Maximum number of pending requests on a dedicated connection.
const PENDING_DEDICATED_MAX: usize = 1;
/// Timer tick of a shared connection, as log2 of nanoseconds (17 ms). A connection that is
/// unresponsive for 360 ticks may be closed, since a node responds within its `ACK_TIMEOUT` of 5 s
/// unless a member is busy.
const TICK_LOG2: u32 = 24;
/// Timer tick of a dedicated connection (268 ms), whose request a node may hold open for up to 60
/// s.
const DEDICATED_TICK_LOG2: u32 = 28;
/// Maximum number of idle dedicated connections to keep.
const SPARE_MAX: usize = 8;
/// Initial and maximum backoff between reconnection attempts.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(50);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(2);

/// The result of the last attempt to connect to an address.
#[derive(Debug, Default)]
struct Reachability {
    is_down: AtomicBool,
    /// The cause of the last failure.
    why: Mutex<Option<Arc<str>>>,
}

/// A request that was sent.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) reply: ResponseReceiver,
    /// The request's dedicated connection, if any. It closes on drop, unless it is returned with
    /// [`Pool::release`] after the response.
    pub(super) connection: Option<Connection>,
}

impl Sent {
    /// Creates an attempt that has already failed without being sent.
    pub(super) fn not_sent(why: Arc<str>) -> Self {
        let (sender, reply) = response_channel();
        sender.complete(Err(TransportError::NotProcessed(why)));
        Self { reply, connection: None }
    }
}

/// A pool of connections, which are opened on demand.
pub(super) struct Pool {
    /// The address, as `HOST:PORT`.
    pub(super) authority: Arc<str>,
    pub(super) protocol: WireProtocol,
    pub(super) tls: Option<Tls>,
    connections: [Connection; SHARED_CONNECTIONS],
    /// Index of the most recently used connection, which is tried first.
    latest: AtomicUsize,
    spare: Mutex<Vec<Connection>>,
    reachability: Arc<Reachability>,
}

impl Pool {
    pub(super) fn new(
        authority: &str,
        protocol: WireProtocol,
        options: &ConnectionOptions,
    ) -> Self {
        Self {
            authority: authority.into(),
            protocol,
            tls: options.tls.clone(),
            connections: std::array::from_fn(|_| Connection::new(TICK_LOG2)),
            latest: AtomicUsize::new(0),
            spare: Mutex::default(),
            reachability: Arc::default(),
        }
    }

    /// Returns whether the last connection attempt succeeded.
    pub(super) fn is_up(&self) -> bool {
        !self.reachability.is_down.load(Ordering::Relaxed)
    }

    /// Returns the reason why the address is unreachable, if it is.
    pub(super) fn why_down(&self) -> Option<Arc<str>> {
        if self.is_up() { None } else { self.reachability.why.lock().clone() }
    }

    /// Sends a request whose response counts as late after `late_after`. Uses a shared connection,
    /// or a dedicated one if the node may hold the request open.
    ///
    /// # Errors
    ///
    /// Returns the reason if the request was not sent.
    pub(super) fn send(
        &self,
        request: &Request<'_>,
        slot: Slot,
        late_after: Duration,
    ) -> Result<Sent, Arc<str>> {
        if request.is_long_poll {
            return self.send_dedicated(request, late_after);
        }
        // Stay on one connection until it is busy, so that under light load small requests share
        // system calls. If all are busy, choose by slot, which spreads requests evenly over the
        // node's threads.
        let latest = self.latest.load(Ordering::Relaxed);
        for idx in (latest..SHARED_CONNECTIONS).chain(0..latest) {
            if let Ok(reply) =
                self.send_on(&self.connections[idx], request, late_after, PENDING_BUSY)
            {
                if idx != latest {
                    self.latest.store(idx, Ordering::Relaxed);
                }
                return Ok(Sent { reply, connection: None });
            }
        }
        let connection = &self.connections[slot.index() % SHARED_CONNECTIONS];
        match self.send_on(connection, request, late_after, PENDING_MAX) {
            Ok(reply) => Ok(Sent { reply, connection: None }),
            Err(NotSent::Ended(why)) => Err(why),
            Err(NotSent::Busy) => Err("too many requests in flight to this node".into()),
        }
    }

    /// Sends a request on `connection`, opening it first if necessary.
    fn send_on(
        &self,
        connection: &Connection,
        request: &Request<'_>,
        late_after: Duration,
        waiting_max: usize,
    ) -> Result<ResponseReceiver, NotSent> {
        match connection.send(request, &self.protocol, late_after, waiting_max) {
            Err(NotSent::Ended(_)) => {}
            result => return result,
        }
        self.open(connection);
        connection.send(request, &self.protocol, late_after, waiting_max)
    }

    fn send_dedicated(
        &self,
        request: &Request<'_>,
        late_after: Duration,
    ) -> Result<Sent, Arc<str>> {
        loop {
            let connection =
                self.spare.lock().pop().unwrap_or_else(|| Connection::new(DEDICATED_TICK_LOG2));
            match self.send_on(&connection, request, late_after, PENDING_DEDICATED_MAX) {
                Ok(reply) => return Ok(Sent { reply, connection: Some(connection) }),
                Err(NotSent::Ended(why)) => return Err(why),
                Err(NotSent::Busy) => {}
            }
        }
    }

    /// Returns a dedicated connection to the pool after its response has arrived.
    pub(super) fn release(&self, connection: Option<Connection>) {
        let Some(connection) = connection else { return };
        let mut spare = self.spare.lock();
        if spare.len() < SPARE_MAX {
            spare.push(connection);
        }
    }

    fn open(&self, connection: &Connection) {
        let (reachability, authority) =
            (Arc::clone(&self.reachability), Arc::clone(&self.authority));
        let tls = self.tls.clone();
        connection.open(&self.authority, self.tls.clone(), &self.protocol, move |reached| {
            match reached {
                Ok(()) => reachability.is_down.store(false, Ordering::Relaxed),
                Err(why) => {
                    *reachability.why.lock() = Some(Arc::clone(why));
                    if !reachability.is_down.swap(true, Ordering::Relaxed) {
                        tokio::spawn(reconnect(authority, tls, reachability));
                    }
                }
            }
        });
    }
}

/// Retries connecting, with backoff, until the node is reachable or the pool is dropped. Requests
/// go to other nodes meanwhile.
async fn reconnect(authority: Arc<str>, tls: Option<Tls>, reachability: Arc<Reachability>) {
    let mut wait = RECONNECT_DELAY_MIN;
    while reachability.is_down.load(Ordering::Relaxed) && Arc::strong_count(&reachability) > 1 {
        sleep(wait).await;
        match connect(&authority, tls.as_ref()).await {
            Ok(_) => reachability.is_down.store(false, Ordering::Relaxed),
            Err(why) => *reachability.why.lock() = Some(why),
        }
        wait = (2 * wait).min(RECONNECT_DELAY_MAX);
    }
}
