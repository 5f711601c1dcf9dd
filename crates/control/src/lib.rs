//! The control plane of a Ringhold node: HTTP routes, monitoring, snapshots and backups.
//!
//! It reaches the server through its [shared state](ringhold_server::shared::Shared), and knows no
//! worker's internals. It is an internal part of `ringhold`, without a stable API.

mod admin;
pub mod backups;
mod http;
pub mod local_dispatch;
mod monitoring;
pub mod persistence;
pub mod plane;
