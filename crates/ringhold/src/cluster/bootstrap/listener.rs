//! Serves the peer port during startup, before the process is a node.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::{Events, Poll};
use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::control_message::Control;
use ringhold_node::membership::handshake::Secret;
use ringhold_node::membership::peers::Dialler;

use crate::clock::Clock;
use crate::peer::connections::Connections;

/// Maximum number of events taken per poll.
const EVENTS_PER_TURN: usize = 64;
/// Poll timeout, which bounds how long the responder thread takes to stop.
const TURN_MAX: Duration = Duration::from_millis(10);

/// The action to take on a received frame.
pub(crate) enum Heard {
    /// Keep waiting.
    Nothing,
    /// Reply with this frame.
    Answer(Vec<u8>),
    /// Close the connection.
    Closed,
}

/// The peer listener with its own connections and event queue.
pub(crate) struct BootstrapListener {
    poll: Poll,
    events: Events,
    connections: Connections,
    clock: Clock,
}

impl BootstrapListener {
    /// Starts accepting connections on `listener` from peers that have `secret`.
    pub(crate) fn open(listener: &TcpListener, secret: &Secret) -> io::Result<Self> {
        let poll = Poll::new()?;
        let registry = poll.registry().try_clone()?;
        let connections = Connections::new(listener.try_clone()?, registry, secret.clone())?;
        let events = Events::with_capacity(EVENTS_PER_TURN);
        Ok(Self { poll, events, connections, clock: Clock::start() })
    }

    /// Returns whether no connection is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Waits up to `wait` for events and passes each received frame to `hear`.
    pub(crate) fn turn(
        &mut self,
        wait: Duration,
        mut hear: impl FnMut(&[u8]) -> Heard,
    ) -> io::Result<()> {
        let wait = if self.connections.has_more() { Duration::ZERO } else { wait };
        match self.poll.poll(&mut self.events, Some(wait)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        let now = self.clock.now().instant;
        self.events.iter().for_each(|event| self.connections.on_event(event));
        self.connections.accept(now);
        self.connections.tick(now);
        let mut heard = Vec::new();
        self.connections.read(|connection, frame| heard.push((connection, hear(frame))));
        for (connection, heard) in heard {
            match heard {
                Heard::Nothing => {}
                // If the reply is dropped, the peer retries.
                Heard::Answer(frame) => drop(self.connections.send(connection, frame)),
                Heard::Closed => self.connections.close(connection),
            }
        }
        self.connections.flush();
        drop(self.connections.changes());
        Ok(())
    }
}

/// A thread that answers map requests by reporting that this process is also starting. Dropping the
/// value stops the thread.
#[derive(Debug)]
pub(crate) struct Doorkeeper {
    /// This process's random rank in the bootstrap election.
    pub(crate) rank: u128,
    said: Arc<Said>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Said {
    is_candidate: AtomicBool,
    is_over: AtomicBool,
}

impl Doorkeeper {
    /// Starts answering on `listener`. See [`Control::Starting`] for `rank`.
    pub(crate) fn start(
        listener: &TcpListener,
        (secret, rank): (&Secret, u128),
    ) -> io::Result<Self> {
        let mut foyer = BootstrapListener::open(listener, secret)?;
        let said = Arc::<Said>::default();
        let told = Arc::clone(&said);
        let thread = std::thread::Builder::new().name("doorkeeper".to_owned());
        let thread = thread.spawn(move || {
            let hear = |frame: &[u8]| match (Dialler::of_frame(frame), Control::from_bytes(frame)) {
                (Dialler::Other, Ok(Control::MapAsk { .. })) => {
                    let is_candidate = told.is_candidate.load(Ordering::SeqCst);
                    Heard::Answer(Control::Starting { rank, is_candidate }.to_bytes())
                }
                (Dialler::Other, _) => Heard::Nothing,
                (Dialler::Caller(_) | Dialler::Bereaved, _) => Heard::Closed,
            };
            let mut is_open = true;
            while is_open && !told.is_over.load(Ordering::Relaxed) {
                is_open = foyer.turn(TURN_MAX, hear).is_ok();
            }
        })?;
        Ok(Self { rank, said, thread: Some(thread) })
    }

    /// Sets whether replies report this process as a candidate to bootstrap.
    pub(crate) fn set_candidate(&self, is_candidate: bool) {
        self.said.is_candidate.store(is_candidate, Ordering::SeqCst);
    }
}

impl Drop for Doorkeeper {
    fn drop(&mut self) {
        self.said.is_over.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpStream;
    use std::sync::mpsc::sync_channel;

    use ringhold_node::membership::handshake::{Handshake, Step};

    use super::*;

    #[test]
    fn who_says_something_and_leaves_is_heard_and_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
        listener.set_nonblocking(true).expect("the socket can be made nonblocking");
        let address = listener.local_addr().expect("the listener has an address");
        let mut foyer = BootstrapListener::open(&listener, &Secret::default())
            .expect("the event queue can be created");
        let (to_main, proved) = sync_channel(1);
        let (go, to_go) = sync_channel(1);
        let dialler = std::thread::Builder::new().spawn(move || {
            let mut stream = TcpStream::connect(address).expect("the listener accepts connections");
            let mut handshake = Handshake::dialled(Secret::default(), [7; 32]);
            let (mut input, mut scratch) = (Vec::new(), [0; 100]);
            loop {
                match handshake.step(&mut input).expect("both sides have the same secret") {
                    Step::Wait => {
                        let len = stream.read(&mut scratch).expect("the listener replies");
                        input.extend_from_slice(&scratch[..len]);
                    }
                    Step::Send(bytes) => stream.write_all(&bytes).expect("the connection is open"),
                    Step::Done(_) => break,
                }
            }
            to_main.send(()).expect("the test thread is waiting");
            to_go.recv().expect("the test thread signals");
            stream.write_all(&[1, 0, 0, 0, 9]).expect("the connection is open");
        });
        let dialler = dialler.expect("the thread can be spawned");
        while proved.try_recv().is_err() {
            foyer.turn(TURN_MAX, |_| Heard::Nothing).expect("polling succeeds");
        }
        // The frame and the EOF both arrive before the next poll.
        go.send(()).expect("the client thread is waiting");
        dialler.join().expect("the client thread does not panic");
        let mut heard = Vec::new();
        for _ in 0..1000 {
            let hear = |frame: &[u8]| {
                heard.extend_from_slice(frame);
                Heard::Nothing
            };
            foyer.turn(TURN_MAX, hear).expect("polling succeeds");
            if foyer.is_empty() {
                break;
            }
        }
        assert!(foyer.is_empty(), "the listener noticed the EOF");
        assert_eq!(heard, [9]);
    }
}
