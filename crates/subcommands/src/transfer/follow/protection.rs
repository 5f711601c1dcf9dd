//! The record in Ringhold that keeps clients from writing to the databases of a running import.
//!
//! The record outlives the process. If the databases hold only keys of the source, the upper half
//! of its id is the *lineage*, a hash of the source's processes. A later run with the same lineage
//! may then delete what it finds there. After a restart of the source, that may be the only copy.
//!
//! Without `--db`, the record has only the databases in which the source has had keys, because the
//! others may belong to running applications. It grows by being replaced.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};

use crate::print_stderr;
use crate::transfer::connection::{Reply, field};
use crate::transfer::cutover::Imports;
use crate::transfer::dialer::Server;
use crate::transfer::flags::CopyArgs;
use crate::transfer::key_sets::hash_of;
use crate::transfer::pacer::now;
use crate::transfer::servers::key_counts;
use crate::transfer::target::Target;

const LINEAGE_BITS: u64 = u64::MAX << 32;

/// The keys that an unfinished earlier run may have left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leftovers {
    None,
    /// All keys are copies from the same source processes.
    Disposable,
    /// They are mixed with other keys, or the source has restarted since.
    Doubtful,
}

pub(in crate::transfer) struct Protection {
    imports: Imports,
    /// `None` until the record exists, and if Ringhold cannot keep one.
    id: Option<u64>,
    source: String,
    /// The databases of Ringhold that the import may change.
    pub(super) databases: BTreeSet<u64>,
    /// Those of them that have only [`Leftovers::Disposable`] keys.
    pub(super) disposable: BTreeSet<u64>,
    lineage: Option<u64>,
    pub(super) leftovers: Leftovers,
    /// Whether the copy has begun.
    pub(super) has_written: bool,
}

impl Protection {
    /// Prepares the record for `source`, whose primaries have sent `infos`.
    pub(in crate::transfer) fn new(
        ringhold: &Server,
        source: String,
        infos: &[String],
        args: &CopyArgs,
    ) -> anyhow::Result<Self> {
        let (mut imports, pairs) = (Imports::connect(ringhold)?, args.database_pairs());
        let run_ids: Option<Vec<_>> = infos.iter().map(|it| field(it, "run_id")).collect();
        let lineage = run_ids.map(|ids| hash_of((ids, &pairs)) & LINEAGE_BITS);
        let selected = Vec::from_iter(pairs.iter().map(|it| it.1));
        let mut others = imports.list(&selected)?;
        let earlier = Vec::from_iter(
            others
                .extract_if(.., |it| it.source == source || Some(it.id & LINEAGE_BITS) == lineage),
        );
        let left = BTreeSet::from_iter(earlier.iter().flat_map(|it| it.databases.clone()));
        let mut databases = BTreeSet::from_iter(selected.iter().copied());
        if args.databases.is_empty() {
            databases
                .retain(|it| left.contains(it) || infos.iter().any(|info| has_keys(info, *it)));
        }
        if databases.is_empty() {
            // The record of an empty source needs a database too.
            let is_free = |database: &u64| {
                !has_keys(&imports.target.info, *database)
                    && others.iter().all(|it| !it.databases.contains(database))
            };
            databases.insert(selected.into_iter().find(is_free).unwrap_or(0));
        }
        let (source, leftovers, disposable) = match &earlier[..] {
            // The same processes may have been reached under another address.
            [only] if Some(only.id & LINEAGE_BITS) == lineage => {
                (only.source.clone(), Leftovers::Disposable, left)
            }
            [] => (source, Leftovers::None, BTreeSet::new()),
            _ => (source, Leftovers::Doubtful, BTreeSet::new()),
        };
        let (id, has_written) = (None, false);
        Ok(Self { imports, id, source, databases, disposable, lineage, leftovers, has_written })
    }

    /// Fails if an earlier import has handed one of the databases over to clients.
    pub(in crate::transfer) fn check_first_run(&mut self) -> anyhow::Result<()> {
        let info = self.imports.info()?;
        for &database in &self.databases {
            let is_cut_over = match field(&info, &format!("last_import_db{database}")) {
                // This is also the end of an import that failed before its first write.
                Some("abandoned") => has_keys(&self.imports.target.info, database),
                outcome => outcome.is_some(),
            };
            ensure!(
                !is_cut_over,
                "database {database} has been cut over from an earlier import, and another would \
                 undo its clients' writes and make it read-only: pass --replace if you mean that"
            );
        }
        Ok(())
    }

    /// Makes the databases read-only for all connections but `writer`.
    pub(super) fn begin(&mut self, writer: &mut Target) -> anyhow::Result<()> {
        self.register(self.lineage.filter(|_| self.databases == self.disposable), writer)?;
        let list = Vec::from_iter(self.databases.iter().map(u64::to_string)).join(", ");
        print_stderr(&format!(
            "the imported databases are read-only until `ringhold cutover` or Ctrl-C: {list}"
        ));
        Ok(())
    }

    /// Adds a database to a running import.
    pub(super) fn extend(&mut self, database: u64, writer: &mut Target) -> anyhow::Result<()> {
        self.is_asked_to_end()?;
        self.databases.insert(database);
        self.begin(writer)
    }

    /// Records that the databases have only keys of the source.
    pub(super) fn claim_all_keys(&mut self, writer: &mut Target) -> anyhow::Result<()> {
        if self.id.is_some() && !self.is_asked_to_end()? {
            self.register(self.lineage, writer)?;
        }
        Ok(())
    }

    fn register(&mut self, lineage: Option<u64>, writer: &mut Target) -> anyhow::Result<()> {
        let id = lineage.unwrap_or(0) | hash_of((std::process::id(), now())) & !LINEAGE_BITS;
        let mut rest = vec![self.source.clone()];
        rest.extend(self.databases.iter().map(u64::to_string));
        // The record may exist even if no reply arrives.
        let earlier = self.id.replace(id);
        let reply = self.imports.request("BEGIN", id, &rest)?;
        let Reply::Error(text) = &reply else {
            // Ringhold then refuses to replace this record once it has been stopped.
            return self.imports.attach(id, writer);
        };
        self.id = earlier;
        ensure!(
            !reply.has_code(&["NOPERM"]),
            "this user cannot keep clients from writing during the import ({text}): give it \
             `~* +@write` in Ringhold"
        );
        bail!("Ringhold refused IMPORT BEGIN: {text}")
    }

    /// Returns whether `ringhold cutover` waits for this import. Fails if it may no longer write.
    pub(super) fn is_asked_to_end(&mut self) -> anyhow::Result<bool> {
        let Some(id) = self.id else { return Ok(false) };
        match self.imports.list(&[])?.iter().find(|it| it.id == id) {
            Some(record) if !record.is_stopped() => Ok(record.is_ending()),
            Some(_) | None => {
                bail!("the import was ended by `ringhold cutover --force` or by a later run")
            }
        }
    }

    /// Cuts over after a complete copy.
    pub(in crate::transfer) fn release(mut self) -> anyhow::Result<()> {
        let Some(id) = self.id else { return Ok(()) };
        self.is_asked_to_end()?;
        self.imports.step("END", id)
    }

    /// Ends a failed import. The databases stay read-only if they have an incomplete copy.
    pub(in crate::transfer) fn abandon(mut self) {
        let Some(id) = self.id else { return };
        // To a `ringhold cutover` that waits, a missing record means success.
        let may_remove = !self.has_written
            && self.leftovers == Leftovers::None
            && self.is_asked_to_end().is_ok_and(|it| !it);
        let is_done = self.imports.try_step("STOP", id)
            && (!may_remove
                || self.imports.show_failure().is_ok() && self.imports.try_step("END", id));
        let is_gone =
            is_done && self.imports.list(&[]).is_ok_and(|all| all.iter().all(|it| it.id != id));
        if !is_gone {
            print_stderr(
                "the imported databases stay read-only: run the import again, or accept them as \
                 they are with `ringhold cutover --force`",
            );
        }
    }
}

/// Returns whether a reply to `INFO` shows keys in `database`. Some services list no databases.
fn has_keys(info: &str, database: u64) -> bool {
    let count = key_counts(info, &CopyArgs::default()).remove(&database);
    count.is_some_and(|it| it > 0 || !info.contains("# Keyspace"))
}
