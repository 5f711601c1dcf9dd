//! Decides for each key whether and how it is written, and batches the writes.

use std::collections::BTreeSet;
use std::mem::take;

use ringhold_types::limits::{DATABASES, KEY_LEN_MAX};
use ringhold_types::size::ByteSize;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::{Encoded, Kind, Limits, Part, RdbError};

use super::connection::{Reply, encoded, field};
use super::pacer::now;
use super::report::Skip;
use super::target::Target;
use super::{Job, Sink, parts, pieces};

/// A batch is sent once it has this many keys or bytes.
const BATCH_KEYS_MAX: usize = 512;
const BATCH_LEN_MAX: usize = 1 << 20;
/// Maximum [weight](Size::weight) of a collection that is written with one `RESTORE`.
const RESTORE_WEIGHT_MAX: usize = 4 << 20;
/// The weights of a part and of an encoded item. They keep a `RESTORE` within the node's limits on
/// elements.
const PART_WEIGHT: usize = 64;
const ITEM_WEIGHT: usize = 4;

pub(super) struct Importer {
    pub(super) job: Job,
    pub(super) target: Target,
    batch: Batch,
    /// The databases that have been cleared of partial keys.
    cleaned: BTreeSet<u64>,
}

/// Unsent writes to the selected database, one for each key.
#[derive(Default)]
struct Batch {
    commands: Vec<Vec<u8>>,
    /// The source database and name of each key.
    keys: Vec<(u64, Vec<u8>)>,
    len: usize,
}

enum Plan {
    Command(Vec<u8>),
    Pieces(Kind),
}

#[derive(Default)]
struct Size {
    /// An estimate of the bytes that the node decodes and replicates.
    weight: usize,
    string_len_max: usize,
    has_unexpired_part: bool,
}

impl Sink for Importer {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    fn unix_ms(&self) -> i64 {
        self.target.clock.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        if let Err(skip) = self.write(entry)? {
            self.job.report.record(entry.database, &entry.key, Err(skip));
        }
        Ok(())
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        let mut args: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD"];
        args.extend(self.job.args.replace.then_some(&b"REPLACE"[..]));
        args.push(code);
        // Every primary of a cluster has the same libraries.
        match self.target.request(&args, &self.job.pacer)? {
            Reply::Error(text) if text.starts_with("ERR Library") && text.ends_with("exists") => {}
            Reply::Error(text) => {
                let name = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                let skip = Skip::Failed(format!("a function library was refused: {text}"));
                self.job.report.record(0, name, Err(skip));
            }
            Reply::Null | Reply::Integer(_) | Reply::Bytes(_) | Reply::Array(_) => {
                self.job.report.count("function_libraries", 1);
            }
        }
        Ok(())
    }
}

impl Importer {
    pub(super) fn new(job: Job, target: Target) -> Self {
        Self { job, target, batch: Batch::default(), cleaned: BTreeSet::new() }
    }

    /// Writes a key now or with the next batch. Returns the reason if it is skipped outright.
    pub(super) fn write(&mut self, entry: &Entry<'_>) -> anyhow::Result<Result<(), Skip>> {
        self.job.pacer.check_interrupt()?;
        let Some(database) = self.job.args.target_database(entry.database) else {
            return Ok(Ok(()));
        };
        let (plan, mut len) = (self.plan(entry, database), 0);
        if self.has_database(database) {
            self.select(database)?;
        }
        match plan {
            Err(skip) => return Ok(Err(skip)),
            Ok(Plan::Command(command)) => {
                len = command.len();
                self.batch.len += len;
                self.batch.commands.push(command);
                self.batch.keys.push((entry.database, entry.key.to_vec()));
            }
            Ok(Plan::Pieces(kind)) => {
                self.flush()?;
                let outcome = self.write_large(entry, kind)?;
                self.job.report.record(entry.database, &entry.key, outcome);
            }
        }
        let due = self.job.pacer.charge(1, len, now());
        if due.is_some()
            || self.batch.keys.len() >= BATCH_KEYS_MAX
            || self.batch.len >= BATCH_LEN_MAX
        {
            self.flush()?;
        }
        due.map_or(Ok(()), |due| self.job.pacer.wait_until(due)).map(Ok)
    }

    fn write_large(&mut self, entry: &Entry<'_>, kind: Kind) -> anyhow::Result<Result<(), Skip>> {
        if self.target.is_ringhold() {
            return parts::write(entry, self);
        }
        pieces::write(entry, kind, self)
    }

    /// Selects a database of the target. The first time, this deletes its partial keys.
    pub(super) fn select(&mut self, database: u64) -> anyhow::Result<()> {
        if database != self.target.connection.database {
            self.flush()?;
            self.target.select(database, &self.job.pacer)?;
        }
        if self.cleaned.insert(database) { pieces::delete_unfinished(self) } else { Ok(()) }
    }

    fn has_database(&self, database: u64) -> bool {
        database < DATABASES.into() || !self.target.is_ringhold()
    }

    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        let Batch { commands, keys, .. } = take(&mut self.batch);
        let replies = self.target.run_idempotent(&commands, &self.job.pacer)?;
        for ((database, key), reply) in keys.into_iter().zip(replies) {
            let outcome = match reply {
                _ if reply.has_code(&["BUSYKEY"]) => Err(Skip::Exists),
                Reply::Null => Err(Skip::Exists),
                Reply::Error(text) => Err(Skip::Failed(text)),
                Reply::Bytes(_) | Reply::Integer(_) | Reply::Array(_) => Ok(()),
            };
            self.job.report.record(database, &key, outcome);
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        self.flush()?;
        self.target.report_losses(&self.job.pacer, &mut self.job.report)
    }

    fn plan(&self, entry: &Entry<'_>, database: u64) -> Result<Plan, Skip> {
        let (now_ms, len_max) = (self.unix_ms(), self.target.value_len_max);
        if entry.deadline_ms.is_some_and(|ms| ms <= now_ms) {
            return Err(Skip::Expired);
        }
        if !self.has_database(database) {
            return Err(Skip::Failed(
                "Ringhold has databases 0 to 15: use --db FROM:TO".to_owned(),
            ));
        }
        if entry.key.len() > KEY_LEN_MAX {
            return Err(Skip::Failed(format!("the key exceeds {KEY_LEN_MAX} bytes")));
        }
        let (kind, size) = (entry.value.kind()?, Size::of(entry.value, now_ms)?);
        if size.string_len_max > len_max {
            let limit = ByteSize::from(len_max);
            let setting =
                if self.target.is_ringhold() { "--max-value" } else { "proto-max-bulk-len" };
            return Err(Skip::Failed(format!("a value exceeds {limit}: raise {setting}")));
        }
        if !size.has_unexpired_part {
            return Err(Skip::Expired);
        }
        if kind != Kind::String && !self.can_restore(entry.value, &size) {
            return Ok(Plan::Pieces(kind));
        }
        Ok(Plan::Command(if kind == Kind::String { self.set(entry)? } else { self.restore(entry) }))
    }

    /// Returns whether one `RESTORE` can carry a collection.
    fn can_restore(&self, value: Encoded<'_>, size: &Size) -> bool {
        let Target { info, value_len_max, .. } = &self.target;
        if self.target.is_ringhold() {
            return size.weight <= RESTORE_WEIGHT_MAX.min(*value_len_max);
        }
        // Ringhold encodes the TTLs of fields as Valkey 9 does.
        let major = field(info, "valkey_version").and_then(|it| it.split('.').next()?.parse().ok());
        value.encoded_len() < value_len_max / 2 && (!value.has_field_ttls() || major >= Some(9_u32))
    }

    /// Encodes the write of a string. Unlike `RESTORE`, `SET` accepts more than 64 MiB.
    fn set(&self, entry: &Entry<'_>) -> Result<Vec<u8>, RdbError> {
        let (deadline, mut command) = (entry.deadline_ms.map(|ms| ms.to_string()), Vec::new());
        entry.value.decode::<RdbError>(&mut |part| {
            if let Part::String(value) = part {
                let mut args: Vec<&[u8]> = vec![b"SET", &entry.key, value];
                args.extend(deadline.iter().flat_map(|ms| [b"PXAT", ms.as_bytes()]));
                args.extend((!self.job.args.replace).then_some(&b"NX"[..]));
                command = encoded(&args);
            }
            Ok(())
        })?;
        Ok(command)
    }

    fn restore(&self, entry: &Entry<'_>) -> Vec<u8> {
        let (deadline, payload) =
            (entry.deadline_ms.unwrap_or(0).to_string(), entry.value.to_payload());
        let mut args: Vec<&[u8]> =
            vec![b"RESTORE", &entry.key, deadline.as_bytes(), &payload, b"ABSTTL"];
        args.extend(self.job.args.replace.then_some(&b"REPLACE"[..]));
        encoded(&args)
    }
}

impl Size {
    fn of(value: Encoded<'_>, now_ms: i64) -> Result<Self, RdbError> {
        let (mut size, mut left) = (Self::default(), Limits::NONE);
        value.decode_within::<RdbError>(&mut left, &mut |part| {
            size.weight += PART_WEIGHT;
            for string in part.strings() {
                size.weight += string.len();
                size.string_len_max = size.string_len_max.max(string.len());
            }
            size.has_unexpired_part |=
                !matches!(part, Part::Element(it) if it.deadline_ms.is_some_and(|ms| ms <= now_ms));
            Ok(())
        })?;
        let expanded_len = Limits::NONE.expanded_len_max - left.expanded_len_max;
        let items_weight = ITEM_WEIGHT * (Limits::NONE.items_max - left.items_max);
        size.weight = size.weight.max(value.encoded_len() + expanded_len).max(items_weight);
        Ok(size)
    }
}
