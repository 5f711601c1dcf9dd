//! Ringhold as the copy of a source: which keys belong to the copy, and which of them can expire.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use ringhold_wire::rdb::Kind;
use ringhold_wire::rdb::aof::Command;
use ringhold_wire::rdb::file::Entry;

use super::libraries::Libraries;
use super::protection::{Leftovers, Protection};
use crate::transfer::connection::{Reply, encoded};
use crate::transfer::importer::Importer;
use crate::transfer::key_sets::{KeyFilter, KeySet};
use crate::transfer::report::Skip;
use crate::transfer::servers::Slots;
use crate::transfer::{Job, Sink};

pub(super) struct Mirror<'a> {
    pub(super) importer: &'a mut Importer,
    /// Whether an earlier copy may have left keys.
    pub(super) is_used: bool,
    /// Whether Ringhold has several nodes.
    pub(super) is_cluster: bool,
    pub(super) protection: &'a mut Protection,
    /// The streams by source database, if their consumer groups change without notice.
    pub(super) streams: Option<BTreeSet<(u64, Vec<u8>)>>,
    /// The keys that Ringhold had before, and that the source has not touched. They are kept.
    pub(super) foreign: KeySet,
    /// The names of keys that have had a TTL, and of hashes whose fields have.
    pub(super) expiring: KeyFilter,
    pub(super) expiring_fields: KeyFilter,
    /// Keys of the selected database that are about to be deleted.
    deletions: Vec<Vec<u8>>,
    libraries: Libraries,
}

impl<'a> Mirror<'a> {
    pub(super) fn new(
        importer: &'a mut Importer,
        protection: &'a mut Protection,
    ) -> anyhow::Result<Self> {
        protection.begin(&mut importer.target)?;
        let is_used = protection.leftovers == Leftovers::Disposable;
        let unknown = &protection.databases - &protection.disposable;
        let (foreign, expiring, expiring_fields, deletions) = Default::default();
        let mut mirror = Self {
            is_cluster: importer.target.is_cluster(),
            importer,
            is_used,
            protection,
            streams: None,
            foreign,
            expiring,
            expiring_fields,
            deletions,
            libraries: Libraries::default(),
        };
        mirror.note_foreign_keys(unknown)?;
        Ok(mirror)
    }

    /// Records the keys of databases that have just become read-only.
    fn note_foreign_keys(&mut self, databases: BTreeSet<u64>) -> anyhow::Result<()> {
        for database in databases {
            self.importer.select(database)?;
            self.importer.target.scan(&self.importer.job.pacer, |_, keys| {
                keys.into_iter().for_each(|key| _ = self.foreign.insert(database, key));
                Ok(())
            })?;
        }
        if self.foreign.len() == 0 {
            self.protection.claim_all_keys(&mut self.importer.target)?;
        }
        Ok(())
    }

    /// Returns whether a database of the source is selected, but has had no key so far.
    pub(super) fn is_unused(&self, source_database: u64) -> bool {
        self.database_for(source_database)
            .is_some_and(|it| !self.protection.databases.contains(&it))
    }

    /// Makes an [unused](Self::is_unused) database part of the copy. It has the same number on both
    /// sides, because all databases of `--db` are in use from the start.
    pub(super) fn include(&mut self, database: u64) -> anyhow::Result<()> {
        if !self.is_unused(database) {
            return Ok(());
        }
        self.flush()?;
        let Importer { target, job: Job { pacer, .. }, .. } = &mut *self.importer;
        target.select(database, pacer)?;
        target.scan(pacer, |_, keys| {
            ensure!(
                keys.is_empty(),
                "the source has begun to use database {database}, which has other keys in Ringhold: \
                 name each database to import with --db, or with --db FROM:TO"
            );
            Ok(())
        })?;
        self.protection.extend(database, target)?;
        self.note_foreign_keys([database].into())
    }

    pub(super) fn finish(self) {
        // `--verify` must not count the keys of other applications as differences.
        self.importer.job.args.databases = self.database_pairs();
        let what = "keys that Ringhold had before and the source lacks (--verify lists them)";
        self.importer.job.report.warn(what, self.foreign.len());
    }

    /// Fails if the complete copy has keys that the source may have deleted since an earlier run.
    pub(super) fn check_leftovers(&self) -> anyhow::Result<()> {
        let count = self.foreign.len();
        ensure!(
            count == 0 || self.protection.leftovers != Leftovers::Doubtful,
            "the source lacks {count} keys that an unfinished import may have left in Ringhold, \
             unless they are older: list them with `import --verify`, run `ringhold cutover \
             --force`, delete those that are obsolete, and then import again"
        );
        Ok(())
    }

    /// Deletes the copies of the keys in `slots`, in one database of the source or in all.
    pub(super) fn clear(&mut self, slots: &Slots, only: Option<u64>) -> anyhow::Result<()> {
        self.flush()?;
        let pairs = self.database_pairs();
        for (_, database) in pairs.into_iter().filter(|it| only.is_none_or(|only| only == it.0)) {
            self.importer.select(database)?;
            let Importer { target, job: Job { pacer, .. }, .. } = &mut *self.importer;
            let is_all = slots.is_all() && self.foreign.len() == 0;
            // The user may lack the permission.
            if is_all && target.request(&[b"FLUSHDB"], pacer)?.bytes().is_some() {
                continue;
            }
            target.scan(pacer, |target, mut keys| {
                keys.retain(|key| slots.has_key(key) && !self.foreign.contains(database, key));
                let commands = Vec::from_iter(keys.iter().map(|key| encoded(&[b"UNLINK", key])));
                check_deleted(&target.run_idempotent(&commands, pacer)?)
            })?;
        }
        Ok(())
    }

    /// Deletes the copy of a key, now or with the next batch.
    pub(super) fn delete(&mut self, source_database: u64, key: &[u8]) -> anyhow::Result<()> {
        if self.is_unused(source_database) {
            return Ok(());
        }
        let Some(database) = self.select(source_database)? else { return Ok(()) };
        self.foreign.remove(database, key);
        if let Some(streams) = &mut self.streams {
            streams.remove(&(source_database, key.to_vec()));
        }
        self.deletions.push(encoded(&[b"UNLINK", key]));
        Ok(())
    }

    /// Makes a key equal to `entry`. A key that cannot be written is deleted, and the reason
    /// returned.
    pub(super) fn overwrite(&mut self, entry: &Entry<'_>) -> anyhow::Result<Result<(), Skip>> {
        self.include(entry.database)?;
        let database = self.select(entry.database)?;
        if entry.deadline_ms.is_some() {
            self.expiring.insert(&entry.key);
        }
        if entry.value.has_field_ttls() {
            self.expiring_fields.insert(&entry.key);
        }
        if let (Some(streams), Ok(Kind::Stream)) = (&mut self.streams, entry.value.kind()) {
            streams.insert((entry.database, entry.key.to_vec()));
        }
        let outcome = self.importer.write(entry)?;
        match database {
            Some(database) if outcome.is_ok() => _ = self.foreign.remove(database, &entry.key),
            _ => self.delete(entry.database, &entry.key)?,
        }
        if self.deletions.len() >= DELETIONS_MAX {
            self.flush()?;
        }
        Ok(outcome)
    }

    /// Applies a `FUNCTION` command. Each primary of a cluster sends the same one, so it may be
    /// repeated.
    pub(super) fn apply_function(&mut self, command: Command<'_>) -> anyhow::Result<()> {
        if command.is(1, "load") {
            return self.add_library(command.arg(command.arg_count() - 1));
        }
        let removed = self.libraries.follow(&Vec::from_iter(command.args()));
        for name in removed.context("cannot read the libraries that the source has restored")? {
            self.change_libraries(&[b"FUNCTION", b"DELETE", &name])?;
        }
        if command.is(1, "restore") {
            self.change_libraries(&[b"FUNCTION", b"RESTORE", command.arg(2), b"REPLACE"])?;
        }
        Ok(())
    }

    fn change_libraries(&mut self, args: &[&[u8]]) -> anyhow::Result<()> {
        let reply = self.importer.target.request(args, &self.importer.job.pacer)?;
        let has_failed =
            matches!(reply, Reply::Error(_)) && !reply.has_code(&["ERR Library not found"]);
        self.job()
            .report
            .lose("changes of function libraries that Ringhold refused", has_failed.into());
        Ok(())
    }

    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        self.importer.flush()?;
        let Importer { target, job, .. } = &mut *self.importer;
        check_deleted(&target.run_idempotent(&std::mem::take(&mut self.deletions), &job.pacer)?)
    }

    /// Returns the database of Ringhold for one of the source, if there is one.
    pub(super) fn database_for(&self, source_database: u64) -> Option<u64> {
        let database = self.importer.job.args.target_database(source_database)?;
        (database < ringhold_types::limits::DATABASES.into()).then_some(database)
    }

    /// Returns the databases of the copy, on the source and in Ringhold.
    fn database_pairs(&self) -> Vec<(u64, u64)> {
        let pairs = self.importer.job.args.database_pairs();
        pairs.into_iter().filter(|it| !self.is_unused(it.0)).collect()
    }

    fn select(&mut self, source_database: u64) -> anyhow::Result<Option<u64>> {
        let Some(database) = self.database_for(source_database) else { return Ok(None) };
        if database != self.importer.target.connection.database {
            self.flush()?;
            self.importer.select(database)?;
        }
        Ok(Some(database))
    }
}

/// Deletions are sent once there are this many.
const DELETIONS_MAX: usize = 512;

fn check_deleted(replies: &[Reply]) -> anyhow::Result<()> {
    match replies.iter().find(|reply| reply.has_code(&["NOPERM", "READONLY", "NOAUTH"])) {
        Some(Reply::Error(text)) => bail!("Ringhold refused to delete a key: {text}"),
        _ => Ok(()),
    }
}

impl Sink for Mirror<'_> {
    fn job(&mut self) -> &mut Job {
        &mut self.importer.job
    }

    fn unix_ms(&self) -> i64 {
        self.importer.unix_ms()
    }

    fn add(&mut self, entry: &Entry<'_>) -> anyhow::Result<()> {
        if let Err(skip) = self.overwrite(entry)? {
            self.importer.job.report.record(entry.database, &entry.key, Err(skip));
        }
        Ok(())
    }

    fn add_library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        self.libraries.add(code);
        self.importer.add_library(code)
    }
}
