//! The functions that `FCALL` finds on this node: an index of the libraries in the map.
//!
//! Invariant: the index changes only while no batch is executing, so all calls of a transaction
//! see the same libraries.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::libraries::LibraryTable;
use ringhold_script::Script;

/// A function that can be called.
#[derive(Clone, Debug)]
pub(crate) struct Callable {
    pub(crate) library: Arc<Script>,
    /// The number of functions that the library registers before this one.
    pub(crate) position: usize,
    /// A bit for each of the [`ringhold_script::FUNCTION_FLAGS`].
    pub(crate) flags: u8,
    /// Whether it is routed by its declared keys, because its source proves that it uses no others.
    pub(crate) keeps_to_keys: bool,
}

/// The libraries of a node.
#[derive(Debug, Default)]
pub struct Functions(RwLock<Index>);

#[derive(Debug, Default)]
struct Index {
    table: Arc<LibraryTable>,
    scripts: BTreeMap<Arc<str>, Arc<Script>>,
    /// By name, in lowercase.
    functions: BTreeMap<Vec<u8>, Callable>,
}

impl Functions {
    /// Returns the stored libraries.
    #[must_use]
    pub fn table(&self) -> Arc<LibraryTable> {
        Arc::clone(&self.index().table)
    }

    /// Looks up a function, ignoring case.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Callable> {
        let functions = &self.index().functions;
        functions.get(name).or_else(|| functions.get(&name.to_ascii_lowercase())).cloned()
    }

    pub(crate) fn is_current(&self, map: &Map) -> bool {
        self.index().table == *map.libraries()
    }

    /// Adopts the libraries of `map`. No batch may be executing.
    pub(crate) fn follow(&self, map: &Map) {
        let mut index = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut old = std::mem::take(&mut *index).scripts;
        index.table = Arc::clone(map.libraries());
        for (name, library) in &map.libraries().libraries {
            let is_unchanged = old.get(name).is_some_and(|it| *it.source == *library.source);
            let kept = is_unchanged.then(|| old.remove(name)).flatten();
            let script = kept.unwrap_or_else(|| Arc::new(Script::of_library(&library.source)));
            script.set_current(true);
            let straying = script.straying_functions();
            for (position, function) in library.functions.iter().enumerate() {
                let keeps_to_keys =
                    straying.as_ref().is_some_and(|it| !it.contains(function.name.as_bytes()));
                let callable = Callable {
                    library: Arc::clone(&script),
                    position,
                    flags: function.flags,
                    keeps_to_keys,
                };
                index.functions.insert(function.name.to_ascii_lowercase().into(), callable);
            }
            index.scripts.insert(Arc::clone(name), script);
        }
        old.values().for_each(|script| script.set_current(false));
    }

    fn index(&self) -> RwLockReadGuard<'_, Index> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}
