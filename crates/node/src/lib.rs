//! The request side of a Ringhold node as deterministic state machines. Each takes the time and an
//! input, and returns the actions to perform.
//!
//! - [`session::Session`] is the protocol state of a client connection.
//! - [`dispatch::RequestBatch`] runs the requests of many connections against the shards, in
//!   three phases.
//! - [`lifecycle::Lifecycle`] takes the shards from standalone to replicated as the map changes.
//!
//! This crate knows no Raft, and uses no sockets, threads, clocks or files. The server does the
//! reading and writing, and the simulator does the same with simulated devices.
#![forbid(unsafe_code)]

pub mod auth;
pub mod commands;
mod coordinator;
pub mod cuts;
pub mod dispatch;
pub mod functions;
pub mod layout;
pub mod lifecycle;
pub mod load;
pub mod loading;
mod memcache;
pub mod namespaces;
mod routing;
pub mod session;
pub mod snapshot;
pub mod state;
pub mod stats;
pub mod telemetry;
pub mod unknown_commands;

#[cfg(test)]
mod tests;
