//! A queue of bytes in temporary files, which holds the part of a stream that is not applied yet.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::Context as _;

use crate::transfer::input::temporary_file;

/// A file takes no more bytes once it has this many. Its space is freed when it has been read.
const SEGMENT_LEN: u64 = 64 << 20;

#[derive(Default)]
pub(super) struct Spool {
    /// The files with their lengths, oldest first.
    segments: VecDeque<(File, u64)>,
    /// The number of bytes that were read from the oldest file.
    read_len: u64,
}

impl Spool {
    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.segments.back().is_none_or(|(_, len)| *len >= SEGMENT_LEN) {
            self.segments.push_back((temporary_file()?, 0));
        }
        let (file, len) = self.segments.back_mut().expect("there is a segment");
        file.write_all_at(bytes, *len).context("cannot write the backlog: make room in TMPDIR")?;
        *len += bytes.len() as u64;
        Ok(())
    }

    /// Appends up to `len_max` bytes to `out`, and returns their number. Zero means empty.
    pub(super) fn read(&mut self, out: &mut Vec<u8>, len_max: usize) -> anyhow::Result<usize> {
        let Some((file, file_len)) = self.segments.front() else { return Ok(0) };
        let len = usize::try_from(file_len - self.read_len).unwrap_or(usize::MAX).min(len_max);
        let start = out.len();
        out.resize(start + len, 0);
        file.read_exact_at(&mut out[start..], self.read_len).context("cannot read the backlog")?;
        self.read_len += len as u64;
        if self.read_len == *file_len && *file_len >= SEGMENT_LEN {
            self.segments.pop_front();
            self.read_len = 0;
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_order_across_files_and_read_files_are_closed() {
        let (mut spool, mut out) = (Spool::default(), Vec::new());
        let first = vec![1; usize::try_from(SEGMENT_LEN).unwrap()];
        for bytes in [&first[..], &[2, 3]] {
            spool.write(bytes).unwrap();
        }
        while spool.read(&mut out, 5 << 20).unwrap() > 0 {}
        assert!(out == [&first[..], &[2, 3]].concat());
        assert_eq!(spool.segments.len(), 1);
    }
}
