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
use ringhold_node::membership::peers::InboundPurpose;

use crate::clock::Clock;
use crate::peer::connections::Connections;

/// Maximum number of events taken per poll.
const EVENTS_PER_POLL: usize = 64;
/// Poll timeout, which bounds how long the responder thread takes to stop.
const POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// The action to take on a received frame.
pub(crate) enum FrameAction {
    /// Keep waiting.
    Wait,
    /// Reply with this frame.
    Reply(Vec<u8>),
    /// Close the connection.
    Close,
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
        let events = Events::with_capacity(EVENTS_PER_POLL);
        Ok(Self { poll, events, connections, clock: Clock::start() })
    }

    /// Returns whether no connection is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Waits up to `wait` for events and passes each received frame to `on_frame`.
    pub(crate) fn poll_once(
        &mut self,
        wait: Duration,
        mut on_frame: impl FnMut(&[u8]) -> FrameAction,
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
        let mut received = Vec::new();
        self.connections.read(|connection, frame| received.push((connection, on_frame(frame))));
        for (connection, received) in received {
            match received {
                FrameAction::Wait => {}
                // If the reply is dropped, the peer retries.
                FrameAction::Reply(frame) => drop(self.connections.send(connection, frame)),
                FrameAction::Close => self.connections.close(connection),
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
pub(crate) struct StartupResponder {
    /// This process's random rank in the bootstrap election.
    pub(crate) rank: u128,
    state: Arc<ResponderState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct ResponderState {
    is_candidate: AtomicBool,
    is_stopped: AtomicBool,
}

impl StartupResponder {
    /// Starts answering on `listener`. See [`Control::Starting`] for `rank`.
    pub(crate) fn start(listener: &TcpListener, secret: &Secret, rank: u128) -> io::Result<Self> {
        let mut bootstrap_listener = BootstrapListener::open(listener, secret)?;
        let state = Arc::<ResponderState>::default();
        let thread_state = Arc::clone(&state);
        let thread = std::thread::Builder::new().name("doorkeeper".to_owned());
        let thread = thread.spawn(move || {
            let on_frame = |frame: &[u8]| match (
                InboundPurpose::of_frame(frame),
                Control::from_bytes(frame),
            ) {
                (InboundPurpose::Other, Ok(Control::MapRequest { .. })) => {
                    let is_candidate = thread_state.is_candidate.load(Ordering::SeqCst);
                    FrameAction::Reply(Control::Starting { rank, is_candidate }.to_bytes())
                }
                (InboundPurpose::Other, _) => FrameAction::Wait,
                (InboundPurpose::Recall(_) | InboundPurpose::ForPredecessor, _) => {
                    FrameAction::Close
                }
            };
            let mut is_open = true;
            while is_open && !thread_state.is_stopped.load(Ordering::Relaxed) {
                is_open = bootstrap_listener.poll_once(POLL_TIMEOUT, on_frame).is_ok();
            }
        })?;
        Ok(Self { rank, state, thread: Some(thread) })
    }

    /// Sets whether replies report this process as a candidate to bootstrap.
    pub(crate) fn set_candidate(&self, is_candidate: bool) {
        self.state.is_candidate.store(is_candidate, Ordering::SeqCst);
    }
}

impl Drop for StartupResponder {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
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
    fn frame_followed_by_eof_is_delivered_and_the_connection_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
        listener.set_nonblocking(true).expect("the socket can be made nonblocking");
        let address = listener.local_addr().expect("the listener has an address");
        let mut bootstrap_listener = BootstrapListener::open(&listener, &Secret::default())
            .expect("the event queue can be created");
        let (to_main, proved) = sync_channel(1);
        let (go, to_go) = sync_channel(1);
        let client = std::thread::Builder::new().spawn(move || {
            let mut stream = TcpStream::connect(address).expect("the listener accepts connections");
            let mut handshake = Handshake::dialer(Secret::default(), [7; 32]);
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
        let client = client.expect("the thread can be spawned");
        while proved.try_recv().is_err() {
            bootstrap_listener
                .poll_once(POLL_TIMEOUT, |_| FrameAction::Wait)
                .expect("polling succeeds");
        }
        // The frame and the EOF both arrive before the next poll.
        go.send(()).expect("the client thread is waiting");
        client.join().expect("the client thread does not panic");
        let mut received = Vec::new();
        for _ in 0..1000 {
            let on_frame = |frame: &[u8]| {
                received.extend_from_slice(frame);
                FrameAction::Wait
            };
            bootstrap_listener.poll_once(POLL_TIMEOUT, on_frame).expect("polling succeeds");
            if bootstrap_listener.is_empty() {
                break;
            }
        }
        assert!(bootstrap_listener.is_empty(), "the listener noticed the EOF");
        assert_eq!(received, [9]);
    }
}
