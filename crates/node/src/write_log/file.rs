//! The container format of the write log (docs/protocol/write-log.md).
//!
//! Each block's checksum is seeded with the previous one. The header says how much of the file was
//! synced, which tells damage from the torn end that a power cut leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encoded_struct};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::id::{Generation, MapIdx, Member};
use twox_hash::XxHash3_64;

use crate::snapshot::file::SavedNamespace;

/// The first bytes. A transfer in text mode changes the line breaks.
const MAGIC: [u8; 12] = *b"RINGHLOG\r\n\x1a\n";
const VERSION: u32 = 1;
/// The magic bytes, the version, the synced length and its checksum.
pub const HEADER_LEN: usize = 32;
/// The kind and the length before a payload, and the checksum after it.
const FRAMING_LEN: u64 = 1 + 8 + 8;

const ORIGIN: u8 = 1;
const GENERATIONS: u8 = 2;
const RECORDS: u8 = 3;
const MARK: u8 = 4;
const NAMESPACES: u8 = 5;

/// The first block of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster: u128,
    pub member: Member,
    /// A member numbers its files from 1.
    pub number: u32,
    /// The length of the file that this one continues, or 0 if records were dropped in between.
    pub previous_len: u64,
}
encoded_struct!(Origin { cluster, member, number, previous_len });

/// The history that the entries of each slot belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Generations {
    pub cluster_incarnation: u32,
    pub slots: BTreeMap<Generation, SlotSet>,
}
encoded_struct!(Generations { cluster_incarnation, slots });

impl Generations {
    pub(super) fn of(map: &Map) -> Self {
        let all = BTreeSet::from_iter(map.configs().map(|(config, _)| config.generation));
        let slots_of = |generation| (generation, map.slots_where(|it| it.generation == generation));
        let slots = all.into_iter().map(slots_of).collect();
        Self { cluster_incarnation: map.cluster_incarnation, slots }
    }
}

/// The end of a section. A replay applies a section whole or not at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    pub point: u64,
    /// Whether the section counts only once its point is stable.
    pub has_transactions: bool,
    /// The sections up to this point count all the same, because the cluster has not confirmed any.
    pub waived: u64,
    /// The time on the clock that the deadlines refer to, and the wall time at the same moment.
    pub clock_us: u64,
    pub wall_ms: u64,
    /// No record so far is the result of a later map.
    pub map_idx: MapIdx,
}
encoded_struct!(Mark { point, has_transactions, waived, clock_us, wall_ms, map_idx });

/// One block of a file.
#[derive(Debug)]
pub(super) enum Block<'a> {
    Origin(Origin),
    Generations(Generations),
    Namespaces(Vec<SavedNamespace>),
    Records(&'a [u8]),
    Mark(Mark),
}

/// The reason why a file cannot be read to its end.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a write log of this node")]
    Foreign,
    #[error("it has format version {0}, but this release reads up to {VERSION}")]
    UnknownVersion(u32),
    /// The block at this offset was synced, and is missing or does not match its checksum.
    #[error("it is damaged or truncated after byte {0}")]
    Damaged(u64),
    /// A block has the right checksum but invalid contents.
    #[error("it has an invalid block ({0})")]
    Invalid(#[from] Malformed),
}

/// Returns the header of a file of which `synced_len` bytes are durable.
#[must_use]
pub fn header(synced_len: u64) -> Vec<u8> {
    let len = synced_len.to_le_bytes();
    [&MAGIC[..], &VERSION.to_le_bytes(), &len, &XxHash3_64::oneshot(&len).to_le_bytes()].concat()
}

/// Encodes the blocks of one file without copying their records.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    checksum: u64,
    /// The length of the file once `parts` are appended.
    pub(super) len: u64,
    pub(super) parts: Vec<Vec<u8>>,
}

impl Encoder {
    pub(super) fn begin(&mut self, origin: &Origin) {
        assert!(self.len == 0, "a file has one origin");
        self.parts.push(header(0));
        self.len = HEADER_LEN as u64;
        self.block(ORIGIN, origin.to_bytes());
    }

    pub(super) fn generations(&mut self, generations: &Generations) {
        self.block(GENERATIONS, generations.to_bytes());
    }

    pub(super) fn namespaces(&mut self, namespaces: &[SavedNamespace]) {
        self.block(NAMESPACES, namespaces.to_vec().to_bytes());
    }

    pub(super) fn records(&mut self, records: Vec<u8>) {
        self.block(RECORDS, records);
    }

    pub(super) fn mark(&mut self, mark: &Mark) {
        self.block(MARK, mark.to_bytes());
    }

    fn block(&mut self, kind: u8, payload: Vec<u8>) {
        let len = payload.len() as u64;
        self.checksum = checksum(self.checksum, kind, &payload);
        self.len += FRAMING_LEN + len;
        self.parts.push([&[kind][..], &len.to_le_bytes()].concat());
        self.parts.push(payload);
        self.parts.push(self.checksum.to_le_bytes().into());
    }
}

/// Reads a file, and holds one block at a time.
#[derive(Debug)]
pub(super) struct BlockReader<R> {
    input: R,
    checksum: u64,
    /// The end of the last block that has been verified.
    pub(super) position: u64,
    /// A block that fails before this offset is damaged, and not torn.
    synced_len: u64,
    buffer: Vec<u8>,
}

impl<R: Read> BlockReader<R> {
    /// Reads the header. `input` should be buffered.
    pub(super) fn new(mut input: R) -> Result<Self, LogError> {
        let mut bytes = [0; HEADER_LEN];
        if !fill(&mut input, &mut bytes)? || !bytes.starts_with(&MAGIC) {
            return Err(LogError::Foreign);
        }
        let mut fields = Reader::new(&bytes[MAGIC.len()..]);
        let version = u32::from_le_bytes(fields.array()?);
        if version != VERSION {
            return Err(LogError::UnknownVersion(version));
        }
        let len = u64::from_le_bytes(fields.array()?);
        // The header is overwritten in place, so it too can be torn.
        let synced_len = if header(len) == bytes { len } else { 0 };
        Ok(Self { input, checksum: 0, position: HEADER_LEN as u64, synced_len, buffer: Vec::new() })
    }

    /// Lets the input end anywhere, because the caller has cut it short.
    pub(super) fn forget_synced_len(&mut self) {
        self.synced_len = 0;
    }

    /// Returns the next block, or `None` at the end or at a torn block.
    pub(super) fn next_block(&mut self) -> Result<Option<Block<'_>>, LogError> {
        let Some(kind) = self.read_verified()? else {
            let is_damaged = self.position < self.synced_len;
            return if is_damaged { Err(LogError::Damaged(self.position)) } else { Ok(None) };
        };
        Ok(Some(match kind {
            ORIGIN => Block::Origin(Origin::from_bytes(&self.buffer)?),
            GENERATIONS => Block::Generations(Generations::from_bytes(&self.buffer)?),
            NAMESPACES => Block::Namespaces(Vec::from_bytes(&self.buffer)?),
            RECORDS => Block::Records(&self.buffer),
            MARK => Block::Mark(Mark::from_bytes(&self.buffer)?),
            tag => return Err(Malformed::Unknown { field: "block", tag }.into()),
        }))
    }

    /// Reads a payload and returns its kind. The buffer grows only by bytes that the file has.
    fn read_verified(&mut self) -> io::Result<Option<u8>> {
        let mut head = [0; 9];
        if !fill(&mut self.input, &mut head)? {
            return Ok(None);
        }
        let [kind, len @ ..] = head;
        let len = u64::from_le_bytes(len);
        self.buffer.clear();
        self.input.by_ref().take(len).read_to_end(&mut self.buffer)?;
        let mut stored = [0; 8];
        self.checksum = checksum(self.checksum, kind, &self.buffer);
        if !fill(&mut self.input, &mut stored)? || stored != self.checksum.to_le_bytes() {
            return Ok(None);
        }
        self.position += FRAMING_LEN + len;
        Ok(Some(kind))
    }
}

/// Returns false if the input ends first.
fn fill(input: &mut impl Read, bytes: &mut [u8]) -> io::Result<bool> {
    match input.read_exact(bytes) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        result => result.map(|()| true),
    }
}

fn checksum(previous: u64, kind: u8, payload: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(previous.wrapping_add(kind.into()), payload)
}
