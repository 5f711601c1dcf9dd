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
pub(crate) type Answer = (u64, Option<SocketAddr>);

/// An asynchronous host name resolver.
#[derive(Debug)]
pub(crate) struct Names {
    bell: Arc<Waker>,
    /// `None` until the first lookup starts the thread.
    asker: Option<SyncSender<(u64, Arc<str>)>>,
    answers: Arc<Mutex<Vec<Answer>>>,
}

impl Names {
    /// Creates a resolver that wakes `bell` when results are ready.
    pub(crate) fn new(bell: Arc<Waker>) -> Self {
        Self { bell, asker: None, answers: Arc::default() }
    }

    /// Starts the thread, which ends when the resolver is dropped.
    fn start(&self) -> io::Result<SyncSender<(u64, Arc<str>)>> {
        let (asker, asked) = sync_channel::<(u64, Arc<str>)>(WAITING_MAX);
        let (to, bell) = (Arc::clone(&self.answers), Arc::clone(&self.bell));
        std::thread::Builder::new().name("names".to_owned()).spawn(move || {
            for (connection, name) in asked {
                let found = name.to_socket_addrs().map(Iterator::collect).unwrap_or_default();
                to.lock().push((connection, choose(found, connection)));
                drop(bell.wake());
            }
        })?;
        Ok(asker)
    }

    /// Starts resolving `name` for `connection`. Returns false if the queue is full or the thread
    /// cannot start.
    pub(crate) fn ask(&mut self, connection: u64, name: &Arc<str>) -> bool {
        if self.asker.is_none() {
            self.asker = self.start().ok();
        }
        let asker = self.asker.as_ref();
        asker.is_some_and(|asker| asker.try_send((connection, Arc::clone(name))).is_ok())
    }

    /// Takes the results completed since the last call.
    pub(crate) fn answers(&self) -> Vec<Answer> {
        std::mem::take(&mut *self.answers.lock())
    }
}

/// Picks an address by connection id, so that retries rotate through addresses that may be down.
fn choose(found: Vec<SocketAddr>, connection: u64) -> Option<SocketAddr> {
    let count = u64::try_from(found.len()).ok().filter(|&count| count > 0)?;
    found.into_iter().nth(usize::try_from(connection % count).ok()?)
}
