//! The settings that `CONFIG SET` stores for all nodes. A stored value takes precedence over a
//! flag, until a node starts with another value of that flag. The flag then replaces the stored
//! value. Removing that instead would return the other nodes to their old flags in a rolling
//! restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::{Member, NamespaceId, NodeId};
use ringhold_types::limits::DATABASES;

use super::Map;
use crate::codec::encoded_struct;

/// The only setting that the map interprets, because a database's record has a part of it.
pub const EVICTION_POLICY: &str = "maxmemory-policy";
/// The value of [`EVICTION_POLICY`] that turns eviction off.
pub const NO_EVICTION: &str = "noeviction";
/// The value that an upgrade stores for a cache that relies on `allkeys-lfu` as the default. It is
/// nobody's choice, so it yields to a flag and ends no protection.
pub const FORMER_DEFAULT: &str = "former-default";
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

/// The values that a node has started with, by name.
pub type Flags = BTreeMap<Arc<str>, Arc<str>>;

impl Map {
    /// Returns the flags that `node` has recorded last.
    #[must_use]
    pub fn flags_of(&self, node: NodeId) -> Option<&Flags> {
        let mut groups = self.version_6.as_ref()?.flags.iter();
        groups.find(|(_, nodes)| nodes.contains(&node)).map(|(flags, _)| flags)
    }

    /// Returns those of the new `flags` of `node` that replace a stored value.
    #[must_use]
    pub fn replacing_flags(&self, node: NodeId, flags: &Flags) -> Flags {
        let Some(recorded) = self.flags_of(node) else { return Flags::new() };
        let mut replacing = flags.clone();
        replacing.retain(|name, value| {
            self.config().values.contains_key(name) && recorded.get(name) != Some(value)
        });
        replacing
    }

    pub(super) fn set_flags(&mut self, by: Member, flags: &Flags) {
        if !self.is_alive(by) || len_of(flags) > CONFIG_LEN_MAX {
            return;
        }
        let replacing = self.replacing_flags(by.node, flags);
        if !replacing.is_empty() {
            let values = replacing.into_iter().map(|(name, value)| (name, Some(value))).collect();
            self.configure(self.config().ver, &values);
        }
        self.forget_flags(by.node);
        if let Some(state) = self.version_6_mut() {
            let nodes = state.flags.entry(flags.clone()).or_default();
            nodes.push(by.node);
            nodes.sort_unstable();
        }
    }

    pub(super) fn forget_flags(&mut self, node: NodeId) {
        let Some(state) = self.version_6_mut() else { return };
        state.flags.retain(|_, nodes| {
            nodes.retain(|other| *other != node);
            !nodes.is_empty()
        });
    }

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
            && self
                .evicts(values)
                .is_none_or(|evicts| databases.all(|it| it.1.is_evictable == evicts))
    }

    pub(super) fn configure(&mut self, as_of: u64, values: &ConfigValues) {
        let mut config = Config { ver: as_of.saturating_add(1), ..self.config().clone() };
        for (name, value) in values.clone() {
            match value {
                Some(value) => config.values.insert(name, value),
                None => config.values.remove(&name),
            };
        }
        if as_of != self.config().ver || len_of(&config.values) > CONFIG_LEN_MAX {
            return;
        }
        if self.enable_version_3().is_none() {
            return;
        }
        self.evicts(values).into_iter().for_each(|evicts| self.apply_policy(evicts));
        self.version_3_mut().into_iter().for_each(|state| state.config = config.clone());
    }

    /// Returns whether the policy in `values` evicts, or `None` if they choose none.
    fn evicts(&self, values: &ConfigValues) -> Option<bool> {
        let policy = values.get(EVICTION_POLICY)?.as_deref()?;
        (policy != FORMER_DEFAULT || !self.has_version_6()).then_some(policy != NO_EVICTION)
    }
}

fn len_of(values: &Flags) -> usize {
    values.iter().map(|(name, value)| name.len() + value.len()).sum()
}
