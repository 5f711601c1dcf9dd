//! What a Ringhold process takes from its machine: memory, clocks, random bytes, files and TLS.
//!
//! The client, the server and the in-process cache share this crate, and it knows none of them.
//! It is an internal part of `ringhold`, without a stable API.

pub mod clock;
pub mod directory;
pub mod loopback;
pub mod memory;
pub mod random;
#[cfg(feature = "network")]
pub mod text;
#[cfg(feature = "network")]
pub mod tls;
