//! Decides for each key whether and how it is written, and batches the writes.

use std::collections::BTreeSet;
use std::mem::take;

use ringhold_types::limits::{DATABASES, KEY_LEN_MAX};
use ringhold_types::size::ByteSize;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::{Encoded, Kind, Limits, Part, RdbError};

use super::connection::{Reply, encoded};
use super::pacer::{Pacer, now};
use super::report::{Report, Skip};
use super::target::Target;
use super::{ImportArgs, pieces};

/// A batch is sent once it has this many keys or bytes.
const BATCH_KEYS_MAX: usize = 512;
const BATCH_LEN_MAX: usize = 1 << 20;
/// Maximum [weight](Size::weight) of a collection that is written with one `RESTORE`.
const RESTORE_WEIGHT_MAX: usize = 4 << 20;
/// The weights of a part and of an encoded item. They keep a `RESTORE` within the node's limits on
/// elements.
const PART_WEIGHT: usize = 64;
const ITEM_WEIGHT: usize = 4;

pub(super) struct Importer<'a> {
    pub(super) args: &'a ImportArgs,
    pub(super) target: Target,
    pub(super) pacer: Pacer,
    pub(super) report: Report,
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

impl<'a> Importer<'a> {
    pub(super) fn connect(args: &'a ImportArgs) -> anyhow::Result<Self> {
        let (target, pacer) = (Target::connect(args)?, Pacer::new(args)?);
        Ok(Self {
            args,
            target,
            pacer,
            report: Report::new(),
            batch: Batch::default(),
            cleaned: BTreeSet::new(),
        })
    }

    /// Imports or skips a key. Fails only if the import cannot continue.
    pub(super) fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        self.pacer.check_interrupt()?;
        let Some(database) = self.args.target_database(entry.database) else { return Ok(()) };
        let (plan, mut len) = (self.plan(entry, database), 0);
        if database < u64::from(DATABASES) && database != self.target.connection.database() {
            self.flush()?;
            self.target.connection.select(database)?;
        }
        if database == self.target.connection.database() && self.cleaned.insert(database) {
            pieces::delete_unfinished(self)?;
        }
        match plan {
            Err(skip) => self.report.record(entry.database, &entry.key, Err(skip)),
            Ok(Plan::Command(command)) => {
                len = command.len();
                self.batch.len += len;
                self.batch.commands.push(command);
                self.batch.keys.push((entry.database, entry.key.to_vec()));
            }
            Ok(Plan::Pieces(kind)) => {
                self.flush()?;
                let outcome = pieces::write(entry, kind, self)?;
                self.report.record(entry.database, &entry.key, outcome);
            }
        }
        let due = self.pacer.charge(1, len, now());
        if due.is_some()
            || self.batch.keys.len() >= BATCH_KEYS_MAX
            || self.batch.len >= BATCH_LEN_MAX
        {
            self.flush()?;
        }
        due.map_or(Ok(()), |due| self.pacer.wait_until(due))
    }

    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        let Batch { commands, keys, .. } = take(&mut self.batch);
        let replies = self.target.run_idempotent(&commands, &self.pacer)?;
        for ((database, key), reply) in keys.into_iter().zip(replies) {
            let outcome = match reply {
                _ if reply.has_code(&["BUSYKEY"]) => Err(Skip::Exists),
                Reply::Null => Err(Skip::Exists),
                Reply::Error(text) => Err(Skip::Failed(text)),
                Reply::Bytes(_) | Reply::Integer(_) | Reply::Array(_) => Ok(()),
            };
            self.report.record(database, &key, outcome);
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) -> anyhow::Result<()> {
        self.flush()?;
        let count = self.target.evicted_count()?;
        self.report.warn("keys that the nodes evicted meanwhile (raise --memory)", count);
        self.report.has_evictions = count > 0;
        Ok(())
    }

    fn plan(&self, entry: &Entry<'_>, database: u64) -> Result<Plan, Skip> {
        let (now_ms, len_max) = (self.target.unix_ms(), self.target.value_len_max);
        if entry.deadline_ms.is_some_and(|ms| ms <= now_ms) {
            return Err(Skip::Expired);
        }
        if database >= u64::from(DATABASES) {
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
            return Err(Skip::Failed(format!("a value exceeds {limit}: raise --max-value")));
        }
        if !size.has_unexpired_part {
            return Err(Skip::Expired);
        }
        if kind != Kind::String && size.weight > RESTORE_WEIGHT_MAX.min(len_max) {
            return Ok(Plan::Pieces(kind));
        }
        Ok(Plan::Command(if kind == Kind::String { self.set(entry)? } else { self.restore(entry) }))
    }

    /// Encodes the write of a string. Unlike `RESTORE`, `SET` accepts more than 64 MiB.
    fn set(&self, entry: &Entry<'_>) -> Result<Vec<u8>, RdbError> {
        let (deadline, mut command) = (entry.deadline_ms.map(|ms| ms.to_string()), Vec::new());
        entry.value.decode::<RdbError>(&mut |part| {
            if let Part::String(value) = part {
                let mut args: Vec<&[u8]> = vec![b"SET", &entry.key, value];
                args.extend(deadline.iter().flat_map(|ms| [b"PXAT", ms.as_bytes()]));
                args.extend((!self.args.replace).then_some(&b"NX"[..]));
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
        args.extend(self.args.replace.then_some(&b"REPLACE"[..]));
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
