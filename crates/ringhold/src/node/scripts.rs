//! The clock, the log and the memory that scripts use.

use std::cell::Cell;
use std::time::Duration;

use ringhold_script::Hooks;
use ringhold_types::memory::ProcessMemory;

use ringhold_host::clock::{CoarseInstant, thread_cpu_nanos};
use ringhold_host::memory::ACCOUNT;

pub(super) const HOOKS: Hooks =
    Hooks { cpu_time: Some(cpu_time), log, reserve: |len| ACCOUNT.reserve(len) };

/// Maximum wall time that counts between two readings, so that one pause stops no script.
const GAP_MAX: Duration = Duration::from_millis(40);

/// Returns the thread's CPU time, which advances at least half as fast as wall time while a script
/// runs. An endless loop on an overloaded machine would otherwise hold its locks for seconds.
fn cpu_time() -> Duration {
    thread_local! {
        static LAST: Cell<(CoarseInstant, u64)> = Cell::new((CoarseInstant::now(), thread_cpu_nanos()));
        static TOTAL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }
    let (read_at, nanos) = LAST.get();
    let gap = read_at.elapsed();
    // Reading the CPU time takes a system call, so it is done once per timer tick.
    if !gap.is_zero() {
        LAST.set((CoarseInstant::now(), thread_cpu_nanos()));
        let used = Duration::from_nanos(LAST.get().1.saturating_sub(nanos));
        TOTAL.set(TOTAL.get() + used.max(gap.min(GAP_MAX) / 2));
    }
    TOTAL.get()
}

fn log(level: i64, message: &str) {
    match level {
        3 => tracing::warn!("script: {message}"),
        2 => tracing::info!("script: {message}"),
        _ => tracing::debug!("script: {message}"),
    }
}
