//! Chunks that have their memory before anybody writes to them.
//!
//! The first write to a huge page waits until the system has found and cleared one: a tenth of a millisecond at best, and several
//! where it has to compact its memory or to ask a hypervisor. Whoever writes has a shard locked, and others wait for it. So while
//! the engine grows fast, as when a node gets its share of a cluster, a thread of its own makes that first write.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock};
use std::thread::{Builder, Thread, park};

use super::{BLOCKS, Blocks, CHUNK_LEN, EXPECTED, blocks, lock, system, will_be_full};

/// The most chunks that wait.
pub(super) const READY_MAX: usize = 2;
/// Who has asked for so many chunks since the last [`cool`] grows fast.
pub(super) const ASKED_MIN: usize = 3;

/// Who makes chunks ready; `None`: the system refused a thread.
static THREAD: OnceLock<Option<Thread>> = OnceLock::new();

/// The chunks that wait, which are in no list.
#[derive(Debug)]
pub(super) struct Ahead {
    ready: [usize; READY_MAX],
    count: usize,
    /// How often one was asked for since the last [`cool`].
    asked: usize,
    /// Whether it grew fast until then.
    was_growing: bool,
}

impl Ahead {
    pub(super) const NONE: Self =
        Self { ready: [0; READY_MAX], count: 0, asked: 0, was_growing: false };

    /// A chunk that has its memory, if one waits.
    pub(super) fn take(&mut self) -> Option<usize> {
        self.asked += 1;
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
        self.asked >= ASKED_MIN || self.was_growing
    }
}

/// Starts the thread when it is first of use; the allocator cannot, since that takes memory.
pub(super) fn start() {
    if THREAD.get().is_some() || !blocks().ahead.is_growing() {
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

/// Makes one chunk ready for an engine of `expected` bytes; false: none is wanted. For one thread at a time.
pub(super) fn prepare(blocks: &Mutex<Blocks>, expected: usize) -> bool {
    let mut all = lock(blocks);
    let taken = all.counts.iter().sum::<usize>() + all.ahead.count;
    if !all.ahead.is_growing() || all.ahead.count == READY_MAX || !will_be_full(taken, expected) {
        return false;
    }
    let Some((number, _)) = all.free_chunk() else { return false };
    let start = all.base + number * CHUNK_LEN;
    drop(all);
    system::prefer_huge(start, CHUNK_LEN, true);
    system::populate(start, CHUNK_LEN);
    let ahead = &mut lock(blocks).ahead;
    ahead.ready[ahead.count] = number;
    ahead.count += 1;
    true
}

/// Gives back what waits, if nothing was asked for since the last call.
pub(super) fn cool(blocks: &Mutex<Blocks>) {
    let mut all = lock(blocks);
    let asked = std::mem::take(&mut all.ahead.asked);
    all.ahead.was_growing = asked >= ASKED_MIN;
    if asked > 0 {
        return;
    }
    while let Some(number) = all.ahead.pop() {
        let start = all.base + number * CHUNK_LEN;
        drop(all);
        system::forget(start, CHUNK_LEN);
        all = lock(blocks);
        all.add_spare(number, false);
    }
}
