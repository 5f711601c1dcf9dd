//! Reads a file that has an RDB snapshot, a log of commands, or the one followed by the other.
//!
//! A snapshot is read in several passes. Its checksum comes first, because a damaged length could
//! make the next pass buffer gigabytes. That pass checks its structure, and the last one copies it.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, bail, ensure};
use indicatif::ProgressBar;
use ringhold_wire::rdb::RdbError;
use ringhold_wire::rdb::aof::{self, Command};
use ringhold_wire::rdb::file::{Checksum, Decoder, HEADER_LEN, Record};
use ringhold_wire::rdb::sync::MARK_LEN;

use super::Sink;
use super::connection::ENCODED_LEN_MAX;
use super::input::describe_unknown;
use super::report::progress_bar;

/// Minimum length of a read, in bytes.
const READ_LEN: usize = 1 << 20;
const BYTES: &str = "{bytes}/{total_bytes}";
const WRONG_CHECKSUM: &str = "the file is truncated or corrupt (wrong checksum): copy it again";

/// A file whose snapshot has passed all checks. It stays open, because a server replaces it by
/// renaming.
pub(super) struct DataFile {
    /// The name, safe to print.
    pub(super) name: String,
    file: File,
    /// The length when it was opened. A server may still append to a log.
    len: u64,
    /// The decoder of the snapshot, if there is one.
    decoder: Option<Decoder>,
    log_start: u64,
    /// The database that a replication stream after this snapshot starts in.
    pub(super) stream_database: u64,
}

/// A buffered pass over a file.
struct Pass<'a> {
    file: std::io::Take<&'a File>,
    input: Vec<u8>,
    used_len: usize,
    offset: u64,
    bar: ProgressBar,
}

impl DataFile {
    pub(super) fn new(name: String, file: File) -> anyhow::Result<Self> {
        let len = file.metadata()?.len();
        let mut data = Self { name, file, len, decoder: None, log_start: 0, stream_database: 0 };
        let start = data.read_at(0, 512)?;
        data.decoder = start.first_chunk().and_then(Decoder::new);
        match data.decoder {
            Some(_) => data.verify_snapshot()?,
            // A new file of an append-only directory is empty.
            None if len == 0 && data.name.ends_with(".aof") => {}
            None => ensure!(
                matches!(start[..], [b'*', b'1'..=b'9', ..] | [b'#', b'T', ..]),
                describe_unknown(&start)
            ),
        }
        Ok(data)
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.decoder.is_some()
    }

    pub(super) fn has_log(&self) -> bool {
        self.log_start < self.len
    }

    /// Passes the keys and libraries of the snapshot to `sink`.
    pub(super) fn read_snapshot(&self, sink: &mut dyn Sink) -> anyhow::Result<()> {
        self.for_each_record("reading", &mut |record| match record {
            Record::Entry(entry) => sink.add(&entry),
            Record::Library(code) => sink.add_library(&code),
            Record::IncomingEntry | Record::Property(_) | Record::Metadata | Record::End => Ok(()),
        })
        .map(drop)
    }

    /// Passes each command of the log to `visit`. Returns the length of an incomplete command or
    /// transaction at the end, which a crash can leave.
    pub(super) fn for_each_command(
        &self,
        phase: &'static str,
        visit: &mut dyn FnMut(Command<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let (mut pass, mut decoder) = (self.pass(self.log_start, phase)?, aof::Decoder::default());
        loop {
            match decoder.decode(pass.unread()) {
                Ok(unit) => {
                    unit.commands().try_for_each(&mut *visit)?;
                    let len = unit.len;
                    pass.consume(len);
                }
                Err(RdbError::Truncated) => {
                    if !pass.fill()? {
                        return Ok(self.len - pass.offset);
                    }
                }
                Err(error) => bail!(
                    "{} is corrupt ({error} at byte {}): copy it again, or repair it with \
                     `redis-check-aof --fix`",
                    self.name,
                    pass.offset
                ),
            }
        }
    }

    fn read_at(&self, offset: u64, len_max: usize) -> anyhow::Result<Vec<u8>> {
        let left = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; left.min(len_max)];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn verify_snapshot(&mut self) -> anyhow::Result<()> {
        // `redis-cli --rdb -` leaves the mark that ended the transfer.
        let tail = self.read_at(self.len.saturating_sub(MARK_LEN as u64), MARK_LEN)?;
        if tail.len() == MARK_LEN
            && tail.iter().all(u8::is_ascii_hexdigit)
            && !self.is_preamble()?
        {
            self.len -= MARK_LEN as u64;
        }
        let has_checksum = self.decoder.as_ref().is_some_and(Decoder::has_checksum);
        // The end of a preamble is unknown until it has been decoded.
        let is_whole = !has_checksum || self.is_checksum_at(self.len)?;
        let may_have_log =
            self.is_preamble()? || self.read_at(self.len.saturating_sub(2), 2)? == b"\r\n";
        let may_have_log = may_have_log || self.name.contains(".aof");
        ensure!(is_whole || may_have_log, WRONG_CHECKSUM);
        let mut stream_database = 0;
        self.log_start = self.for_each_record("checking", &mut |record| {
            if let Record::Property([name, value]) = record
                && *name == *b"repl-stream-db"
            {
                stream_database = String::from_utf8_lossy(&value).parse().unwrap_or(0);
            }
            Ok(())
        })?;
        self.stream_database = stream_database;
        if self.has_log() {
            let offset = self.log_start;
            ensure!(
                matches!(self.read_at(offset, 1)?[..], [b'*' | b'#']),
                "the file is truncated or corrupt (invalid end marker at byte {offset}): copy it again"
            );
            ensure!(!has_checksum || self.is_checksum_at(offset)?, WRONG_CHECKSUM);
        }
        ensure!(is_whole || self.has_log(), WRONG_CHECKSUM);
        Ok(())
    }

    /// Returns whether the first properties of the snapshot say that a log follows it.
    fn is_preamble(&self) -> anyhow::Result<bool> {
        let start = self.read_at(0, 512)?;
        let marks = [&b"aof-preamble\xc0\x01"[..], b"aof-base\xc0\x01"];
        Ok(marks.iter().any(|mark| memchr::memmem::find(&start, mark).is_some()))
    }

    /// Returns whether the eight bytes before `end` are the checksum of the rest, or zeros.
    fn is_checksum_at(&self, end: u64) -> anyhow::Result<bool> {
        let (mut file, body_len) = (&self.file, end.saturating_sub(8));
        file.rewind()?;
        let bar = progress_bar("checking", BYTES, end);
        let mut body = bar.wrap_read(file.take(body_len));
        let (mut checksum, mut piece) = (Checksum::default(), vec![0; READ_LEN]);
        while let len @ 1.. = body.read(&mut piece)? {
            checksum.update(&piece[..len]);
        }
        let stored = self.read_at(body_len, 8)?;
        Ok(stored == [0; 8] || stored == checksum.value())
    }

    fn pass(&self, offset: u64, phase: &'static str) -> anyhow::Result<Pass<'_>> {
        let (mut file, bar) = (&self.file, progress_bar(phase, BYTES, self.len));
        file.seek(SeekFrom::Start(offset))?;
        let file = file.take(self.len.saturating_sub(offset));
        Ok(Pass { file, input: Vec::new(), used_len: 0, offset, bar })
    }

    /// Passes each record of the snapshot to `visit`, and returns the offset of its end.
    fn for_each_record(
        &self,
        phase: &'static str,
        visit: &mut dyn FnMut(Record<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let Some(mut decoder) = self.decoder.clone() else { return Ok(0) };
        let (mut pass, version) = (self.pass(HEADER_LEN as u64, phase)?, decoder.version());
        let error = loop {
            match decoder.decode(pass.unread()) {
                Ok((Record::End, len)) => return Ok(pass.offset + len as u64),
                Ok((record, len)) => {
                    visit(record)?;
                    pass.consume(len);
                }
                Err(RdbError::Truncated) => {
                    if !pass.fill()? {
                        break RdbError::Truncated;
                    }
                }
                Err(error @ RdbError::Unsupported(_)) => bail!(
                    "{error} (RDB version {version}, at byte {}): import from a running server, \
                     which skips such keys",
                    pass.offset
                ),
                Err(error) => break error,
            }
        };
        bail!("the file is truncated or corrupt ({error} at byte {}): copy it again", pass.offset)
    }
}

impl Pass<'_> {
    fn unread(&self) -> &[u8] {
        &self.input[self.used_len..]
    }

    fn consume(&mut self, len: usize) {
        (self.used_len, self.offset) = (self.used_len + len, self.offset + len as u64);
    }

    /// Reads more bytes. Returns false at the end of the file.
    fn fill(&mut self) -> anyhow::Result<bool> {
        self.bar.set_position(self.offset);
        self.input.drain(..std::mem::take(&mut self.used_len));
        // Doubling keeps the repeated decoding of a long record linear.
        let len = self.input.len().max(READ_LEN).min(ENCODED_LEN_MAX - self.input.len());
        ensure!(
            len > 0 && self.input.try_reserve_exact(len).is_ok(),
            "the record at byte {} exceeds 4 GiB or the available memory",
            self.offset
        );
        let read = self.file.by_ref().take(len as u64).read_to_end(&mut self.input);
        Ok(read.context("cannot read the file")? > 0)
    }
}
