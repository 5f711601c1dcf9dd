//! `ringhold export`: copies the databases and function libraries to an RDB file or a server.

use std::fs::File;
use std::io::{Seek as _, Write};
use std::path::Path;

use anyhow::{Context as _, ensure};
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::writer::{Format, Writer};
use tempfile::NamedTempFile;

use super::connection::{field, number};
use super::dialer::{Server, is_url};
use super::flags::{ExportArgs, FileFormat};
use super::importer::Importer;
use super::key_sets::KeySet;
use super::pacer::{Pacer, catch_signals, now};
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
    let (source, (_, info)) = (Servers::discover(&ringhold)?, ringhold.connect()?);
    let pacer = Pacer::new(&copy, catch_signals()?);
    let mut job = Job::new(copy, pacer, "exported");
    let count = number(&info, "ringhold_named_namespaces").unwrap_or(0);
    job.report.warn("namespaces that are not databases, which only `ringhold backup` saves", count);
    let Some(server) = server else { return to_file(args, &source, job, Clock::of(&info)) };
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

/// Writes a temporary file first, so that a failure leaves no partial file.
fn to_file(args: &ExportArgs, source: &Servers, job: Job, clock: Clock) -> anyhow::Result<Exit> {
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
    let mut sink = FileSink::new(job, clock, temporary.reopen()?, format);
    let mut result = source.read(&mut sink);
    if sink.needs_field_ttls() {
        sink = FileSink::new(sink.job, clock, temporary.reopen()?, Some(Format::Valkey9));
        sink.job.report.restart();
        sink.job
            .report
            .warn("files in the format of Valkey 9, since hash fields have TTLs (see --format)", 1);
        result = sink.file.set_len(0).map_err(Into::into).and_then(|()| source.read(&mut sink));
    }
    let (job, finished) = sink.finish();
    let result = result.and(finished).and_then(|mut file| {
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
    /// Whether the user has left the choice of the format open.
    is_automatic: bool,
    buffer: Vec<u8>,
    /// `SCAN` may repeat a key, and a server refuses a file that does.
    written: KeySet,
}

impl FileSink {
    fn new(job: Job, clock: Clock, file: File, format: Option<Format>) -> Self {
        let mut buffer = Vec::new();
        let mut writer = Writer::new(format.unwrap_or_default(), &mut buffer);
        writer.property("ctime", (clock.unix_ms() / 1000).to_string().as_bytes(), &mut buffer);
        let (is_automatic, written) = (format.is_none(), KeySet::default());
        Self { job, clock, file, writer, is_automatic, buffer, written }
    }

    /// Returns whether the file must be written again in a format that has TTLs of fields.
    fn needs_field_ttls(&self) -> bool {
        self.is_automatic && self.writer.dropped_ttl_count() > 0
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
        let outcome = self.writer.entry(&Entry { database, ..entry.clone() }, &mut self.buffer);
        self.job.report.record(entry.database, &entry.key, outcome.map_err(Into::into));
        ensure!(!self.needs_field_ttls(), "the format lacks the TTLs of hash fields");
        if self.buffer.len() >= BUFFER_LEN {
            self.file
                .write_all(&std::mem::take(&mut self.buffer))
                .context("cannot write the file")?;
        }
        let due = self.job.pacer.charge(1, entry.value.encoded_len(), now());
        due.map_or(Ok(()), |due| self.job.pacer.wait_until(due))
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        self.writer.library(code, &mut self.buffer);
        self.job.report.count("function_libraries", 1);
        Ok(())
    }
}
