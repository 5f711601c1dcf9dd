//! The write log, from which a node returns after a crash (docs/design/write-log.md).
//!
//! | Module | Job |
//! |---|---|
//! | [`ringhold_shard::write_log`] | Encodes the changes to logged entries |
//! | [`writer`] | Decides when they are synced, and when a new file replaces the old ones |
//! | `sections` | Places the marks at which a replay may end |
//! | [`mod@file`] | The container: checksummed blocks, of which the last may be torn |
//! | [`outline`] | Verifies the files, and finds where a replay must end |
//! | [`replay`] | Loads slots from them |
//! | [`convert`] | Makes a file for a restore of them |
//! | [`crate::log_progress`] | Reports to the cluster, and holds writes that no log would take |

pub mod convert;
pub mod file;
pub mod fuzzing;
pub mod outline;
pub mod replay;
mod sections;
pub mod writer;
