//! The cluster protocols: the cluster map, the commands that change it, and the replication of each
//! slot's operations.
//!
//! Every component is a state machine without I/O. It takes the current time and an input, and
//! returns the messages, proposals and replies to send. The protocol is specified in
//! docs/design/replication.md, and section numbers in this crate refer to that document. The crate
//! is independent of the storage engine and of client connections.
#![cfg_attr(not(feature = "raft"), allow(dead_code, reason = "the default build checks this"))]

pub mod balancer;
pub mod busy_periods;
#[cfg(feature = "raft")]
pub mod clock;
pub mod codec;
#[cfg(feature = "raft")]
pub mod control_message;
pub mod failover;
pub mod leader;
pub mod map;
#[cfg(feature = "raft")]
pub mod meta;
pub mod readiness;
pub mod replication;
pub mod testing;
pub mod timing;
pub mod transfer_queues;
