//! Black-box fault testing: runs real node processes and checks what clients observe.
//!
//! [`trial::Trial`] runs clients that read and write through all nodes while one node is killed,
//! frozen or partitioned. Each key is treated as a register, and [`history`] checks that its
//! history is linearizable.
//!
//! This crate uses only the command line and the client protocols. It shares no code with the
//! server, so a server bug cannot also hide in the checker.

pub mod client;
pub mod clock;
pub mod cluster;
pub mod history;
mod load;
pub mod network;
pub mod operations;
pub mod trial;
