//! Failure detection and failover.

pub mod arbiter;
pub(crate) mod dead_nodes;
pub mod detector;
pub mod neighbors;
pub mod proposer;
