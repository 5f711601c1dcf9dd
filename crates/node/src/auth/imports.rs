//! Refuses the writes of clients to a namespace that an import still overwrites.
//!
//! The checks run where permissions are checked. A change of the imports starts a new generation of
//! the users, so they cost an unrestricted session nothing while there is no import.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, Weak};

use ringhold_cluster::map::imports::{Imports, Phase};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_wire::resp::table::{CommandId, Flags};

use crate::databases::{copy_options, parse_database};
use crate::telemetry::lock;

/// A limit, so that it rolls back a script that has already written to another database.
pub(crate) const READ_ONLY: Failure = Failure::limit_text(
    "READONLY the database is being imported, and is read only until `ringhold cutover`",
);
const FENCED: Failure =
    Failure::text("READONLY this import was ended by `ringhold cutover --force` or by a later run");

/// A node's copy of the imports in the map.
#[derive(Debug, Default)]
pub struct ImportGuard {
    imports: Mutex<Imports>,
    /// Has the [`bit_of`] each imported namespace, so that writes to most others take no lock.
    filter: AtomicU64,
    /// The id of the import of each attached connection, which holds the other end.
    attached: Mutex<Vec<Weak<u64>>>,
}

fn bit_of(namespace: NamespaceId) -> u64 {
    1 << (namespace.0 % 64)
}

impl ImportGuard {
    /// Adopts `imports`. Returns whether they have changed.
    pub(crate) fn follow(&self, imports: &Imports) -> bool {
        let mut known = lock(&self.imports);
        if *known == *imports {
            return false;
        }
        known.clone_from(imports);
        let namespaces = imports.by_id.values().flat_map(|it| &it.namespaces);
        self.filter.store(namespaces.fold(0, |bits, id| bits | bit_of(*id)), Release);
        true
    }

    pub(crate) fn all(&self) -> Imports {
        lock(&self.imports).clone()
    }

    /// Counts import `id` as running for as long as the result exists.
    pub(crate) fn attach(&self, id: u64) -> Arc<u64> {
        let (mut attached, attachment) = (lock(&self.attached), Arc::new(id));
        attached.retain(|it| it.strong_count() > 0);
        attached.push(Arc::downgrade(&attachment));
        attachment
    }

    /// Returns the imports that have a connection to this node.
    #[must_use]
    pub fn attached(&self) -> Vec<u64> {
        lock(&self.attached).iter().filter_map(|it| Some(*it.upgrade()?)).collect()
    }

    /// Returns whether clients may not write to `namespace`.
    #[inline]
    #[must_use]
    pub fn protects(&self, namespace: NamespaceId) -> bool {
        self.filter.load(Acquire) & bit_of(namespace) != 0
            && lock(&self.imports).by_id.values().any(|it| it.namespaces.contains(&namespace))
    }

    /// Returns whether any write may be refused to a connection of `import`, or of a client.
    #[inline]
    pub(crate) fn restricts(&self, import: Option<u64>) -> bool {
        let Some(id) = import else { return self.filter.load(Acquire) != 0 };
        lock(&self.imports).by_id.get(&id).is_none_or(|it| it.phase == Phase::Stopped)
    }

    /// Returns whether a connection of `import`, or of a client, may write to `namespace`.
    pub(crate) fn admits(&self, import: Option<u64>, namespace: NamespaceId) -> bool {
        if import.is_some() { !self.restricts(import) } else { !self.protects(namespace) }
    }

    /// Checks a command that runs in `namespace`. A script passes, and its commands are checked.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others write to one database")]
    pub(crate) fn check(
        &self,
        import: Option<u64>,
        (id, args): (CommandId, Args<'_>),
        namespace: NamespaceId,
    ) -> Result<(), Failure> {
        if !self.restricts(import) || !id.resolve(args.get(1)).flags.has(Flags::WRITE) {
            return Ok(());
        }
        let names_protected = |idx| parse_database(args.get(idx)).is_ok_and(|it| self.protects(it));
        let is_refused = match id {
            CommandId::Import => false,
            _ if import.is_some() => return Err(FENCED),
            CommandId::Function => false,
            CommandId::FlushAll => (0..DATABASES).any(|it| self.protects(NamespaceId(it))),
            CommandId::SwapDb => names_protected(1) || names_protected(2),
            CommandId::Move => self.protects(namespace) || names_protected(2),
            CommandId::Copy => copy_options(args, namespace).is_ok_and(|it| self.protects(it.0)),
            _ => self.protects(namespace),
        };
        if is_refused { Err(READ_ONLY) } else { Ok(()) }
    }
}
