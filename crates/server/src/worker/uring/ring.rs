//! A minimal wrapper around `io_uring` (see `io_uring_enter(2)`).
//!
//! All operations are nonblocking (`MSG_DONTWAIT`), so they complete before the submitting call
//! returns. The kernel never uses a buffer after that, and each result is the same as from
//! `recv(2)` or `send(2)`.
#![expect(unsafe_code, reason = "passes buffer addresses to the kernel")]

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;

use arrayvec::ArrayVec;
use io_uring::squeue::Entry;
use io_uring::{IoUring, opcode, types};
use libc::{MSG_DONTWAIT, MSG_NOSIGNAL};

use super::{BATCH_COUNT_MAX, Outcomes};

/// An `io_uring` instance, which only the thread that opened it may use.
pub(super) struct Ring {
    queue: IoUring,
}

impl Ring {
    /// Returns `None` if `io_uring` is unavailable or forbidden, as it is by container runtimes.
    pub(super) fn open() -> Option<Self> {
        let mut builder = IoUring::builder();
        builder.setup_single_issuer().setup_coop_taskrun();
        let queue = builder.build(u32::try_from(BATCH_COUNT_MAX).ok()?).ok()?;
        // A sandbox may allow the setup but block the operations.
        queue.submit().ok()?;
        let mut ring = Self { queue };
        ring.passes_self_test().then_some(ring)
    }

    /// Checks that data sent through the ring can be received through it.
    fn passes_self_test(&mut self) -> bool {
        let (Ok(one), Ok(other)) = (UnixStream::pair(), UnixStream::pair()) else { return false };
        let from = [&one.0, &other.0].map(|socket| (Some(socket.as_raw_fd()), &b"?"[..]));
        let sent = self.send(from.into_iter());
        let mut buffers = [[0]; 2];
        let to = [&one.1, &other.1].map(|socket| Some(socket.as_raw_fd()));
        let received = self.receive(to.into_iter().zip(buffers.iter_mut().map(<[u8; 1]>::as_mut)));
        let mut all = sent.iter().chain(&received);
        all.all(|outcome| matches!(outcome, Some(Ok(1)))) && buffers == [*b"?"; 2]
    }

    /// Receives into each buffer from its socket, skipping those without one. Handles at most
    /// [`BATCH_COUNT_MAX`] buffers.
    pub(super) fn receive<'a>(
        &mut self,
        parts: impl Iterator<Item = (Option<i32>, &'a mut [u8])>,
    ) -> Outcomes {
        let operations = parts.map(|(socket, buffer)| {
            let receive = opcode::Recv::new(types::Fd(socket?), buffer.as_mut_ptr(), len(buffer));
            Some(receive.flags(MSG_DONTWAIT).build())
        });
        // SAFETY: the buffers are borrowed for `'a`, which outlives this call.
        unsafe { self.run(operations) }
    }

    /// Sends as much of each buffer as its socket accepts, skipping those without one. Handles at
    /// most [`BATCH_COUNT_MAX`] buffers.
    pub(super) fn send<'a>(
        &mut self,
        parts: impl Iterator<Item = (Option<i32>, &'a [u8])>,
    ) -> Outcomes {
        let operations = parts.map(|(socket, buffer)| {
            let send = opcode::Send::new(types::Fd(socket?), buffer.as_ptr(), len(buffer));
            Some(send.flags(MSG_DONTWAIT | MSG_NOSIGNAL).build())
        });
        // SAFETY: the buffers are borrowed for `'a`, which outlives this call.
        unsafe { self.run(operations) }
    }

    /// Submits the operations and waits for all of them. A single operation is skipped, because a
    /// plain system call is just as fast.
    ///
    /// # Safety
    ///
    /// The memory that the operations point to must stay valid, and be used by nothing else, until
    /// this returns. All operations are complete by then.
    unsafe fn run(&mut self, operations: impl Iterator<Item = Option<Entry>>) -> Outcomes {
        let mut outcomes = Outcomes::new();
        let mut entries = ArrayVec::<Entry, BATCH_COUNT_MAX>::new();
        for (place, operation) in operations.take(BATCH_COUNT_MAX).enumerate() {
            outcomes.push(None);
            entries.extend(operation.map(|operation| operation.user_data(place as u64)));
        }
        if entries.len() < 2 {
            return outcomes;
        }
        // SAFETY: the caller keeps the pointers valid, and this function does not return before all
        // operations are complete.
        let pushed = unsafe { self.queue.submission().push_multiple(&entries) };
        assert!(pushed.is_ok(), "an empty submission queue holds {BATCH_COUNT_MAX} operations");
        let mut left = entries.len();
        while left > 0 {
            if let Err(error) = self.queue.submit_and_wait(left)
                && !is_transient(&error)
            {
                // The kernel may still be using the buffers, so even unwinding would be unsafe.
                let _end = Abort;
                panic!("io_uring submission failed: {error}");
            }
            for done in self.queue.completion() {
                let len = usize::try_from(done.result());
                let outcome = len.map_err(|_| io::Error::from_raw_os_error(-done.result()));
                if let Some(place) = usize::try_from(done.user_data()).ok()
                    && let Some(slot) = outcomes.get_mut(place)
                {
                    *slot = Some(outcome);
                }
                left -= 1;
            }
        }
        outcomes
    }
}

/// Aborts the process when dropped.
struct Abort;

impl Drop for Abort {
    fn drop(&mut self) {
        std::process::abort();
    }
}

/// Returns the buffer's length, capped at the kernel's limit. A longer buffer just causes a partial
/// transfer, which callers handle anyway.
fn len(buffer: &[u8]) -> u32 {
    u32::try_from(buffer.len()).unwrap_or(u32::MAX).min(i32::MAX.unsigned_abs())
}

/// Returns whether the call was only interrupted or the kernel is temporarily out of memory.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock | io::ErrorKind::ResourceBusy
    )
}
