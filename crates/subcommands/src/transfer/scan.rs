//! Reads one running server with `SCAN` and `DUMP`, and continues after a lost connection.
//!
//! Replication would give a snapshot, but it makes the source fork, and hosted services disable it.

use anyhow::ensure;
use indicatif::ProgressBar;
use ringhold_wire::rdb::Encoded;
use ringhold_wire::rdb::file::Entry;

use super::Sink;
use super::connection::{Reply, encoded};
use super::dialer::Server;
use super::report::Skip;
use super::servers::key_counts;
use super::target::{Clock, Target};

/// The source buffers the payloads of a batch, so the number of keys adapts to this many bytes.
const BATCH_LEN: usize = 4 << 20;
const BATCH_KEYS_MAX: usize = 256;
/// Clocks that differ by less than this count as equal.
const SKEW_MAX_MS: u64 = 1000;

/// The number of keys to request at once. It starts at one, and at most doubles.
pub(super) struct BatchSize(pub(super) usize);

impl BatchSize {
    /// Adapts to a batch of `count` keys whose payloads had `len` bytes.
    pub(super) fn adapt(&mut self, count: usize, len: usize) {
        let mean_len = (len / count.max(1)).max(1);
        self.0 = (BATCH_LEN / mean_len).clamp(1, BATCH_KEYS_MAX.min(2 * self.0));
    }
}

/// The command that tells when a key expires.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    /// Exact, but needs Redis 7 and clocks that agree.
    Time,
    Ttl,
}

impl Expiry {
    /// Chooses the command for a server that has just sent `info`.
    pub(super) fn choose(probe: &Reply, info: &str, now_ms: i64) -> Self {
        let is_known = !probe.has_code(&["ERR", "NOPERM"]);
        let agrees = Clock::of(info).unix_ms().abs_diff(now_ms) < SKEW_MAX_MS;
        if is_known && agrees { Self::Time } else { Self::Ttl }
    }

    pub(super) const PROBE: &[&[u8]] = &[b"PEXPIRETIME", b"ringhold:probe"];

    pub(super) fn command(self) -> &'static [u8] {
        match self {
            Self::Time => b"PEXPIRETIME",
            Self::Ttl => b"PTTL",
        }
    }

    /// Decodes the replies to `DUMP` and to this command into the value and the deadline. A TTL
    /// counts from `sent_ms`, before the request, so no key outlives its original.
    pub(super) fn decode<'a>(
        self,
        [payload, expiry]: [&'a Reply; 2],
        sent_ms: i64,
    ) -> Result<(Encoded<'a>, Option<i64>), Skip> {
        match (payload, expiry) {
            (Reply::Bytes(payload), &Reply::Integer(ms @ -1..)) => {
                let base_ms = if matches!(self, Self::Ttl) { sent_ms } else { 0 };
                Ok((Encoded::from_payload(payload)?, (ms >= 0).then(|| base_ms.saturating_add(ms))))
            }
            (Reply::Null | Reply::Bytes(_), Reply::Integer(_)) => Err(Skip::Expired),
            (reply, _) if reply.has_code(&["MOVED", "ASK"]) => {
                Err(Skip::Failed("the key's slot was moving: run the import again".to_owned()))
            }
            (Reply::Error(text), _) | (_, Reply::Error(text)) => {
                Err(Skip::Failed(format!("the server replied {text}")))
            }
            _ => Err(Skip::Failed("the server sent an invalid reply".to_owned())),
        }
    }
}

/// A connection that reads keys.
pub(super) struct Reader {
    /// A cursor stays valid within one process or one Ringhold cluster, which is as far as a
    /// [`Target`] reconnects.
    server: Target,
    expiry: Expiry,
    batch: BatchSize,
}

impl Reader {
    pub(super) fn connect(server: &Server, now_ms: i64) -> anyhow::Result<Self> {
        let mut server = Target::connect(server)?;
        let expiry =
            Expiry::choose(&server.connection.request(Expiry::PROBE)?, &server.info, now_ms);
        Ok(Self { server, expiry, batch: BatchSize(1) })
    }

    /// Passes the function libraries and the keys of the selected databases to `sink`.
    pub(super) fn read_all(
        &mut self,
        sink: &mut dyn Sink,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        self.read_libraries(sink)?;
        let pacer = sink.job().pacer.unlimited();
        let Self { server, expiry, batch } = self;
        for database in key_counts(&server.info, &sink.job().args).into_keys() {
            server.select(database, &pacer)?;
            server.scan(&pacer, |server, keys| {
                let mut keys = &keys[..];
                while !keys.is_empty() {
                    let (first, rest) = keys.split_at(batch.0.min(keys.len()));
                    batch.adapt(first.len(), read_keys(first, server, *expiry, sink)?);
                    bar.inc(first.len() as u64);
                    keys = rest;
                }
                Ok(())
            })?;
        }
        let report = &mut sink.job().report;
        server.report_reset_slots(&pacer, report)
    }

    pub(super) fn read_libraries(&mut self, sink: &mut dyn Sink) -> anyhow::Result<()> {
        let count =
            super::connection::number(&self.server.info, "number_of_libraries").unwrap_or(0);
        if count == 0 {
            return Ok(());
        }
        let list = self.server.request(&[b"FUNCTION", b"LIST", b"WITHCODE"], &sink.job().pacer)?;
        if let Reply::Error(_) = list {
            sink.job().report.lose("function libraries not copied (allow FUNCTION LIST)", count);
        }
        let codes = list.elements().iter().filter_map(|it| it.property("library_code")?.bytes());
        codes.into_iter().try_for_each(|code| sink.add_library(code))
    }
}

/// Passes a batch of keys to `sink`, and returns the length of their payloads.
fn read_keys(
    keys: &[&[u8]],
    server: &mut Target,
    expiry: Expiry,
    sink: &mut dyn Sink,
) -> anyhow::Result<usize> {
    // `DUMP` counts as an access, which would erase the source's order of eviction. Older servers
    // refuse this command, and a new connection needs it again.
    let mut commands = vec![encoded(&[b"CLIENT", b"NO-TOUCH", b"ON"])];
    let names = [b"DUMP", expiry.command()];
    commands.extend(keys.iter().flat_map(|key| names.map(|name| encoded(&[name, key]))));
    let (sent_ms, database) = (sink.unix_ms(), server.connection.database);
    let replies = server.run_idempotent(&commands, &sink.job().pacer)?;
    for (key, pair) in keys.iter().zip(replies[1..].as_chunks::<2>().0) {
        ensure!(
            !pair.iter().any(|reply| reply.has_code(&["ERR unknown command"])),
            "the source lacks DUMP or PTTL: import an RDB file"
        );
        match expiry.decode([&pair[0], &pair[1]], sent_ms) {
            Ok((value, deadline_ms)) => {
                sink.add(&Entry { database, key: (*key).into(), deadline_ms, value })?;
            }
            Err(skip) => sink.job().report.record(database, key, Err(skip)),
        }
    }
    Ok(replies.iter().filter_map(Reply::bytes).map(<[u8]>::len).sum())
}
