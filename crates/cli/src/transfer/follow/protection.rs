//! The record in Ringhold that keeps clients from writing to the databases of a running import.
//!
//! The record outlives the process. If the databases hold only keys of the source, the upper half
//! of its id is the *lineage*, a hash of the source's processes. A later run with the same lineage
//! may then delete what it finds there. After a restart of the source, that may be the only copy.

use anyhow::{bail, ensure};

use crate::print_stderr;
use crate::transfer::connection::{Reply, field};
use crate::transfer::cutover::Imports;
use crate::transfer::dialer::Server;
use crate::transfer::flags::CopyArgs;
use crate::transfer::key_sets::hash_of;
use crate::transfer::pacer::now;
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
    databases: Vec<u64>,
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
        let databases = Vec::from_iter(pairs.iter().map(|it| it.1));
        let earlier = imports.list(&databases)?;
        let (source, leftovers) = match &earlier[..] {
            // The same processes may have been reached under another address.
            [only] if Some(only.id & LINEAGE_BITS) == lineage => {
                (only.source.clone(), Leftovers::Disposable)
            }
            _ if earlier.iter().any(|it| it.source == source) => (source, Leftovers::Doubtful),
            _ => (source, Leftovers::None),
        };
        Ok(Self { imports, id: None, source, databases, lineage, leftovers, has_written: false })
    }

    pub(super) fn is_active(&self) -> bool {
        self.id.is_some()
    }

    /// Makes the databases read-only for all connections but `writer`.
    pub(super) fn begin(&mut self, writer: &mut Target) -> anyhow::Result<()> {
        self.register(self.lineage.filter(|_| self.leftovers == Leftovers::Disposable), writer)?;
        if self.is_active() {
            print_stderr("the imported databases are read-only until `ringhold cutover` or Ctrl-C");
        }
        Ok(())
    }

    /// Records that the databases were found empty.
    pub(super) fn claim_all_keys(&mut self, writer: &mut Target) -> anyhow::Result<()> {
        if self.is_active() && !self.is_asked_to_end()? {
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
        let Reply::Error(text) = &reply else { return writer.attach(id) };
        self.id = earlier;
        let text = text.split(", with args").next().unwrap_or_default();
        let is_unsupported = reply.has_code(&["ERR unknown command", "ERR node ", "NOPERM"]);
        ensure!(is_unsupported && earlier.is_none(), "Ringhold refused IMPORT BEGIN: {text}");
        print_stderr(&format!(
            "warning: Ringhold cannot make the databases read-only ({text}), so end the import \
             with Ctrl-C before any client writes to Ringhold"
        ));
        Ok(())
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
