//! The request side of a Ringhold node as deterministic state machines. Each takes the time and an
//! input, and returns the actions to perform.
//!
//! - [`session::Session`] is a connection between batches.
//! - [`dispatch::RequestBatch`] runs the requests of many connections against the shards, in
//!   three phases.
//! - [`lifecycle::Lifecycle`] takes the shards from standalone to replicated as the map changes.
//!
//! This crate knows no Raft, and uses no sockets, threads, clocks or files. The server does the
//! reading and writing, and the simulator does the same with simulated devices.
#![forbid(unsafe_code)]

pub mod auth;
pub mod authorize;
pub mod call_id;
pub mod colocation;
pub mod commands;
pub mod compression;
pub mod connection;
mod cross_slot;
pub mod cuts;
mod databases;
pub mod dispatch;
pub mod early_refresh;
mod encoding;
pub mod eras;
pub mod fence_queue;
mod forward;
pub mod functions;
mod input;
pub mod layout;
pub mod lifecycle;
pub mod load;
pub mod loading;
pub mod log_progress;
mod memcache;
mod mover;
pub mod namespaces;
mod output_limits;
pub mod session;
pub mod snapshot;
pub mod split_writes;
pub mod state;
pub mod stats;
pub mod telemetry;
mod timeouts;
pub mod unknown_commands;
pub mod write_log;

#[cfg(test)]
mod tests;
