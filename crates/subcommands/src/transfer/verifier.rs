//! `--verify`: compares the keys of a source with those of Ringhold, in both directions.

use std::collections::BTreeSet;
use std::mem::take;

use ringhold_types::limits::DATABASES;
use ringhold_wire::rdb::file::Entry;

use super::connection::{Reply, encoded};
use super::digest::Digest;
use super::key_sets::KeySet;
use super::pacer::now;
use super::report::Skip;
use super::scan::Expiry;
use super::target::Target;
use super::{Job, Sink};

/// A batch is compared once it has this many keys, or its originals this many bytes.
const BATCH_KEYS_MAX: usize = 256;
const BATCH_LEN_MAX: usize = 1 << 20;
/// The difference between two deadlines that reading and copying a TTL can cause.
const TOLERANCE_MS: i64 = 2000;

pub(super) struct Verifier {
    pub(super) job: Job,
    target: Target,
    /// The keys of the source, by their databases in Ringhold.
    seen: KeySet,
    libraries: BTreeSet<Vec<u8>>,
    batch: Vec<Original>,
    batch_len: usize,
}

/// A key of the source.
struct Original {
    database: u64,
    key: Vec<u8>,
    deadline_ms: Option<i64>,
    payload: Vec<u8>,
}

impl Sink for Verifier {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    fn unix_ms(&self) -> i64 {
        self.target.clock.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        self.job.pacer.check_interrupt()?;
        let Some(database) = self.job.args.target_database(entry.database) else { return Ok(()) };
        if database >= DATABASES.into() {
            self.job.report.record(entry.database, &entry.key, Err(MISSING));
            return Ok(());
        }
        if !self.seen.insert(database, &entry.key) {
            return Ok(());
        }
        if database != self.target.connection.database {
            self.flush()?;
            self.target.select(database, &self.job.pacer)?;
        }
        let (key, payload) = (entry.key.to_vec(), entry.value.to_payload());
        let due = self.job.pacer.charge(1, payload.len(), now());
        self.batch_len += payload.len();
        self.batch.push(Original {
            database: entry.database,
            key,
            deadline_ms: entry.deadline_ms,
            payload,
        });
        if self.batch.len() >= BATCH_KEYS_MAX || self.batch_len >= BATCH_LEN_MAX {
            self.flush()?;
        }
        due.map_or(Ok(()), |due| self.job.pacer.wait_until(due))
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        self.libraries.insert(code.to_vec());
        Ok(())
    }
}

const MISSING: Skip = Skip::Differs("missing from Ringhold");

impl Verifier {
    pub(super) fn new(job: Job, target: Target) -> Self {
        let (seen, libraries, batch) = Default::default();
        Self { job, target, seen, libraries, batch, batch_len: 0 }
    }

    /// Compares the last keys and the libraries, and looks for keys that the source lacks.
    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        self.flush()?;
        let Self { job: Job { args, pacer, report }, target, seen, libraries, .. } = self;
        if !libraries.is_empty() {
            let list = target.run(&[b"FUNCTION", b"LIST", b"WITHCODE"], pacer)?;
            for code in list.elements().iter().filter_map(|it| it.property("library_code")?.bytes())
            {
                libraries.remove(code);
            }
            report.lose("function libraries that are missing or differ", libraries.len() as u64);
        }
        for (_, database) in args.database_pairs() {
            target.select(database, pacer)?;
            target.scan(pacer, |target, mut keys| {
                keys.retain(|key| seen.insert(database, key));
                let commands = Vec::from_iter(keys.iter().map(|key| encoded(&[b"PTTL", key])));
                for (key, ttl) in keys.iter().zip(target.run_idempotent(&commands, pacer)?) {
                    // The original may have expired a moment earlier.
                    if !matches!(ttl, Reply::Integer(-2 | 0..TOLERANCE_MS)) {
                        report.record(database, key, Err(Skip::Differs("only in Ringhold")));
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let (batch, names) = (take(&mut self.batch), [b"DUMP", Expiry::Time.command()]);
        self.batch_len = 0;
        let commands = batch.iter().flat_map(|it| names.map(|name| encoded(&[name, &it.key])));
        let replies = self.target.run_idempotent(&Vec::from_iter(commands), &self.job.pacer)?;
        let now_ms = self.unix_ms();
        for (original, pair) in batch.iter().zip(replies.as_chunks::<2>().0) {
            let outcome = original.compare(pair.each_ref(), now_ms);
            self.job.report.record(original.database, &original.key, outcome);
        }
        Ok(())
    }
}

impl Original {
    fn compare(&self, copy: [&Reply; 2], now_ms: i64) -> Result<(), Skip> {
        // Fields that are about to expire may be gone on either side.
        let soon_ms = now_ms.saturating_add(TOLERANCE_MS);
        let value = ringhold_wire::rdb::Encoded::from_accepted_payload(&self.payload)?;
        let digest = Digest::of(value, soon_ms)?;
        let (value, deadline_ms) = match Expiry::Time.decode(copy, now_ms) {
            Err(Skip::Expired)
                if digest.count > 0 && self.deadline_ms.is_none_or(|ms| ms > soon_ms) =>
            {
                return Err(MISSING);
            }
            copy => copy?,
        };
        let other = Digest::of(value, soon_ms)?;
        match [self.deadline_ms, deadline_ms] {
            _ if digest.kind != other.kind => Err(Skip::Differs("another type in Ringhold")),
            _ if digest != other => Err(Skip::Differs("another value in Ringhold")),
            [None, None] => Ok(()),
            [Some(one), Some(other)] if one.abs_diff(other) <= TOLERANCE_MS.cast_unsigned() => {
                Ok(())
            }
            _ => Err(Skip::Differs("another TTL in Ringhold")),
        }
    }
}
