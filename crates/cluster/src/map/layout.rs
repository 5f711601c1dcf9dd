//! The layouts of namespaces, and the commands that change them (docs/design/layouts.md).
//!
//! ```text
//!            Begin             Vote of the last member
//!   layout ────────▶ voting ──────────────────────────▶ other layout
//!      ▲               │
//!      └───────────────┘ Abort
//! ```
//!
//! A member that sees a vote stops serving the namespace, and then votes if it has no entries. No
//! two members therefore ever serve a namespace under different layouts.
//!
//! Older releases cannot decode any of this. The commands take effect only if every member has
//! [`VERSION`], and after the first of them an older process can no longer register.

use std::sync::Arc;

use ringhold_types::id::{MapIdx, Member, NamespaceId};
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::Slot;

use super::Map;
use crate::codec::{encoded_enum, encoded_struct};

/// The first [feature version](super::features) with layouts, collections and scripts.
pub(crate) const VERSION: u16 = 2;

/// The layout of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LayoutRecord {
    /// Log index at which a change of the layout last began or ended.
    pub ver: MapIdx,
    /// Whether all keys are in the namespace's home slot.
    pub is_single: bool,
    pub cross_slot: CrossSlotRule,
    /// The vote on changing to the other layout, if one is in progress.
    pub vote: Option<Vote>,
}

encoded_struct!(LayoutRecord { ver, is_single, cross_slot, vote });

/// How a cluster runs the transactions that span slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CrossSlotRule {
    /// It commits them atomically.
    #[default]
    Allow,
    Refuse,
    /// A `MULTI` is atomic only within each slot. Setting this enables feature version 3.
    Split,
    /// Like [`Self::Allow`], and also for batches such as `MSET`. A pipeline runs in order. Setting
    /// this enables feature version 4.
    Isolate,
}

encoded_enum!(CrossSlotRule, "cross-slot rule" { 0 => Allow, 1 => Refuse, 2 => Split, 3 => Isolate });

/// The members that have found a namespace empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vote {
    /// Log index at which this round began.
    pub round: MapIdx,
    pub members: Vec<Member>,
}

encoded_struct!(Vote { round, members });

/// A requested change to a [`LayoutRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutChange {
    /// Starts a vote on changing to the other layout, unless the record is newer than `as_of`.
    Begin { as_of: MapIdx },
    /// Reports that a member has stopped serving the namespace and has none of its entries.
    Vote { by: Member, round: MapIdx },
    /// Ends a vote without a change, unless the record is newer than `as_of`.
    Abort { as_of: MapIdx },
    /// Reports that the only holder of every slot has all entries in the home slot.
    Converted { by: Member, as_of: MapIdx },
    /// Sets the rule for transactions that span slots.
    CrossSlot { rule: CrossSlotRule },
}

encoded_enum!(LayoutChange, "layout change" {
    1 => Begin { as_of },
    2 => Vote { by, round },
    3 => Abort { as_of },
    4 => Converted { by, as_of },
    5 => CrossSlot { rule },
});

impl LayoutChange {
    pub(super) fn by(self) -> Option<Member> {
        match self {
            Self::Vote { by, .. } | Self::Converted { by, .. } => Some(by),
            Self::Begin { .. } | Self::Abort { .. } | Self::CrossSlot { .. } => None,
        }
    }
}

impl Map {
    /// Returns whether layouts, collections and scripts are enabled, which is permanent.
    #[must_use]
    pub(crate) fn is_upgraded(&self) -> bool {
        self.layouts.is_some()
    }

    /// Returns the layout records in id order. A namespace without one is sharded.
    pub fn layouts(&self) -> impl Iterator<Item = (NamespaceId, &LayoutRecord)> {
        self.layouts.iter().flat_map(|all| all.iter()).map(|(&id, record)| (id, record))
    }

    /// Returns whether every namespace has the same layout in both maps.
    #[must_use]
    pub fn has_layouts_of(&self, other: &Self) -> bool {
        self.layouts().chain(other.layouts()).all(|(id, _)| self.home(id) == other.home(id))
    }

    /// Returns the layout record of a namespace, if it has one.
    #[must_use]
    pub fn layout(&self, namespace: NamespaceId) -> Option<&LayoutRecord> {
        self.layouts.as_ref()?.get(&namespace)
    }

    /// Returns the slot of all keys of `namespace`, or `None` if it is sharded.
    #[must_use]
    pub fn home(&self, namespace: NamespaceId) -> Option<Slot> {
        self.layout(namespace).filter(|it| it.is_single).map(|_| Slot::home_of(namespace))
    }

    pub(super) fn upgrade(&mut self) {
        if self.node_below(VERSION).is_none() {
            self.layouts.get_or_insert_default();
        }
    }

    pub(super) fn change_layout(&mut self, namespace: NamespaceId, change: LayoutChange) {
        let exists = namespace.0 < DATABASES || self.namespaces.contains_key(&namespace);
        let record = self.layout(namespace).cloned().unwrap_or_default();
        let Some(record) = self.changed_layout(record, change).filter(|_| exists) else { return };
        if record.cross_slot == CrossSlotRule::Split && self.enable_version_3().is_none() {
            return;
        }
        if record.cross_slot == CrossSlotRule::Isolate {
            self.enable_version_4();
            if self.feature_version() < 4 {
                return;
            }
        }
        self.upgrade();
        if let Some(layouts) = &mut self.layouts {
            Arc::make_mut(layouts).insert(namespace, record);
        }
    }

    /// Returns `record` after `change`, or `None` if the precondition fails.
    fn changed_layout(&self, record: LayoutRecord, change: LayoutChange) -> Option<LayoutRecord> {
        let settled = LayoutRecord { ver: self.idx, vote: None, ..record };
        let new_round = Some(Vote { round: self.idx, members: Vec::new() });
        match change {
            LayoutChange::Begin { as_of } => {
                (record.ver <= as_of && record.vote.is_none() && self.colocations().round.is_none())
                    .then_some(LayoutRecord { vote: new_round, ..settled })
            }
            LayoutChange::Abort { as_of } => {
                (record.ver <= as_of && record.vote.is_some()).then_some(settled)
            }
            LayoutChange::Converted { by, as_of } => {
                let is_alone = self.configs().all(|(it, _)| it.isr.iter().all(|it| *it == by));
                (record.ver <= as_of && !record.is_single && is_alone)
                    .then_some(LayoutRecord { is_single: true, ..settled })
            }
            LayoutChange::CrossSlot { rule } => {
                (record.cross_slot != rule).then_some(LayoutRecord { cross_slot: rule, ..record })
            }
            LayoutChange::Vote { by, round } => {
                let mut vote = record.vote.filter(|it| it.round == round && self.is_alive(by))?;
                // An entry may have moved to a member that has already voted.
                if self.configs().any(|(config, _)| config.ver > round) {
                    return Some(LayoutRecord { vote: new_round, ..record });
                }
                if !vote.members.contains(&by) {
                    vote.members.push(by);
                }
                // A dead primary may have replicated a write after its backups voted.
                let primaries = self.configs().filter_map(|(config, _)| config.primary);
                if self.members().chain(primaries).all(|member| vote.members.contains(&member)) {
                    return Some(LayoutRecord { is_single: !record.is_single, ..settled });
                }
                Some(LayoutRecord { vote: Some(vote), ..record })
            }
        }
    }
}
