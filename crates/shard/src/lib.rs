//! A node's data: the store's shards with their replication state, and what observes them.
//!
//! - [`ShardState`] is one shard of the store together with the ordering state of its slots.
//! - [`locks::Shards`] holds all shards behind their locks, and [`access::Access`] locks those of
//!   one request.
//! - [`messaging`] tells subscribed, tracking and blocked clients about changes.
//!
//! This crate knows no session or command handler.
#![forbid(unsafe_code)]

pub mod client_registry;
pub mod diagnostics;
pub mod messaging;
mod shard;

pub use shard::{
    Key, Removed, SavedSlot, ShardState, Ticked, access, client_records, collections,
    content_types, effect, eras, fill_leases, intents, invalidation, locks, member, moves,
    observer, prefetch, receipts, records, slot_walk, staging, testing, transaction, watch,
    write_log,
};
