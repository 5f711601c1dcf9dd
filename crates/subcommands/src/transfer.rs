//! `ringhold import` and `ringhold export`: move keys between Ringhold and Redis or Valkey.
//!
//! Every source (a server, an RDB file, an append-only file) yields keys with RDB-encoded values to
//! a [`Sink`], which writes them to a server, compares them with one, or writes them to a file.
//! Servers are reached over RESP, so permissions, limits and replication apply as to any client.

mod comparison;
mod connection;
pub(crate) mod cutover;
mod deadlines;
mod dialer;
mod digest;
mod download;
pub(crate) mod export;
mod file;
pub(crate) mod flags;
mod follow;
pub(crate) mod import;
mod importer;
mod input;
mod key_sets;
mod logged;
mod pacer;
mod parts;
mod pieces;
pub(crate) mod preload;
mod replay;
mod report;
mod scan;
mod sentinel;
mod servers;
mod target;
mod verifier;

use ringhold_wire::rdb::file::Entry;

use flags::CopyArgs;
use pacer::Pacer;
use report::Report;

/// The state that every transfer has.
struct Job {
    args: CopyArgs,
    pacer: Pacer,
    report: Report,
}

impl Job {
    fn new(args: CopyArgs, pacer: Pacer, verb: &'static str) -> Self {
        Self { args, pacer, report: Report::new(verb) }
    }
}

/// Receives the contents of a source. An error ends the transfer; a key that is skipped goes into
/// the report.
trait Sink {
    fn job(&mut self) -> &mut Job;

    /// Returns the Unix time in milliseconds that the deadlines of entries refer to.
    fn unix_ms(&self) -> i64;

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()>;

    /// Receives the source code of a function library.
    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()>;
}
