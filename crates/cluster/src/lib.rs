//! What the nodes of a cluster agree on and say to each other: the map and the commands that change it, and the order
//! of each slot's operations across its copies.
//!
//! Everything is a state machine without I/O: it is given the time and an input, and hands back what it wants sent,
//! proposed or answered. The rules are those of docs/design/replication.md; a section number in these docs is one of
//! that text. This crate knows nothing of how values are stored and of who asked for them.

pub mod balancer;
pub mod codec;
pub mod control_message;
pub mod failover;
pub mod leader;
pub mod map;
pub mod meta;
pub mod replication;
pub mod testing;
pub mod timing;
