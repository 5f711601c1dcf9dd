//! Keeps the keys of one primary up to date, a bounded step at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use ringhold_wire::rdb::RdbError;
use ringhold_wire::rdb::aof::{Command, Decoder};
use ringhold_wire::resp::table::CommandId;

use super::batch::{Batch, Change};
use super::ledger::Ledger;
use super::link::{self, Shared, Start};
use super::mirror::Mirror;
use super::notification::{has_silent_change, notification};
use super::quiet::RecentWrites;
use super::repair::Control;
use super::samples::Samples;
use super::status::{Lag, Status};
use crate::transfer::Sink as _;
use crate::transfer::connection::{ENCODED_LEN_MAX, Reply, encoded};
use crate::transfer::file::DataFile;
use crate::transfer::logged::{is_irrelevant, row_of};
use crate::transfer::pacer::now;
use crate::transfer::report::Report;
use crate::transfer::scan::Reader;
use crate::transfer::servers::{Servers, Slots, writes};
use crate::transfer::target::Clock;

/// The bytes of the stream that one step applies.
const STEP_LEN: usize = 256 << 10;
/// With this many stale keys, the stream waits for their repair.
const STALE_COUNT_MAX: usize = 100_000;
/// With a larger ledger, the primary is copied again.
const LEDGER_LEN_MAX: usize = 256 << 20;
/// The shortest and the longest duration of a round of repairs, and of the pause after it.
const REPAIR_TIME: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];
/// The key that is read to find out whether the source permits that. It need not exist.
const PROBE_KEY: &[u8] = b"ringhold:import:probe";
/// The pause before that is tried again, if the source has not replied.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// How long the source may stay unreachable after the signal to end.
const ENDING_TIMEOUT: Duration = Duration::from_secs(5);

/// How the changes arrive.
enum Feed {
    /// Nothing has been loaded, or a new start has been requested.
    Pending,
    /// Positions are offsets of the replication stream.
    Replication,
    /// Positions are numbers that the source echoes. `info` is from before the scan.
    Notifications { info: String, has_event: bool },
}

pub(super) struct Follower {
    slots: Slots,
    link: Arc<Mutex<Shared>>,
    connection_count: u64,
    control: Option<Control>,
    /// The last error of `control`.
    trouble: Option<String>,
    /// For each database that has been tried, whether the source lets `control` read keys.
    readable: BTreeMap<u64, bool>,
    /// When that may be tried again after an error of the connection.
    probe_at: Instant,
    feed: Feed,
    /// Whether Ringhold may have keys of these slots from an earlier copy.
    has_copy: bool,
    decoder: Decoder,
    input: Vec<u8>,
    database: u64,
    applied: u64,
    ledger: Ledger,
    repair_at: Instant,
    samples: Samples,
    /// Whether the source was copied again because of writes without a notification.
    has_rescanned: bool,
    /// The position of the source at the signal to end.
    goal: Option<u64>,
    pub(super) writes: RecentWrites,
    /// The last reply to `INFO`.
    info: String,
    clock: Clock,
}

impl Follower {
    pub(super) fn start(
        servers: &Servers,
        slots: &Slots,
        mirror: &Mirror<'_>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            slots: slots.clone(),
            link: link::start(servers, slots)?,
            connection_count: 0,
            control: None,
            trouble: None,
            readable: BTreeMap::new(),
            probe_at: now(),
            feed: Feed::Pending,
            has_copy: mirror.is_used,
            decoder: Decoder::default(),
            input: Vec::new(),
            database: 0,
            applied: 0,
            ledger: Ledger::default(),
            repair_at: now(),
            samples: Samples::new(now()),
            has_rescanned: false,
            goal: None,
            writes: RecentWrites::default(),
            info: String::new(),
            clock: mirror.importer.target.clock,
        })
    }

    /// Does some of the pending work. Returns whether there was any.
    pub(super) fn step(
        &mut self,
        mirror: &mut Mirror<'_>,
        status: &Status,
    ) -> anyhow::Result<bool> {
        let link = Arc::clone(&self.link);
        let mut shared = link.lock();
        shared.note.take().inspect(|note| status.note(note));
        shared.failure.take().map_or(Ok(()), Err)?;
        if std::mem::replace(&mut self.connection_count, shared.connection_count)
            != self.connection_count
        {
            // After a failover, the commands that a copy reflects may never arrive.
            self.control = None;
            self.goal = None;
            self.readable.clear();
            self.ledger.distrust(self.applied, None);
        }
        if let Some(start) = shared.start.take() {
            drop(shared);
            return self.load(start, mirror, status).map(|()| true);
        }
        if matches!(self.feed, Feed::Pending) {
            return Ok(false);
        }
        let is_blocked = self.ledger.stale_count() >= STALE_COUNT_MAX;
        let len = if is_blocked { 0 } else { shared.spool.read(&mut self.input, STEP_LEN)? };
        drop(shared);
        if len > 0 {
            self.apply_input(mirror)?;
        }
        let has_repaired = (is_blocked && self.trouble.is_none() || now() >= self.repair_at)
            && self.repair(mirror)?;
        if self.ledger.memory_len() > LEDGER_LEN_MAX {
            self.request_start();
        }
        self.samples.advance(self.applied, &self.ledger);
        let mut shared = link.lock();
        if matches!(self.feed, Feed::Replication)
            && self.ledger.stale_count() == 0
            && shared.start.is_none()
        {
            shared.position = self.applied;
        }
        Ok(len > 0 || has_repaired)
    }

    fn request_start(&mut self) {
        (self.feed, self.goal, self.ledger) = (Feed::Pending, None, Ledger::default());
        self.link.lock().wants_start = true;
    }

    fn load(
        &mut self,
        start: Start,
        mirror: &mut Mirror<'_>,
        status: &Status,
    ) -> anyhow::Result<()> {
        status.clear();
        mirror.protection.has_written = true;
        if self.has_copy {
            ensure!(
                !start.has_lost_data,
                "the source has restarted or was replaced, and copying it again would delete the \
                 keys in Ringhold: run the import again only if the source still has the valid data"
            );
            status.note("the source cannot resume the stream: copying it again");
            if self.slots.is_all() {
                mirror.job().report.restart();
            }
            mirror.job().report.count("repeated_copies", 1);
            mirror.clear(&self.slots, None)?;
        }
        (self.decoder, self.input, self.ledger) = Default::default();
        self.samples = Samples::new(self.samples.complete_at);
        (self.has_copy, self.goal) = (true, None);
        if let Some((file, offset)) = start.snapshot {
            let file =
                DataFile::new("the snapshot".to_owned(), file).context("invalid snapshot")?;
            file.read_snapshot(mirror)?;
            (self.feed, self.applied, self.database) =
                (Feed::Replication, offset, file.stream_database);
        } else {
            let (server, _) = self.link.lock().origin.clone().context("the link has a server")?;
            let info = server.connect()?.0.call(&[b"INFO", b"all"])?.text();
            mirror.streams.get_or_insert_default();
            Reader::connect(&server, mirror.unix_ms())?.read_all(mirror, &ProgressBar::hidden())?;
            self.feed = Feed::Notifications { info, has_event: false };
        }
        self.control = None;
        mirror.flush()
    }

    /// Uses the second connection. Returns `None` after an error, which the next use retries.
    fn with_control<T>(
        &mut self,
        request: impl FnOnce(&mut Control, &mut Ledger) -> anyhow::Result<T>,
    ) -> Option<T> {
        let (server, id) = self.link.lock().origin.clone()?;
        let history = matches!(self.feed, Feed::Replication).then_some(id);
        let control = self
            .control
            .take()
            .map_or_else(|| Control::connect(&server, history, self.clock.unix_ms()), Ok);
        let result = control.and_then(|mut control| {
            let result = request(&mut control, &mut self.ledger)?;
            self.control = Some(control);
            Ok(result)
        });
        self.trouble = result.as_ref().err().map(|error| format!("{error:#}"));
        result.ok()
    }

    /// Returns the last error of the second connection, if another attempt would get it too.
    fn refusal(&self) -> Option<&str> {
        self.trouble.as_deref().filter(|it| it.contains("NOPERM") || it.contains("unknown command"))
    }

    /// Copies stale keys for a limited time. Returns whether it has copied any.
    fn repair(&mut self, mirror: &mut Mirror<'_>) -> anyhow::Result<bool> {
        let (start, [time_min, time_max], mut has_copied) = (now(), REPAIR_TIME, false);
        while self.ledger.stale_count() > 0 && now() < start + time_max {
            let now_ms = mirror.unix_ms();
            let Some(copies) = self.with_control(|it, ledger| it.read(ledger, now_ms)).flatten()
            else {
                if let Some(text) = self.refusal() {
                    bail!("{text}: allow MULTI, EXEC, SELECT, DUMP, PTTL and INFO on all keys");
                }
                self.repair_at = now() + time_max;
                return Ok(has_copied);
            };
            copies.write(&mut self.ledger, mirror)?;
            has_copied = true;
        }
        self.ledger.advance(self.applied);
        // A large key that is written all the time must not keep the source busy.
        let pause = if self.ledger.stale_count() > 0 { Duration::ZERO } else { now() - start };
        self.repair_at = now() + pause.max(time_min);
        Ok(has_copied)
    }

    fn apply_input(&mut self, mirror: &mut Mirror<'_>) -> anyhow::Result<()> {
        let (mut input, mut decoder) =
            (std::mem::take(&mut self.input), std::mem::take(&mut self.decoder));
        let (mut used_len, mut batch, mut count) = (0, Batch::default(), 0);
        while !matches!(self.feed, Feed::Pending) {
            let unit = match decoder.decode(&input[used_len..]) {
                Err(RdbError::Truncated) => break,
                unit => unit.context("the source sent an invalid stream")?,
            };
            used_len += unit.len;
            if matches!(self.feed, Feed::Replication) {
                self.applied += unit.len as u64;
            }
            for command in unit.commands().filter(|it| !is_irrelevant(*it)) {
                count += u64::from(match self.feed {
                    Feed::Replication => self.apply(command, &mut batch, mirror)?,
                    Feed::Notifications { .. } | Feed::Pending => self.notice(command, mirror),
                });
            }
        }
        input.drain(..used_len);
        ensure!(input.len() < ENCODED_LEN_MAX, "a transaction of the source exceeds 4 GiB");
        (self.input, self.decoder) = (input, decoder);
        mirror.job().report.count("followed_writes", count);
        batch.flush(&mut self.ledger, mirror.importer)?;
        self.writes.note_ineffective(batch.ineffective_count);
        Ok(())
    }

    /// Handles a message of the subscription. Returns whether it is a change.
    fn notice(&mut self, message: Command<'_>, mirror: &Mirror<'_>) -> bool {
        if message.is(0, "pong") {
            self.applied = message.number(1).unwrap_or(0).max(self.applied);
            return false;
        }
        let Some((database, key)) = notification(message) else { return false };
        if let Feed::Notifications { has_event, .. } = &mut self.feed {
            *has_event = true;
        }
        if mirror.importer.job.args.target_database(database).is_some() {
            self.ledger.mark_stale(database, key);
            self.writes.note_notification(message, key);
        }
        true
    }

    /// Handles a command of the replication stream. Returns whether it is a change.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other commands name their keys")]
    fn apply(
        &mut self,
        command: Command<'_>,
        batch: &mut Batch,
        mirror: &mut Mirror<'_>,
    ) -> anyhow::Result<bool> {
        let (database, offset) = (self.database, self.applied);
        if mirror.job().args.target_database(database).is_some() {
            self.writes.note_command(command);
        }
        let Some(row) = row_of(command) else {
            self.apply_unknown(command, mirror);
            return Ok(true);
        };
        match row.id {
            CommandId::Select => {
                self.database = command.number(1).context("the source sent an invalid SELECT")?;
                return Ok(false);
            }
            CommandId::Script => return Ok(false),
            CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb | CommandId::Function => {
                batch.flush(&mut self.ledger, mirror.importer)?;
                self.apply_global(command, row.id, mirror)?;
            }
            _ => {
                if mirror.is_unused(database) {
                    batch.flush(&mut self.ledger, mirror.importer)?;
                    mirror.include(database)?;
                }
                let change = Change { command, row, database, offset };
                if batch.prefers_copy(change, mirror) && self.may_read_keys(database) {
                    batch.add_as_copy(change, &mut self.ledger, mirror)?;
                } else {
                    batch.add(change, &mut self.ledger, mirror)?;
                }
            }
        }
        Ok(true)
    }

    /// Returns whether keys of `database` can be read again. A user that may only replicate can
    /// follow a source for as long as no key needs that.
    fn may_read_keys(&mut self, database: u64) -> bool {
        if let Some(&is_readable) = self.readable.get(&database) {
            return is_readable;
        }
        if now() < self.probe_at {
            return false;
        }
        let (mut probe, now_ms) = (Ledger::default(), self.clock.unix_ms());
        probe.mark_stale(database, PROBE_KEY);
        let is_readable = self.with_control(|it, _| it.read(&mut probe, now_ms)).is_some();
        if is_readable || self.refusal().is_some() {
            self.trouble = None;
            self.readable.insert(database, is_readable);
        } else {
            self.probe_at = now() + PROBE_PAUSE;
        }
        is_readable
    }

    fn apply_unknown(&mut self, command: Command<'_>, mirror: &mut Mirror<'_>) {
        if mirror.job().args.target_database(self.database).is_none() {
            return;
        }
        match self.with_control(|it, _| it.keys_of(command)) {
            Some(Some(keys)) => {
                let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
                self.ledger.bypass(self.database, &keys, self.applied);
            }
            Some(None) => {
                let what = "unknown commands without keys that were skipped (check with --verify)";
                mirror.job().report.warn(what, 1);
            }
            None => self.request_start(),
        }
    }

    /// Applies a command that names no keys.
    fn apply_global(
        &mut self,
        command: Command<'_>,
        id: CommandId,
        mirror: &mut Mirror<'_>,
    ) -> anyhow::Result<()> {
        if id == CommandId::Function {
            return mirror.apply_function(command);
        }
        // A copy that was read in the same transaction already reflects this command.
        let before = self.applied - 1;
        if id != CommandId::SwapDb {
            self.ledger.distrust(before, None);
            return mirror.clear(&self.slots, (id == CommandId::FlushDb).then_some(self.database));
        }
        let pair = [1, 2].map(|idx| command.number(idx).unwrap_or(0));
        self.ledger.distrust(before, Some(pair));
        if pair.iter().all(|it| mirror.is_unused(*it)) {
            return Ok(());
        }
        pair.into_iter().try_for_each(|it| mirror.include(it))?;
        match pair.map(|it| mirror.database_for(it).map(|it| it.to_string())) {
            [None, None] => {}
            [Some(one), Some(other)] if mirror.foreign.len() == 0 => {
                let swap = encoded(&[b"SWAPDB", one.as_bytes(), other.as_bytes()]);
                let replies =
                    mirror.importer.target.exchange(&swap, 1, &mirror.importer.job.pacer)?;
                if matches!(replies[..], [Reply::Error(_)]) {
                    self.request_start();
                }
            }
            _ => self.request_start(),
        }
        Ok(())
    }

    /// Marks the streams as stale, because reads and acknowledgments have no notification.
    pub(super) fn refresh_streams(&mut self, mirror: &Mirror<'_>) {
        let own = mirror.streams.iter().flatten().filter(|(_, key)| self.slots.has_key(key));
        own.for_each(|(database, key)| self.ledger.mark_stale(*database, key));
    }

    /// Measures the position of the source. `ending_since` is the time of the signal to end.
    pub(super) fn poll(
        &mut self,
        servers: &Servers,
        ending_since: Option<Instant>,
        is_busy: bool,
    ) -> anyhow::Result<()> {
        let start = now();
        let is_deposed =
            self.link.lock().origin.as_ref().is_some_and(|it| servers.has_deposed(&it.0));
        let position = match self.feed {
            _ if is_deposed => {
                self.link.lock().wants_reconnect = true;
                (self.goal, self.trouble) = (None, Some("the source has failed over".to_owned()));
                None
            }
            Feed::Pending => None,
            Feed::Replication => self.with_control(|it, _| {
                it.status("replication").and_then(|info| it.offset_in(&info))
            }),
            Feed::Notifications { .. } => self.poll_notifications(),
        };
        position.into_iter().for_each(|it| self.samples.add(it, start));
        self.samples.advance(self.applied, &self.ledger);
        self.goal = self.goal.or(position).filter(|_| ending_since.is_some());
        let Some(since) = ending_since else { return Ok(()) };
        if self.unnoticed_writes() > 0 && self.has_reached_goal() && !self.has_rescanned {
            // These may be acknowledgments, or notifications may be off. A new copy covers both.
            self.has_rescanned = true;
            self.request_start();
        }
        if let Some(outage) = self.link.lock().outage.as_ref().or(self.trouble.as_ref())
            && !is_busy
            && !self.has_reached_goal()
            && now() >= since + ENDING_TIMEOUT
        {
            bail!("the source is unreachable, so its last writes may be missing: {outage}");
        }
        Ok(())
    }

    fn poll_notifications(&mut self) -> Option<u64> {
        self.info = self.with_control(|it, _| it.status("all"))?;
        if matches!(&self.feed, Feed::Notifications { info, .. } if has_silent_change(info, &self.info))
        {
            self.request_start();
            return None;
        }
        let mut shared = self.link.lock();
        shared.position += 1;
        Some(shared.position)
    }

    /// Returns the number of the source's writes, if there has not been a single notification.
    fn unnoticed_writes(&self) -> u64 {
        let Feed::Notifications { info, has_event: false } = &self.feed else { return 0 };
        writes(info, &self.info)
    }

    /// Finds out whether clients have caused the deletions since the last call.
    pub(super) fn check_deletions(&mut self) {
        if self.writes.needs_command_stats()
            && let Some(info) = self.with_control(|it, _| it.status("commandstats"))
        {
            self.writes.note_command_stats(&info);
        }
    }

    pub(super) fn is_loaded(&self) -> bool {
        !matches!(self.feed, Feed::Pending)
    }

    pub(super) fn has_reached_goal(&self) -> bool {
        self.goal.is_some_and(|goal| goal <= self.applied) && self.ledger.stale_count() == 0
    }

    pub(super) fn lag(&self) -> Lag {
        let outage = self.link.lock().outage.clone().or_else(|| self.trouble.clone());
        let waiting =
            || matches!(self.feed, Feed::Pending).then(|| "waiting for a snapshot".to_owned());
        let newest = self.samples.newest().filter(|_| matches!(self.feed, Feed::Replication));
        Lag {
            obstacle: outage.map(|it| format!("reconnecting: {it}")).or_else(waiting),
            len: newest.map_or(0, |it| it.saturating_sub(self.applied)),
            stale_count: self.ledger.stale_count(),
            complete_at: self.samples.complete_at,
        }
    }

    pub(super) fn finish(&self, report: &mut Report) {
        let what = "writes without a notification (set notify-keyspace-events to EA)";
        report.lose(what, self.unnoticed_writes());
        let what = "bytes that the source logged after the signal, which were not imported";
        report.warn(what, self.lag().len.saturating_sub(encoded(&[b"PING"]).len() as u64));
    }
}
