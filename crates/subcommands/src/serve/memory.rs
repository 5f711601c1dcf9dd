//! Gives the buffers their default parts of the memory that entries leave.

const MIB: u64 = 1 << 20;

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
