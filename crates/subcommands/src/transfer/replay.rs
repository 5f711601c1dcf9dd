//! Turns a snapshot and the logs that follow it into keys.
//!
//! The commands run on a private node in this process, which also gets the keys of the snapshot
//! that they use. Ringhold thus receives only final values, under the same rules as from any
//! source, and a log that cannot be replayed has no effect.

mod databases;

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use indicatif::ProgressBar;
use ringhold::Node;
use ringhold::settings::{ListenAddress, Settings, machine_memory};
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_wire::rdb::aof::Command;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::resp::table::CommandId;

use super::connection::{Reply, encoded, shown};
use super::deadlines::{self, DELAY_MS};
use super::dialer::Server;
use super::file::DataFile;
use super::flags::CopyArgs;
use super::importer::Importer;
use super::key_sets::KeyFilter;
use super::scan::Reader;
use super::target::Target;
use super::{Job, Sink, logged};
use databases::{Databases, Survey, database_idxs, home_of};

/// Commands are sent once they have this many bytes.
const BATCH_LEN: usize = 256 << 10;
const REMEDY: &str = "load the files in a server, and import from that";

/// The keys that the logs use.
#[derive(Default)]
struct Used {
    names: KeyFilter,
    /// Whether a command uses keys without naming them.
    is_all: bool,
    /// Whether `FLUSHALL` has also emptied the databases that are not replayed.
    is_flushed: bool,
    databases: Databases,
}

impl Used {
    /// Returns a key's database on the private node, or `None` if no replayed command uses it.
    fn place_of(&self, entry: &Entry<'_>) -> Option<u64> {
        self.databases
            .staged(entry.database)
            .filter(|_| self.is_all || self.names.may_contain(&entry.key))
    }
}

/// The private node.
struct Stage {
    importer: Importer,
    server: Server,
    /// The time that deadlines are postponed from.
    start_ms: i64,
    used: Used,
    survey: Survey,
    /// The first command in each database that Ringhold lacks.
    unknown: BTreeMap<u64, String>,
    /// The database that the log has selected.
    database: u64,
    commands: Vec<Vec<u8>>,
    commands_len: usize,
}

/// Passes the keys that a server would have after loading `files` to `sink`.
pub(super) fn read(files: &[DataFile], sink: &mut dyn Sink) -> anyhow::Result<()> {
    let (base, later) = files.split_first().context("there is no file")?;
    ensure!(!later.iter().any(DataFile::has_snapshot), "the manifest lists a second snapshot");
    if !files.iter().any(DataFile::has_log) {
        return base.read_snapshot(sink);
    }
    let folder = tempfile::tempdir().context("cannot create a directory in TMPDIR")?;
    let socket = folder.path().join("socket");
    let node = start_node(&socket)?;
    let server = Server::open_at(format!("unix:{}", socket.display()));
    let result = Stage::new(server, sink).and_then(|mut stage| {
        stage.replay(files, sink).context("nothing was imported")?;
        base.read_snapshot(&mut Unused { sink, used: &stage.used })?;
        let mut reader = Reader::connect(&stage.server, stage.unix_ms())?;
        reader.read_all(&mut Restoring { sink, stage: &mut stage }, &ProgressBar::hidden())?;
        if let Some(failure) = stage.importer.job.report.first_failure() {
            bail!("cannot read the replayed key {failure}: {REMEDY}");
        }
        ensure!(
            stage.unix_ms() - stage.start_ms < DELAY_MS,
            "the replay took over a day: {REMEDY}"
        );
        Ok(())
    });
    node.abandon();
    result
}

fn start_node(socket: &std::path::Path) -> anyhow::Result<Node> {
    let mut config = Settings::defaults(machine_memory(), 1, "replay");
    config.node = "replay".to_owned();
    (config.http, config.resp_cluster) = (Vec::new(), Vec::new());
    config.resp = vec![ListenAddress::Unix(socket.to_owned())];
    // Another user of this machine could otherwise join and read the keys.
    config.redis.has_no_peer_port = true;
    let eighth = usize::try_from(config.memory / 8).unwrap_or(usize::MAX);
    config.value_len_max = Some(eighth.min(VALUE_LEN_CEILING));
    config.maxmemory_policy = "noeviction".to_owned();
    Node::start(&config).context("cannot start the node that replays the log")
}

impl Stage {
    fn new(server: Server, sink: &mut dyn Sink) -> anyhow::Result<Self> {
        let args = CopyArgs { replace: true, ..CopyArgs::default() };
        let job = Job::new(args, sink.job().pacer.unlimited(), "staged");
        let importer = Importer::new(job, Target::connect(&server)?);
        let (start_ms, (used, survey, unknown, commands)) =
            (importer.unix_ms(), Default::default());
        Ok(Self {
            importer,
            server,
            start_ms,
            used,
            survey,
            unknown,
            database: 0,
            commands,
            commands_len: 0,
        })
    }

    fn replay(&mut self, files: &[DataFile], sink: &mut dyn Sink) -> anyhow::Result<()> {
        for (idx, file) in files.iter().enumerate() {
            self.database = 0;
            let torn_len = file.for_each_command("checking", &mut |it| self.note_keys(it))?;
            ensure!(
                torn_len == 0 || idx + 1 == files.len(),
                "{} is truncated: copy it again",
                file.name
            );
            let what =
                "bytes of an incomplete command at the end of the log, which a server also ignores";
            sink.job().report.warn(what, torn_len);
        }
        let args = &sink.job().args;
        self.used.databases = self.survey.select(args)?;
        for (&database, name) in &self.unknown {
            let place =
                args.target_database(database).or_else(|| self.used.databases.staged(database));
            ensure!(place.is_none(), "the log has the unknown command {name}: {REMEDY}");
        }
        files[0].read_snapshot(self)?;
        for file in files {
            self.database = 0;
            file.for_each_command("replaying", &mut |command| self.run(command))?;
            self.flush()?;
        }
        Ok(())
    }

    fn note_keys(&mut self, command: Command<'_>) -> anyhow::Result<()> {
        self.importer.job.pacer.check_interrupt()?;
        if logged::is_irrelevant(command) {
            return Ok(());
        }
        let Some(row) = logged::row_of(command) else {
            self.unknown.entry(self.database).or_insert_with(|| shown(command.arg(0)));
            return Ok(());
        };
        if row.id == CommandId::Select {
            self.database = command.number(1).context("the log has an invalid SELECT")?;
            return Ok(());
        }
        self.survey.note(command, row.id, self.database);
        self.used.is_flushed |= row.id == CommandId::FlushAll;
        logged::keys_of(command, row).for_each(|key| self.used.names.insert(key));
        self.used.is_all |= matches!(
            row.id,
            CommandId::FlushAll
                | CommandId::FlushDb
                | CommandId::SwapDb
                | CommandId::Sort
                | CommandId::Eval
                | CommandId::EvalSha
        );
        Ok(())
    }

    fn run(&mut self, command: Command<'_>) -> anyhow::Result<()> {
        let row = logged::row_of(command).filter(|_| !logged::is_irrelevant(command));
        let Some(id) = row.map(|row| row.id) else { return Ok(()) };
        if id == CommandId::Select {
            self.database = command.number(1).context("the log has an invalid SELECT")?;
            return Ok(());
        }
        let home = home_of(command, id, self.database);
        let Some(database) = home.map_or(Some(0), |it| self.used.databases.staged(it)) else {
            return Ok(());
        };
        if matches!(id, CommandId::Restore | CommandId::RestoreAsking) {
            self.flush()?;
            return self.add(&logged::restored(command, self.database, self.start_ms)?);
        }
        if self.commands.is_empty() {
            self.importer.flush()?;
        }
        if database != self.importer.target.connection.database {
            self.commands.push(encoded(&[b"SELECT", database.to_string().as_bytes()]));
            self.importer.target.connection.database = database;
        }
        let mut changed = deadlines::postpone_command(command, self.start_ms);
        for idx in database_idxs(command, id) {
            if let Some(staged) = command.number(idx).and_then(|it| self.used.databases.staged(it))
            {
                let args = changed.get_or_insert_with(|| command.args().map(Vec::from).collect());
                args[idx] = staged.to_string().into_bytes();
            }
        }
        self.commands.push(match (changed, logged::stray_limit_idx(command, id)) {
            (Some(args), _) => encoded(&Vec::from_iter(args.iter().map(Vec::as_slice))),
            (None, Some(idx)) => encoded(&Vec::from_iter(
                command.args().take(idx).chain(command.args().skip(idx + 2)),
            )),
            (None, None) => command.bytes.to_vec(),
        });
        self.commands_len += command.bytes.len();
        if self.commands_len >= BATCH_LEN { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let Importer { target, job, .. } = &mut self.importer;
        job.pacer.check_interrupt()?;
        for (command, reply) in
            self.commands.iter().zip(target.pipeline(&self.commands, &job.pacer)?)
        {
            if let Reply::Error(text) = reply {
                let name = command.split(|byte| *byte == b'\n').nth(2).unwrap_or_default();
                bail!("cannot replay {} ({text}): {REMEDY}", shown(name.trim_ascii()));
            }
        }
        self.commands.clear();
        self.commands_len = 0;
        self.importer.flush()?;
        match self.importer.job.report.first_failure() {
            Some(failure) => bail!("cannot replay the commands on {failure}: {REMEDY}"),
            None => Ok(()),
        }
    }
}

impl Sink for Stage {
    fn job(&mut self) -> &mut Job {
        &mut self.importer.job
    }

    fn unix_ms(&self) -> i64 {
        self.importer.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        let Some(database) = self.used.place_of(entry) else { return Ok(()) };
        let entry = &Entry { database, key: (*entry.key).into(), ..*entry };
        let postpone = |ms| deadlines::postponed(ms, self.start_ms);
        deadlines::with_changed(entry, postpone, |entry| self.importer.add(entry))
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        self.importer.add_library(code)
    }
}

/// Passes on the keys of the snapshot that no log uses.
struct Unused<'a> {
    sink: &'a mut dyn Sink,
    used: &'a Used,
}

impl Sink for Unused<'_> {
    fn job(&mut self) -> &mut Job {
        self.sink.job()
    }

    fn unix_ms(&self) -> i64 {
        self.sink.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        if self.used.is_flushed || self.used.place_of(entry).is_some() {
            Ok(())
        } else {
            self.sink.add(entry)
        }
    }

    fn add_library(&mut self, _: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
}

/// Passes on the keys of the private node with their original databases and deadlines.
struct Restoring<'a> {
    sink: &'a mut dyn Sink,
    stage: &'a mut Stage,
}

impl Sink for Restoring<'_> {
    /// The sink's own job would select databases by their numbers in the source.
    fn job(&mut self) -> &mut Job {
        self.stage.job()
    }

    fn unix_ms(&self) -> i64 {
        self.sink.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        let Some(database) = self.stage.used.databases.source(entry.database) else {
            return Ok(());
        };
        let entry = &Entry { database, key: (*entry.key).into(), ..*entry };
        // A deadline that had passed must be past on the target too, whose clock may be behind.
        let restore =
            |ms| Some(deadlines::restored(ms)).filter(|ms| *ms > self.stage.start_ms).unwrap_or(1);
        deadlines::with_changed(entry, restore, |entry| self.sink.add(entry))
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        self.sink.add_library(code)
    }
}
