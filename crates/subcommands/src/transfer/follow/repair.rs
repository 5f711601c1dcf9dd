//! The second connection to a primary. It reads stale keys and the position of the stream.

use anyhow::{Context as _, ensure};
use ringhold_wire::rdb::aof::Command;
use ringhold_wire::rdb::file::Entry;

use super::ledger::Ledger;
use super::mirror::Mirror;
use crate::transfer::Sink as _;
use crate::transfer::connection::{Connection, Reply, encoded, field, number};
use crate::transfer::dialer::Server;
use crate::transfer::report::Skip;
use crate::transfer::scan::{BatchSize, Expiry};

/// A key as the source has it, and the offset at which it was read.
struct Copy {
    replies: [Reply; 2],
    offset: u64,
}

/// The keys of one read.
pub(super) struct Copies {
    database: u64,
    keys: Vec<Vec<u8>>,
    copies: Vec<Copy>,
    expiry: Expiry,
    sent_ms: i64,
}

pub(super) struct Control {
    connection: Connection,
    /// The id of the history that offsets belong to, or `None` with notifications.
    history: Option<String>,
    is_cluster: bool,
    expiry: Expiry,
    batch: BatchSize,
}

impl Control {
    pub(super) fn connect(
        server: &Server,
        history: Option<String>,
        now_ms: i64,
    ) -> anyhow::Result<Self> {
        let (mut connection, info) = server.connect()?;
        let expiry = Expiry::choose(&connection.request(Expiry::PROBE)?, &info, now_ms);
        connection.request(&[b"CLIENT", b"NO-TOUCH", b"ON"])?;
        let is_cluster = field(&info, "cluster_enabled") == Some("1");
        if is_cluster {
            // After a failover, this server is a replica that still has the right data.
            connection.request(&[b"READONLY"])?;
        }
        Ok(Self { connection, history, is_cluster, expiry, batch: BatchSize(1) })
    }

    pub(super) fn info(&mut self, section: &str) -> anyhow::Result<String> {
        Ok(self.connection.call(&[b"INFO", section.as_bytes()])?.text())
    }

    /// Like [`Self::info`], but fails on a replica that misses the writes of its primary.
    pub(super) fn status(&mut self, section: &str) -> anyhow::Result<String> {
        let info = self.info(section)?;
        ensure!(
            field(&info, "master_link_status") != Some("down"),
            "the source is a replica that has lost its primary"
        );
        Ok(info)
    }

    /// Returns the offset in a reply to `INFO`.
    pub(super) fn offset_in(&self, info: &str) -> anyhow::Result<u64> {
        ensure!(
            field(info, "master_replid") == self.history.as_deref(),
            "the source has failed over"
        );
        number(info, "master_repl_offset").context("the source reports no offset")
    }

    /// Returns the keys of a command that Ringhold lacks, or `None` if the source names none.
    pub(super) fn keys_of(&mut self, command: Command<'_>) -> anyhow::Result<Option<Vec<Vec<u8>>>> {
        let args = Vec::from_iter([&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(command.args()));
        let reply = self.connection.request(&args)?;
        let keys = reply.elements().iter().filter_map(Reply::bytes).map(<[u8]>::to_vec);
        Ok(Some(Vec::from_iter(keys)).filter(|keys| !keys.is_empty()))
    }

    /// Reads the oldest stale keys.
    pub(super) fn read(
        &mut self,
        ledger: &mut Ledger,
        now_ms: i64,
    ) -> anyhow::Result<Option<Copies>> {
        let Some((database, keys)) = ledger.oldest_stale(self.batch.0) else { return Ok(None) };
        self.connection.select(database)?;
        // A transaction ties the keys to an offset. In a cluster it has only one slot.
        let groups = keys.chunks(if self.is_cluster { 1 } else { keys.len() });
        let mut commands = Vec::new();
        for group in groups.clone() {
            let names = [b"DUMP", self.expiry.command()];
            let reads = group.iter().flat_map(|key| names.map(|name| encoded(&[name, key])));
            if self.history.is_some() {
                let end = [encoded(&[b"INFO", b"replication"]), encoded(&[b"EXEC"])];
                commands.extend([encoded(&[b"MULTI"])].into_iter().chain(reads).chain(end));
            } else {
                commands.extend(reads);
            }
        }
        self.connection.send(&commands.concat())?;
        let mut copies = Vec::new();
        groups.into_iter().try_for_each(|group| self.receive(group.len(), &mut copies))?;
        let len = copies.iter().filter_map(|it| it.replies[0].bytes()).map(<[u8]>::len).sum();
        self.batch.adapt(keys.len(), len);
        Ok(Some(Copies { database, keys, copies, expiry: self.expiry, sent_ms: now_ms }))
    }

    fn receive(&mut self, key_count: usize, copies: &mut Vec<Copy>) -> anyhow::Result<()> {
        let count = 2 * key_count + if self.history.is_some() { 3 } else { 0 };
        let mut replies: Vec<_> =
            (0..count).map(|_| self.connection.receive()).collect::<Result<_, _>>()?;
        if let Some(Reply::Error(text)) = replies.iter().find(|it| matches!(it, Reply::Error(_))) {
            anyhow::bail!("the source refused to read a key: {text}");
        }
        let mut offset = 0;
        if self.history.is_some() {
            let Some(Reply::Array(results)) = replies.pop() else {
                anyhow::bail!("EXEC failed on the source")
            };
            replies = results;
            offset = self.offset_in(&replies.pop().map(|it| it.text()).unwrap_or_default())?;
        }
        ensure!(replies.len() == 2 * key_count, "the source sent an invalid reply to EXEC");
        let mut replies = replies.into_iter();
        while let (Some(payload), Some(expiry)) = (replies.next(), replies.next()) {
            copies.push(Copy { replies: [payload, expiry], offset });
        }
        Ok(())
    }
}

impl Copies {
    pub(super) fn write(self, ledger: &mut Ledger, mirror: &mut Mirror<'_>) -> anyhow::Result<()> {
        let (database, done_count) = (self.database, mirror.job().report.done_count());
        for (key, Copy { replies, offset }) in self.keys.iter().zip(&self.copies) {
            let outcome = match self.expiry.decode(replies.each_ref(), self.sent_ms) {
                Ok((value, deadline_ms)) => {
                    mirror.overwrite(&Entry { database, key: key.into(), deadline_ms, value })?
                }
                Err(skip) => mirror.delete(database, key).map(|()| Err(skip))?,
            };
            if matches!(outcome, Err(Skip::Failed(_))) {
                mirror.job().report.record(database, key, outcome);
            }
            ledger.copied(*offset);
        }
        mirror.flush()?;
        mirror.job().report.count_as("keys_copied_again", done_count);
        Ok(())
    }
}
