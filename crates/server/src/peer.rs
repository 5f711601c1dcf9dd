//! Node-to-node I/O: peer connections, their readers and writers, and the shared outbox.

pub mod apply_queues;
pub(crate) mod connection;
pub(crate) mod connections;
mod dial;
pub(crate) mod dns;
pub mod mailbox;
pub(crate) mod negotiation;
pub mod outbox;
pub mod reader;
pub(crate) mod rejection;
pub mod request_queue;
pub mod security;
mod tunnel;
pub(crate) mod writer;
