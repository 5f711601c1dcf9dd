//! Ringhold, a distributed in-memory cache, as a library. It has three entry points:
//!
//! | Type | Description | Use it for |
//! |---|---|---|
//! | [`Cache`] | An in-process cache without networking, threads or a runtime | a single program |
//! | [`Client`] | A client for nodes that run elsewhere (`ringhold serve`) | programs that share a cache |
//! | [`Node`] | An in-process cluster member that also serves HTTP and RESP; [`Node::client`] accesses it without a connection | programs that form the cache themselves |
//!
//! The library is tested on Linux, and only type-checked for macOS.
//!
//! [`Client`] and [`Node`] need a tokio runtime built with `enable_all`
//! (tokio features `rt`, `net` and `time`). Values are returned as [`Bytes`] from version 1 of the
//! `bytes` crate. For the compatibility policy, see docs/guide/rust.md in the repository.
//!
//! All three are built by default. With `default-features = false` the crate provides only
//! [`Cache`], and the features `client` and `node` add the others.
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
//! This crate has the public names, and starts a node from its parts.
#![warn(missing_docs, rustdoc::private_intra_doc_links)]

#[cfg(feature = "node")]
mod access;
mod cache;
#[cfg(feature = "node")]
mod node;

#[cfg(feature = "client")]
#[doc(no_inline)]
pub use bytes::Bytes;
pub use cache::{Cache, CacheError};
#[cfg(feature = "client")]
#[doc(no_inline)]
pub use client::{Client, ClientError, LoadError};
#[cfg(feature = "node")]
pub use node::{Membership, Node, NodeBuilder, StartError};
#[cfg(feature = "client")]
#[doc(inline)]
pub use ringhold_client as client;
#[cfg(feature = "node")]
pub use ringhold_cluster::map::health::SlotCounts;
#[cfg(feature = "node")]
pub use ringhold_cluster::meta::disk::{DiskError, DiskFault};
#[cfg(feature = "node")]
pub use ringhold_membership::handshake::TooShort;
#[cfg(feature = "node")]
pub use ringhold_node::auth::PasswordsError;
#[cfg(feature = "node")]
pub use ringhold_server::{
    cluster::{ClusterError, DataDirError, Unreachable},
    listen::ListenError,
    settings,
    status::{ClusterSnapshot, MembershipEnd, NodeSnapshot, Notice, OtherVersion},
};
pub use ringhold_store::budget::ConfigError;
pub use ringhold_store::entry::UpdateError;
pub use ringhold_types::entry::Version;

/// The allocator that a node needs to keep within its memory limit.
pub mod memory {
    pub use ringhold_host::memory::BlockAllocator;
}
