//! The bounded cache of script sources.
//!
//! Loaded scripts and those that were only passed to `EVAL` have separate limits, so that a client
//! that generates scripts cannot displace the loaded ones. Each class evicts in FIFO order, with a
//! second chance for scripts that have run.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};

use super::{Digest, Script};

/// Maximum bytes of loaded scripts.
const LOADED_LEN_MAX: usize = 16 << 20;
/// Maximum bytes of scripts that were only evaluated.
const EVALUATED_LEN_MAX: usize = 4 << 20;
/// Maximum number of those, as in Valkey. Each engine holds several times a script's length for it.
const EVALUATED_COUNT_MAX: usize = 500;
/// Bytes counted for each script in addition to its source.
const OVERHEAD_LEN: usize = 512;

/// The scripts that `EVALSHA` can run.
#[derive(Default)]
pub struct Cache(RwLock<Classes>);

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Classes {
    loaded: Class,
    evaluated: Class,
}

#[derive(Default)]
struct Class {
    scripts: BTreeMap<Digest, Arc<Script>>,
    order: VecDeque<Digest>,
    len: usize,
}

impl Cache {
    pub fn get(&self, digest: Digest) -> Option<Arc<Script>> {
        let classes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let loaded = classes.loaded.scripts.get(&digest);
        loaded.or_else(|| classes.evaluated.scripts.get(&digest)).cloned()
    }

    pub fn has(&self, digest: Digest) -> bool {
        let Classes { loaded, evaluated } = &*self.0.read().unwrap_or_else(PoisonError::into_inner);
        loaded.scripts.contains_key(&digest) || evaluated.scripts.contains_key(&digest)
    }

    /// Returns the script whose digest is the argument `text`.
    pub fn named(&self, text: &[u8]) -> Option<Arc<Script>> {
        self.get(Digest::parse(text)?)
    }

    /// Returns the digests of the loaded scripts, oldest first.
    pub fn loaded(&self) -> Vec<Digest> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).loaded.order.clone().into()
    }

    /// Adds a script from `SCRIPT LOAD` or from another node.
    pub fn add_loaded(&self, script: &Arc<Script>) {
        let mut classes = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if classes.evaluated.remove(script.digest) {
            classes.evaluated.order.retain(|digest| *digest != script.digest);
        }
        classes.loaded.add(script, LOADED_LEN_MAX, usize::MAX);
    }

    /// Adds a script from `EVAL`.
    pub fn add_evaluated(&self, script: &Arc<Script>) {
        let mut classes = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if !classes.loaded.scripts.contains_key(&script.digest) {
            classes.evaluated.add(script, EVALUATED_LEN_MAX, EVALUATED_COUNT_MAX);
        }
    }

    pub fn flush(&self) {
        let mut classes = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let Classes { loaded, evaluated } = std::mem::take(&mut *classes);
        for script in loaded.scripts.values().chain(evaluated.scripts.values()) {
            script.is_cached.store(false, Relaxed);
        }
    }

    /// Returns the number of scripts and the bytes that they use.
    pub fn usage(&self) -> (usize, usize) {
        let Classes { loaded, evaluated } = &*self.0.read().unwrap_or_else(PoisonError::into_inner);
        (loaded.order.len() + evaluated.order.len(), loaded.len + evaluated.len)
    }
}

impl Class {
    fn add(&mut self, script: &Arc<Script>, len_max: usize, count_max: usize) {
        if self.scripts.contains_key(&script.digest) {
            return;
        }
        self.len += script.source.len() + OVERHEAD_LEN;
        let mut chances = self.order.len();
        while (self.len > len_max || self.order.len() >= count_max)
            && let Some(oldest) = self.order.pop_front()
        {
            if chances > 0 && self.scripts[&oldest].is_used.swap(false, Relaxed) {
                chances -= 1;
                self.order.push_back(oldest);
            } else {
                self.remove(oldest);
            }
        }
        script.is_cached.store(true, Relaxed);
        self.scripts.insert(script.digest, Arc::clone(script));
        self.order.push_back(script.digest);
    }

    /// Removes a script, except from `order`. Returns whether it was present.
    fn remove(&mut self, digest: Digest) -> bool {
        let Some(script) = self.scripts.remove(&digest) else { return false };
        script.is_cached.store(false, Relaxed);
        self.len -= script.source.len() + OVERHEAD_LEN;
        true
    }
}
