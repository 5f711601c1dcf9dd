//! The settings of a node: their types, defaults and validation.
//!
//! `ringhold serve` takes each value from the command line, then the environment (`RINGHOLD_…`),
//! then the configuration file, then the default. This module reads only the configuration file
//! that it is given.

mod address;
mod announced;
mod bytes;
mod check;
mod config;
mod file;
mod memory_share;
mod modes;
mod redis;
mod rows;
mod safeguard;

pub use address::ListenAddress;
pub use bytes::ByteCount;
pub use config::Settings;
pub use file::{ConfigFile, FileError};
#[doc(hidden)]
pub use memory_share::MemoryShare;
pub use modes::{BootstrapPolicy, DamagedLogPolicy, Drain, IoUring, MemorySource, NodeRole};
#[doc(hidden)]
pub use redis::RedisSettings;
pub use ringhold_host::memory::machine::machine_memory;
pub use ringhold_shard::write_log::Scope as WriteLog;
pub use safeguard::Safeguard;

/// Minimum memory limit of a node, in bytes. With less, a shard would have too few segments.
pub const MEMORY_MIN: u64 = 8 * 1024 * 1024;

/// Minimum limit on buffered request and reply bytes. With less, connections would constantly block
/// each other.
pub const IN_FLIGHT_MIN: usize = 1024 * 1024;

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", .setting, .reason)]
pub struct SettingsError {
    /// The setting's flag name, without the leading dashes.
    pub setting: &'static str,
    /// A description of the problem and of the valid values.
    pub reason: String,
}

impl SettingsError {
    #[doc(hidden)]
    pub fn new(setting: &'static str, reason: String) -> Self {
        Self { setting, reason }
    }
}

#[cfg(test)]
mod tests;
