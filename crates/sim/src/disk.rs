//! A simulated disk with named files. Synced data survives a crash, and unsynced data may or may
//! not.
//!
//! - **Append** writes to the page cache. Readers see the data, but a crash may lose it.
//! - **Sync** takes time and makes durable everything appended before it was requested.
//! - **Process crash**: the page cache survives, but data handed to the writer thread may not have
//!   been written. An arbitrary prefix of the unsynced bytes is kept.
//! - **Host crash**: durable bytes are kept, followed by an arbitrary prefix of the rest and
//!   possibly a torn tail (bytes with wrong contents).
//! - **Replace** is atomic: after a crash the file is either the old or the new one.
//! - **Full disk**: an append is truncated and the file becomes *broken*. Every sync of that file
//!   fails until it is replaced or the process restarts. The next process finds the partial append.
//! - **Slow disk**: a sync takes 100 times as long, or a fixed time longer.
//! - **Restore**: a file gets earlier contents back, as from a volume snapshot.
//! - **Unreadable disk**: reads fail.
//!
//! Bit rot in durable data is not modeled.

use std::collections::BTreeMap;

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

#[derive(Clone, Debug, Default)]
struct File {
    /// Contents as seen by a reader.
    bytes: Vec<u8>,
    /// Length of the prefix that is guaranteed to survive a crash.
    durable_len: usize,
    /// Whether an append was truncated.
    is_broken: bool,
    /// Contents of a replacement in flight. After a crash they may have become the file.
    replacement: Option<Vec<u8>>,
}

/// The active faults of a disk.
#[expect(clippy::struct_excessive_bools, reason = "the faults are independent")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// No more bytes can be written.
    pub is_full: bool,
    /// Syncs take [`SLOW_FACTOR`] times as long.
    pub is_slow: bool,
    /// Reads fail.
    pub is_unreadable: bool,
    /// Time that is added to every sync.
    pub delay: Duration,
}

/// Factor by which a slow disk lengthens a sync.
pub(crate) const SLOW_FACTOR: u32 = 100;

/// The error returned by a read from an unreadable disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadFailed;

/// The disk of one host.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    files: BTreeMap<&'static str, File>,
    /// Currently active faults.
    pub faults: DiskFaults,
}

/// A sync in flight: the file and the length that it will make durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncMark {
    file: &'static str,
    len: usize,
}

impl Disk {
    /// Returns a file's contents, including unsynced bytes. A missing file is empty.
    ///
    /// # Errors
    ///
    /// Returns [`ReadFailed`] while the disk is unreadable.
    pub fn read(&self, file: &str) -> Result<&[u8], ReadFailed> {
        if self.faults.is_unreadable {
            return Err(ReadFailed);
        }
        Ok(self.files.get(file).map_or(&[], |file| &file.bytes))
    }

    /// Appends to a file. On a full disk, writes only a prefix and marks the file as broken.
    pub fn append(&mut self, file: &'static str, bytes: &[u8], prng: &mut Prng) {
        let entry = self.files.entry(file).or_default();
        if entry.is_broken {
            return;
        }
        if self.faults.is_full {
            entry.is_broken = true;
            let kept = random_up_to(prng, bytes.len().saturating_sub(1));
            entry.bytes.extend_from_slice(&bytes[..kept]);
            return;
        }
        entry.bytes.extend_from_slice(bytes);
    }

    /// Starts a sync that covers the file's current contents.
    #[must_use]
    pub(crate) fn sync_started(&mut self, file: &'static str) -> SyncMark {
        let len = self.files.entry(file).or_default().bytes.len();
        SyncMark { file, len }
    }

    /// Completes a sync. Returns false if it failed.
    #[must_use]
    pub(crate) fn sync_ended(&mut self, mark: SyncMark) -> bool {
        let entry = self.files.entry(mark.file).or_default();
        if entry.is_broken {
            return false;
        }
        entry.durable_len = entry.durable_len.max(mark.len.min(entry.bytes.len()));
        true
    }

    /// Starts replacing a file, superseding any replacement in flight.
    pub(crate) fn replace_started(&mut self, file: &'static str, bytes: Vec<u8>) {
        self.files.entry(file).or_default().replacement = Some(bytes);
    }

    /// Completes a replacement. Returns false if the disk is full. Appends made since the
    /// replacement started are lost with the old file.
    #[must_use]
    pub(crate) fn replace_ended(&mut self, file: &'static str) -> bool {
        let entry = self.files.entry(file).or_default();
        let Some(bytes) = entry.replacement.take() else { return false };
        if self.faults.is_full {
            return false;
        }
        let durable_len = bytes.len();
        *entry = File { bytes, durable_len, is_broken: false, replacement: None };
        true
    }

    /// Durably sets a file's contents while no process runs.
    pub(crate) fn restore(&mut self, file: &'static str, bytes: Vec<u8>) {
        self.files.insert(file, File { durable_len: bytes.len(), bytes, ..File::default() });
    }

    /// Simulates a process crash, which keeps an arbitrary prefix of the unsynced bytes.
    pub(crate) fn process_died(&mut self, prng: &mut Prng) {
        for file in self.files.values_mut() {
            file.settle_replacement(prng);
            if prng.chance(1, 2) {
                file.drop_unsynced_tail(prng);
            }
        }
    }

    /// Simulates a host crash: like [`Self::process_died`], but the tail may also be torn.
    pub(crate) fn host_died(&mut self, prng: &mut Prng) {
        for file in self.files.values_mut() {
            file.settle_replacement(prng);
            let written = file.bytes.len();
            file.drop_unsynced_tail(prng);
            let torn = random_up_to(prng, (written - file.bytes.len()).min(64));
            if prng.chance(1, 3) {
                for _ in 0..torn {
                    file.bytes.push(prng.next_u64().to_le_bytes()[0]);
                }
            }
            // Whatever remains after a host crash is on the device, so it is durable.
            file.durable_len = file.bytes.len();
        }
    }

    /// Returns the duration of a sync that takes `base` on a healthy disk.
    #[must_use]
    pub(crate) fn sync_time(&self, base: Duration) -> Duration {
        self.faults.delay + if self.faults.is_slow { base * SLOW_FACTOR } else { base }
    }
}

impl File {
    fn settle_replacement(&mut self, prng: &mut Prng) {
        self.is_broken = false;
        if let Some(bytes) = self.replacement.take()
            && prng.chance(1, 2)
        {
            self.durable_len = bytes.len();
            self.bytes = bytes;
        }
    }

    /// Truncates the file to its durable bytes plus a random prefix of the rest.
    fn drop_unsynced_tail(&mut self, prng: &mut Prng) {
        let kept = random_up_to(prng, self.bytes.len() - self.durable_len);
        self.bytes.truncate(self.durable_len + kept);
    }
}

/// Returns a random number in `0..=max`.
fn random_up_to(prng: &mut Prng, max: usize) -> usize {
    usize::try_from(prng.below(max as u64 + 1)).unwrap_or(max)
}
