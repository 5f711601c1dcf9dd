//! Eviction policies, under the names that Redis gives them.
//!
//! By default an entry may be evicted only if its writer has said so, by a TTL or by using a cache
//! interface. A policy that an operator has chosen ignores the interface.

use ringhold_cluster::map::config::{FORMER_DEFAULT, NO_EVICTION};
use ringhold_store::entry::{Eviction, Ranking};

/// The policy names of Redis. The prefix selects the keys that may be evicted. With `-lru`, recency
/// chooses among them, and with any other suffix the engine's own policy.
pub const EVICTION_POLICIES: [&str; 8] = [
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    NO_EVICTION,
];

/// Which entries may be evicted, and in which order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionPolicy {
    /// The name that clients are told.
    pub name: &'static str,
    pub scope: Eviction,
}

impl Default for EvictionPolicy {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl EvictionPolicy {
    /// The policy while none is chosen. To a Redis client, it is the one whose name it has.
    pub const DEFAULT: Self = Self { name: "volatile-lfu", scope: Eviction::Cached };
    pub const ALL: Self = Self { name: "allkeys-lfu", scope: Eviction::All };
    pub const OFF: Self = Self { name: NO_EVICTION, scope: Eviction::Off };
    /// The value of a flag that chooses no policy.
    pub const DEFAULT_FLAG: &str = "default";

    /// Returns the policy for one of the [`EVICTION_POLICIES`], or for [`Self::DEFAULT_FLAG`].
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        if name == Self::DEFAULT_FLAG {
            return Some(Self::DEFAULT);
        }
        let name = EVICTION_POLICIES.into_iter().find(|known| *known == name)?;
        let scope = match name.split_once('-') {
            Some(("allkeys", _)) => Eviction::All,
            Some(_) => Eviction::Volatile,
            None => Eviction::Off,
        };
        Some(Self { name, scope })
    }

    /// Returns the policy for a stored value.
    #[must_use]
    pub fn stored(text: &str) -> Option<Self> {
        if text == FORMER_DEFAULT { Some(Self::ALL) } else { Self::named(text) }
    }

    /// Returns whether any entry may be evicted.
    #[must_use]
    pub fn evicts(self) -> bool {
        self.scope != Eviction::Off
    }

    pub(super) fn ranking(self) -> Ranking {
        if self.name.ends_with("-lru") { Ranking::Recency } else { Ranking::Adaptive }
    }
}
