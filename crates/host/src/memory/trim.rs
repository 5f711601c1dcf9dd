//! Makes the system allocator return the memory of removed collections.
//!
//! Keys and small leaves come from glibc, which keeps them resident after they are freed.
//! Strings that take their place use blocks instead, so the process could reach twice its limit.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::Builder;

use super::{blocks, system};

/// A trim starts when the unaccounted memory has grown by the limit divided by this.
const GROWTH_DIVISOR: u64 = 32;
/// Minimum growth in bytes, which is above the usual variation of buffers.
const GROWTH_MIN: u64 = 2 << 20;

/// The lowest unaccounted memory since the last trim, in bytes.
static BASELINE: AtomicU64 = AtomicU64::new(u64::MAX);
static IS_RUNNING: AtomicBool = AtomicBool::new(false);

/// Starts a trim in the background if resident memory has grown well beyond the `used` bytes of an
/// engine with this `limit`. Call it several times per second.
pub fn trim_if_needed(used: u64, limit: u64) {
    // Without a block in use, the program may have another allocator, which is left alone.
    if IS_RUNNING.load(Relaxed) || blocks().used == 0 {
        return;
    }
    let unaccounted = move || resident_bytes().unwrap_or(0).saturating_sub(used);
    let now = unaccounted();
    if now.saturating_sub(BASELINE.fetch_min(now, Relaxed)) < GROWTH_MIN.max(limit / GROWTH_DIVISOR)
    {
        return;
    }
    IS_RUNNING.store(true, Relaxed);
    let spawned = Builder::new().name("trim".to_owned()).spawn(move || {
        system::trim_heap();
        BASELINE.store(unaccounted(), Relaxed);
        IS_RUNNING.store(false, Relaxed);
    });
    if spawned.is_err() {
        IS_RUNNING.store(false, Relaxed);
    }
}

pub(super) fn resident_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(text.split(' ').nth(1)?.parse::<u64>().ok()? * system::page_len() as u64)
}
