//! The bytes of a [file](super::file) after its header, which may be one Zstandard stream.

use std::fmt;
use std::io::{self, BufReader, Read, Write};

use zstd::stream::{Decoder, Encoder};

/// The fastest regular level, because a stop waits for its snapshot.
const LEVEL: i32 = 1;
/// A file cannot make its reader allocate a window above 8 MiB. [`LEVEL`] uses 512 KiB.
const WINDOW_LOG_MAX: u32 = 23;
/// Bytes that are compressed at a time, so that a large block is not held twice.
const CHUNK_LEN: usize = 128 * 1024;

/// How the blocks of a file are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Plain,
    Compressed,
    /// Compressed, and entries may be [cached](ringhold_types::entry::Lifetime::Cached).
    WithCached,
}

impl Encoding {
    /// Returns the best encoding that a cluster of this feature version could still read after a
    /// rollback.
    #[must_use]
    pub fn of(feature_version: u16) -> Self {
        if feature_version < 6 { Self::Compressed } else { Self::WithCached }
    }
}

/// The writing end.
pub(super) struct Sink<W> {
    pub(super) out: W,
    encoder: Option<Encoder<'static, Vec<u8>>>,
    /// The bytes that `out` has received.
    len: u64,
}

impl<W> fmt::Debug for Sink<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sink").field("len", &self.len).finish_non_exhaustive()
    }
}

impl<W: Write> Sink<W> {
    pub(super) fn new(out: W, encoding: Encoding) -> io::Result<Self> {
        let encoder = (encoding != Encoding::Plain).then(|| Encoder::new(Vec::new(), LEVEL));
        Ok(Self { out, encoder: encoder.transpose()?, len: 0 })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.encoder.is_some() {
            return bytes.chunks(CHUNK_LEN).try_for_each(|it| self.encode(|to| to.write_all(it)));
        }
        self.len += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// Makes the bytes so far readable even if later ones are damaged.
    pub(super) fn end_section(&mut self) -> io::Result<()> {
        self.encode(Write::flush)
    }

    /// Ends and flushes the stream, and returns its length.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        self.encode(Encoder::do_finish)?;
        self.out.flush().map(|()| self.len)
    }

    /// Runs one step of the encoder, if there is one, and passes its output on.
    fn encode(
        &mut self,
        step: impl FnOnce(&mut Encoder<'static, Vec<u8>>) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(encoder) = &mut self.encoder else { return Ok(()) };
        step(encoder)?;
        self.len += encoder.get_ref().len() as u64;
        self.out.write_all(encoder.get_mut().drain(..).as_slice())
    }
}

/// The reading end. Invalid compressed data is an error of the kind `InvalidData`.
pub(super) enum Source<R> {
    Plain(Counted<R>),
    Compressed(Decoder<'static, BufReader<Counted<R>>>),
}

/// A file, and the results of its reads.
pub(super) struct Counted<R> {
    input: R,
    len: u64,
    has_failed: bool,
}

impl<R> fmt::Debug for Source<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").finish_non_exhaustive()
    }
}

impl<R: Read> Source<R> {
    pub(super) fn new(input: R, encoding: Encoding) -> io::Result<Self> {
        let input = Counted { input, len: 0, has_failed: false };
        if encoding == Encoding::Plain {
            return Ok(Self::Plain(input));
        }
        let mut decoder = Decoder::new(input)?;
        decoder.window_log_max(WINDOW_LOG_MAX)?;
        Ok(Self::Compressed(decoder))
    }

    /// Returns the number of stored bytes that have been consumed.
    pub(super) fn position(&self) -> u64 {
        match self {
            Self::Plain(input) => input.len,
            Self::Compressed(decoder) => {
                let buffered = decoder.get_ref();
                buffered.get_ref().len - buffered.buffer().len() as u64
            }
        }
    }
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(input) => input.read(buffer),
            Self::Compressed(decoder) => decoder.read(buffer).map_err(|error| {
                let is_from_file = decoder.get_ref().get_ref().has_failed
                    || error.kind() == io::ErrorKind::UnexpectedEof;
                if is_from_file { error } else { io::ErrorKind::InvalidData.into() }
            }),
        }
    }
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.input.read(buffer);
        self.has_failed = result.is_err();
        result.inspect(|len| self.len += *len as u64)
    }
}
