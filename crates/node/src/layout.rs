//! The layouts of a node's namespaces, which determine the slot of each key.
//!
//! A namespace spreads its keys over all slots, except those that a colocation rule keeps in its
//! [home slot](Slot::home_of). It is *whole* while that holds for every key, and even a command on
//! all keys then has one slot. See docs/design/layouts.md.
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
use ringhold_cluster::map::colocation::{Colocation, Colocations, Phase, Round};
use ringhold_cluster::map::layout::CrossSlotRule;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

const WHOLE: u16 = 1;
/// Set for the node, and for no namespace.
const SUSPENDED: u16 = 1 << 1;
const REFUSES_CROSS_SLOT: u16 = 1 << 2;
const SPANNED: u16 = 1 << 3;
const SPLITS_CROSS_SLOT: u16 = 1 << 4;
const PER_SLOT: u16 = 1 << 5;
const COLOCATED: u16 = 1 << 6;
const MOVING: u16 = 1 << 7;
const READS_NEAREST: u16 = 1 << 8;
const REFRESHES_EARLY: u16 = 1 << 9;
const SINGLE: u16 = 1 << 10;
const TURNING: u16 = 1 << 11;

/// How a node treats the requests to one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceRules {
    /// Whether it has the `single` layout.
    pub is_single: bool,
    /// Whether all keys are in the home slot.
    pub is_whole: bool,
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
    /// Whether all requests on entries wait for another map.
    pub is_suspended: bool,
}

impl Rules {
    fn flags_of(&self, id: NamespaceId) -> u16 {
        let own = self.namespaces.get(&id).copied().unwrap_or_default();
        let caching = self.caching.get(&id);
        let record = self.colocations.namespaces.get(&id);
        let round = self.colocations.round.as_ref().filter(|round| round.namespace == id);
        let is_turning = round.zip(record).is_some_and(|(round, record)| {
            round.phase != Phase::Sweep && record.is_turned_by(&round.step)
        });
        let conditions = [
            (WHOLE, own.is_whole),
            (SINGLE, own.is_single),
            (READS_NEAREST, caching.is_some_and(|it| it.reads_nearest)),
            (REFRESHES_EARLY, caching.is_some_and(|it| !it.early_refresh.is_empty())),
            (REFUSES_CROSS_SLOT, own.cross_slot == CrossSlotRule::Refuse),
            (SPLITS_CROSS_SLOT, own.cross_slot == CrossSlotRule::Split),
            (PER_SLOT, own.cross_slot != CrossSlotRule::Isolate),
            (COLOCATED, record.is_some_and(Colocation::has_rules)),
            (MOVING, round.is_some()),
            (TURNING, is_turning),
        ];
        conditions.into_iter().filter(|(_, holds)| *holds).map(|(flag, _)| flag).sum()
    }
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
        let mut any = if rules.is_suspended { SUSPENDED } else { 0 };
        self.caching.store(Arc::new(rules.caching.clone()));
        // A reader outside a batch must not combine new rules with the old numbers.
        self.inbound_since.store(Arc::new(rules.inbound_since.clone()));
        self.colocations.store(Arc::clone(&rules.colocations));
        for &id in current.namespaces.keys().chain(rules.namespaces.keys()) {
            let flags = rules.flags_of(id);
            let kept = if flags & SINGLE == 0 { self.flags(id).load(Relaxed) & SPANNED } else { 0 };
            self.flags(id).store(flags | kept, Release);
            any |= flags;
        }
        self.any.store(any, Release);
        let mut records = rules.colocations.namespaces.values();
        self.is_any_throttled.store(records.any(|it| it.is_throttled), Release);
        *current = rules;
    }

    /// Returns the slot of all keys of `namespace`, or `None` unless it is whole.
    #[inline]
    #[must_use]
    pub fn home(&self, namespace: NamespaceId) -> Option<Slot> {
        self.has(namespace, WHOLE).then(|| Slot::home_of(namespace))
    }

    /// Returns whether `namespace` has the `single` layout, and its keys have arrived. Redis
    /// Cluster clients then see one node, and a script stays in its database.
    #[inline]
    #[must_use]
    pub fn is_confined(&self, namespace: NamespaceId) -> bool {
        self.flags(namespace).load(Acquire) & (SINGLE | WHOLE) == SINGLE | WHOLE
    }

    /// Returns whether the open round makes `namespace` whole, or ends that.
    #[inline]
    pub(crate) fn is_turning(&self, namespace: NamespaceId) -> bool {
        self.has(namespace, TURNING)
    }

    #[inline]
    #[must_use]
    pub fn slot_of(&self, namespace: NamespaceId, key: &[u8]) -> Slot {
        match self.flags(namespace).load(Acquire) & (WHOLE | COLOCATED) {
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
        SlotFinder { namespace, is_whole: self.has(namespace, WHOLE), colocations, inbound_since }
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
        self.any.load(Acquire) & (WHOLE | COLOCATED) != 0 && {
            let rules = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
            rules
                .namespaces
                .keys()
                .any(|&id| Slot::home_of(id) == slot && self.has(id, WHOLE | COLOCATED))
        }
    }

    /// Returns the namespaces that are [confined](Self::is_confined).
    #[must_use]
    pub fn confined(&self) -> Vec<NamespaceId> {
        let rules = self.rules.lock().unwrap_or_else(PoisonError::into_inner);
        rules.namespaces.keys().copied().filter(|&id| self.is_confined(id)).collect()
    }

    /// Returns whether every key is in its hashed slot, and is served there.
    #[inline]
    pub(crate) fn is_all_hashed(&self) -> bool {
        self.any.load(Acquire) & (WHOLE | COLOCATED | MOVING | SUSPENDED) == 0
    }

    /// Returns whether requests on entries must wait for another map.
    #[inline]
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.any.load(Acquire) & SUSPENDED != 0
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

    /// Returns whether the home of `namespace` grows faster than its keys leave.
    pub(crate) fn is_throttled(&self, namespace: NamespaceId) -> bool {
        self.is_any_throttled()
            && self.colocations().namespaces.get(&namespace).is_some_and(|it| it.is_throttled)
    }

    /// Returns whether the namespace's batches are atomic, and its pipelines run in order.
    #[inline]
    pub(crate) fn is_isolated(&self, namespace: NamespaceId) -> bool {
        !self.has(namespace, PER_SLOT)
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
