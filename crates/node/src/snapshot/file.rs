//! The container format of snapshots and backups (docs/protocol/snapshot.md).
//!
//! Each block's checksum is seeded with the previous one, and an empty block ends the file. A
//! change, a missing or reordered block, and a truncation are therefore all detected.

use std::io::{
    Read, Write, {self},
};
use std::sync::Arc;

use ringhold_cluster::codec::{Decode, Encode, Malformed, encoded_struct};
use ringhold_shard::SavedSlot;
use ringhold_shard::intents::Transition;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::slot::Slot;
use twox_hash::XxHash3_64;

use super::page::Page;
use super::records::SavedRecord;
pub use super::stream::Encoding;
use super::stream::{Sink, Source};

/// The first bytes. A transfer in text mode changes the line breaks.
const MAGIC: [u8; 12] = *b"RINGHOLD\r\n\x1a\n";
const HEADER_LEN: u64 = (MAGIC.len() + size_of::<u32>()) as u64;
/// The format version of plain snapshots, and that of plain backups, which adds manifests and
/// withdrawals.
const SNAPSHOT_VERSION: u32 = 1;
const BACKUP_VERSION: u32 = 2;
/// The version of both if they are compressed.
const COMPRESSED_VERSION: u32 = 3;
/// The version of both if they may have cached entries.
const VERSION: u32 = 4;
/// Maximum bytes in a block. One element of a collection may be as long as any value.
const BLOCK_LEN_MAX: usize = VALUE_LEN_CEILING + (16 << 20);

const END: u8 = 0;
const ORIGIN: u8 = 1;
const NAMESPACE: u8 = 2;
pub(crate) const PAGE: u8 = 3;
pub(super) const MANIFEST: u8 = 4;
pub(super) const TRANSITION: u8 = 5;

/// The member that saved a snapshot. A backup has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster: u128,
    pub cluster_incarnation: u32,
    pub member: Member,
    /// Peer addresses of the other nodes.
    pub peers: Vec<Arc<str>>,
    pub slots: Vec<SavedSlot>,
    /// The namespaces that must get full isolation when a second node joins.
    pub spanned: Vec<NamespaceId>,
}

encoded_struct!(Origin { cluster, cluster_incarnation, member, peers, slots, spanned });

/// A namespace, which precedes its pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedNamespace {
    pub id: NamespaceId,
    /// The name and the settings, in the JSON of the HTTP API.
    pub json: Arc<str>,
}

encoded_struct!(SavedNamespace { id, json });

/// An intent or a decision of a transaction that was in flight. Only a snapshot has these.
#[derive(Debug)]
pub struct SavedTransition {
    pub slot: Slot,
    /// The time on the clock that an intent refers to, and the wall time at the same moment.
    pub clock_ms: u64,
    pub wall_ms: u64,
    pub transition: Transition,
}

encoded_struct!(SavedTransition { slot, clock_ms, wall_ms, transition });

/// One block of a file.
#[derive(Debug)]
pub enum Block<'a> {
    Origin(Origin),
    /// The JSON that describes the cluster of a backup.
    Manifest(&'a [u8]),
    Namespace(SavedNamespace),
    Page(Page<'a>),
    Transition(SavedTransition),
    Record(SavedRecord),
}

/// The reason why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(io::Error),
    /// The file is no snapshot.
    #[error(
        "the file is not a Ringhold snapshot or backup: check the path, and decompress the file \
         if it is compressed"
    )]
    Foreign,
    /// The file is an RDB file.
    #[error("the file is an RDB file: load it with `ringhold import`")]
    Rdb,
    #[error("the file is a write log: pass its path to `ringhold restore`")]
    WriteLog,
    #[error(
        "the file has format version {0}, but this release reads up to {VERSION}: use a newer \
         release"
    )]
    UnknownVersion(u32),
    /// The file ends in the block at this offset.
    #[error("the file is truncated after byte {0}: restore a complete copy")]
    Truncated(u64),
    /// The block at this offset does not match its checksum.
    #[error("the file is corrupt after byte {0}: restore another copy")]
    Corrupt(u64),
    /// A block has the right checksum but invalid contents.
    #[error("the file has an invalid block ({0}): restore another copy")]
    Invalid(Malformed),
}

impl From<Malformed> for ReadError {
    fn from(why: Malformed) -> Self {
        Self::Invalid(why)
    }
}

/// Writes a file. It is valid only after [`FileWriter::finish`].
#[derive(Debug)]
pub struct FileWriter<W> {
    sink: Sink<W>,
    checksum: u64,
}

#[expect(clippy::missing_errors_doc, reason = "every error is the writer's")]
impl<W: Write> FileWriter<W> {
    /// Starts a snapshot. `out` should be buffered.
    pub fn new(out: W, encoding: Encoding) -> io::Result<Self> {
        Self::start(out, encoding, SNAPSHOT_VERSION)
    }

    /// Starts a backup.
    pub fn with_manifest(out: W, encoding: Encoding, manifest: &[u8]) -> io::Result<Self> {
        let mut file = Self::start(out, encoding, BACKUP_VERSION)?;
        file.manifest(manifest).map(|()| file)
    }

    fn start(mut out: W, encoding: Encoding, plain_version: u32) -> io::Result<Self> {
        let version = match encoding {
            Encoding::Plain => plain_version,
            Encoding::Compressed => COMPRESSED_VERSION,
            Encoding::WithCached => VERSION,
        };
        out.write_all(&MAGIC)?;
        out.write_all(&version.to_le_bytes())?;
        Ok(Self { sink: Sink::new(out, encoding)?, checksum: 0 })
    }

    pub(super) fn origin(&mut self, origin: &Origin) -> io::Result<()> {
        self.block(ORIGIN, &origin.to_bytes())?;
        self.sink.end_section()
    }

    /// Appends a manifest, which replaces the earlier ones.
    pub fn manifest(&mut self, json: &[u8]) -> io::Result<()> {
        self.block(MANIFEST, json)?;
        self.sink.end_section()
    }

    pub fn out_mut(&mut self) -> &mut W {
        &mut self.sink.out
    }

    /// Abandons the file.
    pub fn into_out(self) -> W {
        self.sink.out
    }

    /// Appends a namespace.
    pub fn namespace(&mut self, namespace: &SavedNamespace) -> io::Result<()> {
        self.block(NAMESPACE, &namespace.to_bytes())
    }

    /// Appends an encoded page.
    pub fn page(&mut self, page: &[u8]) -> io::Result<()> {
        self.block(PAGE, page)
    }

    /// Ends and flushes the file, and returns its length.
    pub fn finish(mut self) -> io::Result<u64> {
        self.block(END, &[])?;
        self.sink.finish().map(|len| HEADER_LEN + len)
    }

    pub(super) fn block(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let len = u32::try_from(payload.len()).ok().filter(|_| payload.len() <= BLOCK_LEN_MAX);
        let len = len.ok_or_else(|| io::Error::other("an entry is too large for a snapshot"))?;
        self.checksum = checksum(self.checksum, kind, payload);
        for field in [&[kind][..], &len.to_le_bytes(), payload, &self.checksum.to_le_bytes()] {
            self.sink.write(field)?;
        }
        Ok(())
    }
}

/// Reads a file, and holds one block at a time.
#[derive(Debug)]
pub struct FileReader<R> {
    input: Source<R>,
    checksum: u64,
    position: u64,
    buffer: Vec<u8>,
}

impl<R: Read> FileReader<R> {
    /// Reads the header. `input` should be buffered.
    ///
    /// # Errors
    ///
    /// [`ReadError`] if this is not a file of a known version.
    pub fn new(mut input: R) -> Result<Self, ReadError> {
        let mut header = Vec::new();
        input.by_ref().take(HEADER_LEN).read_to_end(&mut header).map_err(ReadError::Io)?;
        let (magic, version) = header.split_at(header.len().min(MAGIC.len()));
        if magic.starts_with(b"REDIS") || magic.starts_with(b"VALKEY") {
            return Err(ReadError::Rdb);
        }
        if magic.starts_with(b"RINGHLOG") {
            return Err(ReadError::WriteLog);
        }
        if !MAGIC.starts_with(magic) {
            return Err(ReadError::Foreign);
        }
        let version = version.try_into().map_err(|_| ReadError::Truncated(0))?;
        let encoding = match u32::from_le_bytes(version) {
            SNAPSHOT_VERSION | BACKUP_VERSION => Encoding::Plain,
            COMPRESSED_VERSION => Encoding::Compressed,
            VERSION => Encoding::WithCached,
            version => return Err(ReadError::UnknownVersion(version)),
        };
        let input = Source::new(input, encoding).map_err(ReadError::Io)?;
        Ok(Self { input, checksum: 0, position: HEADER_LEN, buffer: Vec::new() })
    }

    /// Returns the offset in the file after the last block that has been verified.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next block, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`ReadError`] if the file is damaged.
    pub fn next_block(&mut self) -> Result<Option<Block<'_>>, ReadError> {
        let [kind, len @ ..] = self.array::<5>()?;
        let len = u32::from_le_bytes(len) as usize;
        if len > BLOCK_LEN_MAX {
            return Err(ReadError::Corrupt(self.position));
        }
        self.fill(len)?;
        self.checksum = checksum(self.checksum, kind, &self.buffer);
        if u64::from_le_bytes(self.array()?) != self.checksum {
            return Err(ReadError::Corrupt(self.position));
        }
        self.position = HEADER_LEN + self.input.position();
        match kind {
            ORIGIN => Ok(Some(Block::Origin(Origin::from_bytes(&self.buffer)?))),
            NAMESPACE => Ok(Some(Block::Namespace(SavedNamespace::from_bytes(&self.buffer)?))),
            MANIFEST => {
                let record = SavedRecord::from_manifest(&self.buffer)?;
                Ok(Some(record.map_or(Block::Manifest(&self.buffer), Block::Record)))
            }
            TRANSITION => Ok(Some(Block::Transition(SavedTransition::from_bytes(&self.buffer)?))),
            PAGE => Ok(Some(Block::Page(Page::parse(&self.buffer)?))),
            END if self.fill(1)? == 0 => Ok(None),
            END => Err(ReadError::Corrupt(self.position)),
            tag => Err(Malformed::Unknown { field: "block", tag }.into()),
        }
    }

    /// Reads the first block of a node's snapshot.
    ///
    /// # Errors
    ///
    /// [`ReadError`] if the file is damaged or is a backup.
    pub fn origin(&mut self) -> Result<Origin, ReadError> {
        let Some(Block::Origin(origin)) = self.next_block()? else {
            return Err(Malformed::OutOfRange { field: "origin" }.into());
        };
        Ok(origin)
    }

    /// Reads up to `len` bytes. The buffer grows only by the bytes that the file really has.
    fn fill(&mut self, len: usize) -> Result<usize, ReadError> {
        self.buffer.clear();
        let read = self.input.by_ref().take(len as u64).read_to_end(&mut self.buffer);
        read.map_err(|error| self.classify(error))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map(|()| bytes).map_err(|error| self.classify(error))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are failures of the disk")]
    fn classify(&self, error: io::Error) -> ReadError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => ReadError::Truncated(self.position),
            io::ErrorKind::InvalidData => ReadError::Corrupt(self.position),
            _ => ReadError::Io(error),
        }
    }
}

fn checksum(previous: u64, kind: u8, payload: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(previous.wrapping_add(kind.into()), payload)
}
