//! Node-to-node I/O: peer connections, their readers and writers, and the shared outbox.

pub(crate) mod connection;
pub(crate) mod connections;
mod dial;
pub(crate) mod dns;
pub(crate) mod negotiation;
pub(crate) mod outbox;
pub(crate) mod reader;
pub(crate) mod rejection;
pub(crate) mod request_queue;
pub(crate) mod security;
mod tunnel;
pub(crate) mod writer;
