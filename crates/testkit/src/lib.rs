//! Clusters, processes, clients, addresses and waits for the tests of real nodes.
//!
//! Everything here fails the test by panicking, and no wait outlasts [`DEADLINE`]. The clients
//! share no code with the product, so a bug in a codec cannot cancel itself out.

mod address;
mod client;
mod cluster;
#[cfg(not(shuttle))]
pub mod embedded;
mod folder;
mod process;
pub mod server;
pub mod sockets;
mod wait;

pub use address::{any_port, free_address, loopback};
pub use client::Client;
pub use client::http::{send, try_send};
pub use client::resp::{command, is_error};
pub use cluster::Cluster;
pub use folder::Folder;
pub use process::Process;
pub use wait::{
    DEADLINE, IDLE_DEADLINE, Outcome, STALL_ALLOWANCE, SetOnDrop, eventually, now, pause, retry,
    secs_left,
};

/// A file with a cluster secret, which a cluster needs once it has a password.
pub const SECRET_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster.secret");
