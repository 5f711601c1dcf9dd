//! Reads a write log for `ringhold restore`.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use ringhold_host::clock::Clock;
use ringhold_host::memory::machine::machine_memory;
use ringhold_node::write_log::convert::Conversion;
use ringhold_node::write_log::file::LogError;
use ringhold_node::write_log::outline::Outline;
use ringhold_node::write_log::replay::{OnLoss, ReplayError};
use ringhold_store::budget::{ConfigError, EngineConfig, Geometry};
use ringhold_store::hash::HashSeed;
use ringhold_types::limits::VALUE_LEN_CEILING;

use super::BUFFER_LEN;
use super::directory::{NEXT_LOG, with_continuations};
use super::recovery::open;

/// The reason why a write log cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    #[error("it continues the log whose name ends in .writes: restore that file, which reads both")]
    Continuation,
    #[error("{0}: pass --accept-loss to restore the writes before that")]
    Damaged(LogError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error("its entries do not fit the memory of this machine: run the command on a larger one")]
    NoMemory,
    #[error(transparent)]
    Engine(#[from] ConfigError),
    #[error("cannot write its entries to a temporary file (see --temp-dir): {0}")]
    Write(#[from] io::Error),
}

/// Writes the entries of the write log at `path` to `out`, in the format of a backup. They are held
/// in memory meanwhile. Calls `progress` with the bytes read so far.
///
/// # Errors
///
/// [`ConversionError`]. No entry is left out silently.
pub fn convert_log(
    path: &Path,
    on_damage: OnLoss,
    out: &File,
    progress: &mut dyn FnMut(u64),
) -> Result<(), ConversionError> {
    if path.file_name().unwrap_or_default().to_string_lossy().contains(NEXT_LOG) {
        return Err(ConversionError::Continuation);
    }
    let paths = with_continuations(path);
    let mut outline = Outline::read(open(&paths)?, u64::MAX);
    match outline.damage.take() {
        Some((_, LogError::Damaged(_))) if on_damage == OnLoss::Skip => {}
        Some((_, error @ LogError::Damaged(_))) => return Err(ConversionError::Damaged(error)),
        Some((_, error)) => return Err(ReplayError::Log(error).into()),
        None => {}
    }
    let limit = machine_memory();
    let value_len_max = usize::try_from(limit / 8).unwrap_or(usize::MAX).min(VALUE_LEN_CEILING);
    let config = EngineConfig { limit, cores: 1, value_len_max: Some(value_len_max) };
    let now = Clock::start().now();
    let hash_seed = HashSeed::new(now.unix_micros);
    let conversion = Conversion::new(&outline, Geometry::new(&config)?, hash_seed, now);
    if conversion.load(open(&paths)?, progress)? > 0 {
        return Err(ConversionError::NoMemory);
    }
    let mut out = BufWriter::with_capacity(BUFFER_LEN, out);
    conversion.write(&mut out)?;
    Ok(out.flush()?)
}
