//! The files of the write logs on one simulated host. A crash keeps what was synced, and any part
//! of the rest.

use std::collections::BTreeMap;

use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_node::write_log::file::{HEADER_LEN, header};
use ringhold_node::write_log::writer::Job;
use ringhold_types::id::Member;
use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use super::faults::random_index;

/// The time that a job takes on a healthy disk.
const JOB_TIME: Duration = Duration::from_millis(8);

#[derive(Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced_len: usize,
    is_complete: bool,
}

/// What is left to do of a job once its time has passed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Sync { number: u32 },
    Complete { number: u32 },
    Nothing,
    Failure,
}

#[derive(Debug, Default)]
pub(super) struct LogDisk {
    files: BTreeMap<(Member, u32), File>,
    pub(super) is_full: bool,
    /// Time that is added to every job.
    pub(super) delay: Duration,
}

impl LogDisk {
    /// Starts a job. Returns how long it takes, and how it ends.
    pub(super) fn begin(&mut self, member: Member, job: &Job) -> (Duration, Ending) {
        let ending = match *job {
            Job::Append { number, offset, ref parts } => {
                let file = self.files.entry((member, number)).or_default();
                let bytes = parts.concat();
                file.bytes.truncate(offset.try_into().expect("a simulated file is short"));
                file.bytes.extend(&bytes[..bytes.len() / if self.is_full { 2 } else { 1 }]);
                if self.is_full { Ending::Failure } else { Ending::Sync { number } }
            }
            Job::Complete { number } => Ending::Complete { number },
            Job::Remove { number } => {
                self.files.remove(&(member, number));
                Ending::Nothing
            }
        };
        (JOB_TIME + self.delay, ending)
    }

    pub(super) fn end(&mut self, member: Member, ending: Ending) -> Result<(), String> {
        match ending {
            Ending::Sync { .. } if without(Rule::LogSync) => {}
            Ending::Sync { number } => {
                let file = self.files.get_mut(&(member, number)).expect("the job has made it");
                file.synced_len = file.bytes.len();
                file.bytes[..HEADER_LEN].copy_from_slice(&header(file.synced_len as u64));
            }
            Ending::Complete { number } => {
                self.files.retain(|name, _| name.0 != member || name.1 >= number);
                self.files.get_mut(&(member, number)).expect("it has a base").is_complete = true;
            }
            Ending::Nothing => {}
            Ending::Failure => return Err("the disk is full".to_owned()),
        }
        Ok(())
    }

    /// Returns whether the newest file has yet to replace an earlier one.
    pub(super) fn is_compacting(&self) -> bool {
        self.files
            .last_key_value()
            .is_some_and(|((_, number), file)| *number > 1 && !file.is_complete)
    }

    /// Drops or garbles bytes that were not synced.
    pub(super) fn lose_power(&mut self, prng: &mut Prng) {
        for File { bytes, synced_len, .. } in self.files.values_mut() {
            bytes.truncate(*synced_len + random_index(prng, bytes.len() - *synced_len + 1));
            if bytes.len() > *synced_len && prng.chance(1, 2) {
                let idx = *synced_len + random_index(prng, bytes.len() - *synced_len);
                bytes[idx] = !bytes[idx];
            }
            if *synced_len >= HEADER_LEN && prng.chance(1, 2) {
                bytes[..HEADER_LEN].copy_from_slice(&header(0));
            }
            *synced_len = bytes.len();
        }
    }

    /// Returns the last complete file of `member`, and its later ones.
    pub(super) fn for_replay(&self, member: Member) -> Vec<Vec<u8>> {
        let files = Vec::from_iter(self.files.range((member, 0)..=(member, u32::MAX)));
        let first = files.iter().rposition(|(_, file)| file.is_complete).unwrap_or(files.len());
        files[first..].iter().map(|(_, file)| file.bytes.clone()).collect()
    }
}
