//! The process's [account](ProcessMemory), which compares its resident memory with the limit of its
//! container.
//!
//! It measures instead of adding up budgets. That covers every copy of a request, the allocator's
//! holes and a program that embeds the node, and it lends what an empty cache does not use. A
//! reservation stands in for the allocations that a request has yet to make.

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use ringhold_types::memory::{ProcessMemory, UNRESERVED_LEN_MAX};

use super::machine::{machine_memory, try_machine_memory};
use super::trim::resident_bytes;

/// Resident memory of an idle node apart from its entries, in bytes.
const PROGRAM_LEN: u64 = 48 << 20;
/// This many bytes, up to half of the spare memory, stay free for replication and for the kernel's
/// socket buffers. Each peer can send one large operation at the same time.
const KEPT_LEN_WANTED: u64 = 128 << 20;
/// If the rest of the spare memory divided by this is more, that stays free.
const KEPT_DIVISOR: u64 = 3;
/// On a node without peers, the spare memory divided by this stays free.
const KEPT_DIVISOR_ALONE: u64 = 8;
/// At least the container's limit divided by this stays free.
const KEPT_DIVISOR_MAX: u64 = 32;
/// A reservation is rounded up by its length divided by this, if that is available, so that a
/// growing one is rarely renewed.
const STEP_DIVISOR: usize = 16;

/// The account of this process, which all of its nodes share.
pub static ACCOUNT: LazyLock<Account> =
    LazyLock::new(|| Account::new(machine_memory(), || resident_bytes().unwrap_or(0)));

thread_local! {
    /// The calling thread's part of [`Account::reserved`].
    static RESERVED: Cell<u64> = const { Cell::new(0) };
}

#[derive(Debug)]
pub struct Account {
    /// The container's limit. All fields are in bytes.
    limit: AtomicU64,
    /// That limit at the start of the process, from which its settings follow.
    pub first_limit: u64,
    measure_resident: fn() -> u64,
    spare: AtomicU64,
    /// What clients may not take.
    kept: AtomicU64,
    resident: AtomicU64,
    /// The growth of buffers since that was measured.
    unmeasured: AtomicUsize,
    reserved: AtomicU64,
}

impl Account {
    fn new(first_limit: u64, measure_resident: fn() -> u64) -> Self {
        let (kept, resident, unmeasured, reserved) = Default::default();
        let [limit, spare] = [first_limit; 2].map(AtomicU64::new);
        Self { limit, first_limit, measure_resident, spare, kept, resident, unmeasured, reserved }
    }

    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Reads the container's limit again. In LXC that waits for another process, so neither a
    /// worker nor the cluster thread may call it.
    pub fn read_limit(&self) {
        if let Ok(limit) = try_machine_memory() {
            self.limit.store(limit, Relaxed);
        }
    }

    /// Returns the most memory for entries that leaves enough for everything else. It is what
    /// `memory_obstacle` in `node` allows.
    pub fn entries_len_max(&self) -> u64 {
        self.limit().saturating_sub(PROGRAM_LEN) / 5 * 4
    }

    /// Takes the memory limit of the node's entries and its number of peers, and measures. Call it
    /// several times per second.
    pub fn follow(&self, entries_len: u64, peer_count: usize) {
        let spare = self.limit().saturating_sub(entries_len).saturating_sub(PROGRAM_LEN);
        let kept = match peer_count {
            0 => spare / KEPT_DIVISOR_ALONE,
            _ => (spare.saturating_sub(KEPT_LEN_WANTED) / KEPT_DIVISOR)
                .max(KEPT_LEN_WANTED.min(spare / 2)),
        };
        self.spare.store(spare, Relaxed);
        self.kept.store(kept.max(self.limit() / KEPT_DIVISOR_MAX), Relaxed);
        self.measure();
    }

    fn measure(&self) {
        self.unmeasured.store(0, Relaxed);
        self.resident.store((self.measure_resident)(), Relaxed);
    }

    /// Returns the bytes that all reservations together may have.
    fn capacity(&self) -> u64 {
        self.limit().saturating_sub(self.kept.load(Relaxed) + self.resident.load(Relaxed))
    }
}

impl ProcessMemory for Account {
    fn reserve(&self, len: usize) -> bool {
        let before = RESERVED.get();
        if len as u64 <= before {
            return true;
        }
        self.measure();
        let wanted = len.saturating_add(len / STEP_DIVISOR).min(self.available()).max(len) as u64;
        let capacity = self.capacity();
        let raised = |all: u64| (all - before).checked_add(wanted).filter(|it| *it <= capacity);
        let is_granted = self.reserved.try_update(Relaxed, Relaxed, raised).is_ok();
        RESERVED.set(if is_granted { wanted } else { before });
        is_granted
    }

    fn release(&self) {
        if let len @ 1.. = RESERVED.take() {
            self.measure();
            self.reserved.fetch_sub(len, Relaxed);
        }
    }

    fn note_growth(&self, len: usize) {
        if self.unmeasured.fetch_add(len, Relaxed) + len > 4 * UNRESERVED_LEN_MAX {
            self.measure();
        }
    }

    fn available(&self) -> usize {
        let len = self.capacity().saturating_sub(self.reserved.load(Relaxed) - RESERVED.get());
        usize::try_from(len).unwrap_or(usize::MAX)
    }

    fn spare(&self) -> u64 {
        self.spare.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn threads_share_what_entries_and_replication_leave() {
        let account = Account::new(1 << 30, || 800 << 20);
        account.follow(768 << 20, 2);
        assert_eq!(account.available() / MIB, 120);
        assert!(account.reserve(80 * MIB) && account.reserve(108 * MIB));
        assert!(!account.reserve(121 * MIB));
        let in_other_thread = |len| {
            let reserve = || (account.reserve(len), account.release()).0;
            std::thread::scope(|scope| scope.spawn(reserve).join().unwrap())
        };
        assert!(in_other_thread(4 * MIB) && !in_other_thread(10 * MIB));
        account.release();
        assert!(in_other_thread(110 * MIB));
        account.follow(768 << 20, 0);
        assert_eq!(account.available() / MIB, 192);
    }

    #[test]
    fn full_node_with_the_default_memory_has_room_for_the_longest_command() {
        let account = Account::new(1 << 30, || (512 + 48 + 64) << 20);
        account.follow(512 << 20, 2);
        assert!(account.reserve(4 * 64 * MIB));
    }

    #[test]
    fn memory_that_entries_have_yet_to_fill_is_available() {
        let account = Account::new(1 << 30, || 40 << 20);
        account.follow(2 << 30, 2);
        assert_eq!((account.available() / MIB, account.spare()), (952, 0));
    }
}
