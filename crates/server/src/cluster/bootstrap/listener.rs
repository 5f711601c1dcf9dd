//! Serves the peer port during startup, before the process is a node.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use mio::{Events, Poll, Waker};
use ringhold_membership::discovery::FrameAction;

use crate::peer::connections::{Connections, WAKER};
use crate::peer::security::PeerSecurity;
use ringhold_host::clock::Clock;

/// Maximum number of events taken per poll.
const EVENTS_PER_POLL: usize = 64;

/// The peer listener with its own connections and event queue.
pub(crate) struct BootstrapListener {
    poll: Poll,
    events: Events,
    connections: Connections,
    waker: Arc<Waker>,
    clock: Clock,
}

impl BootstrapListener {
    /// Starts accepting connections on `listener`.
    pub(crate) fn open(
        listener: Option<&TcpListener>,
        security: &Arc<PeerSecurity>,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let registry = poll.registry().try_clone()?;
        let listener = listener.map(TcpListener::try_clone).transpose()?;
        let connections = Connections::new(listener, registry, Arc::clone(security))?;
        let events = Events::with_capacity(EVENTS_PER_POLL);
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        Ok(Self { poll, events, connections, waker, clock: Clock::start() })
    }

    /// Returns a waker that ends the wait of [`BootstrapListener::poll_once`].
    pub(crate) fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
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
        self.connections.read(|connection, buffer, range| {
            received.push((connection, on_frame(&buffer[range])));
        });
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

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpStream;
    use std::sync::mpsc::sync_channel;

    use ringhold_membership::handshake::{Handshake, Secret, Step};

    use super::*;

    const POLL_TIMEOUT: Duration = Duration::from_millis(10);

    #[test]
    fn frame_followed_by_eof_is_delivered_and_the_connection_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port is free");
        listener.set_nonblocking(true).expect("the socket can be made nonblocking");
        let address = listener.local_addr().expect("the listener has an address");
        let mut bootstrap_listener = BootstrapListener::open(Some(&listener), &Arc::default())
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
            if bootstrap_listener.connections.is_empty() {
                break;
            }
        }
        assert!(bootstrap_listener.connections.is_empty(), "the listener noticed the EOF");
        assert_eq!(received, [9]);
    }
}
