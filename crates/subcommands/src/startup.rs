//! Ends the process on a stop signal until a node has started.
//!
//! There is nothing to drain yet, and joining can take a long time. The default action of a signal
//! would not do, because the kernel drops it for the first process of a container.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::Context as _;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag::register_conditional_shutdown;

/// Whether a stop signal ends the process. Unset until the handlers are installed.
static IS_STARTING: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Makes SIGTERM and SIGINT exit at once, with the code that a shell reports for the signal.
pub(crate) fn begin() -> anyhow::Result<()> {
    let is_starting = Arc::new(AtomicBool::new(true));
    if IS_STARTING.set(Arc::clone(&is_starting)).is_ok() {
        for signal in [SIGTERM, SIGINT] {
            register_conditional_shutdown(signal, 128 + signal, Arc::clone(&is_starting))
                .context("cannot install signal handlers")?;
        }
    }
    Ok(())
}

/// Leaves the signals to the subcommand's own handlers.
pub(crate) fn end() {
    if let Some(is_starting) = IS_STARTING.get() {
        is_starting.store(false, Ordering::Relaxed);
    }
}
