//! `ringhold import`: copies keys from a Redis or Valkey server, or from an RDB file.
//!
//! Both sources yield keys with RDB-encoded values. The [`Importer`] selects them and writes them
//! over RESP, so permissions, limits and replication apply as they do to any client.

mod connection;
mod file;
mod flags;
mod importer;
mod live;
mod pacer;
mod pieces;
mod report;
mod target;

use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;

use crate::Exit;
use file::RdbFile;
pub(crate) use flags::ImportArgs;
use importer::Importer;
use live::Servers;

/// Runs the import. The report is printed even if an error ends it early.
pub(crate) fn run(args: &ImportArgs) -> anyhow::Result<Exit> {
    args.check()?;
    let mut importer;
    let copied = if args.source.contains("://") {
        let servers = Servers::discover(args)?;
        importer = Importer::connect(args)?;
        servers.copy(&mut importer)
    } else {
        let file = RdbFile::verify(Path::new(&args.source))?;
        importer = Importer::connect(args)?;
        file.copy(&mut importer)
    };
    let result = copied.and_then(|()| importer.finish());
    let mut report = importer.report;
    report.is_finished = result.is_ok();
    let text = if args.json { format!("{}\n", report.json()) } else { report.text() };
    std::io::stdout().write_all(text.as_bytes()).context(crate::STDOUT)?;
    result.context("the import is incomplete (another run starts over)")?;
    Ok(if report.has_failures() { Exit::NotDone } else { Exit::Done })
}
