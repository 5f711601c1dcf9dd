//! Processes, clients, addresses and waits for the tests of real nodes.
//!
//! Everything here fails the test by panicking, and no wait outlasts [`DEADLINE`]. The crate shares
//! no code with the product, so a bug in a codec cannot cancel itself out.

mod address;
mod client;
mod folder;
mod process;
mod wait;

pub use address::{any_port, free_address, loopback};
pub use client::Client;
pub use client::http::{send, try_send};
pub use client::resp::{command, is_error};
pub use folder::Folder;
pub use process::Process;
pub use wait::{
    DEADLINE, IDLE_DEADLINE, Outcome, SetOnDrop, eventually, now, pause, retry, secs_left,
};
