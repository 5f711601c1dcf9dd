//! Resolves host names on separate threads, because a lookup can take seconds and must delay
//! neither heartbeats nor the lookups of other names.
//!
//! Connections to one name share a lookup. Results are not cached: a refusal at an outdated address
//! would count as proof that a process is gone.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use mio::Waker;
use parking_lot::Mutex;
use ringhold_types::time::Instant;

/// Maximum number of concurrent lookups. Further names wait for one to end.
const RUNNING_MAX: usize = 128;
/// A connection attempt fails if its lookup takes longer. The lookup continues, and the next
/// attempt can use its result.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A connection id and the addresses of its name, which are empty if the lookup failed.
pub(crate) type Resolved = (u64, Vec<SocketAddr>);
/// A name and its addresses.
type Found = (Arc<str>, Vec<SocketAddr>);

/// An asynchronous host name resolver.
#[derive(Debug)]
pub(crate) struct Resolver {
    waker: Arc<Waker>,
    look_up: fn(&str) -> Vec<SocketAddr>,
    lookups: BTreeMap<Arc<str>, Lookup>,
    running_count: usize,
    finished: Arc<Mutex<Vec<Found>>>,
}

#[derive(Debug, Default)]
struct Lookup {
    is_running: bool,
    /// The connections that wait for the result, each with its deadline.
    waiting: Vec<(u64, Instant)>,
}

impl Resolver {
    /// Creates a resolver that wakes `waker` when results are ready.
    pub(crate) fn new(waker: Arc<Waker>) -> Self {
        let (lookups, finished) = Default::default();
        Self { waker, look_up: addresses_of, lookups, running_count: 0, finished }
    }

    /// Starts resolving `name` for `connection`.
    pub(crate) fn resolve(&mut self, now: Instant, connection: u64, name: Arc<str>) {
        self.lookups.entry(name).or_default().waiting.push((connection, now.after(WAIT_MAX)));
        self.start_lookups();
    }

    /// Takes the results that have completed or timed out since the last call.
    pub(crate) fn results(&mut self, now: Instant) -> Vec<Resolved> {
        let mut results = Vec::new();
        for (name, addresses) in std::mem::take(&mut *self.finished.lock()) {
            self.running_count -= 1;
            let waiting = self.lookups.remove(&name).unwrap_or_default().waiting;
            results.extend(waiting.iter().map(|&(connection, _)| (connection, addresses.clone())));
        }
        self.lookups.retain(|_, lookup| {
            let late = lookup.waiting.extract_if(.., |(_, until)| *until <= now);
            results.extend(late.map(|(connection, _)| (connection, Vec::new())));
            lookup.is_running || !lookup.waiting.is_empty()
        });
        self.start_lookups();
        results
    }

    /// Starts a thread for each waiting name. A thread that cannot start is retried by the next
    /// call.
    fn start_lookups(&mut self) {
        let waiting = self.lookups.iter_mut().filter(|(_, lookup)| !lookup.is_running);
        for (name, lookup) in waiting.take(RUNNING_MAX - self.running_count) {
            let (name, look_up) = (Arc::clone(name), self.look_up);
            let (finished, waker) = (Arc::clone(&self.finished), Arc::clone(&self.waker));
            let thread = std::thread::Builder::new().name("names".to_owned()).spawn(move || {
                let addresses = look_up(&name);
                finished.lock().push((name, addresses));
                drop(waker.wake());
            });
            lookup.is_running = thread.is_ok();
            self.running_count += usize::from(lookup.is_running);
        }
    }
}

/// Returns all addresses of `HOST:PORT`, or none if the lookup fails. Blocks for a host name.
pub(crate) fn addresses_of(name: &str) -> Vec<SocketAddr> {
    name.to_socket_addrs().map(Iterator::collect).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use mio::{Events, Poll, Token};

    use super::*;

    /// Held by the test for as long as the lookup of `slow` must block.
    static GATE: Mutex<()> = Mutex::new(());

    fn look_up(name: &str) -> Vec<SocketAddr> {
        if name == "slow" {
            drop(GATE.lock());
        }
        ["[::1]:1", "127.0.0.1:1"].map(|text| text.parse().expect("an address")).to_vec()
    }

    #[test]
    fn slow_lookup_blocks_no_other_and_serves_a_later_attempt() {
        let mut poll = Poll::new().expect("an event queue can be created");
        let waker = Waker::new(poll.registry(), Token(0)).expect("a waker can be created");
        let mut resolver = Resolver { look_up, ..Resolver::new(Arc::new(waker)) };
        let mut wait = || {
            let timeout = Some(Duration::from_secs(60));
            poll.poll(&mut Events::with_capacity(1), timeout).expect("polling succeeds");
        };
        let (gate, both) = (GATE.lock(), look_up("fast"));
        let (start, late) = (Instant(0), Instant(0).after(WAIT_MAX));
        resolver.resolve(start, 1, "slow".into());
        resolver.resolve(start, 2, "fast".into());
        wait();
        assert_eq!(resolver.results(start), [(2, both.clone())]);
        assert_eq!(resolver.results(late), [(1, Vec::new())]);
        resolver.resolve(late, 3, "slow".into());
        assert_eq!(resolver.running_count, 1, "attempts share the running lookup");
        drop(gate);
        wait();
        assert_eq!(resolver.results(late), [(3, both)]);
        assert!(resolver.lookups.is_empty());
    }
}
