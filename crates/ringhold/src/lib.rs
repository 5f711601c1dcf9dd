//! Ringhold, a distributed in-memory cache, as a library. It has three entry points:
//!
//! | Type | Description | Use it for |
//! |---|---|---|
//! | [`Cache`] | An in-process cache without networking, threads or a runtime | a single program |
//! | [`Client`] | A client for nodes that run elsewhere (`ringhold serve`) | programs that share a cache |
//! | [`Node`] | An in-process cluster member that also serves HTTP and RESP; [`Node::client`] accesses it without a connection | programs that form the cache themselves |
//!
//! The library runs on Linux. [`Client`] and [`Node`] need a tokio runtime built with `enable_all`
//! (tokio features `rt`, `net` and `time`). Values are returned as [`Bytes`](https://docs.rs/bytes)
//! from version 1 of the `bytes` crate. For the compatibility policy, see docs/guide/rust.md in the
//! repository.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! // Connect to a running `ringhold serve`.
//! let client = ringhold::Client::connect(["127.0.0.1:7380"]).await?;
//! client.set("greeting", "hello").ttl(Duration::from_secs(60)).await?;
//!
//! // Or embed a node in this program.
//! let node = ringhold::Node::builder("a").start().await?;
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
//! This crate is the I/O layer: it owns the sockets, threads, locks, clocks and files, and drives
//! the deterministic core crates. It does not depend on the command line.
#![warn(missing_docs, rustdoc::private_intra_doc_links)]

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
