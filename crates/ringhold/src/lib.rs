//! Ringhold as a library, by three doors:
//!
//! | | what it is | for |
//! |---|---|---|
//! | [`Cache`] | a cache in this process: no network, no threads, no runtime | one program on its own |
//! | [`Client`] | a client of nodes that run elsewhere (`ringhold serve`) | programs that share a cache |
//! | [`Node`] | a member of a cluster in this process, which also serves HTTP and RESP; [`Node::client`] asks it without a network | programs that are the cache |
//!
//! Client and node need a tokio runtime with `enable_all` (tokio's features `rt`, `net` and `time`). It runs on Linux. Values are read as [`Bytes`](https://docs.rs/bytes) of the crate `bytes`, version 1. What a release may change is said in
//! docs/guide/rust.md of the repository.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! let client = ringhold::Client::connect(["127.0.0.1:7380"]).await?;       // `ringhold serve` runs there
//! client.set("greeting", "hello").ttl(Duration::from_secs(60)).await?;
//!
//! let node = ringhold::Node::builder("a").start().await?;                  // or it is a part of this program
//! node.client().set("greeting", "hello").await?;
//! node.leave(Duration::from_secs(30)).await;
//! # Ok(())
//! # }
//! ```
//!
//! ```
//! let cache = ringhold::Cache::new(64 << 20)?;
//! cache.set("greeting", "hello")?;
//! assert_eq!(cache.get("greeting").as_deref(), Some(&b"hello"[..]));
//! # Ok::<(), ringhold::CacheError>(())
//! ```
//!
//! This crate is the edge: it owns sockets, threads, locks, clocks and files, and feeds the deterministic crates below.
//! It knows nothing of the command line.

mod cache;
pub mod client;
mod clock;
mod cluster;
mod http;
mod locks;
pub mod memory;
mod node;
mod peer;
mod process;
mod random;
pub mod settings;
mod shards;
mod shared;
mod watchdog;
mod worker;

pub use cache::{Cache, CacheError};
pub use client::{Client, ClientError, LoadError};
pub use cluster::{
    ClusterError, ClusterSnapshot, DataDirError, Membership, MembershipEnd, NodeSnapshot, Notice,
    OtherVersion, Unreachable,
};
pub use node::{Node, NodeBuilder, StartError};
pub use ringhold_cluster::map::health::SlotCounts;
pub use ringhold_types::entry::Version;
pub use worker::listen::ListenError;
