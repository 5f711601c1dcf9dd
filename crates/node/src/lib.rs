//! One whole Ringhold node as deterministic state machines: each is given the time and an input, and hands back
//! everything it wants done.
//!
//! [`shard::ShardState`] is one shard of memory with the order of its slots; [`session::Session`] is a client
//! connection's protocol state; [`dispatch::RequestBatch`] carries the requests of many connections through both, three
//! passes at a time. This crate knows nothing of sockets, threads, clocks and files: the edge reads, locks and
//! writes, the simulator does the same without devices.

pub mod args;
pub mod auth;
pub mod buffer_budget;
pub mod client_policy;
pub mod client_registry;
pub mod commands;
pub mod dispatch;
pub mod error;
pub mod forward_frame;
pub mod fuzzing;
pub mod glob;
pub mod limits;
pub mod load;
pub mod membership;
pub mod namespaces;
pub mod number;
pub mod output;
mod routing;
pub mod session;
pub mod shard;
pub mod state;
pub mod stats;

#[cfg(test)]
mod tests;
