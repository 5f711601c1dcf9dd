//! The first pass over a write log, which verifies its files and finds where a replay ends.
//!
//! It ends at a mark, so no request is applied in part. It also ends before the first section with
//! transactions across slots that the cluster has not confirmed. The logs of all members then hold
//! the same steps of each transaction.

use std::io::Read;

use ringhold_cluster::map::Map;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};

use super::file::{Block, BlockReader, Generations, LogError, Mark, Origin};
use crate::snapshot::file::SavedNamespace;

/// The part of a log that a replay applies.
#[derive(Debug, Default)]
pub struct Outline {
    /// That of the first file, unless it is unreadable.
    pub origin: Option<Origin>,
    pub(super) generations: Generations,
    /// The last that the files list.
    pub(super) namespaces: Vec<SavedNamespace>,
    /// The last mark.
    pub mark: Mark,
    /// The bytes to apply of each file.
    pub lens: Vec<u64>,
    /// Why later records that were synced cannot be applied, and the index of their file.
    pub damage: Option<(usize, LogError)>,
}

/// The end of a section.
struct End {
    mark: Mark,
    file_idx: usize,
    offset: u64,
    generation_count: usize,
}

#[derive(Default)]
struct Survey {
    origins: Vec<Origin>,
    generations: Vec<Generations>,
    namespaces: Vec<SavedNamespace>,
    ends: Vec<End>,
    /// The length of each file that has been read to its end.
    lens: Vec<u64>,
}

impl Outline {
    /// Reads a member's last complete file, followed by its later ones. `confirmed` is the sync
    /// point that the map has for that member.
    pub fn read(files: impl IntoIterator<Item = impl Read>, confirmed: u64) -> Self {
        let mut survey = Survey::default();
        let mut damage = None;
        for (idx, file) in files.into_iter().enumerate() {
            match survey.read_file(file) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    damage = Some((idx, error));
                    break;
                }
            }
        }
        let Survey { origins, mut generations, namespaces, ends, mut lens } = survey;
        let limit = ends.last().map_or(0, |end| end.mark.waived).max(confirmed);
        let counts = |end: &&End| {
            !end.mark.has_transactions || end.mark.point <= limit || without(Rule::LogCut)
        };
        let origin = origins.first().copied();
        let Some(last) = ends.iter().take_while(counts).last() else {
            return Self { origin, damage, ..Self::default() };
        };
        if ends.last().is_some_and(|end| end.mark != last.mark) {
            mark("log.cut");
        }
        lens.truncate(last.file_idx);
        lens.push(last.offset);
        generations.truncate(last.generation_count);
        let generations = generations.pop().unwrap_or_default();
        Self { origin, generations, namespaces, mark: last.mark, lens, damage }
    }

    /// Returns the Unix time at which a replay of `files` ends, or 0 if it has nothing to apply.
    pub fn written_ms(files: impl IntoIterator<Item = impl Read>, confirmed: u64) -> u64 {
        Self::read(files, confirmed).mark.wall_ms
    }

    /// Returns whether no slot has been reset since the log was written.
    #[must_use]
    pub fn is_current_in(&self, map: &Map) -> bool {
        self.generations.slots == Generations::of(map).slots
    }
}

impl Survey {
    /// Returns false if the file does not continue the earlier ones.
    fn read_file(&mut self, file: impl Read) -> Result<bool, LogError> {
        let file_idx = self.lens.len();
        let mut reader = match BlockReader::new(file) {
            // Only the first file is known to have been synced at all.
            Err(LogError::Foreign) if file_idx > 0 => return Ok(false),
            reader => reader?,
        };
        let Some(Block::Origin(origin)) = reader.next_block()? else {
            return if file_idx > 0 { Ok(false) } else { Err(LogError::Damaged(0)) };
        };
        if let (Some(previous), Some(&previous_len)) = (self.origins.last(), self.lens.last()) {
            if origin.previous_len == 0 || origin.number.checked_sub(1) != Some(previous.number) {
                return Ok(false);
            }
            if (origin.cluster, origin.member) != (previous.cluster, previous.member) {
                return Err(LogError::Foreign);
            }
            if origin.previous_len != previous_len {
                return Err(LogError::Damaged(0));
            }
        }
        self.origins.push(origin);
        while let Some(block) = reader.next_block()? {
            match block {
                Block::Origin(_) => return Err(LogError::Foreign),
                Block::Generations(generations) => self.generations.push(generations),
                Block::Namespaces(namespaces) => self.namespaces = namespaces,
                Block::Records(_) => {}
                Block::Mark(mark) => {
                    let generation_count = self.generations.len();
                    let offset = reader.position;
                    self.ends.push(End { mark, file_idx, offset, generation_count });
                }
            }
        }
        self.lens.push(reader.position);
        Ok(true)
    }
}
