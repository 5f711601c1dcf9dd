//! Reads an RDB file in three passes: its checksum, its structure, and its keys.
//!
//! The checksum comes first, because a damaged length could make the second pass buffer gigabytes.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use ringhold_wire::rdb::RdbError;
use ringhold_wire::rdb::file::{Checksum, Decoder, HEADER_LEN, Record};

use super::connection::{ENCODED_LEN_MAX, shown};
use super::importer::Importer;
use super::report::progress_bar;

/// Minimum length of a read, in bytes.
const READ_LEN: usize = 1 << 20;
const BYTES: &str = "{bytes}/{total_bytes}";

/// A file that has passed all checks. It stays open, because a server replaces it by renaming.
pub(super) struct RdbFile {
    file: File,
    len: u64,
    decoder: Decoder,
}

impl RdbFile {
    pub(super) fn verify(path: &Path) -> anyhow::Result<Self> {
        let verified = Self::open(path).and_then(|file| {
            if file.decoder.has_checksum() {
                file.verify_checksum()?;
            }
            file.for_each_record("checking", &mut |_| Ok(())).map(|()| file)
        });
        let name = shown(path.as_os_str().as_encoded_bytes());
        verified.with_context(|| format!("nothing was imported from {name}"))
    }

    pub(super) fn copy(&self, importer: &mut Importer<'_>) -> anyhow::Result<()> {
        self.for_each_record("importing", &mut |record| {
            match record {
                Record::Entry(entry) => importer.add(&entry)?,
                Record::Library(_) => importer.report.warn("function libraries not imported", 1),
                Record::IncomingEntry | Record::Property(_) | Record::Metadata | Record::End => {}
            }
            Ok(())
        })
    }

    fn open(path: &Path) -> anyhow::Result<Self> {
        let metadata = path.metadata().context("the source must be a file or redis://HOST:PORT")?;
        ensure!(metadata.is_file(), "not a regular file: save the snapshot to one first");
        let (file, mut header) = (File::open(path)?, Vec::new());
        (&file).take(HEADER_LEN as u64).read_to_end(&mut header)?;
        let decoder = header.first_chunk().and_then(Decoder::new).context(
            "not an RDB file: create one with `redis-cli --rdb FILE`, or use `ringhold restore` \
             for a Ringhold backup",
        )?;
        Ok(Self { len: file.metadata()?.len(), file, decoder })
    }

    fn verify_checksum(&self) -> anyhow::Result<()> {
        let (mut file, mut stored) = (&self.file, [0; 8]);
        file.rewind()?;
        let bar = progress_bar("reading", BYTES, self.len);
        let mut body = bar.wrap_read(file.take(self.len.saturating_sub(stored.len() as u64)));
        let (mut checksum, mut piece) = (Checksum::default(), vec![0; READ_LEN]);
        while let len @ 1.. = body.read(&mut piece)? {
            checksum.update(&piece[..len]);
        }
        file.read_exact(&mut stored)?;
        ensure!(
            [[0; 8], checksum.value()].contains(&stored),
            "the file is truncated or corrupt (wrong checksum): copy it again"
        );
        Ok(())
    }

    fn for_each_record(
        &self,
        phase: &'static str,
        visit: &mut dyn FnMut(Record<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (mut file, mut decoder) = (&self.file, self.decoder.clone());
        let mut offset = file.seek(SeekFrom::Start(HEADER_LEN as u64))?;
        let (mut input, mut used_len, bar) = (Vec::new(), 0, progress_bar(phase, BYTES, self.len));
        let error = loop {
            match decoder.decode(&input[used_len..]) {
                Ok((Record::End, len)) if offset + len as u64 == self.len => return Ok(()),
                Ok((Record::End, _)) => break RdbError::Invalid("end marker"),
                Ok((record, len)) => {
                    visit(record)?;
                    (used_len, offset) = (used_len + len, offset + len as u64);
                    bar.set_position(offset);
                }
                Err(RdbError::Truncated) => {
                    input.drain(..std::mem::take(&mut used_len));
                    // Doubling keeps the repeated decoding of a long record linear.
                    let len = input.len().max(READ_LEN).min(ENCODED_LEN_MAX - input.len());
                    ensure!(
                        len > 0 && input.try_reserve_exact(len).is_ok(),
                        "the record at byte {offset} exceeds 4 GiB or the available memory"
                    );
                    if file.take(len as u64).read_to_end(&mut input)? == 0 {
                        break RdbError::Truncated;
                    }
                }
                Err(error @ RdbError::Unsupported(_)) => bail!(
                    "{error} (at byte {offset}): import from a running server, which skips such keys"
                ),
                Err(error) => break error,
            }
        };
        bail!("the file is truncated or corrupt ({error} at byte {offset}): copy it again")
    }
}
