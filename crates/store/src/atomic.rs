//! The atomic type for counters that a node's shards share.
//!
//! Under `cfg(shuttle)` it is replaced by shuttle's, so that a test can switch threads between any
//! two accesses.

#[cfg(not(shuttle))]
pub(crate) use core::sync::atomic::AtomicU64;

#[cfg(shuttle)]
pub(crate) use shuttle::sync::atomic::AtomicU64;
