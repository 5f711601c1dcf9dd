//! Resolves host names on a separate thread, because a lookup can take seconds and must not delay
//! heartbeats. The thread starts with the first lookup, since most clusters need none.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use mio::Waker;
use parking_lot::Mutex;

/// Maximum number of queued lookups. Further connection attempts that need one fail.
const WAITING_MAX: usize = 256;

/// A connection id and its resolved address, or `None` if the lookup failed.
pub(crate) type Resolved = (u64, Option<SocketAddr>);

/// An asynchronous host name resolver.
#[derive(Debug)]
pub(crate) struct Resolver {
    waker: Arc<Waker>,
    /// `None` until the first lookup starts the thread.
    sender: Option<SyncSender<(u64, Arc<str>)>>,
    results: Arc<Mutex<Vec<Resolved>>>,
}

impl Resolver {
    /// Creates a resolver that wakes `waker` when results are ready.
    pub(crate) fn new(waker: Arc<Waker>) -> Self {
        Self { waker, sender: None, results: Arc::default() }
    }

    /// Starts the thread, which ends when the resolver is dropped.
    fn start(&self) -> io::Result<SyncSender<(u64, Arc<str>)>> {
        let (sender, lookups) = sync_channel::<(u64, Arc<str>)>(WAITING_MAX);
        let (to, waker) = (Arc::clone(&self.results), Arc::clone(&self.waker));
        std::thread::Builder::new().name("names".to_owned()).spawn(move || {
            for (connection, name) in lookups {
                let found = name.to_socket_addrs().map(Iterator::collect).unwrap_or_default();
                to.lock().push((connection, choose(found, connection)));
                drop(waker.wake());
            }
        })?;
        Ok(sender)
    }

    /// Starts resolving `name` for `connection`. Returns false if the queue is full or the thread
    /// cannot start.
    pub(crate) fn resolve(&mut self, connection: u64, name: &Arc<str>) -> bool {
        if self.sender.is_none() {
            self.sender = self.start().ok();
        }
        let sender = self.sender.as_ref();
        sender.is_some_and(|sender| sender.try_send((connection, Arc::clone(name))).is_ok())
    }

    /// Takes the results completed since the last call.
    pub(crate) fn results(&self) -> Vec<Resolved> {
        std::mem::take(&mut *self.results.lock())
    }
}

/// Picks an address by connection id, so that retries rotate through addresses that may be down.
fn choose(found: Vec<SocketAddr>, connection: u64) -> Option<SocketAddr> {
    let count = u64::try_from(found.len()).ok().filter(|&count| count > 0)?;
    found.into_iter().nth(usize::try_from(connection % count).ok()?)
}
