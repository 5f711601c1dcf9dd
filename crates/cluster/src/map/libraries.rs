//! The Lua libraries of `FUNCTION LOAD`. Their code is opaque here.
//!
//! The node that proposes a library has run it and lists its functions, so applying the log needs
//! no interpreter.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ringhold_types::id::MapIdx;

use super::Map;
use super::history::{ChangeId, History};
use crate::codec::{Decode, Encode, Malformed, Reader, encoded_struct};

/// Maximum bytes of all libraries. One log entry must be able to replace all of them.
pub const LIBRARIES_LEN_MAX: usize = 1000 * 1024;
/// Upper bound on the bytes that encode a library or a function, besides its strings.
const OVERHEAD_LEN: usize = 16;

/// A function that a library registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    pub name: Arc<str>,
    pub description: Option<Arc<[u8]>>,
    /// A bit for each flag, as the script engine numbers them.
    pub flags: u8,
}
encoded_struct!(Function { name, description, flags });

/// The code of a library, and its functions.
#[derive(Clone, PartialEq, Eq)]
pub struct Library {
    pub source: Arc<[u8]>,
    pub functions: Vec<Function>,
}
encoded_struct!(Library { source, functions });

/// Libraries by name.
pub type Libraries = BTreeMap<Arc<str>, Library>;

/// The stored libraries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LibraryTable {
    pub history: History,
    /// The log index of the last change.
    pub changed_at: MapIdx,
    pub libraries: Libraries,
}
encoded_struct!(LibraryTable { history, changed_at, libraries });

/// A conditional change of the stored libraries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryChange {
    pub id: ChangeId,
    /// The [version](History::ver) to which the change applies.
    pub as_of: u64,
    pub removal: Removal,
    /// These replace the libraries with the same names.
    pub added: Libraries,
}
encoded_struct!(LibraryChange { id, as_of, removal, added });

/// The libraries that a change deletes before it adds any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    None,
    One { name: Arc<str> },
    All,
}
crate::codec::encoded_enum!(Removal, "removal" { 0 => None, 1 => One { name }, 2 => All });

impl LibraryChange {
    /// Returns `libraries` after the change.
    #[must_use]
    pub fn applied_to(&self, libraries: &Libraries) -> Libraries {
        let mut changed = libraries.clone();
        match &self.removal {
            Removal::None => {}
            Removal::One { name } => drop(changed.remove(name)),
            Removal::All => changed.clear(),
        }
        changed.extend(self.added.clone());
        changed
    }
}

/// Returns the bytes that count toward [`LIBRARIES_LEN_MAX`].
#[must_use]
pub fn stored_len(libraries: &Libraries) -> usize {
    let function_len = |it: &Function| {
        OVERHEAD_LEN + it.name.len() + it.description.as_ref().map_or(0, |text| text.len())
    };
    let library_len = |(name, it): (&Arc<str>, &Library)| {
        let functions_len: usize = it.functions.iter().map(function_len).sum();
        OVERHEAD_LEN + name.len() + it.source.len() + functions_len
    };
    libraries.iter().map(library_len).sum()
}

impl Map {
    /// Returns the stored libraries.
    #[must_use]
    pub fn libraries(&self) -> &Arc<LibraryTable> {
        &self.version_3().libraries
    }

    pub(super) fn change_libraries(&mut self, change: &LibraryChange) {
        let table = self.libraries();
        let Some(history) = table.history.after(change.as_of, change.id) else { return };
        let (libraries, changed_at) = (change.applied_to(&table.libraries), self.idx);
        if stored_len(&libraries) <= LIBRARIES_LEN_MAX
            && let Some(state) = self.enable_version_3()
        {
            state.libraries = Arc::new(LibraryTable { history, changed_at, libraries });
        }
    }
}

impl Decode for Arc<LibraryTable> {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        LibraryTable::decode(reader).map(Self::new)
    }
}

impl Encode for Arc<LibraryTable> {
    fn encode(&self, out: &mut Vec<u8>) {
        LibraryTable::encode(self, out);
    }
}

impl fmt::Debug for Library {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Library").field("len", &self.source.len()).finish_non_exhaustive()
    }
}
