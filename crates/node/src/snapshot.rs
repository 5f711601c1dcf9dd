//! Snapshots: the files that a planned stop and `ringhold backup` write (docs/design/snapshots.md).
//!
//! | Module | Job |
//! |---|---|
//! | [`mod@file`] | The container: checksummed blocks in a byte stream |
//! | [`page`] | The entries within a block |
//! | [`export`], [`import`] | From a shard to pages, and back |
//! | [`cut`], [`source`] | One state of the whole cluster: its reader, and each primary |
//! | [`save`], [`load`] | A whole node |
//! | [`restart`] | Which slots a restarted node loads, and what it tells the cluster |
//! | [`schedule`] | When a node writes a backup of the cluster, or restores one |

pub mod cut;
pub(crate) mod export;
pub mod file;
pub mod fuzzing;
pub mod import;
pub mod load;
pub mod page;
pub mod records;
pub mod restart;
pub mod save;
pub mod schedule;
pub(crate) mod source;
mod stream;
