//! `ringhold export`: copies the databases and function libraries to an RDB file or a server.

use std::fs::File;
use std::io::{Seek as _, Write};
use std::path::Path;

use anyhow::{Context as _, ensure};
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::writer::{CLUSTER_PROPERTY, Format, Writer, crashes_older_servers};
use tempfile::NamedTempFile;

use super::connection::{Connection, field, number};
use super::dialer::{Server, is_url};
use super::download::download;
use super::file::DataFile;
use super::flags::{ExportArgs, FileFormat};
use super::importer::Importer;
use super::key_sets::KeySet;
use super::pacer::{Pacer, catch_signals, now};
use super::report::Skip;
use super::scan::Reader;
use super::servers::Servers;
use super::target::{Clock, Target};
use super::{Job, Sink};
use crate::Exit;

/// The buffer is written once it has this many bytes.
const BUFFER_LEN: usize = 1 << 20;
const INCOMPLETE: &str = "the export is incomplete (another run starts over)";

pub(crate) fn run(args: &ExportArgs) -> anyhow::Result<Exit> {
    let server = is_url(&args.target).then(|| Server::of_url(&args.target, &args.target_access()));
    let (server, ringhold) = (server.transpose()?, Server::of_ringhold(&args.ringhold)?);
    let copy =
        args.copy.with_databases(ringhold.database, server.as_ref().and_then(|it| it.database))?;
    let (source, (mut connection, info)) = (Servers::discover(&ringhold)?, ringhold.connect()?);
    let pacer = Pacer::new(&copy, catch_signals()?);
    let mut job = Job::new(copy, pacer, "exported");
    let count = number(&info, "ringhold_named_namespaces").unwrap_or(0);
    job.report.warn("namespaces that are not databases, which only `ringhold backup` saves", count);
    select_permitted(&mut connection, &mut job)?;
    let Some(server) = server else { return to_file(args, &ringhold, job, &info) };
    ensure!(args.format.is_none(), "--format applies to files: leave it out for a server");
    let target = Target::connect(&server)?;
    ensure!(
        !target.is_described_by(&info),
        "the target is the node of --endpoint, or a node of its cluster"
    );
    ensure!(
        field(&target.info, "cluster_enabled") != Some("1"),
        "the target is a cluster: export into a standalone server, and move its keys with \
         `redis-cli --cluster import`"
    );
    ensure!(
        field(&target.info, "role") != Some("slave"),
        "the target is a replica: use its primary"
    );
    let (mut origin, mut importer) = (Target::connect(&ringhold)?, Importer::new(job, target));
    let result = source.read(&mut importer).and_then(|()| importer.finish());
    let result = result.and_then(|()| report_differences(&mut origin, &mut importer));
    importer.job.conclude(result.context(INCOMPLETE), &mut std::io::stdout())
}

/// Selects the databases that the user may read, unless the command line names some.
fn select_permitted(connection: &mut Connection, job: &mut Job) -> anyhow::Result<()> {
    if !job.args.databases.is_empty() {
        return Ok(());
    }
    for pair @ (database, _) in job.args.database_pairs() {
        let selected = connection.request(&[b"SELECT", database.to_string().as_bytes()])?;
        let is_denied = database > 0 && selected.has_code(&["NOPERM", "ERR"])
            || connection.request(&[b"SCAN", b"0", b"COUNT", b"1"])?.has_code(&["NOPERM"]);
        job.args.databases.extend((!is_denied).then_some(pair));
        job.report.warn("databases that the user may not read", is_denied.into());
    }
    ensure!(!job.args.databases.is_empty(), "the user may read no database: give it ~* +@read");
    Ok(())
}

/// The contents of Ringhold for a file. They can be read more than once.
struct Source<'a> {
    ringhold: &'a Server,
    /// It follows a failover, which a new connection to the first node would not.
    reader: Reader,
    /// The keys as of one moment, unless Ringhold could not send that.
    state: Option<DataFile>,
}

impl Source<'_> {
    fn read(&mut self, sink: &mut FileSink) -> anyhow::Result<()> {
        match &self.state {
            Some(state) => {
                self.reader.read_libraries(sink).and_then(|()| state.read_snapshot(sink))
            }
            None => read_key_by_key(self.ringhold, sink),
        }
    }
}

/// Reads each key at its own moment, which gives one state only if no client writes meanwhile.
fn read_key_by_key(ringhold: &Server, sink: &mut FileSink) -> anyhow::Result<()> {
    let mut origin = Target::connect(ringhold)?;
    Servers::discover(ringhold)?.read(sink)?;
    let what = "writes during an export key by key (stop the writers, or give the user ~* +dumpdb)";
    let Job { pacer, report, .. } = &mut sink.job;
    report.lose(what, origin.other_writes(pacer)?.unwrap_or(0));
    Ok(())
}

/// Reports why the server may differ from Ringhold, which matters when it is the way back.
fn report_differences(origin: &mut Target, importer: &mut Importer) -> anyhow::Result<()> {
    let Importer { target, job: Job { args, pacer, report }, .. } = importer;
    let what = "keys that keep their old values on the server (use --replace)";
    report.lose(what, report.existing_count());
    let info = target.run(&[b"INFO", b"keyspace"], pacer)?.text();
    let count_in = |(_, database)| {
        let counts = field(&info, &format!("db{database}"))?.strip_prefix("keys=")?;
        counts.split(',').next()?.parse::<u64>().ok()
    };
    let count: u64 = args.database_pairs().into_iter().filter_map(count_in).sum();
    let what = "keys that only the server has, such as those deleted in Ringhold (flush it first)";
    report.warn(what, count.saturating_sub(report.done_count() + report.existing_count()));
    let what = "writes that changed Ringhold meanwhile, so keys may be stale (stop the writers)";
    report.warn(what, origin.other_writes(pacer)?.unwrap_or(0));
    Ok(())
}

/// Writes a temporary file first, so that an incomplete export replaces nothing.
fn to_file(args: &ExportArgs, ringhold: &Server, job: Job, info: &str) -> anyhow::Result<Exit> {
    let clock = Clock::of(info);
    job.args.check_distinct_targets()?;
    let path = Path::new(&args.target);
    let is_stream = args.target == "-" || path.metadata().is_ok_and(|it| !it.is_file());
    ensure!(!path.is_dir(), "{} is a directory: name a file in it", path.display());
    let directory = if is_stream {
        std::env::temp_dir()
    } else {
        std::path::absolute(path)?.with_file_name("")
    };
    let temporary = NamedTempFile::new_in(&directory)
        .with_context(|| format!("cannot create a file in {}", directory.display()))?;
    let format = args.format.map(|format| match format {
        FileFormat::Redis70 => Format::Redis70,
        FileFormat::Redis74 => Format::Redis74,
        FileFormat::Valkey9 => Format::Valkey9,
    });
    let reader = Reader::connect(ringhold, clock.unix_ms())?;
    let state = download(ringhold, &job, tempfile::tempfile_in(&directory)?).context(INCOMPLETE)?;
    let mut source = Source { ringhold, reader, state };
    let new_sink = |job, format| {
        let mut sink = FileSink::new(job, clock, temporary.reopen()?, format);
        if let Some(id) = field(info, "ringhold_cluster_id") {
            sink.writer.property(
                CLUSTER_PROPERTY,
                format!("{id:0>32}").as_bytes(),
                &mut sink.buffer,
            );
        }
        anyhow::Ok(FileSink { is_forced: args.force, ..sink })
    };
    let mut sink = new_sink(job, format)?;
    let mut result = source.read(&mut sink);
    if let Some(why) = sink.valkey_reason {
        sink = new_sink(sink.job, Some(Format::Valkey9))?;
        sink.job.report.restart();
        sink.job.report.warn(why, 1);
        result = sink.file.set_len(0).map_err(Into::into).and_then(|()| source.read(&mut sink));
    }
    let (job, finished) = sink.finish();
    let result = result.and(finished).and_then(|mut file| {
        ensure!(
            args.force || !job.report.has_failures(),
            "{} was not written (--force writes it all the same)",
            path.display()
        );
        file.rewind()?;
        match args.target.as_str() {
            "-" => std::io::copy(&mut file, &mut std::io::stdout()).map(drop),
            _ if is_stream => std::io::copy(&mut file, &mut File::create(path)?).map(drop),
            _ => file.sync_all().and_then(|()| Ok(temporary.persist(path).map(drop)?)),
        }
        .with_context(|| format!("cannot write {}", path.display()))
    });
    let out: &mut dyn Write =
        if is_stream { &mut std::io::stderr() } else { &mut std::io::stdout() };
    job.conclude(result.context(INCOMPLETE), out)
}

struct FileSink {
    job: Job,
    clock: Clock,
    file: File,
    writer: Writer,
    /// `None` if the user has left the choice open.
    format: Option<Format>,
    /// Why the file must then be written again in the format of Valkey.
    valkey_reason: Option<&'static str>,
    is_forced: bool,
    buffer: Vec<u8>,
    /// `SCAN` may repeat a key, and a server refuses a file that does.
    written: KeySet,
}

impl FileSink {
    fn new(job: Job, clock: Clock, file: File, format: Option<Format>) -> Self {
        let mut buffer = Vec::new();
        let mut writer = Writer::new(format.unwrap_or_default(), &mut buffer);
        writer.property("ctime", (clock.unix_ms() / 1000).to_string().as_bytes(), &mut buffer);
        let (valkey_reason, is_forced, written) = Default::default();
        Self { job, clock, file, writer, format, valkey_reason, is_forced, buffer, written }
    }

    /// Ends the attempt if another may choose the format of Valkey.
    fn prefer_valkey(&mut self, reason: &'static str) -> anyhow::Result<()> {
        self.valkey_reason = self.format.is_none().then_some(reason);
        ensure!(self.valkey_reason.is_none(), reason);
        Ok(())
    }

    fn finish(mut self) -> (Job, anyhow::Result<File>) {
        let what = "hash fields that lost their TTLs (use --format redis-7.4 or valkey-9)";
        self.job.report.lose(what, self.writer.dropped_ttl_count());
        self.writer.finish(&mut self.buffer);
        let written = self.file.write_all(&self.buffer).context("cannot write the file");
        (self.job, written.map(|()| self.file))
    }
}

impl Sink for FileSink {
    fn job(&mut self) -> &mut Job {
        &mut self.job
    }

    fn unix_ms(&self) -> i64 {
        self.clock.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        let Some(database) = self.job.args.target_database(entry.database) else { return Ok(()) };
        if !self.written.insert(database, &entry.key) {
            return Ok(());
        }
        let dropped_count = self.writer.dropped_ttl_count();
        let written = self.writer.entry(&Entry { database, ..entry.clone() }, &mut self.buffer);
        let mut obstacle = crashes_older_servers(entry.value).then_some(
            "the length of a stream value crashes Redis 7.0 and Valkey 9.0 (use --force for a later server)",
        );
        if self.writer.dropped_ttl_count() > dropped_count {
            self.prefer_valkey(
                "files in the format of Valkey 9, since hash fields have TTLs (see --format)",
            )?;
            obstacle = Some("the format lacks the TTLs of hash fields");
        }
        let outcome = match obstacle.filter(|_| !self.is_forced) {
            Some(why) => Err(Skip::Failed(why.to_owned())),
            None => written.map_err(Into::into),
        };
        self.job.report.record(entry.database, &entry.key, outcome);
        if self.buffer.len() >= BUFFER_LEN {
            self.file
                .write_all(&std::mem::take(&mut self.buffer))
                .context("cannot write the file")?;
        }
        let due = self.job.pacer.charge(1, entry.value.encoded_len(), now());
        due.map_or(Ok(()), |due| self.job.pacer.wait_until(due))
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        if !self.format.unwrap_or_default().loads_library(code) && !self.is_forced {
            self.prefer_valkey("files in the format of Valkey 9, since a library uses `server`")?;
            let name = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
            let why = "a library uses `server`, which Redis lacks (use `redis` in it)";
            self.job.report.record(0, name, Err(Skip::Failed(why.to_owned())));
        }
        self.writer.library(code, &mut self.buffer);
        self.job.report.count("function_libraries", 1);
        Ok(())
    }
}
