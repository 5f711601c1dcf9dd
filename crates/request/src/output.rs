//! The reply buffer: bytes to send, interleaved with references to large values.

use std::fmt::Write as _;
use std::sync::Arc;

use httpdate::HttpDate;
use ringhold_store::large::Large;
use ringhold_types::time::{Duration, Now};

/// Maximum capacity in bytes that a cleared buffer retains.
const RETAINED_CAPACITY_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputPosition {
    /// Offset in [`Output::bytes`].
    pub bytes: usize,
    /// Index in [`Output::inserts`].
    pub inserts: usize,
}

/// The replies of one batch, in order. Large values are not copied: an [`Insert`] marks the
/// position of each.
#[derive(Debug, Default)]
pub struct Output {
    /// All reply bytes except the large values.
    pub bytes: Vec<u8>,
    /// The large values, in order of position.
    pub inserts: Vec<Insert>,
    /// Timestamp for HTTP responses.
    pub date: Date,
}

/// The cached HTTP `Date` header (RFC 9110, 6.6.1), formatted at most once per second.
#[derive(Debug, Default)]
pub struct Date {
    /// Unix time in seconds.
    second: u64,
    /// The header line, including its line break. Empty until a time is set.
    line: String,
}

impl Date {
    /// Returns the header line.
    #[inline]
    pub fn line(&self) -> &[u8] {
        self.line.as_bytes()
    }

    #[cold]
    fn write(&mut self, second: u64) {
        self.second = second;
        self.line.clear();
        let date = HttpDate::from(std::time::UNIX_EPOCH + Duration::from_secs(second));
        write!(self.line, "date: {date}\r\n").expect("writing to a String cannot fail");
    }
}

/// A large value to send at a given position in an [`Output`].
#[derive(Clone, Debug)]
pub struct Insert {
    /// Offset in [`Output::bytes`] at which the value is sent.
    pub at: usize,
    /// The value. Its pages stay charged to the store until the last reference is dropped.
    pub value: Arc<Large>,
    /// Byte offset of the range to send within the value.
    pub start: usize,
    /// Length of the range to send, in bytes.
    pub len: usize,
}

impl Output {
    /// Creates an empty buffer whose responses are dated `now`, which is a wall time.
    #[must_use]
    pub fn at(now: Now) -> Self {
        let mut output = Self::default();
        output.set_time(now);
        output
    }

    /// Sets the date of subsequent responses to the wall time `now`.
    #[inline]
    pub fn set_time(&mut self, now: Now) {
        let second = now.unix_micros / 1_000_000;
        if second != self.date.second {
            self.date.write(second);
        }
    }

    /// Empties the buffer, retaining up to the capacity that a typical batch needs.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY_MAX);
        self.inserts.clear();
    }

    /// Appends a reference to `len` bytes of a large value, starting at `start`.
    pub fn insert(&mut self, value: &Arc<Large>, start: usize, len: usize) {
        self.inserts.push(Insert { at: self.bytes.len(), value: Arc::clone(value), start, len });
    }

    /// Returns the position at which the next reply starts.
    #[inline]
    pub fn position(&self) -> OutputPosition {
        OutputPosition { bytes: self.bytes.len(), inserts: self.inserts.len() }
    }

    /// Returns the number of bytes after `from`, including those of large values.
    #[inline]
    #[must_use]
    pub fn len_since(&self, from: OutputPosition) -> usize {
        let inserted: usize = self.inserts[from.inserts..].iter().map(|it| it.len).sum();
        self.bytes.len() - from.bytes + inserted
    }

    /// Truncates the buffer to `bytes_len` bytes and `inserts_len` inserts.
    pub fn truncate(&mut self, bytes_len: usize, inserts_len: usize) {
        self.bytes.truncate(bytes_len);
        self.inserts.truncate(inserts_len);
    }
}

/// Appends `bytes` from offset `at` to `out`, with the large values copied in place.
pub fn copy_inserts(bytes: &[u8], mut at: usize, inserts: &[Insert], out: &mut Vec<u8>) {
    for insert in inserts {
        out.extend_from_slice(&bytes[at..insert.at]);
        let (mut from, end) = (insert.start, insert.start + insert.len);
        while from < end {
            let chunk = insert.value.chunk_at(from);
            let chunk = &chunk[..chunk.len().min(end - from)];
            out.extend_from_slice(chunk);
            from += chunk.len();
        }
        at = insert.at;
    }
    out.extend_from_slice(&bytes[at..]);
}

#[cfg(test)]
mod tests {
    use ringhold_types::time::Instant;

    use super::*;

    #[test]
    fn date_header_is_updated_every_second() {
        let at = |unix_micros| Now { instant: Instant(0), unix_micros };
        let mut output = Output::at(at(784_111_777_999_999));
        assert_eq!(output.date.line(), b"date: Sun, 06 Nov 1994 08:49:37 GMT\r\n");
        output.set_time(at(784_111_778_000_000));
        assert_eq!(output.date.line(), b"date: Sun, 06 Nov 1994 08:49:38 GMT\r\n");
        assert_eq!(Output::default().date.line(), b"");
    }
}
