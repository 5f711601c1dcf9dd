//! What is asked of the system: addresses, access, huge pages, and to take memory back.
#![expect(unsafe_code, reason = "mapping memory and giving it back are calls of the system")]

use rustix::mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect};
use rustix::process::{Resource, getrlimit};

use super::{CHUNK_LEN, CHUNKS_MAX, STEP};

/// Of a limit on addresses (`ulimit -v`) the room is at most one in this many bytes; the rest is for everything else.
const LIMIT_PART: u64 = 2;

/// The length of the machine's pages, in bytes.
pub(super) fn page_len() -> usize {
    rustix::param::page_size()
}

/// Addresses for twice the machine's memory, and how many chunks they are; nothing is behind them until they are used.
/// None where pages are longer than blocks.
pub(super) fn room(page_len: usize) -> Option<(usize, usize)> {
    if page_len > STEP {
        return None;
    }
    let info = rustix::system::sysinfo();
    let ram = usize::try_from(info.totalram).ok()? * usize::try_from(info.mem_unit).ok()?;
    let mut chunks = (2 * ram / CHUNK_LEN).clamp(16, CHUNKS_MAX);
    if let Some(limit) = getrlimit(Resource::As).current {
        chunks = chunks.min(usize::try_from(limit / LIMIT_PART).ok()? / CHUNK_LEN);
    }
    // Others may have taken most of what the limit allows.
    while chunks >= 16 {
        if let Some(base) = map((chunks + 1) * CHUNK_LEN) {
            return Some((base.next_multiple_of(CHUNK_LEN), chunks));
        }
        chunks /= 2;
    }
    None
}

fn map(len: usize) -> Option<usize> {
    // Without access they are addresses and nothing else, also where the system promises no more memory than it has
    // (`vm.overcommit_memory` = 2).
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: the system chooses new addresses, which nothing else has.
    let mapped = unsafe { mmap_anonymous(std::ptr::null_mut(), len, ProtFlags::empty(), flags) };
    mapped.ok().map(|start| start.expose_provenance())
}

/// Makes a range of the room readable and writable; false when the system promises no more memory.
pub(super) fn open(address: usize, len: usize) -> bool {
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range is part of the mapping of `room`, and nothing is in it.
    unsafe { mprotect(start, len, MprotectFlags::READ | MprotectFlags::WRITE) }.is_ok()
}

/// Says whether huge pages are wanted; where there are none it makes no difference.
pub(super) fn prefer_huge(address: usize, len: usize, is_wanted: bool) {
    let advice = if is_wanted { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range is part of the mapping of `room`; the advice changes no content.
    let _advised = unsafe { madvise(start, len, advice) };
}

/// Has memory put behind a range, by writing to it: `MADV_POPULATE_WRITE` would keep all threads from mapping anything meanwhile.
pub(super) fn populate(address: usize, len: usize) {
    for page in (address..address + len).step_by(STEP) {
        // SAFETY: the range is part of the mapping of `room`, open, and of blocks that nobody has.
        unsafe { std::ptr::with_exposed_provenance_mut::<u8>(page).write_volatile(0) };
    }
}

/// Gives the memory of a range back; it reads as zeros when it is used again.
pub(super) fn forget(address: usize, len: usize) {
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range is part of the mapping of `room`, and of blocks that nobody has.
    let _given = unsafe { madvise(start, len, Advice::LinuxDontNeed) };
}
