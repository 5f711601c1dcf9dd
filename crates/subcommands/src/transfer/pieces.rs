//! Writes a collection that is too large for one `RESTORE` with ordinary commands, to a server
//! that takes no [parts](super::parts).
//!
//! The collection is built in place, because a cluster cannot rename one of that size. Meanwhile
//! its name is in the set [`UNFINISHED`], so that a later import does not keep a partial copy.

use std::mem::take;

use anyhow::Context as _;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::{Element, Kind, Part, Pending, RdbError, StreamHeader};

use super::connection::{Reply, encoded};
use super::importer::Importer;
use super::pacer::now;
use super::report::Skip;
use super::target::{NOT_EXECUTED, transient_error};

const UNFINISHED: &[u8] = b"ringhold:import:unfinished";
/// A command or a pipeline is closed once it has this many bytes.
const PIECE_LEN: usize = 64 * 1024;
/// The bytes that each argument counts in addition to its own.
const ARG_OVERHEAD_LEN: usize = 16;
/// Maximum number of times that one collection is begun.
pub(super) const ATTEMPTS_MAX: usize = 5;
/// The error allowed for in the estimate of the node's time.
const CLOCK_MARGIN_MS: i64 = 5000;

/// The reason why an attempt ended early.
pub(super) enum Stop {
    Skipped(Skip),
    /// The state of the key is unknown, so it must be written again from the start.
    InDoubt(String),
    /// The whole import ends.
    Fatal(anyhow::Error),
}

impl From<anyhow::Error> for Stop {
    fn from(error: anyhow::Error) -> Self {
        Self::Fatal(error)
    }
}

impl From<RdbError> for Stop {
    fn from(error: RdbError) -> Self {
        Self::Skipped(error.into())
    }
}

/// Deletes the partial keys that an earlier import has left in the selected database. Their
/// originals may since have shrunk or expired.
pub(super) fn delete_unfinished(importer: &mut Importer) -> anyhow::Result<()> {
    let (target, pacer) = (&mut importer.target, &importer.job.pacer);
    let mut run = |args: &[&[u8]]| target.run(args, pacer).context("cannot clean up partial keys");
    // A user who imports only strings need not be allowed `SMEMBERS`.
    if run(&[b"EXISTS", UNFINISHED])? == Reply::Integer(0) {
        return Ok(());
    }
    for member in run(&[b"SMEMBERS", UNFINISHED])?.elements() {
        if let Reply::Bytes(key) = member {
            run(&[b"UNLINK", key])?;
            run(&[b"SREM", UNFINISHED, key])?;
        }
    }
    Ok(())
}

/// Writes one key to the selected database. A key that the target refuses partway is deleted.
pub(super) fn write(
    entry: &Entry<'_>,
    kind: Kind,
    importer: &mut Importer,
) -> anyhow::Result<Result<(), Skip>> {
    match write_marked(entry, kind, importer) {
        Ok(()) => Ok(Ok(())),
        Err(Stop::Skipped(skip)) => Ok(Err(skip)),
        Err(Stop::InDoubt(text)) => Ok(Err(Skip::Failed(text))),
        Err(Stop::Fatal(error)) => Err(error),
    }
}

fn write_marked(entry: &Entry<'_>, kind: Kind, importer: &mut Importer) -> Result<(), Stop> {
    let key = &*entry.key;
    if !importer.job.args.replace && run(&[b"EXISTS", key], importer)? == 1 {
        return Err(Stop::Skipped(Skip::Exists));
    }
    run(&[b"SADD", UNFINISHED, key], importer)?;
    // The database may have a default TTL.
    run(&[b"PERSIST", UNFINISHED], importer)?;
    run(&[b"UNLINK", key], importer)?;
    let mut result = Ok(());
    for _ in 0..ATTEMPTS_MAX {
        result = attempt(entry, kind, importer);
        match result {
            Ok(()) => break,
            Err(Stop::Fatal(_)) => return result,
            Err(_) => run(&[b"UNLINK", key], importer)?,
        };
        if !matches!(result, Err(Stop::InDoubt(_))) {
            break;
        }
    }
    run(&[b"SREM", UNFINISHED, key], importer)?;
    result
}

fn attempt(entry: &Entry<'_>, kind: Kind, importer: &mut Importer) -> Result<(), Stop> {
    let [add, length] = match kind {
        Kind::List => ["RPUSH", "LLEN"],
        Kind::Set => ["SADD", "SCARD"],
        Kind::SortedSet => ["ZADD", "ZCARD"],
        Kind::Hash => ["HSET", "HLEN"],
        Kind::Stream => ["XADD", "XLEN"],
        Kind::String => unreachable!("a string is written with one command"),
    };
    let key = &*entry.key;
    let mut pieces = Pieces { key, add: add.as_bytes(), ..Pieces::default() };
    entry.value.decode::<Stop>(&mut |part| {
        pieces.push(part, kind);
        if pieces.len < PIECE_LEN { Ok(()) } else { pieces.send(importer) }
    })?;
    pieces.send(importer)?;
    let len = run(&[length.as_bytes(), key], importer)?;
    let checked_ms = importer.target.clock.unix_ms().saturating_add(CLOCK_MARGIN_MS);
    let unexpired = pieces.deadlines_ms.iter().map(|ms| i64::from(*ms > checked_ms));
    if len < pieces.lasting_count + unexpired.sum::<i64>() {
        let reason = "the key was evicted or changed while it was written: check --memory";
        return Err(Stop::Skipped(Skip::Failed(reason.to_owned())));
    }
    if let Some(ms) = entry.deadline_ms {
        run(&[b"PEXPIREAT", key, ms.to_string().as_bytes()], importer)?;
    }
    importer
        .job
        .report
        .warn("pending IDs of deleted stream entries not copied", pieces.unclaimed_count);
    Ok(())
}

/// Runs an idempotent command with an integer reply.
fn run(args: &[&[u8]], importer: &mut Importer) -> Result<i64, Stop> {
    match importer.target.run_idempotent(&[encoded(args)], &importer.job.pacer)?.pop() {
        Some(Reply::Integer(number)) => Ok(number),
        Some(Reply::Error(text)) => Err(Stop::Skipped(Skip::Failed(text))),
        _ => Err(anyhow::anyhow!("the target sent an unexpected reply").into()),
    }
}

/// Turns the parts of a value into commands.
#[derive(Default)]
struct Pieces<'a> {
    key: &'a [u8],
    /// The command that adds elements, and its unsent arguments.
    add: &'a [u8],
    args: Vec<Vec<u8>>,
    /// Other unsent commands.
    commands: Vec<Vec<u8>>,
    /// The length of everything unsent.
    len: usize,
    /// The latest consumer group.
    group: Vec<u8>,
    /// The number of elements that do not expire.
    lasting_count: i64,
    /// The deadlines of the other elements.
    deadlines_ms: Vec<i64>,
    /// The number of pending IDs that `XCLAIM` has ignored because their entries are gone.
    unclaimed_count: u64,
}

impl Pieces<'_> {
    fn push(&mut self, part: Part<'_>, kind: Kind) {
        let key = self.key;
        match part {
            Part::String(_) => unreachable!("a collection has no such part"),
            Part::Element(element) => self.push_element(element, kind),
            Part::Entry(id, fields) => {
                self.lasting_count += 1;
                self.queue(
                    &[&[self.add, key, id.to_string().as_bytes()], fields.as_flattened()].concat(),
                    "",
                );
            }
            Part::Header(StreamHeader { len, last_id, deleted_id_max, added_count }) => {
                if len == 0 {
                    // This creates the stream without an entry.
                    self.queue(&[b"XADD", key], "MAXLEN 0 0-1 name value");
                }
                let options =
                    format!("{last_id} ENTRIESADDED {added_count} MAXDELETEDID {deleted_id_max}");
                self.queue(&[b"XSETID", key], &options);
            }
            Part::Group(group) => {
                self.group = group.name.to_vec();
                let (id, count) = (group.last_id, group.read_count.map_or(-1, u64::cast_signed));
                self.queue(
                    &[b"XGROUP", b"CREATE", key, group.name],
                    &format!("{id} ENTRIESREAD {count}"),
                );
            }
            Part::Consumer(consumer) => {
                let group = self.group.clone();
                self.queue(&[b"XGROUP", b"CREATECONSUMER", key, &group, consumer.name], "");
            }
            Part::Pending(Pending { id, consumer, delivered_ms: ms, delivery_count: count }) => {
                let group = self.group.clone();
                let options = format!("0 {id} TIME {ms} RETRYCOUNT {count} FORCE JUSTID");
                self.queue(&[b"XCLAIM", key, &group, consumer], &options);
            }
        }
    }

    fn push_element(
        &mut self,
        Element { name, value, score, deadline_ms }: Element<'_>,
        kind: Kind,
    ) {
        self.deadlines_ms.extend(deadline_ms);
        if let Some(ms) = deadline_ms.map(|ms| ms.max(0).to_string()) {
            // Redis 7.4 has no `HSETEX`.
            self.queue(&[b"HSET", self.key, name, value], "");
            return self
                .queue(&[b"HPEXPIREAT", self.key, ms.as_bytes(), b"FIELDS", b"1", name], "");
        }
        self.lasting_count += 1;
        let score = (kind == Kind::SortedSet).then(|| format!("{score:e}").into_bytes());
        let value = (kind == Kind::Hash).then(|| value.to_vec());
        for arg in [score, Some(name.to_vec()), value].into_iter().flatten() {
            self.len += arg.len() + ARG_OVERHEAD_LEN;
            self.args.push(arg);
        }
    }

    /// Queues a command that consists of `args` and the space-separated `options`.
    fn queue(&mut self, args: &[&[u8]], options: &str) {
        let options = options.split_whitespace().map(str::as_bytes);
        let command = encoded(&Vec::from_iter(args.iter().copied().chain(options)));
        self.len += command.len();
        self.commands.push(command);
    }

    /// Runs the unsent commands, each once and in order.
    fn send(&mut self, importer: &mut Importer) -> Result<(), Stop> {
        importer.job.pacer.check_interrupt()?;
        if !self.args.is_empty() {
            let args = [self.add, self.key].into_iter().chain(self.args.iter().map(Vec::as_slice));
            self.commands.push(encoded(&Vec::from_iter(args)));
            self.args.clear();
        }
        let (mut commands, start) = (take(&mut self.commands), now());
        let due = importer.job.pacer.charge(0, commands.iter().map(Vec::len).sum(), start);
        self.len = 0;
        loop {
            let replies = importer.target.pipeline(&commands, &importer.job.pacer)?;
            let done_count = replies.iter().take_while(|it| !matches!(it, Reply::Error(_))).count();
            let (done, rest) = replies.split_at(done_count);
            self.unclaimed_count +=
                done.iter().filter(|it| **it == Reply::Array(Vec::new())).count() as u64;
            let [first @ Reply::Error(text), ..] = rest else { break };
            if transient_error(first).is_none() {
                return Err(Stop::Skipped(Skip::Failed(text.clone())));
            }
            importer.job.pacer.back_off(start, text)?;
            if !rest.iter().all(|it| it.has_code(NOT_EXECUTED)) {
                return Err(Stop::InDoubt(text.clone()));
            }
            commands.drain(..done_count);
        }
        Ok(due.map_or(Ok(()), |due| importer.job.pacer.wait_until(due))?)
    }
}
