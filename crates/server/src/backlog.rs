//! Input that was read ahead of execution, and the node-wide limit on it (`--max-pipeline`).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringhold_request::shortage::Shortage;
use ringhold_types::memory::ProcessMemory as _;

use ringhold_host::memory::ACCOUNT;

/// Size of a backlog's buffers in bytes. [`ringhold_host::memory`] returns blocks of this size to
/// the system when they are freed.
const CHUNK_LEN: usize = 64 * 1024;

/// The memory of all backlogs of a node.
#[derive(Debug)]
pub struct BacklogBudget {
    len: AtomicUsize,
    len_max: usize,
    /// Noted by the connections whose backlog cannot grow.
    pub(crate) shortage: Shortage,
}

impl BacklogBudget {
    pub fn new(len_max: usize) -> Arc<Self> {
        Arc::new(Self { len: AtomicUsize::new(0), len_max, shortage: Shortage::new() })
    }

    /// Returns the limit in bytes.
    pub(crate) fn len_max(&self) -> usize {
        self.len_max
    }

    /// Returns whether the backlogs together are larger than the limit, or than a quarter of it
    /// while the process has no memory left.
    pub(crate) fn is_exceeded(&self) -> bool {
        let len = self.len.load(Ordering::Relaxed);
        len > self.len_max || len > self.len_max / 4 && ACCOUNT.available() == 0
    }
}

/// A queue of bytes whose buffers are charged to a [`BacklogBudget`].
#[derive(Debug)]
pub(crate) struct Backlog {
    budget: Arc<BacklogBudget>,
    chunks: VecDeque<Box<[u8]>>,
    /// Offset of the first queued byte in the first chunk.
    start: usize,
    len: usize,
}

impl Backlog {
    pub(crate) fn new(budget: &Arc<BacklogBudget>) -> Self {
        Self { budget: Arc::clone(budget), chunks: VecDeque::new(), start: 0, len: 0 }
    }

    /// Returns the number of queued bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Appends the bytes that `read` writes into the buffer that it is given.
    pub(crate) fn fill(
        &mut self,
        read: impl FnOnce(&mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let end = self.start + self.len;
        if end == self.chunks.len() * CHUNK_LEN {
            self.chunks.push_back(vec![0; CHUNK_LEN].into());
            self.budget.len.fetch_add(CHUNK_LEN, Ordering::Relaxed);
            ACCOUNT.note_growth(CHUNK_LEN);
        }
        let len = read(&mut self.chunks[end / CHUNK_LEN][end % CHUNK_LEN..])?;
        self.len += len;
        Ok(len)
    }

    /// Returns some of the oldest bytes. The result is empty only if the queue is.
    pub(crate) fn front(&self) -> &[u8] {
        let end = (self.start + self.len).min(CHUNK_LEN);
        self.chunks.front().map_or(&[], |chunk| &chunk[self.start..end])
    }

    /// Removes the first `len` bytes of [`Self::front`].
    pub(crate) fn consume(&mut self, len: usize) {
        self.start += len;
        self.len -= len;
        if self.start == CHUNK_LEN {
            self.start = 0;
            self.chunks.pop_front();
            self.budget.len.fetch_sub(CHUNK_LEN, Ordering::Relaxed);
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.budget.len.fetch_sub(self.chunks.len() * CHUNK_LEN, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn bytes_come_out_in_order_and_release_their_charge() {
        let budget = BacklogBudget::new(2 * CHUNK_LEN);
        let input: Vec<u8> = (0..=250).cycle().take(5 * CHUNK_LEN + 7).collect();
        let (mut backlog, mut rest) = (Backlog::new(&budget), &input[..]);
        let mut output: Vec<u8> = Vec::new();
        while !rest.is_empty() {
            backlog.fill(|buffer| rest.by_ref().take(50_000).read(buffer)).unwrap();
            let len = backlog.front().len().min(999);
            output.extend(&backlog.front()[..len]);
            backlog.consume(len);
        }
        assert!(budget.is_exceeded());
        while backlog.len() > 0 {
            output.extend(backlog.front());
            backlog.consume(backlog.front().len());
        }
        assert!(output == input && !budget.is_exceeded());
        drop(backlog);
        assert_eq!(budget.len.load(Ordering::Relaxed), 0);
    }
}
