//! The settings that make a namespace cheaper to run as a cache, and the replica that is nearest to
//! a member.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::Slot;

use super::Map;
use crate::codec::encoded_struct;

/// The most prefixes with early refresh in one namespace, and the most bytes of each.
pub const PREFIX_COUNT_MAX: usize = 64;
pub const PREFIX_LEN_MAX: usize = 128;

/// The settings of one namespace. All are off by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caching {
    pub is_compressed: bool,
    /// Whether backups serve the reads of ordinary clients.
    pub reads_nearest: bool,
    /// The prefixes of the keys that one reader refreshes before they expire.
    pub early_refresh: Vec<Arc<str>>,
}

encoded_struct!(Caching { is_compressed, reads_nearest, early_refresh });

impl Caching {
    #[must_use]
    pub fn is_within_limits(&self) -> bool {
        self.early_refresh.len() <= PREFIX_COUNT_MAX
            && self.early_refresh.iter().all(|it| it.len() <= PREFIX_LEN_MAX)
    }
}

impl Map {
    /// Returns the settings of the namespaces that do not have the defaults.
    #[must_use]
    pub fn caching(&self) -> &BTreeMap<NamespaceId, Caching> {
        &self.version_4().caching
    }

    pub(super) fn set_caching(&mut self, namespace: NamespaceId, caching: &Caching) {
        let exists = namespace.0 < DATABASES || self.namespaces.contains_key(&namespace);
        if *caching == Caching::default() {
            self.version_4_mut().and_then(|it| it.caching.remove(&namespace));
        } else if exists && caching.is_within_limits() {
            self.enable_version_4();
            self.version_4_mut().and_then(|it| it.caching.insert(namespace, caching.clone()));
        }
    }

    /// Returns whether two members have the same zone, or `None` if either has no zone.
    #[must_use]
    pub fn share_zone(&self, one: Member, other: Member) -> Option<bool> {
        let zone_of =
            |it: Member| Some(&self.node(it.node)?.announced.zone).filter(|it| !it.is_empty());
        Some(zone_of(one)? == zone_of(other)?)
    }

    /// Returns the replica of `slot` from which `me` reads: its own, else one in its zone, else the
    /// primary.
    #[must_use]
    pub fn nearest_replica(&self, slot: Slot, me: Member) -> Option<Member> {
        let config = self.slot(slot);
        if config.isr.contains(&me) {
            return Some(me);
        }
        let is_near = |it: &Member| self.share_zone(me, *it) == Some(true) && self.is_alive(*it);
        config.primary.iter().chain(config.isr.iter()).copied().find(is_near).or(config.primary)
    }
}
