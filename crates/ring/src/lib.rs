//! Slot placement: which nodes own each slot, what moves when nodes join or leave, and where to
//! route a request.
//!
//! Each node has points on a ring of 64-bit numbers, in proportion to its weight. A slot's owners
//! are the first distinct nodes clockwise, in distinct zones where possible, with no node exceeding
//! its share. Placement starts from the current owners and moves as little as these rules allow.
//! The crate is independent of time, stored values and protocols, and all its functions are
//! deterministic.
//!
//! ```
//! use ringhold_ring::ring::Ring;
//!
//! let mut ring = Ring::new(2)?;
//! for (name, zone) in [("one", "a"), ("two", "b"), ("three", "c")] {
//!     ring.add_node(name, 1.0, zone)?;
//! }
//! let owners = ring.locate(b"greeting");
//! assert_eq!(owners.len(), 2);
//! let primary = owners.primary().and_then(|node| ring.name(node));
//! assert!(primary.is_some());
//!
//! let plan = ring.add_node("four", 1.0, "a")?;
//! assert_eq!(plan.replicas_moved, 16384 * 2 / 4);
//! # Ok::<(), ringhold_ring::error::RingError>(())
//! ```
//!
//! A cluster stores the owners in its map. It calls [`placement::place`] for the target owners and
//! [`plan::Plan::between`] for the steps that reach them.
#![no_std]

extern crate alloc;

mod augmenting_paths;
pub mod error;
pub mod fallback_order;
pub mod hashes;
pub mod node;
pub mod owners;
pub mod placement;
pub mod plan;
pub mod points;
mod quota;
pub mod ring;
#[cfg(test)]
mod tests;
