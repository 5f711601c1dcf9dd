//! Commands whose keys are on other nodes: splitting, scatter-gather and merging of replies.

pub(crate) mod broadcast;
pub(crate) mod client_context;
pub(crate) mod cross_slot;
pub(crate) mod local_commands;
pub(crate) mod merge;
pub(crate) mod multi_step;
pub(crate) mod patience;
pub(crate) mod probes;
pub(crate) mod scatter;
pub(crate) mod scripts;
mod slot_map;
pub(crate) mod slot_order;
pub(crate) mod split;
