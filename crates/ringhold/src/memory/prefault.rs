//! Faults in chunks before they are needed.
//!
//! The first write to a huge page blocks until the kernel has found and zeroed one. That takes 0.1
//! ms at best, and several milliseconds if the kernel must compact memory or call the hypervisor.
//! The writer holds a shard lock, so other requests wait too. While the engine grows quickly, for
//! example when a node receives its share of a cluster, a background thread therefore performs the
//! first write.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock};
use std::thread::{Builder, Thread, park};

use super::{BLOCKS, Blocks, CHUNK_LEN, EXPECTED, blocks, lock, system, will_be_full};

/// Maximum number of prefaulted chunks.
pub(super) const READY_MAX: usize = 2;
/// Number of chunk requests since the last [`cool`] that counts as fast growth.
pub(super) const GROWTH_REQUESTS_MIN: usize = 3;

/// The prefault thread, or `None` if it could not be spawned.
static THREAD: OnceLock<Option<Thread>> = OnceLock::new();

/// The prefaulted chunks, which are in no other list.
#[derive(Debug)]
pub(super) struct PrefaultedChunks {
    ready: [usize; READY_MAX],
    count: usize,
    /// Number of chunk requests since the last [`cool`].
    requested: usize,
    /// Whether the engine was growing quickly before the last [`cool`].
    was_growing: bool,
}

impl PrefaultedChunks {
    pub(super) const NONE: Self =
        Self { ready: [0; READY_MAX], count: 0, requested: 0, was_growing: false };

    /// Takes a prefaulted chunk, if there is one.
    pub(super) fn take(&mut self) -> Option<usize> {
        self.requested += 1;
        if let Some(Some(thread)) = THREAD.get().filter(|_| self.is_growing()) {
            thread.unpark();
        }
        self.pop()
    }

    fn pop(&mut self) -> Option<usize> {
        self.count = self.count.checked_sub(1)?;
        Some(self.ready[self.count])
    }

    pub(super) fn is_growing(&self) -> bool {
        self.requested >= GROWTH_REQUESTS_MIN || self.was_growing
    }
}

/// Starts the thread when it is first needed. The allocator cannot do this itself, because spawning
/// allocates.
pub(super) fn start() {
    if THREAD.get().is_some() || !blocks().prefaulted.is_growing() {
        return;
    }
    THREAD.get_or_init(|| {
        let thread = Builder::new().name("memory".to_owned()).spawn(|| {
            loop {
                while prepare(&BLOCKS, EXPECTED.load(Ordering::Relaxed)) {}
                park();
            }
        });
        thread.ok().map(|handle| handle.thread().clone())
    });
}

/// Prefaults one chunk for an engine of `expected` bytes. Returns false if none is needed. Only one
/// thread may call this at a time.
pub(super) fn prepare(blocks: &Mutex<Blocks>, expected: usize) -> bool {
    let mut all = lock(blocks);
    let taken = all.counts.iter().sum::<usize>() + all.prefaulted.count;
    if !all.prefaulted.is_growing()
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

/// Releases the prefaulted chunks if none was requested since the last call.
pub(super) fn cool(blocks: &Mutex<Blocks>) {
    let mut all = lock(blocks);
    let requested = std::mem::take(&mut all.prefaulted.requested);
    all.prefaulted.was_growing = requested >= GROWTH_REQUESTS_MIN;
    if requested > 0 {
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
