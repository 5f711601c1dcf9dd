//! The imports that follow another server. Clients may not write to their namespaces.
//!
//! ```text
//! Begin ─► Following ─ CutOver ─► Ending ─ End ─► (removed)
//!              └───────── Stop ─────┴─► Stopped ─ End ─┘
//! ```
//!
//! An import has no lease. If it expired, clients would write to an incomplete copy. Its end is
//! remembered, because another run would undo what clients have written since.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;

use super::Map;
use crate::codec::{encoded_enum, encoded_struct};

/// Maximum number of imports. Another one is refused.
pub const IMPORTS_MAX: usize = 64;

/// The progress of an import. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Only the import may write.
    Following,
    /// An operator has asked the import to catch up and end.
    Ending,
    /// The import has failed or was abandoned. It may no longer write either.
    Stopped,
}
encoded_enum!(Phase, "import phase" { 0 => Following, 1 => Ending, 2 => Stopped });

/// One run of `ringhold import --follow`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The address of the server that it follows.
    pub source: Arc<str>,
    pub namespaces: Vec<NamespaceId>,
    pub phase: Phase,
}
encoded_struct!(Import { source, namespaces, phase });

/// All imports of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imports {
    /// The number of changes so far.
    pub ver: u64,
    pub by_id: BTreeMap<u64, Import>,
}
encoded_struct!(Imports { ver, by_id });

/// A change of one import. Repeating it has no further effect.
#[derive(Clone, Debug)]
pub enum Step {
    /// Adds the import, in place of earlier runs from its source that it covers.
    Begin(Import),
    Advance(Phase),
    End,
}

impl Imports {
    /// Returns the next version, in which import `id` has taken `step`.
    #[must_use]
    pub fn after(&self, id: u64, step: Step) -> Self {
        let mut by_id = self.by_id.clone();
        match step {
            Step::Begin(_) if by_id.contains_key(&id) => {}
            Step::Begin(new) => {
                let is_covered = |id| new.namespaces.contains(&id);
                by_id.retain(|_, old| {
                    old.source != new.source || !old.namespaces.iter().copied().all(is_covered)
                });
                by_id.insert(id, new);
            }
            Step::Advance(phase) => {
                by_id.entry(id).and_modify(|it| it.phase = it.phase.max(phase));
            }
            Step::End => drop(by_id.remove(&id)),
        }
        Self { ver: self.ver.saturating_add(1), by_id }
    }
}

impl Map {
    /// Returns the imports that have not been cut over.
    #[must_use]
    pub fn imports(&self) -> &Imports {
        &self.version_4().imports
    }

    /// Returns the namespaces whose last import has ended, with the phase in which it did.
    pub fn ended_imports(&self) -> impl Iterator<Item = (NamespaceId, Phase)> {
        let ended = self.version_6.iter().flat_map(|state| &state.ended_imports);
        ended.map(|(id, phase)| (*id, *phase))
    }

    pub(super) fn note_ended_import(&mut self, namespace: NamespaceId, phase: Phase) {
        let is_known = self.namespaces().any(|(id, _)| id == namespace);
        if let Some(state) = self.version_6_mut().filter(|_| is_known || namespace.0 < DATABASES) {
            state.ended_imports.insert(namespace, phase);
        }
    }

    /// Records the namespaces that `next` releases, and forgets those that it imports again.
    fn note_ended_imports(&mut self, next: &Imports) {
        let before = self.imports().clone();
        let Some(state) = self.version_6_mut() else { return };
        for import in before.by_id.values() {
            state.ended_imports.extend(import.namespaces.iter().map(|id| (*id, import.phase)));
        }
        let is_imported = |id| next.by_id.values().any(|import| import.namespaces.contains(&id));
        state.ended_imports.retain(|id, _| !is_imported(*id));
    }

    pub(super) fn set_imports(&mut self, imports: &Imports) {
        let is_next = imports.ver.checked_sub(1) == Some(self.imports().ver);
        if is_next && imports.by_id.len() <= IMPORTS_MAX {
            self.enable_version_4();
            self.note_ended_imports(imports);
            self.version_4_mut().into_iter().for_each(|state| state.imports = imports.clone());
        }
    }
}
