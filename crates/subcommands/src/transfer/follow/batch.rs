//! Applies the commands of the stream in pipelines, and marks the keys of those that go wrong.

use std::ops::Range;

use anyhow::bail;
use ringhold_types::slot::Slot;
use ringhold_wire::rdb::aof::{Command, Decoder};
use ringhold_wire::resp::command::command as encode;
use ringhold_wire::resp::table::{self, CommandId};

use super::effect::{Effect, effect_of, key_in_other_database, ttls_of};
use super::ledger::Ledger;
use super::mirror::Mirror;
use super::quiet::is_deletion;
use crate::transfer::connection::{Reply, encoded};
use crate::transfer::importer::Importer;
use crate::transfer::logged::{keys_of, row_of, stray_limit_idx};
use crate::transfer::pacer::now;

/// The keys of a longer command are copied instead, in pieces that stay within the node's limits.
const COMMAND_LEN_MAX: usize = 4 << 20;
/// After this many renames across slots in a batch, the new names are read from the source. The
/// first ones are replayed, because reading a large key blocks the source.
const RENAMES_MAX: usize = 8;

/// A command with its place in the stream.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) command: Command<'a>,
    pub(super) row: &'static table::Command,
    /// The database on the source.
    pub(super) database: u64,
    /// The offset of the end of the command, or of its transaction.
    pub(super) offset: u64,
}

enum Sent {
    Select,
    /// A command, after a `PTTL` for each of its keys that can expire.
    Command {
        bytes: Range<usize>,
        database: u64,
        probe_count: usize,
        is_deletion: bool,
    },
}

#[derive(Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
    sent: Vec<Sent>,
    reply_count: usize,
    rename_count: usize,
    /// The deletions that have found nothing, in all flushes so far.
    pub(super) ineffective_count: u64,
}

impl Change<'_> {
    /// Returns whether the command moves data between the slots of a Ringhold cluster.
    fn is_move(self, mirror: &Mirror<'_>) -> bool {
        matches!(self.row.id, CommandId::SMove | CommandId::Rename | CommandId::RenameNx)
            && Slot::of_key(self.command.arg(1)) != Slot::of_key(self.command.arg(2))
            && mirror.database_for(self.database).is_some()
            && mirror.is_cluster
    }
}

impl Batch {
    /// Returns whether `change` is one of many renames, so that reading its key again is cheaper.
    pub(super) fn prefers_copy(&self, change: Change<'_>, mirror: &Mirror<'_>) -> bool {
        self.rename_count >= RENAMES_MAX
            && change.row.id != CommandId::SMove
            && change.is_move(mirror)
    }

    /// Deletes the old name of a rename, and has the new one read from the source.
    pub(super) fn add_as_copy(
        &mut self,
        change: Change<'_>,
        ledger: &mut Ledger,
        mirror: &mut Mirror<'_>,
    ) -> anyhow::Result<()> {
        ledger.bypass(change.database, &[change.command.arg(2)], change.offset);
        self.add_instead(&[b"UNLINK", change.command.arg(1)], change, ledger, mirror)
    }

    /// Adds a command. One that moves data between slots is a transaction in a cluster, which the
    /// rest of the pipeline would wait for, so `SMOVE` is replaced.
    pub(super) fn add(
        &mut self,
        change: Change<'_>,
        ledger: &mut Ledger,
        mirror: &mut Mirror<'_>,
    ) -> anyhow::Result<()> {
        let (Change { command, row, .. }, is_move) = (change, change.is_move(mirror));
        // A source logs these commands only if they have succeeded.
        if is_move && row.id == CommandId::SMove {
            let [from, to, member] = [1, 2, 3].map(|idx| command.arg(idx));
            self.add_instead(&[b"SADD", to, member], change, ledger, mirror)?;
            return self.add_instead(&[b"SREM", from, member], change, ledger, mirror);
        }
        self.rename_count += usize::from(is_move);
        self.add_unchanged(change, ledger, mirror);
        Ok(())
    }

    fn add_instead(
        &mut self,
        args: &[&[u8]],
        Change { database, offset, .. }: Change<'_>,
        ledger: &mut Ledger,
        mirror: &mut Mirror<'_>,
    ) -> anyhow::Result<()> {
        for command in Decoder::default().decode(&encoded(args))?.commands() {
            let row = row_of(command).expect("the table has every replacement");
            self.add_unchanged(Change { command, row, database, offset }, ledger, mirror);
        }
        Ok(())
    }

    fn add_unchanged(&mut self, change: Change<'_>, ledger: &mut Ledger, mirror: &mut Mirror<'_>) {
        let Change { command, row, database, offset } = change;
        if let Some((other, key)) = key_in_other_database(command, row.id)
            && mirror.database_for(other).is_some()
        {
            ledger.bypass(other, &[key], offset);
        }
        let Some(target) = mirror.database_for(database) else {
            let count = mirror.importer.job.args.target_database(database).map_or(0, |_| 1);
            let what = "writes to databases above 15 (use --db FROM:TO)";
            return mirror.importer.job.report.lose(what, count);
        };
        let (keys, effect) = (Vec::from_iter(keys_of(command, row)), effect_of(command, row.id));
        let is_foreign = keys.iter().any(|key| mirror.foreign.contains(target, key));
        let is_opaque = match effect {
            Effect::UpdateField => mirror.expiring_fields.may_contain(command.arg(1)),
            Effect::Opaque => true,
            // A hash disappears with its last field.
            Effect::Update => {
                keys.len() > 1 && keys.iter().any(|key| mirror.expiring_fields.may_contain(key))
            }
            Effect::Overwrite => false,
        };
        let len_max = COMMAND_LEN_MAX.min(mirror.importer.target.value_len_max);
        if is_foreign || is_opaque || command.bytes.len() > len_max {
            return ledger.bypass(database, &keys, offset);
        }
        if !ledger.admits(database, &keys, offset) {
            return;
        }
        let selected = &mut mirror.importer.target.connection.database;
        if std::mem::replace(selected, target) != target {
            encode(&mut self.bytes, &[b"SELECT", target.to_string().as_bytes()]);
            self.push(Sent::Select, 1);
        }
        let mut probe_count = 0;
        for key in keys
            .iter()
            .filter(|key| effect != Effect::Overwrite && mirror.expiring.may_contain(key))
        {
            encode(&mut self.bytes, &[b"PTTL", key]);
            probe_count += 1;
        }
        note_ttls(change, effect, &keys, mirror);
        let start = self.bytes.len();
        match stray_limit_idx(command, row.id) {
            Some(idx) => {
                let args = command.args().take(idx).chain(command.args().skip(idx + 2));
                encode(&mut self.bytes, &Vec::from_iter(args));
            }
            None => self.bytes.extend_from_slice(command.bytes),
        }
        let (bytes, is_deletion) = (start..self.bytes.len(), is_deletion(command));
        self.push(Sent::Command { bytes, database, probe_count, is_deletion }, probe_count + 1);
    }

    fn push(&mut self, sent: Sent, reply_count: usize) {
        self.sent.push(sent);
        self.reply_count += reply_count;
    }

    pub(super) fn flush(
        &mut self,
        ledger: &mut Ledger,
        importer: &mut Importer,
    ) -> anyhow::Result<()> {
        let Self { bytes, sent, reply_count, ineffective_count, .. } = std::mem::take(self);
        self.ineffective_count = ineffective_count;
        let start = now();
        let replies = importer.target.exchange(&bytes, reply_count, &importer.job.pacer)?;
        // A key that was due to expire during the exchange may have been gone for its command.
        let margin_ms =
            i64::try_from((now() - start).as_millis()).unwrap_or(i64::MAX).saturating_add(1);
        let is_alive =
            |probe: &Reply| matches!(probe, Reply::Integer(ms) if *ms == -1 || *ms > margin_ms);
        let (mut replies, mut has_failure) = (&replies[..], false);
        for sent in sent {
            let Sent::Command { bytes: range, database, probe_count, is_deletion } = sent else {
                if let reply @ Reply::Error(text) = &replies[0]
                    && !reply.has_code(&["INDOUBT"])
                {
                    bail!("Ringhold refused SELECT: {text}");
                }
                replies = &replies[1..];
                continue;
            };
            let (probes, reply) = (&replies[..probe_count], &replies[probe_count]);
            replies = &replies[probe_count + 1..];
            self.ineffective_count += u64::from(is_deletion && *reply == Reply::Integer(0));
            // -2 is the reply for a missing hash field.
            let is_wrong = matches!(reply, Reply::Error(_))
                || reply.elements().contains(&Reply::Integer(-2))
                || !probes.iter().all(is_alive);
            has_failure |= is_wrong;
            if has_failure {
                mark_keys(&bytes[range], database, is_wrong, ledger)?;
            }
        }
        Ok(())
    }
}

/// Remembers which keys can expire. A command with several keys may move a TTL between them.
fn note_ttls(change: Change<'_>, effect: Effect, keys: &[&[u8]], mirror: &mut Mirror<'_>) {
    let (ttls, may_move) =
        (ttls_of(change.command, change.row.id), effect != Effect::Overwrite && keys.len() > 1);
    for (is_set, filter) in
        [(ttls.of_key, &mut mirror.expiring), (ttls.of_fields, &mut mirror.expiring_fields)]
    {
        if is_set || may_move && keys.iter().any(|key| filter.may_contain(key)) {
            keys.iter().for_each(|key| filter.insert(key));
        }
    }
}

/// Marks the keys of a command that went wrong, or that used a key of an earlier one that did.
fn mark_keys(
    bytes: &[u8],
    database: u64,
    is_wrong: bool,
    ledger: &mut Ledger,
) -> anyhow::Result<()> {
    for command in Decoder::default().decode(bytes)?.commands() {
        let keys =
            Vec::from_iter(row_of(command).into_iter().flat_map(|row| keys_of(command, row)));
        if is_wrong || keys.iter().any(|key| ledger.is_stale(database, key)) {
            keys.iter().for_each(|key| ledger.mark_stale(database, key));
        }
    }
    Ok(())
}
