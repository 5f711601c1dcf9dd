//! The clock and the log that scripts use.

use std::cell::Cell;
use std::time::Duration;

use ringhold_node::script::Hooks;

use crate::clock::{CoarseInstant, thread_cpu_nanos};

pub(super) const HOOKS: Hooks = Hooks { cpu_time, log };

/// Returns the thread's CPU time. That takes a system call, so it is read once per timer tick.
fn cpu_time() -> Duration {
    thread_local! {
        static LAST: Cell<Option<(CoarseInstant, u64)>> = const { Cell::new(None) };
    }
    let current = LAST.get().filter(|(read_at, _)| read_at.elapsed().is_zero());
    let (read_at, nanos) = current.unwrap_or_else(|| (CoarseInstant::now(), thread_cpu_nanos()));
    LAST.set(Some((read_at, nanos)));
    Duration::from_nanos(nanos)
}

fn log(level: i64, message: &str) {
    match level {
        3 => tracing::warn!("script: {message}"),
        2 => tracing::info!("script: {message}"),
        _ => tracing::debug!("script: {message}"),
    }
}
