//! Client I/O: listeners, connections and the workers' event loops.

mod accept;
pub(crate) mod apply_queues;
pub(crate) mod backlog;
mod closing;
pub(crate) mod connection;
mod connections;
pub(crate) mod event_loop;
mod forwarded;
pub(crate) mod linger;
pub(crate) mod listen;
pub(crate) mod mailbox;
mod messaging;
mod peer_readers;
mod read_ahead;
pub(crate) mod slow_client;
mod socket;
mod unauthenticated;
mod uring;
