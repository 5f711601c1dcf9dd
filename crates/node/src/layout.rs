//! The layouts of a node's namespaces, which determine the slot of each key.
//!
//! A `sharded` namespace spreads its keys over all slots, except those that a colocation rule keeps
//! in its [home slot](Slot::home_of). A `single` namespace has all keys there. While a namespace
//! changes its layout it is *frozen*, and its requests wait. See docs/design/layouts.md.
//!
//! Invariant: the [`Rules`] change only while no batch is executing, so a request sees the same
//! rules from routing to its reply.

mod finder;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::{ArcSwap, Guard};
pub use finder::SlotFinder;
use ringhold_cluster::map::caching::Caching;
use ringhold_cluster::map::colocation::{Colocations, Round};
use ringhold_cluster::map::layout::CrossSlotRule;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::Slot;

const SINGLE: u16 = 1;
const FROZEN: u16 = 1 << 1;
const REFUSES_CROSS_SLOT: u16 = 1 << 2;
const SPANNED: u16 = 1 << 3;
const SPLITS_CROSS_SLOT: u16 = 1 << 4;
const ISOLATED: u16 = 1 << 5;
const COLOCATED: u16 = 1 << 6;
const MOVING: u16 = 1 << 7;
const READS_NEAREST: u16 = 1 << 8;
const REFRESHES_EARLY: u16 = 1 << 9;

/// How a node treats the requests to one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceRules {
    /// Whether all keys are in the home slot.
    pub is_single: bool,
    /// Whether requests wait for a change of the layout.
    pub is_frozen: bool,
    pub cross_slot: CrossSlotRule,
}

/// The rules of all namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// A namespace that is not listed has the default rules.
    pub namespaces: BTreeMap<NamespaceId, NamespaceRules>,
    pub colocations: Arc<Colocations>,
    /// The number of switches since which keys have only entered each home.
    pub inbound_since: BTreeMap<NamespaceId, u32>,
    pub caching: BTreeMap<NamespaceId, Caching>,
}

/// The current [`Rules`] in a lock-free form, and the needs that requests report.
pub struct Layouts {
    /// The flags of every possible namespace id.
    flags: Box<[AtomicU16]>,
    /// The union of the flags that the rules set.
    any: AtomicU16,
    is_any_throttled: AtomicBool,
    colocations: ArcSwap<Colocations>,
    inbound_since: ArcSwap<BTreeMap<NamespaceId, u32>>,
    caching: ArcSwap<BTreeMap<NamespaceId, Caching>>,
    rules: Mutex<Rules>,
}

impl std::fmt::Debug for Layouts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Layouts").field("rules", &self.rules).finish_non_exhaustive()
    }
}

impl Default for Layouts {
    fn default() -> Self {
        Self {
            flags: (0..=u16::MAX).map(|_| AtomicU16::new(0)).collect(),
            any: AtomicU16::new(0),
            is_any_throttled: AtomicBool::new(false),
            colocations: ArcSwap::default(),
            inbound_since: ArcSwap::default(),
            caching: ArcSwap::default(),
            rules: Mutex::default(),
        }
    }
}

impl Layouts {
    /// Replaces the rules. No batch may be executing.
    pub fn set(&self, rules: Rules) {
        let mut current = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
        let mut any = 0;
        self.caching.store(Arc::new(rules.caching.clone()));
        // A reader outside a batch must not combine new rules with the old numbers.
        self.inbound_since.store(Arc::new(rules.inbound_since.clone()));
        self.colocations.store(Arc::clone(&rules.colocations));
        let Colocations { namespaces: records, round, .. } = &*rules.colocations;
        for &id in current.namespaces.keys().chain(rules.namespaces.keys()) {
            let new = rules.namespaces.get(&id).copied().unwrap_or_default();
            let caching = rules.caching.get(&id);
            let flags = (u16::from(new.is_single) * SINGLE)
                | (u16::from(caching.is_some_and(|it| it.reads_nearest)) * READS_NEAREST)
                | (u16::from(caching.is_some_and(|it| !it.early_refresh.is_empty()))
                    * REFRESHES_EARLY)
                | (u16::from(new.is_frozen) * FROZEN)
                | (u16::from(new.cross_slot == CrossSlotRule::Refuse) * REFUSES_CROSS_SLOT)
                | (u16::from(new.cross_slot == CrossSlotRule::Split) * SPLITS_CROSS_SLOT)
                | (u16::from(new.cross_slot == CrossSlotRule::Isolate) * ISOLATED)
                | (u16::from(records.get(&id).is_some_and(|it| it.has_rules())) * COLOCATED)
                | (u16::from(round.as_ref().is_some_and(|it| it.namespace == id)) * MOVING);
            let kept = if new.is_single { 0 } else { self.flags(id).load(Relaxed) & SPANNED };
            self.flags(id).store(flags | kept, Release);
            any |= flags;
        }
        self.any.store(any, Release);
        self.is_any_throttled.store(records.values().any(|it| it.is_throttled), Release);
        *current = rules;
    }

    /// Returns the slot of all keys of `namespace`, or `None` if it is sharded.
    #[inline]
    #[must_use]
    pub fn home(&self, namespace: NamespaceId) -> Option<Slot> {
        self.has(namespace, SINGLE).then(|| Slot::home_of(namespace))
    }

    #[inline]
    #[must_use]
    pub fn slot_of(&self, namespace: NamespaceId, key: &[u8]) -> Slot {
        match self.flags(namespace).load(Acquire) & (SINGLE | COLOCATED) {
            0 => Slot::of_key(key),
            COLOCATED => self.colocated_slot_of(namespace, key),
            _ => Slot::home_of(namespace),
        }
    }

    #[inline(never)]
    fn colocated_slot_of(&self, namespace: NamespaceId, key: &[u8]) -> Slot {
        let (all, hashed) = (self.colocations(), Slot::of_key(key));
        let rule = all.namespaces.get(&namespace).and_then(|it| it.rule_of(key, hashed));
        rule.map_or(hashed, |_| Slot::home_of(namespace))
    }

    #[must_use]
    pub fn finder(&self, namespace: NamespaceId) -> SlotFinder {
        let colocations = Some(self.colocations.load_full());
        let inbound_since = self.inbound_since.load().get(&namespace).copied();
        SlotFinder { namespace, is_single: self.has(namespace, SINGLE), colocations, inbound_since }
    }

    #[inline]
    pub fn colocations(&self) -> Guard<Arc<Colocations>> {
        self.colocations.load()
    }

    /// Returns whether rules put keys of `namespace` in its home, or are moving some.
    #[inline]
    pub(crate) fn has_rules(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, COLOCATED | MOVING)
    }

    #[inline]
    pub fn has_any_rules(&self) -> bool {
        self.any.load(Acquire) & (COLOCATED | MOVING) != 0
    }

    /// Returns whether keys are moving, in a round for which `predicate` holds.
    #[inline]
    pub fn round_is(&self, predicate: impl FnOnce(&Round) -> bool) -> bool {
        self.any.load(Acquire) & MOVING != 0
            && self.colocations().round.as_ref().is_some_and(predicate)
    }

    /// Returns whether `slot` is a home that a layout or a rule uses.
    pub(crate) fn is_home(&self, slot: Slot) -> bool {
        self.any.load(Acquire) & (SINGLE | COLOCATED) != 0 && {
            let rules = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
            rules
                .namespaces
                .keys()
                .any(|&id| Slot::home_of(id) == slot && self.has(id, SINGLE | COLOCATED))
        }
    }

    /// Returns the namespaces that are `single` or frozen.
    #[must_use]
    pub fn not_plain(&self) -> Vec<NamespaceId> {
        let rules = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
        rules.namespaces.keys().copied().filter(|&id| !self.is_plain(id)).collect()
    }

    /// Returns whether `namespace` is sharded and not frozen.
    #[inline]
    #[must_use]
    pub fn is_plain(&self, namespace: NamespaceId) -> bool {
        !self.has(namespace, SINGLE | FROZEN)
    }

    /// Returns whether every namespace is sharded and none is frozen.
    #[inline]
    #[must_use]
    pub fn is_all_plain(&self) -> bool {
        self.any.load(Acquire) & (SINGLE | FROZEN) == 0
    }

    /// Returns whether requests to `namespace` must wait for a change of its layout.
    #[inline]
    #[must_use]
    pub fn is_frozen(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, FROZEN)
    }

    #[inline]
    pub(crate) fn is_any_frozen(&self) -> bool {
        self.any.load(Acquire) & FROZEN != 0
    }

    pub(crate) fn is_any_database_frozen(&self) -> bool {
        (0..DATABASES).any(|id| self.is_frozen(NamespaceId(id)))
    }

    pub(crate) fn refuses_cross_slot(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, REFUSES_CROSS_SLOT)
    }

    /// Returns whether a cluster commits the namespace's transactions across slots atomically.
    pub(crate) fn is_atomic(&self, namespace: NamespaceId) -> bool {
        !self.has(namespace, REFUSES_CROSS_SLOT | SPLITS_CROSS_SLOT)
    }

    /// Returns whether the writes to some home are held back.
    #[inline]
    pub fn is_any_throttled(&self) -> bool {
        self.is_any_throttled.load(Acquire)
    }

    /// Returns whether the namespace's batches are atomic, and its pipelines run in order.
    #[inline]
    pub(crate) fn is_isolated(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, ISOLATED)
    }

    #[inline]
    pub(crate) fn is_any_isolated(&self) -> bool {
        self.any.load(Acquire) & ISOLATED != 0
    }

    #[must_use]
    pub fn caching(&self, namespace: NamespaceId) -> Caching {
        self.caching.load().get(&namespace).cloned().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn reads_nearest(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, READS_NEAREST)
    }

    #[inline]
    pub(crate) fn has_nearest_reads(&self) -> bool {
        self.any.load(Acquire) & READS_NEAREST != 0
    }

    /// Returns whether `key` has one of the namespace's prefixes for early refresh.
    #[inline]
    pub(crate) fn refreshes_early(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        let is_listed =
            |it: &Caching| it.early_refresh.iter().any(|it| key.starts_with(it.as_bytes()));
        self.has(namespace, REFRESHES_EARLY)
            && self.caching.load().get(&namespace).is_some_and(is_listed)
    }

    /// Records that this standalone node ran a command in `namespace` that a cluster runs only as
    /// a transaction across slots, or in the `single` layout.
    pub fn note_spanned(&self, namespace: NamespaceId) {
        if !self.has(namespace, SINGLE | SPANNED) {
            self.flags(namespace).fetch_or(SPANNED, Release);
        }
    }

    /// Returns whether `namespace` must get full isolation when another node joins.
    #[must_use]
    pub fn needs_isolation(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, SPANNED) && !self.is_atomic(namespace)
    }

    #[inline]
    fn flags(&self, namespace: NamespaceId) -> &AtomicU16 {
        &self.flags[usize::from(namespace.0)]
    }

    #[inline]
    fn has(&self, namespace: NamespaceId, any_of: u16) -> bool {
        self.flags(namespace).load(Acquire) & any_of != 0
    }
}
