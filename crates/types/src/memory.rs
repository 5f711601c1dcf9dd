//! The account for the memory of a process outside its entries (docs/design/request-path.md,
//! "Memory budgets").

use core::fmt;

/// Whatever needs up to this many bytes takes them without a reservation.
pub const UNRESERVED_LEN_MAX: usize = 1 << 20;

/// The memory that the process may still take before its container is full.
///
/// Clients' requests and buffers ask first. Replication and failover never do: part of the memory
/// is kept free for them.
pub trait ProcessMemory: fmt::Debug + Sync {
    /// Reserves `len` bytes that the calling thread is about to allocate, in place of its earlier
    /// reservation. Returns false if they are not available.
    fn reserve(&self, len: usize) -> bool;
    /// Ends the reservation of the calling thread, whose allocations have been made.
    fn release(&self);
    /// Notes that a buffer has grown by `len` bytes without a reservation.
    fn note_growth(&self, len: usize);
    /// Returns about the bytes that could be reserved. At 0, buffers must not grow.
    fn available(&self) -> usize;
    /// Returns the bytes that full memory for entries and the idle program leave.
    fn spare(&self) -> u64;
}

/// The account of a process without a limit.
#[derive(Clone, Copy, Debug)]
pub struct Unlimited;

impl ProcessMemory for Unlimited {
    fn reserve(&self, _: usize) -> bool {
        true
    }

    fn release(&self) {}

    fn note_growth(&self, _: usize) {}

    fn available(&self) -> usize {
        usize::MAX
    }

    fn spare(&self) -> u64 {
        u64::MAX
    }
}
