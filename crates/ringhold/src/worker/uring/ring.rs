//! The kernel's queue of calls (`io_uring`, see `io_uring_enter(2)`).
//!
//! No operation waits (`MSG_DONTWAIT`), so that all are over when the call returns that hands them over: nobody's buffer is
//! lent for longer than that, and what each returns is what `recv(2)` and `send(2)` return.
#![expect(unsafe_code, reason = "the kernel is handed the addresses of buffers")]

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;

use arrayvec::ArrayVec;
use io_uring::squeue::Entry;
use io_uring::{IoUring, opcode, types};
use libc::{MSG_DONTWAIT, MSG_NOSIGNAL};

use super::{Outcomes, TOGETHER_MAX};

/// A queue that only the thread uses that has opened it.
pub(super) struct Ring {
    queue: IoUring,
}

impl Ring {
    /// `None` where the system has no such queue, or forbids it, as engines of containers do.
    pub(super) fn open() -> Option<Self> {
        let mut builder = IoUring::builder();
        builder.setup_single_issuer().setup_coop_taskrun();
        let queue = builder.build(u32::try_from(TOGETHER_MAX).ok()?).ok()?;
        // A sandbox may let it be opened and refuse what it is for.
        queue.submit().ok()?;
        let mut ring = Self { queue };
        ring.is_of_use().then_some(ring)
    }

    /// Whether what is sent with it is received with it.
    fn is_of_use(&mut self) -> bool {
        let (Ok(one), Ok(other)) = (UnixStream::pair(), UnixStream::pair()) else { return false };
        let from = [&one.0, &other.0].map(|socket| (Some(socket.as_raw_fd()), &b"?"[..]));
        let sent = self.send(from.into_iter());
        let mut buffers = [[0]; 2];
        let to = [&one.1, &other.1].map(|socket| Some(socket.as_raw_fd()));
        let received = self.receive(to.into_iter().zip(buffers.iter_mut().map(<[u8; 1]>::as_mut)));
        let mut all = sent.iter().chain(&received);
        all.all(|outcome| matches!(outcome, Some(Ok(1)))) && buffers == [*b"?"; 2]
    }

    /// Receives into each buffer what has come for the socket that it is for, if it is for one. At most [`TOGETHER_MAX`]
    /// buffers are looked at.
    pub(super) fn receive<'a>(
        &mut self,
        parts: impl Iterator<Item = (Option<i32>, &'a mut [u8])>,
    ) -> Outcomes {
        let operations = parts.map(|(socket, buffer)| {
            let receive = opcode::Recv::new(types::Fd(socket?), buffer.as_mut_ptr(), len(buffer));
            Some(receive.flags(MSG_DONTWAIT).build())
        });
        // SAFETY: the buffers are borrowed for `'a`, which does not end before this function does.
        unsafe { self.run(operations) }
    }

    /// Sends as much of each buffer as the socket takes that it is for, if it is for one. At most [`TOGETHER_MAX`] buffers
    /// are looked at.
    pub(super) fn send<'a>(
        &mut self,
        parts: impl Iterator<Item = (Option<i32>, &'a [u8])>,
    ) -> Outcomes {
        let operations = parts.map(|(socket, buffer)| {
            let send = opcode::Send::new(types::Fd(socket?), buffer.as_ptr(), len(buffer));
            Some(send.flags(MSG_DONTWAIT | MSG_NOSIGNAL).build())
        });
        // SAFETY: the buffers are borrowed for `'a`, which does not end before this function does.
        unsafe { self.run(operations) }
    }

    /// Has the kernel do what there is, unless it is one thing: that is done as well without it.
    ///
    /// # Safety
    ///
    /// What the operations point at is theirs until this returns. Then they are over.
    unsafe fn run(&mut self, operations: impl Iterator<Item = Option<Entry>>) -> Outcomes {
        let mut outcomes = Outcomes::new();
        let mut entries = ArrayVec::<Entry, TOGETHER_MAX>::new();
        for (place, operation) in operations.take(TOGETHER_MAX).enumerate() {
            outcomes.push(None);
            entries.extend(operation.map(|operation| operation.user_data(place as u64)));
        }
        if entries.len() < 2 {
            return outcomes;
        }
        // SAFETY: that the pointers stay valid is the caller's part; it is not returned to before all operations are over.
        let pushed = unsafe { self.queue.submission().push_multiple(&entries) };
        assert!(pushed.is_ok(), "an empty queue takes {TOGETHER_MAX} operations");
        let mut left = entries.len();
        while left > 0 {
            if let Err(error) = self.queue.submit_and_wait(left)
                && !is_passing(&error)
            {
                // Buffers are lent, and nobody says until when: not even unwinding may go on from here.
                let _end = Abort;
                panic!("the queue of system calls works: {error}");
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

/// Ends the process when it is dropped.
struct Abort;

impl Drop for Abort {
    fn drop(&mut self) {
        std::process::abort();
    }
}

/// The kernel refuses greater lengths; what is longer is received or sent in part, as it may be anyway.
fn len(buffer: &[u8]) -> u32 {
    u32::try_from(buffer.len()).unwrap_or(u32::MAX).min(i32::MAX.unsigned_abs())
}

/// Whether the kernel only says that it was interrupted, or has no memory for the moment.
fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock | io::ErrorKind::ResourceBusy
    )
}
