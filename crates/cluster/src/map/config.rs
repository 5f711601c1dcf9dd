//! The settings that `CONFIG SET` stores for all nodes. A stored value takes precedence over a
//! flag.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;

use super::Map;
use crate::codec::encoded_struct;

/// The only setting that the map interprets, because a database's record has a part of it.
pub const EVICTION_POLICY: &str = "maxmemory-policy";
/// The value of [`EVICTION_POLICY`] that turns eviction off.
pub const NO_EVICTION: &str = "noeviction";
/// Maximum bytes of all names and values. A change beyond it has no effect.
const CONFIG_LEN_MAX: usize = 16 * 1024;

/// The stored settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The number of changes so far.
    pub ver: u64,
    pub values: BTreeMap<Arc<str>, Arc<str>>,
}
encoded_struct!(Config { ver, values });

/// New values by name. `None` returns a setting to the flag of each node.
pub type ConfigValues = BTreeMap<Arc<str>, Option<Arc<str>>>;

impl Map {
    /// Returns the stored settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.version_3().config
    }

    /// Returns whether storing `values` would change nothing.
    #[must_use]
    pub fn has_config(&self, values: &ConfigValues) -> bool {
        let is_affected = |id: NamespaceId| id.0 < DATABASES && !self.has_own_protection(id);
        let mut databases = self.namespaces().filter(|(id, _)| is_affected(*id));
        values.iter().all(|(name, value)| self.config().values.get(name) == value.as_ref())
            && evicts(values).is_none_or(|evicts| databases.all(|it| it.1.is_evictable == evicts))
    }

    pub(super) fn configure(&mut self, as_of: u64, values: &ConfigValues) {
        let mut config = Config { ver: as_of.saturating_add(1), ..self.config().clone() };
        for (name, value) in values.clone() {
            match value {
                Some(value) => config.values.insert(name, value),
                None => config.values.remove(&name),
            };
        }
        let len: usize = config.values.iter().map(|(name, value)| name.len() + value.len()).sum();
        if as_of != self.config().ver || len > CONFIG_LEN_MAX {
            return;
        }
        if self.enable_version_3().is_none() {
            return;
        }
        evicts(values).into_iter().for_each(|evicts| self.apply_policy(evicts));
        self.version_3_mut().into_iter().for_each(|state| state.config = config.clone());
    }
}

/// Returns whether the policy in `values` evicts, or `None` if they set none.
fn evicts(values: &ConfigValues) -> Option<bool> {
    Some(values.get(EVICTION_POLICY)?.as_deref()? != NO_EVICTION)
}
