//! Faults in chunks before they are needed.
//!
//! The first write to a huge page blocks until the kernel has found and zeroed one. That takes 0.1
//! ms at best, and several milliseconds if the kernel must compact memory or call the hypervisor.
//! The writer holds a shard lock, so other requests wait too. While the engine grows, the
//! [`background`] thread therefore performs the first write.

use std::sync::Mutex;

use super::{Blocks, CHUNK_LEN, background, lock, system, will_be_full};

/// Maximum number of prefaulted chunks.
pub(super) const READY_MAX: usize = 2;
/// Number of calls to [`cool`] for which the engine counts as growing after it has taken a chunk.
pub(super) const GROWTH_COOLINGS: usize = 10;

/// The prefaulted chunks, which are in no other list.
#[derive(Debug)]
pub(super) struct PrefaultedChunks {
    ready: [usize; READY_MAX],
    count: usize,
    /// Number of calls to [`cool`] until they are released.
    coolings_left: usize,
}

impl PrefaultedChunks {
    pub(super) const NONE: Self = Self { ready: [0; READY_MAX], count: 0, coolings_left: 0 };

    /// Takes a prefaulted chunk, if there is one.
    pub(super) fn take(&mut self) -> Option<usize> {
        self.coolings_left = GROWTH_COOLINGS;
        background::wake();
        self.pop()
    }

    fn pop(&mut self) -> Option<usize> {
        self.count = self.count.checked_sub(1)?;
        Some(self.ready[self.count])
    }
}

/// Prefaults one chunk for an engine of `expected` bytes. Returns false if none is needed. Only one
/// thread may call this at a time.
pub(super) fn prepare(blocks: &Mutex<Blocks>, expected: usize) -> bool {
    let mut all = lock(blocks);
    let taken = all.counts.iter().sum::<usize>() + all.prefaulted.count;
    if all.prefaulted.coolings_left == 0
        || all.prefaulted.count == READY_MAX
        || !will_be_full(taken, expected)
    {
        return false;
    }
    let Some((number, _)) = all.free_chunk() else { return false };
    let start = all.base + number * CHUNK_LEN;
    drop(all);
    system::prefer_huge(start, CHUNK_LEN, true);
    system::populate(start, CHUNK_LEN);
    let ahead = &mut lock(blocks).prefaulted;
    ahead.ready[ahead.count] = number;
    ahead.count += 1;
    true
}

/// Releases the prefaulted chunks once the engine has stopped growing.
pub(super) fn cool(blocks: &Mutex<Blocks>) {
    let mut all = lock(blocks);
    all.prefaulted.coolings_left = all.prefaulted.coolings_left.saturating_sub(1);
    if all.prefaulted.coolings_left > 0 {
        return;
    }
    while let Some(number) = all.prefaulted.pop() {
        let start = all.base + number * CHUNK_LEN;
        drop(all);
        system::release(start, CHUNK_LEN);
        all = lock(blocks);
        all.add_spare(number, false);
    }
}
