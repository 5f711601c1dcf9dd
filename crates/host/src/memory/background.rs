//! The thread that faults in and releases the allocator's memory. Either can take milliseconds in
//! the kernel, during which a worker would serve no client.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Builder, Thread, park};

use super::{BLOCKS, EXPECTED, blocks, cool, prefault};

/// A smaller engine prefaults nothing, because two idle chunks are too large a part of its memory.
const PREFAULTED_ENGINE_MIN: usize = 128 << 20;

/// The thread, or `None` if it could not be spawned.
static THREAD: OnceLock<Option<Thread>> = OnceLock::new();
static IS_COOLING_DUE: AtomicBool = AtomicBool::new(false);

/// Makes the thread [`cool`] the blocks. Call this about once per second.
///
/// It also starts the thread. The allocator cannot do that itself, because spawning allocates.
pub fn cool_in_background() {
    // Without a block in use, the program may have another allocator, which is left alone.
    if blocks().used == 0 {
        return;
    }
    let spawn = || Builder::new().name("memory".to_owned()).spawn(run).ok();
    match THREAD.get_or_init(|| spawn().map(|it| it.thread().clone())) {
        Some(thread) => {
            IS_COOLING_DUE.store(true, Relaxed);
            thread.unpark();
        }
        None => cool(),
    }
}

/// Makes the thread replace a prefaulted chunk.
pub(super) fn wake() {
    THREAD.get().into_iter().flatten().for_each(Thread::unpark);
}

fn run() {
    loop {
        let expected = EXPECTED.load(Relaxed);
        while expected >= PREFAULTED_ENGINE_MIN && prefault::prepare(&BLOCKS, expected) {}
        if IS_COOLING_DUE.swap(false, Relaxed) {
            cool();
        }
        park();
    }
}
