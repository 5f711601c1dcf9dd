//! The state of a [long read](crate::commands::collections::long_read) between its chunks.

use ringhold_types::entry::Version;
use ringhold_types::time::Instant;

/// The results of the earlier chunks of a read.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The map index when the read started. Under another map, other nodes may have to run it.
    pub(crate) map_idx: u64,
    pub(crate) started: Instant,
    /// The number of keys or elements examined.
    pub(crate) examined_count: usize,
    /// The reply so far. A list of keys has no header yet.
    pub(crate) reply: Vec<u8>,
    /// For a list of keys, their number and the cursor of the next chunk.
    pub(crate) key_count: usize,
    pub(crate) cursor: Option<u64>,
    /// For a collection, its version and length. If they change, the chunks do not fit together.
    pub(crate) state: (Version, usize),
}

impl Progress {
    /// Returns the number of bytes that the connection buffers for the read.
    pub(crate) fn buffered_len(&self) -> usize {
        self.reply.len()
    }
}
