//! Divides the machine's memory between entries and buffers by default.

use ringhold::settings::MEMORY_MIN;

const MIB: u64 = 1 << 20;

/// Memory that a busy node needs outside `--memory` with the default limits: the program, the
/// buffers below, copies of values on their way to other nodes, and the kernel's socket buffers.
const OVERHEAD_MIN: u64 = 160 * MIB;

/// Returns the default `--memory` in bytes: half of the machine's, or less on a small machine.
///
/// Within that half, it is at least the eight times `value_len_max` that `--max-value` requires.
pub(super) fn entries_default(machine: u64, value_len_max: u64) -> u64 {
    let len = machine.saturating_sub(OVERHEAD_MIN).max(value_len_max.saturating_mul(8));
    len.clamp(machine / 4, machine / 2).max(MEMORY_MIN)
}

/// The default limits on buffered requests and replies, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BufferLimits {
    pub(super) in_flight_len_max: usize,
    pub(super) pipeline_len_max: usize,
}

impl BufferLimits {
    /// Returns the limits for a node that uses `entries` of the `machine` bytes for entries.
    ///
    /// Bytes in flight get a small share, because a forwarded request is held up to three times: by
    /// its connection, in the send queue, and on its primary.
    pub(super) fn new(machine: u64, entries: u64) -> Self {
        // A limit close to the machine's memory, or above it, relies on the cache not filling up.
        let rest = machine.saturating_sub(entries).max(machine / 8);
        let len = |len: u64, max: u64| usize::try_from(len.clamp(MIB, max)).unwrap_or(usize::MAX);
        Self {
            in_flight_len_max: len(rest / 8, 64 * MIB),
            pipeline_len_max: len(rest / 4, 512 * MIB),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_get_less_than_half_of_a_small_machine() {
        let entries =
            [16, 128, 256, 320, 4096].map(|machine| entries_default(machine * MIB, 0) / MIB);
        assert_eq!(entries, [8, 32, 96, 160, 2048]);
        assert_eq!(entries_default(256 * MIB, 16 * MIB), 128 * MIB, "--max-value still fits");
    }

    #[test]
    fn buffers_fit_the_memory_that_entries_leave() {
        for (machine, entries, in_flight, pipeline) in
            [(256, 128, 16, 32), (2048, 1024, 64, 256), (24_000, 64, 64, 512), (256, 999, 4, 8)]
        {
            let limits = BufferLimits::new(machine * MIB, entries * MIB);
            assert_eq!(limits.in_flight_len_max, in_flight << 20, "{entries} of {machine} MiB");
            assert_eq!(limits.pipeline_len_max, pipeline << 20, "{entries} of {machine} MiB");
        }
    }
}
