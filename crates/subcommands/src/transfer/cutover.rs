//! `ringhold cutover`: ends the imports that follow a server, through their records in Ringhold.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::connection::{Reply, shown};
use super::dialer::Server;
use super::flags::{CopyArgs, CutoverArgs};
use super::pacer::{Pacer, now};
use super::target::Target;
use crate::{Exit, print_stderr};

const POLL_PERIOD: Duration = Duration::from_millis(50);
const REMEDY: &str = "run it again, or accept the databases as they are with --force";

/// An import, as `INFO imports` lists it.
pub(super) struct Record {
    pub(super) id: u64,
    pub(super) source: String,
    state: String,
    pub(super) databases: Vec<u64>,
}

/// A connection that reads and changes the records.
pub(super) struct Imports {
    pub(super) target: Target,
    pacer: Pacer,
}

pub(crate) fn run(args: &CutoverArgs) -> anyhow::Result<Exit> {
    let server = Server::of_ringhold(&args.ringhold)?;
    let mut databases = args.databases.clone();
    // Services append `/0` to every URL.
    databases.extend(server.database.filter(|it| *it > 0 && args.databases.is_empty()));
    let (mut imports, start, mut ended) = (Imports::connect(&server)?, now(), BTreeMap::new());
    if databases.is_empty() && !args.force {
        databases = without_tenants(imports.list(&[])?);
    }
    while let records @ [first, ..] = &imports.list(&databases)?[..] {
        if let Some(failed) = records.iter().find(|it| it.is_stopped() && !args.force) {
            bail!("the import from {} has failed (see its report): {REMEDY}", printable(failed));
        }
        for record in records {
            if ended.insert(record.id, printable(record)).is_some() {
                continue;
            }
            if args.force {
                // Every node must refuse the import's writes before any accepts a client's.
                imports.step("STOP", record.id)?;
                imports.show_failure()?;
                imports.step("END", record.id)?;
            } else {
                imports.step("CUTOVER", record.id)?;
                print_stderr(&format!("waiting for the import from {}", printable(record)));
            }
        }
        if !args.force && now() - start >= args.timeout {
            print_stderr(&format!(
                "error: the import from {} has not ended in time, so its databases are still \
                 read-only. If it is running, it ends once it has caught up and the source is no \
                 longer written: stop all writers of the source. If not, {REMEDY}",
                printable(first)
            ));
            return Ok(Exit::Unknown);
        }
        imports.pacer.wait_until(now() + POLL_PERIOD)?;
    }
    ensure!(
        args.force || !ended.is_empty(),
        "Ringhold lists no such import: check --endpoint and --db"
    );
    // The reply waits until the other nodes accept writes too.
    ended.keys().try_for_each(|id| imports.step("END", *id))?;
    // An import changes its id when it gains a database.
    for source in BTreeSet::from_iter(ended.into_values()) {
        let verb = if args.force { "abandoned" } else { "completed" };
        let line = format!("{verb} the import from {source}: its databases accept writes");
        writeln!(std::io::stdout(), "{line}").context(crate::STDOUT)?;
    }
    Ok(Exit::Done)
}

/// Returns the databases of the imports that other users, who are limited to some databases, have
/// not begun. Those users cut over when their own writers have stopped.
fn without_tenants(records: Vec<Record>) -> Vec<u64> {
    let mut own = records;
    let tenants = Vec::from_iter(own.extract_if(.., |it| it.source.contains(" (user ")));
    for record in tenants.iter().filter(|_| !own.is_empty()) {
        let (source, database) = (printable(record), record.databases.first().unwrap_or(&0));
        print_stderr(&format!("leaving the import from {source}: end it with --db {database}"));
    }
    own.into_iter().flat_map(|it| it.databases).collect()
}

fn printable(record: &Record) -> String {
    shown(record.source.as_bytes())
}

impl Record {
    pub(super) fn is_ending(&self) -> bool {
        self.state == "ending"
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.state == "stopped"
    }

    fn parse(line: &str) -> Option<Self> {
        let (id, rest) = line.strip_prefix("import_")?.split_once(":state=")?;
        let (state, rest) = rest.split_once(",databases=")?;
        let (databases, source) = rest.split_once(",source=")?;
        let databases = databases.split('+').filter_map(|it| it.parse().ok()).collect();
        Some(Self { id: id.parse().ok()?, source: source.into(), state: state.into(), databases })
    }
}

impl Imports {
    pub(super) fn connect(ringhold: &Server) -> anyhow::Result<Self> {
        let pacer = Pacer::new(&CopyArgs::default(), Arc::default());
        Ok(Self { target: Target::connect(ringhold)?, pacer })
    }

    pub(super) fn info(&mut self) -> anyhow::Result<String> {
        Ok(self.target.run(&[b"INFO", b"imports"], &self.pacer)?.text())
    }

    /// Returns the imports into any of `databases`, or all if that is empty.
    pub(super) fn list(&mut self, databases: &[u64]) -> anyhow::Result<Vec<Record>> {
        let info = self.info()?;
        let is_selected = |record: &Record| {
            databases.is_empty() || record.databases.iter().any(|it| databases.contains(it))
        };
        Ok(info.lines().filter_map(Record::parse).filter(is_selected).collect())
    }

    /// Runs a subcommand of `IMPORT`. The reply may be an error that is not transient.
    pub(super) fn request(
        &mut self,
        name: &str,
        id: u64,
        rest: &[String],
    ) -> anyhow::Result<Reply> {
        let id = id.to_string();
        let args = ["IMPORT", name, &id].into_iter().chain(rest.iter().map(String::as_str));
        self.target.request(&Vec::from_iter(args.map(str::as_bytes)), &self.pacer)
    }

    pub(super) fn step(&mut self, name: &str, id: u64) -> anyhow::Result<()> {
        if let Reply::Error(text) = self.request(name, id, &[])? {
            bail!("Ringhold refused IMPORT {name}: {text}");
        }
        Ok(())
    }

    /// Attaches this connection and `writer` to import `id`.
    pub(super) fn attach(&mut self, id: u64, writer: &mut Target) -> anyhow::Result<()> {
        self.target.attach(id, &self.pacer)?;
        writer.attach(id, &self.pacer)
    }

    /// Gives a waiting `ringhold cutover` the time to see a stopped record before that is removed.
    pub(super) fn show_failure(&self) -> anyhow::Result<()> {
        self.pacer.wait_until(now() + 10 * POLL_PERIOD)
    }

    /// Like [`Self::step`], but does not wait for a failover. Returns whether it has succeeded.
    pub(super) fn try_step(&mut self, name: &str, id: u64) -> bool {
        let id = id.to_string();
        self.target.connection.call(&[b"IMPORT", name.as_bytes(), id.as_bytes()]).is_ok()
    }
}
