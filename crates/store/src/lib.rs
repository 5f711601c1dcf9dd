//! The storage engine of one node: a sharded, memory-bounded map from keys to values.
//!
//! Small hash tables, one per slot and namespace, point into append-only log segments. S3-FIFO with
//! size credits decides, one segment at a time, which entries are copied forward and which are
//! dropped. The time, the hash seed and the budget are arguments. This crate does not depend on
//! nodes, protocols, sockets or threads. See docs/design/engine.md.
#![no_std]

extern crate alloc;

mod adapt;
mod atomic;
pub mod budget;
pub mod collection;
pub mod compression;
pub mod entry;
mod evict;
mod expiry;
mod ghost;
mod handles;
pub mod hash;
mod insert;
#[cfg(not(any(test, fuzzing)))]
mod item;
#[cfg(any(test, fuzzing))]
pub mod item;
mod journal;
pub mod large;
mod namespace;
mod open_segments;
mod pins;
mod quota;
mod segment;
pub mod shard;
pub mod sizing;
mod spare;
mod table;
#[cfg(test)]
mod tests;
pub mod ttl_stats;
mod usage;

pub use quota::Reservation;
