//! Sends requests to other nodes, merges their replies, and keeps pending replies in order.

pub(crate) mod backup_hits;
pub(crate) mod broadcast;
pub(crate) mod client_context;
pub(crate) mod faults;
pub(crate) mod hot_key_cache;
pub(crate) mod local_commands;
pub(crate) mod merge;
pub(crate) mod multi_step;
pub(crate) mod probes;
pub(crate) mod progress;
pub(crate) mod replies;
pub(crate) mod reply_queue;
pub(crate) mod scatter;
pub(crate) mod scripts;
mod slot_map;
pub(crate) mod slot_order;
pub(crate) mod split;
