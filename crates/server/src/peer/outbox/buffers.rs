//! The workers' own buffers for the request lane, so that a frame takes no node-wide lock.

use std::cell::Cell;

use parking_lot::Mutex;
use ringhold_types::id::Member;

use crate::peer::request_queue::Packet;

thread_local! {
    /// The index of the worker that this thread is.
    static WORKER: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The lock lets the cluster thread send the frames of a worker that runs a long request.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(super) struct Buffer(pub(super) Mutex<Vec<(Member, Packet)>>);

/// Makes the calling thread use the buffer of `worker`.
pub(crate) fn attach_buffer(worker: usize) {
    WORKER.set(Some(worker));
}

/// Returns the buffer of the calling thread, if it is a worker.
#[inline]
pub(super) fn own(buffers: &[Buffer]) -> Option<&Buffer> {
    buffers.get(WORKER.get()?)
}
