//! Ringhold's basic types: slots, namespaces, versions, time, limits and the seeded random number
//! generator.
//!
//! The higher-level crates share these types. Numbers that could be confused, such as a slot and a
//! port or wall-clock and monotonic time, have distinct types so that mixing them up fails to
//! compile. This crate does not depend on storage, protocols or clients.
#![no_std]

pub mod clock;
pub mod entry;
pub mod id;
pub mod limits;
pub mod memory;
pub mod node;
pub mod prefetch;
pub mod prng;
pub mod quantity;
pub mod size;
pub mod slot;
pub mod text;
pub mod time;

#[cfg(test)]
mod tests;
