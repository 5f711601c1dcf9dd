//! On-disk format of a voter's log.
//!
//! A file consists of [`MAGIC`], the version (two bytes, little-endian), and frames. A frame
//! consists of [`MARK`], the payload length, the CRC32C of length and payload (four bytes each,
//! little-endian), and the payload. The first frame is the [`Header`], which identifies the owner.
//! Each later frame is a [`Saved`] record: the data of one fsync, and the only unit that a crash
//! can tear.
//!
//! The caller performs the I/O. For [`super::output::Persist::Append`], it writes the output of
//! [`append`] and calls fsync. For [`super::output::Persist::Replace`], it writes a whole
//! [`file()`] under a temporary name in the same directory, fsyncs it, renames it over the old
//! file, and fsyncs the directory, so a crash leaves either the old file or the new one. At
//! startup, a process reads the file ([`recover`]) and immediately replaces it with one that has
//! its own nonce ([`super::MetaLog::saved`]), which also removes a torn tail. The process holds a
//! lock on the directory from then until it exits.
//!
//! A torn last frame was never acknowledged and is ignored, unless the remaining log ends below the
//! commit index recorded in the file. Any other problem is a [`DiskError`]: a corrupt frame
//! followed by valid ones, inconsistent entries, or a file of another voter or cluster. A voter
//! that has forgotten its promises must not vote.

use std::sync::Arc;

use raft::eraftpb::HardState;

use super::check::{NUMBER_MAX, check_entry, decode_map};
use super::entry::{LogEntry, SavedMap};
use super::membership::RaftId;
use crate::codec::{Decode, Encode, Malformed, encoded_struct};
use crate::map::{ClusterId, Map};

/// The bytes at the start of a log file.
pub(crate) const MAGIC: &[u8; 8] = b"RINGMETA";
/// The format version that this build writes. Versions are powers of two, so a single bit flip
/// cannot turn one into another.
pub(crate) const VERSION: u16 = 32;
/// The oldest format version that this build reads.
///
/// Version 1 lacks [`crate::map::command::Command::SetZone`] and all later commands. Version 4
/// added the balancer commands, version 8 [`crate::map::command::Command::SetMemory`], version 16
/// [`crate::map::balancing::Outcome::Cancelled`], and version 32
/// [`crate::map::command::Command::Leased`]. Layouts did not raise the version, so that a node can
/// return to the previous release until its cluster [is upgraded](Map::is_upgraded).
pub(crate) const VERSION_MIN: u16 = 1;
/// The bytes at the start of each frame.
pub(crate) const MARK: &[u8; 4] = b"\xF5rm1";
/// Maximum payload size of a frame, in bytes. It covers a map plus the most that a leader may leave
/// uncommitted, so a larger length indicates corruption.
pub(crate) const FRAME_LEN_MAX: usize = 128 << 20;
const FRAME_HEAD_LEN: usize = 12;
const FILE_HEAD_LEN: usize = MAGIC.len() + 2;

/// Identifies the owner of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub raft_id: RaftId,
    pub cluster: ClusterId,
    /// Nonce of the process that wrote the file. Its successor presents the nonce to prove that
    /// this process has exited.
    pub nonce: u128,
}

impl Encode for ClusterId {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
}

impl Decode for ClusterId {
    fn decode(reader: &mut crate::codec::Reader<'_>) -> Result<Self, Malformed> {
        u128::decode(reader).map(Self)
    }
}

encoded_struct!(Header { raft_id, cluster, nonce });

/// Raft hard state: the term, vote and commit index that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PersistentState {
    pub term: u64,
    /// The candidate voted for in `term`, or 0 for none.
    pub vote: RaftId,
    /// The highest index known to be committed.
    pub commit: u64,
}

encoded_struct!(PersistentState { term, vote, commit });

impl PersistentState {
    pub(super) fn from_raft(hard: &HardState) -> Self {
        Self { term: hard.term, vote: RaftId(hard.vote), commit: hard.commit }
    }

    pub(super) fn to_raft(self) -> HardState {
        HardState {
            term: self.term,
            vote: self.vote.0,
            commit: self.commit,
            ..HardState::default()
        }
    }
}

/// The data made durable by one write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// The snapshot that the log starts with. Present only in the first frame after the header.
    pub map: Option<SavedMap>,
    /// Log entries. An entry at an existing index replaces that entry and all later ones.
    pub entries: Vec<LogEntry>,
    /// The current hard state.
    pub hard: PersistentState,
}

encoded_struct!(Saved { map, entries, hard });

/// The contents of a log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    pub header: Header,
    /// All records merged into one.
    pub saved: Saved,
    /// The decoded map that the log starts with.
    pub map: Option<Arc<Map>>,
    /// Length of the valid prefix of the file, in bytes. Anything after it is a torn tail.
    pub len: usize,
}

impl Recovered {
    /// Returns the index of the last entry, committed or not.
    #[must_use]
    pub fn last_idx(&self) -> u64 {
        last_of(&self.saved)
    }
}

/// The expected owner of a log file. A field that is `None` matches any value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Expected {
    pub raft_id: Option<RaftId>,
    pub cluster: Option<ClusterId>,
}

/// A permanent error that makes a log file unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "at byte {offset}: {fault}; this voter cannot use the file: restore it, or move it away to \
     rejoin as a new voter"
)]
pub struct DiskError {
    /// Byte offset of the problem in the file.
    pub offset: usize,
    pub fault: DiskFault,
}

/// The kind of problem in a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskFault {
    /// The file does not start like a metadata log.
    #[error("not a metadata log file")]
    NotALog,
    /// The format version is unsupported.
    #[error("unsupported format version {found} (this build supports {VERSION_MIN} to {VERSION})")]
    Version { found: u16 },
    /// The file belongs to another voter.
    #[error("the log belongs to another voter ({found})")]
    RaftId { found: RaftId },
    /// The file belongs to another cluster.
    #[error("the log belongs to another cluster ({:032x})", .found.0)]
    Cluster { found: ClusterId },
    /// A corrupt frame is followed by valid frames.
    #[error("corrupt record followed by valid records")]
    Corrupt,
    /// A frame has a valid checksum but cannot be decoded.
    #[error(transparent)]
    Malformed(Malformed),
    /// A frame is inconsistent with the earlier ones.
    #[error("{reason}")]
    Inconsistent {
        /// Description of the inconsistency.
        reason: &'static str,
    },
    /// The file is truncated before its own commit index.
    #[error("the log is truncated at index {last}, but index {commit} is committed")]
    CommitLost {
        /// The last remaining index.
        last: u64,
        /// The recorded commit index.
        commit: u64,
    },
}

/// Encodes a complete log file.
#[must_use]
pub fn file(header: &Header, saved: &Saved) -> Vec<u8> {
    let mut out = file_header(header);
    append(saved, &mut out);
    out
}

pub(super) fn file_header(header: &Header) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&VERSION.to_le_bytes());
    frame(header, &mut out);
    out
}

/// Encodes one record to append to a log file.
pub fn append(saved: &Saved, out: &mut Vec<u8>) {
    frame(saved, out);
}

pub(super) fn frame(payload: &impl Encode, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(MARK);
    out.extend_from_slice(&[0; FRAME_HEAD_LEN - MARK.len()]);
    payload.encode(out);
    let len = out.len() - start - FRAME_HEAD_LEN;
    assert!(len <= FRAME_LEN_MAX, "the limit on uncommitted entries bounds the frame size");
    let len = u32::try_from(len).expect("frame length fits in u32").to_le_bytes();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&len), &out[start + FRAME_HEAD_LEN..]);
    out[start + 4..start + 8].copy_from_slice(&len);
    out[start + 8..start + FRAME_HEAD_LEN].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the payload of the frame at the start of `bytes`, if that frame is valid.
fn payload(bytes: &[u8]) -> Option<&[u8]> {
    let (mark, rest) = bytes.split_first_chunk::<4>()?;
    let (len, rest) = rest.split_first_chunk::<4>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    let wanted = usize::try_from(u32::from_le_bytes(*len)).ok()?;
    let payload = rest.get(..wanted).filter(|_| mark == MARK && wanted <= FRAME_LEN_MAX)?;
    let found = crc32c::crc32c_append(crc32c::crc32c(len), payload);
    (found == u32::from_le_bytes(*crc)).then_some(payload)
}

/// Returns whether a valid frame starts anywhere in `bytes`.
fn has_frame(bytes: &[u8]) -> bool {
    let mut marks = bytes.windows(MARK.len()).enumerate().filter(|(_, window)| window == MARK);
    marks.any(|(at, _)| bytes.get(at..).and_then(payload).is_some())
}

/// Parses and validates a log file.
///
/// # Errors
///
/// [`DiskError`], with the offset and the cause, if the file is unusable.
pub fn recover(bytes: &[u8], expected: Expected) -> Result<Recovered, DiskError> {
    let at = |offset| move |fault| DiskError { offset, fault };
    let not_a_log = at(0)(DiskFault::NotALog);
    let rest = bytes.strip_prefix(MAGIC.as_slice()).ok_or(not_a_log)?;
    let (version, rest) = rest.split_first_chunk().ok_or(not_a_log)?;
    let found = u16::from_le_bytes(*version);
    if !(VERSION_MIN..=VERSION).contains(&found) || !found.is_power_of_two() {
        return Err(at(MAGIC.len())(DiskFault::Version { found }));
    }
    let mut offset = FILE_HEAD_LEN;
    // The header is written before the file is renamed into place, so it cannot be torn.
    let head = payload(rest).ok_or_else(|| at(offset)(DiskFault::NotALog))?;
    let header = Header::from_bytes(head).map_err(DiskFault::Malformed).map_err(at(offset))?;
    check_header(&header, expected).map_err(at(offset))?;
    offset += FRAME_HEAD_LEN + head.len();
    let (mut saved, mut map): (Option<Saved>, _) = (None, None);
    while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
        let Some(frame) = payload(rest) else {
            if has_frame(&rest[1..]) {
                return Err(at(offset)(DiskFault::Corrupt));
            }
            break;
        };
        let next = Saved::from_bytes(frame).map_err(DiskFault::Malformed).map_err(at(offset))?;
        match &mut saved {
            Some(saved) => merge_record(saved, next).map_err(at(offset))?,
            None => {
                let (first, initial_map) = read_first_record(&header, next).map_err(at(offset))?;
                (saved, map) = (Some(first), initial_map);
            }
        }
        offset += FRAME_HEAD_LEN + frame.len();
    }
    // Like the header, the first record is written before the rename.
    let saved = saved.ok_or_else(|| at(offset)(DiskFault::NotALog))?;
    let (last, commit) = (last_of(&saved), saved.hard.commit);
    if commit > last {
        return Err(at(offset)(DiskFault::CommitLost { last, commit }));
    }
    Ok(Recovered { header, saved, map, len: offset })
}

fn check_header(header: &Header, expected: Expected) -> Result<(), DiskFault> {
    if header.raft_id.0 == 0 {
        return Err(DiskFault::Inconsistent { reason: "invalid voter id 0" });
    }
    if expected.raft_id.is_some_and(|id| id != header.raft_id) {
        return Err(DiskFault::RaftId { found: header.raft_id });
    }
    if expected.cluster.is_some_and(|cluster| cluster != header.cluster) {
        return Err(DiskFault::Cluster { found: header.cluster });
    }
    Ok(())
}

/// Returns the index and term that precede the first entry.
fn base_of(saved: &Saved) -> (u64, u64) {
    saved.map.as_ref().map_or((0, 0), |map| (map.idx, map.term))
}

fn last_of(saved: &Saved) -> u64 {
    saved.entries.last().map_or_else(|| base_of(saved).0, |entry| entry.idx)
}

/// Validates the first record of a file and decodes its map.
fn read_first_record(
    header: &Header,
    mut first: Saved,
) -> Result<(Saved, Option<Arc<Map>>), DiskFault> {
    let mut initial_map = None;
    if let Some(map) = &first.map {
        let reason = "invalid initial map";
        let decoded = decode_map(map).ok_or(DiskFault::Inconsistent { reason })?;
        if decoded.cluster != header.cluster {
            return Err(DiskFault::Cluster { found: decoded.cluster });
        }
        if !map.membership.is_valid() || map.term == 0 {
            return Err(DiskFault::Inconsistent {
                reason: "invalid membership or term in the initial map",
            });
        }
        if first.hard.commit < map.idx {
            return Err(DiskFault::Inconsistent {
                reason: "the initial map is beyond the commit index",
            });
        }
        initial_map = Some(Arc::new(decoded));
    }
    let entries = std::mem::take(&mut first.entries);
    let hard = std::mem::take(&mut first.hard);
    if let Some(map) = &first.map {
        (first.hard.commit, first.hard.term) = (map.idx, map.term);
    }
    merge_record(&mut first, Saved { map: None, entries, hard })?;
    Ok((first, initial_map))
}

/// Validates a later record and merges it into `saved`.
fn merge_record(saved: &mut Saved, next: Saved) -> Result<(), DiskFault> {
    let inconsistent = |reason| Err(DiskFault::Inconsistent { reason });
    if next.map.is_some() {
        return inconsistent("unexpected map after the first record");
    }
    let has_changed_vote = next.hard.term == saved.hard.term
        && saved.hard.vote != RaftId(0)
        && next.hard.vote != saved.hard.vote;
    let is_older = next.hard.term < saved.hard.term || next.hard.commit < saved.hard.commit;
    if is_older || has_changed_vote {
        return inconsistent("the term or commit index decreased, or the vote changed");
    }
    if next.hard.term > NUMBER_MAX {
        return inconsistent("term is out of range");
    }
    if saved.map.is_none() && !next.entries.is_empty() {
        return inconsistent("log entries without an initial map");
    }
    for entry in next.entries {
        if entry.idx <= saved.hard.commit {
            return inconsistent("a committed entry is overwritten");
        }
        while saved.entries.last().is_some_and(|last| last.idx >= entry.idx) {
            saved.entries.pop();
        }
        let term = saved.entries.last().map_or_else(|| base_of(saved).1, |last| last.term);
        if last_of(saved).checked_add(1) != Some(entry.idx) {
            return inconsistent("gap in the log");
        }
        if entry.term < term || entry.term > next.hard.term {
            return inconsistent("an entry has an invalid term");
        }
        check_entry(&entry).map_err(DiskFault::Malformed)?;
        saved.entries.push(entry);
    }
    saved.hard = next.hard;
    Ok(())
}
