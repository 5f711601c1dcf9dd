//! The rules that keep keys together in their namespace's home slot (docs/design/colocation.md).
//!
//! Pins and the learner set the *wanted* rules. The rules *in force* follow in [rounds](Round),
//! one range of hashed slots at a time. A namespace is *whole* while the rule for all keys is in
//! force for all slots.

mod absences;
mod history;
mod homes;
mod round;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub(super) use absences::Absences;
pub use history::{MoveHistory, RulesAtLoss};
use ringhold_types::id::{Epoch, MapIdx, Member, NamespaceId, NodeId};
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::{SLOTS, Slot, hash_tag};
pub use round::{Obstacle, Phase, Round, SlotRange, Switch};
pub use rules::{PREFIX_LEN_MAX, Rest, Rule, RuleSet};

use super::Map;
use super::slot_set::SlotSet;
use crate::codec::{encoded_enum, encoded_struct};

/// Maximum number of a namespace's pinned, of its excluded and of its learned rules.
pub const RULES_MAX: usize = 64;

/// What an operator has chosen for a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preferences {
    pub is_learning_off: bool,
    pub pinned: RuleSet,
    /// No learned rule overlaps these.
    pub excluded: RuleSet,
}
encoded_struct!(Preferences { is_learning_off, pinned, excluded });

/// Why the cluster has added a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Transactions across slots had cost more than the move.
    Transactions,
    /// A transaction needed many rounds.
    LongTransaction,
    /// A key is too large to leave the home.
    LargeKey,
    /// Plain Redis clients use the namespace, and all of it fits. Needs feature version 6.
    Clients,
    /// The namespace has the `single` layout. Needs feature version 6.
    Layout,
}
encoded_enum!(Reason, "reason" {
    0 => Transactions, 1 => LongTransaction, 2 => LargeKey, 3 => Clients, 4 => Layout,
});

impl Reason {
    /// Returns whether the learner has chosen the rule, and may drop it.
    #[must_use]
    pub const fn is_optional(self) -> bool {
        match self {
            Self::Transactions | Self::LongTransaction | Self::Clients => true,
            Self::LargeKey | Self::Layout => false,
        }
    }
}

/// The colocation state of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Colocation {
    /// Log index of the last change.
    pub ver: MapIdx,
    pub preferences: Preferences,
    pub learned: BTreeMap<Rule, Reason>,
    /// The rules in force, each from its hashed slot to the next one's. Neighbors differ.
    segments: Vec<Segment>,
    pub switch: Switch,
    /// What has ended the last round, if that has failed.
    pub obstacle: Option<Obstacle>,
    /// Number of rounds that have failed in a row.
    pub failure_count: u32,
    /// Whether members delay their clients' writes to the home, which grows faster than keys leave.
    pub is_throttled: bool,
}
encoded_struct!(Colocation {
    ver,
    preferences,
    learned,
    segments,
    switch,
    obstacle,
    failure_count,
    is_throttled
});

#[derive(Clone, Debug, PartialEq, Eq)]
struct Segment {
    start: u16,
    rules: RuleSet,
}
encoded_struct!(Segment { start, rules });

/// A change of the rules in force for some hashed slots. It only adds keys or only removes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub range: SlotRange,
    pub from: RuleSet,
    pub to: RuleSet,
}
encoded_struct!(Step { range, from, to });

impl Step {
    /// Returns whether keys move into the home.
    #[must_use]
    pub fn is_inbound(&self) -> bool {
        self.to.covers_all(&self.from)
    }

    /// Returns whether `key` enters or leaves the rules.
    #[must_use]
    pub fn affects(&self, key: &[u8]) -> bool {
        let tag = hash_tag(key);
        self.from.matches(tag) != self.to.matches(tag) && self.range.contains(Slot::of_key(key))
    }
}

impl Colocation {
    /// Returns whether any rule is in force.
    #[must_use]
    pub fn has_rules(&self) -> bool {
        !self.segments.is_empty()
    }

    /// Returns whether every key is in the home.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        matches!(&self.segments[..], [only] if only.start == 0 && only.rules.is_everything())
    }

    /// Returns whether `step` makes the namespace whole, or ends that.
    #[must_use]
    pub fn is_turned_by(&self, step: &Step) -> bool {
        let mut after = Self { segments: self.segments.clone(), ..Self::default() };
        after.take_step(step);
        self.is_whole() != after.is_whole()
    }

    /// Returns whether the namespace is kept together for its clients, or is to be.
    #[must_use]
    pub fn is_gathered(&self) -> bool {
        self.learned.values().any(|reason| *reason == Reason::Clients)
    }

    /// Returns the rule that keeps `key`, whose hashed slot is `hashed`, in the home.
    #[inline]
    #[must_use]
    pub fn rule_of(&self, key: &[u8], hashed: Slot) -> Option<&Rule> {
        self.rule_of_tag(hash_tag(key), hashed)
    }

    /// Like [`Self::rule_of`], for the key's hash tag.
    #[inline]
    #[must_use]
    pub fn rule_of_tag(&self, tag: &[u8], hashed: Slot) -> Option<&Rule> {
        self.rules_at(hashed.number())?.find(tag)
    }

    #[inline]
    fn rules_at(&self, number: u16) -> Option<&RuleSet> {
        self.segments.iter().rfind(|it| it.start <= number).map(|it| &it.rules)
    }

    #[must_use]
    pub fn wanted(&self) -> RuleSet {
        self.preferences.pinned.iter().chain(self.learned.keys()).cloned().collect()
    }

    /// Returns the rules that are in force for any slot, with repeats.
    pub fn in_force(&self) -> impl Iterator<Item = &Rule> {
        self.segments.iter().flat_map(|it| it.rules.iter())
    }

    /// Returns the number of hashed slots for which `rule` is in force.
    #[must_use]
    pub fn slot_count(&self, rule: &Rule) -> u16 {
        self.ranges().filter(|it| it.1.covers(rule)).map(|it| it.0.count()).sum()
    }

    fn ranges(&self) -> impl Iterator<Item = (SlotRange, RuleSet)> {
        let starts = self.segments.iter().map(|it| it.start).filter(|it| *it > 0);
        [0].into_iter().chain(starts.clone()).zip(starts.chain([SLOTS])).map(|(start, end)| {
            (SlotRange { start, end }, self.rules_at(start).cloned().unwrap_or_default())
        })
    }

    /// Returns the widest next step toward the wanted rules. Keys leave before others enter, so
    /// that a rule which cannot enter keeps none from leaving.
    #[must_use]
    pub fn next_step(&self) -> Option<Step> {
        let wanted = self.wanted();
        if let Some((range, from)) = self.ranges().find(|it| !wanted.covers_all(&it.1)) {
            return Some(Step { range, to: from.intersection(&wanted), from });
        }
        // Nor may such a rule keep others from entering.
        if let Some(Obstacle::LargeKey { rule }) = &self.obstacle
            && let others =
                wanted.iter().filter(|it| !it.covers(rule)).cloned().collect::<RuleSet>()
            && let Some((range, from)) = self.ranges().find(|it| !it.1.covers_all(&others))
        {
            return Some(Step {
                range,
                to: from.iter().chain(others.iter()).cloned().collect(),
                from,
            });
        }
        let (range, from) = self.ranges().find(|it| it.1 != wanted)?;
        Some(Step { range, from, to: wanted })
    }

    fn take_step(&mut self, Step { range, to, .. }: &Step) {
        let mut starts = BTreeMap::from_iter(self.ranges().map(|(it, rules)| (it.start, rules)));
        starts.insert(range.end, self.rules_at(range.end).cloned().unwrap_or_default());
        starts.insert(range.start, to.clone());
        starts.remove(&SLOTS);
        let segments = starts.into_iter().skip_while(|it| it.1.is_empty());
        self.segments = segments.map(|(start, rules)| Segment { start, rules }).collect();
        self.segments.dedup_by(|next, last| next.rules == last.rules);
    }
}

/// The colocation state of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Colocations {
    pub namespaces: BTreeMap<NamespaceId, Colocation>,
    /// One namespace moves keys at a time.
    pub round: Option<Round>,
    /// Number of switches in all namespaces.
    pub switch_count: u32,
    /// Log index at which the wanted rules of a namespace last changed.
    pub wanted_ver: MapIdx,
}
encoded_struct!(Colocations { namespaces, round, switch_count, wanted_ver });

impl Colocations {
    /// Returns whether a rule in force keeps `key` in the home.
    #[must_use]
    pub fn is_at_home(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        self.namespaces
            .get(&namespace)
            .is_some_and(|it| it.rule_of(key, Slot::of_key(key)).is_some())
    }

    /// Returns the homes that have rules in force.
    #[must_use]
    pub fn homes(&self) -> SlotSet {
        self.namespaces
            .iter()
            .filter(|it| it.1.has_rules())
            .map(|it| Slot::home_of(*it.0))
            .collect()
    }

    /// Returns each namespace that has had a switch since `old`, with a test of whether the key
    /// with a given hash tag and hashed slot may have moved.
    pub fn switches_since<'a>(
        &'a self,
        old: &'a Self,
    ) -> impl Iterator<Item = (NamespaceId, impl Fn(&[u8], Slot) -> bool + 'a)> {
        self.namespaces.iter().filter_map(|(id, new)| {
            let old = old.namespaces.get(id);
            let count = new.switch.count.wrapping_sub(old.map_or(0, |it| it.switch.count));
            // After two switches, a key may have left and returned.
            let has_moved = move |tag: &[u8], hashed| {
                let is_at_home = |it: &Colocation| it.rule_of_tag(tag, hashed).is_some();
                count > 1 || old.is_some_and(is_at_home) != is_at_home(new)
            };
            (count > 0).then_some((*id, has_moved))
        })
    }

    /// Returns the rules of the keys that may be in a home before [`Self::wanted_ver`] changes.
    #[must_use]
    pub fn possible_rules(&self, namespace: NamespaceId) -> RuleSet {
        let Some(record) = self.namespaces.get(&namespace) else { return RuleSet::default() };
        let round = self.round.iter().filter(|it| it.namespace == namespace);
        let entering = round.flat_map(|it| it.step.to.iter());
        let current = record.preferences.pinned.iter().chain(record.learned.keys());
        current.chain(record.in_force()).chain(entering).cloned().collect()
    }
}

/// A requested change to a [`Colocation`]. One with `as_of` has no effect on a newer record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColocationChange {
    Configure {
        preferences: Box<Preferences>,
    },
    Learn {
        as_of: MapIdx,
        learned: BTreeMap<Rule, Reason>,
    },
    /// Starts a round for the first `slot_count` slots of the [next step](Colocation::next_step).
    Begin {
        as_of: MapIdx,
        slot_count: u16,
    },
    /// Reports that a member has finished a phase. `version` is the highest of its source slots.
    Vote {
        by: Member,
        phase_id: MapIdx,
        version: u64,
    },
    /// Ends a phase without the missing votes.
    GiveUp {
        phase_id: MapIdx,
        obstacle: Obstacle,
    },
    /// Reports slots in which no replica has an entry of another slot.
    Swept {
        phase_id: MapIdx,
        slots: SlotSet,
    },
    /// Makes `node` the primary of the home.
    Place {
        as_of: MapIdx,
        node: NodeId,
    },
    Throttle {
        is_on: bool,
    },
    /// Lets the round go on without `member`, which is silent, for as long as it holds no slots.
    Excuse {
        phase_id: MapIdx,
        member: Member,
    },
}
encoded_enum!(ColocationChange, "colocation change" {
    1 => Configure { preferences },
    2 => Learn { as_of, learned },
    3 => Begin { as_of, slot_count },
    4 => Vote { by, phase_id, version },
    5 => GiveUp { phase_id, obstacle },
    6 => Swept { phase_id, slots },
    7 => Place { as_of, node },
    8 => Throttle { is_on },
    9 => Excuse { phase_id, member },
});

impl ColocationChange {
    pub(super) fn by(&self) -> Option<Member> {
        if let Self::Vote { by, .. } = self { Some(*by) } else { None }
    }
}

/// Returns a value that differs for each epoch of a slot and each number of switches.
#[inline]
#[must_use]
pub fn epoch_after(Epoch(epoch): Epoch, switch_count: u32) -> Epoch {
    Epoch(epoch.wrapping_add(u64::from(switch_count) << u32::BITS))
}

impl Map {
    #[inline]
    #[must_use]
    pub fn colocations(&self) -> &Colocations {
        &self.version_4().colocations
    }

    #[must_use]
    pub fn colocation(&self, namespace: NamespaceId) -> Option<&Colocation> {
        self.colocations().namespaces.get(&namespace)
    }

    /// Returns the number of times that rules have moved keys of `namespace`.
    #[must_use]
    pub fn switch_count(&self, namespace: NamespaceId) -> u32 {
        self.colocation(namespace).map_or(0, |it| it.switch.count)
    }

    /// Returns the epoch that a request to `slot` names. A send from before a switch is refused,
    /// because its completion record may be in another slot.
    #[inline]
    #[must_use]
    pub fn request_epoch(&self, slot: Slot) -> Epoch {
        epoch_after(self.slot(slot).epoch, self.colocations().switch_count)
    }

    pub(super) fn change_colocation(&mut self, namespace: NamespaceId, change: &ColocationChange) {
        if namespace.0 >= DATABASES && !self.namespaces.contains_key(&namespace) {
            return;
        }
        let mut record = self.colocation(namespace).cloned().unwrap_or_default();
        match *change {
            ColocationChange::Learn { as_of, .. } | ColocationChange::Begin { as_of, .. }
                if record.ver > as_of => {}
            ColocationChange::Configure { ref preferences } => {
                self.enable_version_4();
                record.preferences = Preferences::clone(preferences);
                self.want(namespace, record);
            }
            ColocationChange::Learn { ref learned, .. } => {
                self.want(namespace, Colocation { learned: learned.clone(), ..record });
            }
            ColocationChange::Begin { slot_count, .. } => {
                self.begin_round(namespace, &record, slot_count);
            }
            ColocationChange::Vote { by, phase_id, version } => {
                self.count_vote(by, phase_id, version);
            }
            ColocationChange::GiveUp { phase_id, ref obstacle } => self.give_up(phase_id, obstacle),
            ColocationChange::Swept { phase_id, ref slots } => self.note_swept(phase_id, slots),
            ColocationChange::Place { as_of, node } => self.place_home(namespace, as_of, node),
            ColocationChange::Throttle { is_on } => self.throttle(namespace, is_on),
            ColocationChange::Excuse { phase_id, member } => self.excuse(member, phase_id),
        }
    }

    /// Adds the rule of the `single` layout to the wanted ones, or removes it.
    pub(super) fn follow_layout(&mut self, namespace: NamespaceId) {
        self.want(namespace, self.colocation(namespace).cloned().unwrap_or_default());
    }

    /// Puts the rule of the `single` layout in force without a round. No other slot has an entry.
    pub(super) fn declare_whole(&mut self, namespace: NamespaceId) {
        let rules = RuleSet::from_iter([Rule::everything()]);
        let record = self.colocation(namespace).cloned().unwrap_or_default();
        self.want(namespace, Colocation { segments: vec![Segment { start: 0, rules }], ..record });
    }

    fn want(&mut self, namespace: NamespaceId, mut record: Colocation) {
        let Preferences { is_learning_off, excluded, .. } = &record.preferences;
        record.learned.retain(|rule, reason| {
            *reason == Reason::LargeKey
                || reason.is_optional() && !is_learning_off && !excluded.overlaps(rule)
        });
        if self.has_version_6() && self.is_single(namespace) {
            record.learned = [(Rule::everything(), Reason::Layout)].into();
        }
        let idx = self.idx;
        if record != self.colocation(namespace).cloned().unwrap_or_default()
            && let Some(all) = self.colocations_mut()
        {
            let record = Colocation { ver: idx, obstacle: None, failure_count: 0, ..record };
            all.namespaces.insert(namespace, record);
            all.wanted_ver = idx;
        }
    }

    fn throttle(&mut self, namespace: NamespaceId, is_on: bool) {
        if let Some(record) =
            self.colocations_mut().and_then(|it| it.namespaces.get_mut(&namespace))
        {
            record.is_throttled = is_on;
        }
    }

    pub(super) fn drop_colocation(&mut self, namespace: NamespaceId) {
        if let Some(history) = self.move_history_mut() {
            history.inbound_since.remove(&namespace);
            history.at_loss.remove(&namespace);
        }
        if let Some(all) = self.colocations_mut() {
            all.namespaces.remove(&namespace);
            all.round.take_if(|it| it.namespace == namespace);
        }
        if let Some(logs) = self.write_logs_mut() {
            logs.unlogged_sweep.take_if(|round| round.namespace == namespace);
        }
    }

    fn colocations_mut(&mut self) -> Option<&mut Colocations> {
        Some(&mut self.version_4_mut()?.colocations)
    }
}
