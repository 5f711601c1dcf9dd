//! A complete Ringhold node as deterministic state machines. Each takes the time and an input, and
//! returns the actions to perform.
//!
//! - [`shard::ShardState`] is one shard of the store together with the ordering state of its slots.
//! - [`session::Session`] is the protocol state of a client connection.
//! - [`dispatch::RequestBatch`] runs the requests of many connections against both, in three
//!   phases.
//!
//! This crate does not use sockets, threads, clocks or files. The server's I/O layer does the
//! reading, locking and writing, and the simulator does the same with simulated devices.
#![cfg_attr(
    not(feature = "membership"),
    allow(dead_code, reason = "the default build checks this")
)]

mod args;
pub mod auth;
pub mod buffer_budget;
pub mod client_policy;
pub mod client_registry;
pub mod commands;
pub mod diagnostics;
pub mod dispatch;
pub mod error;
pub mod forward_frame;
#[cfg(feature = "membership")]
pub mod fuzzing;
mod glob;
pub mod invalidation;
pub mod json;
pub mod layout;
pub mod limits;
pub mod load;
mod long_double;
#[cfg(feature = "membership")]
pub mod membership;
mod memcache;
pub mod messaging;
pub mod namespaces;
pub mod number;
pub mod output;
mod routing;
mod score;
pub mod script;
pub mod session;
pub mod shard;
pub mod snapshot;
pub mod state;
pub mod stats;
pub mod telemetry;
pub mod unknown_commands;

#[cfg(test)]
mod tests;
