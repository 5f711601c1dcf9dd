//! The allocator's system calls: reserving addresses, enabling access, advising huge pages and
//! releasing memory.
#![expect(unsafe_code, reason = "mapping and releasing memory requires unsafe system calls")]

use rustix::mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect};
use rustix::process::{Resource, getrlimit};

use super::{CHUNK_LEN, CHUNKS_MAX, STEP};

/// Under an address space limit (`ulimit -v`), the allocator reserves at most the limit divided by
/// this. The rest is left for other allocations.
const LIMIT_DIVISOR: u64 = 2;

/// Returns the system's page size, in bytes.
pub(super) fn page_len() -> usize {
    rustix::param::page_size()
}

/// Makes the system allocator return buffers of 2 MiB or more as soon as they are freed. By default
/// glibc keeps those of up to 32 MiB in each thread's heap, which can add over 100 MiB.
pub(super) fn release_large_buffers() {
    #[cfg(target_env = "gnu")]
    for (option, len) in [(libc::M_MMAP_THRESHOLD, 2 << 20), (libc::M_TRIM_THRESHOLD, 4 << 20)] {
        // SAFETY: `mallopt` takes no pointers, and locks the allocator's state itself.
        unsafe { libc::mallopt(option, len) };
    }
}

/// Makes the system allocator release the free pages between its allocations.
pub(super) fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `malloc_trim` takes no pointers, and locks the allocator's state itself.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Reserves address space for twice the machine's memory, without committing any. Returns the base
/// address and the number of chunks, or `None` if pages are larger than [`STEP`] or the reservation
/// fails.
pub(super) fn reserve(page_len: usize) -> Option<(usize, usize)> {
    if page_len > STEP {
        return None;
    }
    let ram = usize::try_from(super::physical_len()).ok()?;
    let mut chunks = (2 * ram / CHUNK_LEN).clamp(16, CHUNKS_MAX);
    if let Some(limit) = getrlimit(Resource::As).current {
        chunks = chunks.min(usize::try_from(limit / LIMIT_DIVISOR).ok()? / CHUNK_LEN);
    }
    // Retry with smaller sizes, since other mappings may already use most of the limit.
    while chunks >= 16 {
        if let Some(base) = map((chunks + 1) * CHUNK_LEN) {
            return Some((base.next_multiple_of(CHUNK_LEN), chunks));
        }
        chunks /= 2;
    }
    None
}

fn map(len: usize) -> Option<usize> {
    // A mapping without access rights commits no memory, even under strict overcommit
    // (`vm.overcommit_memory` = 2).
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: the kernel chooses a fresh range that overlaps no existing mapping.
    let mapped = unsafe { mmap_anonymous(std::ptr::null_mut(), len, ProtFlags::empty(), flags) };
    mapped.ok().map(|start| start.expose_provenance())
}

/// Makes part of the reserved range readable and writable. Returns false if the kernel cannot
/// commit more memory.
pub(super) fn open(address: usize, len: usize) -> bool {
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range lies in the reserved mapping and holds no data.
    unsafe { mprotect(start, len, MprotectFlags::READ | MprotectFlags::WRITE) }.is_ok()
}

/// Advises the kernel whether to use huge pages for a range. Has no effect if they are unavailable.
pub(super) fn prefer_huge(address: usize, len: usize, is_wanted: bool) {
    let advice = if is_wanted { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range lies in the reserved mapping, and the advice does not change its contents.
    let _advised = unsafe { madvise(start, len, advice) };
}

/// Faults in a range by writing to each page. `MADV_POPULATE_WRITE` would block other threads from
/// mapping memory meanwhile.
pub(super) fn populate(address: usize, len: usize) {
    for page in (address..address + len).step_by(STEP) {
        // SAFETY: the range lies in the reserved mapping, is writable and holds no allocated block.
        unsafe { std::ptr::with_exposed_provenance_mut::<u8>(page).write_volatile(0) };
    }
}

/// Releases a range's memory to the system. The range reads as zeros afterward.
pub(super) fn release(address: usize, len: usize) {
    let start = std::ptr::with_exposed_provenance_mut(address);
    // SAFETY: the range lies in the reserved mapping and holds no allocated block.
    let _released = unsafe { madvise(start, len, Advice::LinuxDontNeed) };
}
