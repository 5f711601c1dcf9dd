//! Names of hosts become addresses on a thread of their own: asking for them may take seconds, and heartbeats must not
//! wait. It is started with the first name: most clusters need none.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use mio::Waker;
use parking_lot::Mutex;

/// The most names that wait; the dial of one more fails.
const WAITING_MAX: usize = 256;

/// A connection that waits for its address; `None`: there is none.
pub(crate) type Answer = (u64, Option<SocketAddr>);

/// Asks for addresses.
#[derive(Debug)]
pub(crate) struct Names {
    bell: Arc<Waker>,
    /// `None`: nothing was asked yet.
    asker: Option<SyncSender<(u64, Arc<str>)>>,
    answers: Arc<Mutex<Vec<Answer>>>,
}

impl Names {
    /// Rings `bell` when there are answers.
    pub(crate) fn new(bell: Arc<Waker>) -> Self {
        Self { bell, asker: None, answers: Arc::default() }
    }

    /// Starts the thread; it ends with this value.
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

    /// Asks where `connection` is to go; false: too many are waiting.
    pub(crate) fn ask(&mut self, connection: u64, name: &Arc<str>) -> bool {
        if self.asker.is_none() {
            self.asker = self.start().ok();
        }
        let asker = self.asker.as_ref();
        asker.is_some_and(|asker| asker.try_send((connection, Arc::clone(name))).is_ok())
    }

    /// What was found since the last call.
    pub(crate) fn answers(&self) -> Vec<Answer> {
        std::mem::take(&mut *self.answers.lock())
    }
}

/// One of several addresses, each time another one: some may not answer.
fn choose(found: Vec<SocketAddr>, connection: u64) -> Option<SocketAddr> {
    let count = u64::try_from(found.len()).ok().filter(|&count| count > 0)?;
    found.into_iter().nth(usize::try_from(connection % count).ok()?)
}
