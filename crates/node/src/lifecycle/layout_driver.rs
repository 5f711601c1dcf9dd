//! A member's part in layout changes: it derives the node's [`Rules`] from the map, votes, and
//! proposes what its time as a standalone node has made necessary.
//!
//! The caller runs [`LayoutDriver::apply`] between batches whenever [`LayoutDriver::is_current`] is
//! false, and before its shards see the map. While [`LayoutDriver::holds_back`] is true, the shards
//! keep their last standalone view, so that they send no data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::layout::{CrossSlotRule, LayoutChange};
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{Map, NamespaceRecord};
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use crate::commands::keys::keyspace::entries;
use crate::layout::{NamespaceRules, Rules};
use crate::namespaces::configure;
use crate::state::{BatchContext, NodeState};

/// Time after which a member aborts a vote, so that the namespace is served again.
const VOTE_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval at which commands are repeated until the map shows their effect.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

/// The databases that a node makes `single` when it starts alone, and the isolation of all.
#[derive(Clone, Debug, Default)]
pub struct Preset {
    pub databases: Vec<NamespaceId>,
    /// Whether they keep the node's eviction policy. Otherwise eviction is turned off.
    pub is_evicted: bool,
    /// Whether all databases get full isolation.
    pub is_isolated: bool,
}

/// An event for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The namespace will get full isolation when a second node joins.
    WillIsolate,
    /// The namespace has got full isolation.
    Isolated,
}

/// The actions that a [`LayoutDriver`] requests.
#[derive(Debug, Default)]
pub struct LayoutOutput {
    /// Commands for the metadata leader. They may be lost.
    pub commands: Vec<Command>,
    pub reports: Vec<(NamespaceId, Report)>,
}

/// The layout state of one member.
#[derive(Debug, Default)]
pub struct LayoutDriver {
    /// The rules that the node has.
    rules: Rules,
    /// The databases that the node serves as `single`, which the map does not show yet.
    preset: Preset,
    /// The namespaces that are frozen until the map allows their transactions across slots.
    isolating: BTreeSet<NamespaceId>,
    /// Whether all namespaces are frozen because the node does not own its slots yet.
    is_suspended: bool,
    /// The version of each record with a vote, and when this member first saw it.
    votes: BTreeMap<NamespaceId, (MapIdx, Instant)>,
    /// The namespaces for which [`Report::WillIsolate`] has been issued.
    announced: BTreeSet<NamespaceId>,
    /// The commands that were last issued, and when.
    sent: (Vec<Command>, Instant),
}

impl LayoutDriver {
    /// Creates the driver of a node that serves nothing until [`Self::start_alone`] or
    /// [`Self::start_in_cluster`].
    #[must_use]
    pub fn suspended() -> Self {
        Self { is_suspended: true, ..Self::default() }
    }

    /// Lets an empty standalone node serve.
    pub fn start_alone(&mut self, preset: &Preset) {
        self.is_suspended = false;
        self.preset = preset.clone();
    }

    /// Lets the node serve as part of a cluster, in which its scripts across slots keep working.
    /// No batch may execute from this call until [`Self::apply`] has run.
    pub fn start_in_cluster(&mut self, map: &Map, node: &NodeState) {
        self.is_suspended = false;
        self.isolating = ids_of(map).filter(|&id| node.layouts().needs_isolation(id)).collect();
    }

    /// Returns whether other nodes must not receive data yet.
    #[must_use]
    pub fn holds_back(&self) -> bool {
        !self.preset.databases.is_empty() || self.preset.is_isolated || !self.isolating.is_empty()
    }

    /// Returns whether [`Self::step`] locks shards under `map`.
    #[must_use]
    pub fn needs_shards(map: &Map) -> bool {
        map.layouts().any(|(_, record)| record.vote.is_some())
    }

    /// Returns whether the node has the rules that follow from `map`.
    #[must_use]
    pub fn is_current(&self, map: &Map) -> bool {
        self.rules == self.rules_of(map)
    }

    /// Gives the node the rules that follow from `map`. No batch may be executing.
    pub fn apply(&mut self, map: &Map, node: &NodeState, shards: &Shards, now: Now) {
        let before = node.namespaces.all();
        self.rules = self.rules_of(map);
        node.namespaces.set_rules(self.rules.clone());
        let compressed = map.caching().iter().filter(|it| it.1.is_compressed).map(|it| *it.0);
        node.trainers.set(&compressed.collect(), &node.budget, shards);
        let all = node.namespaces.all();
        for (namespace, _) in all.iter().zip(&before).filter(|(new, old)| new != old) {
            if configure(shards, namespace, now).is_err() {
                // Ignored: writes to the namespace will also run out of memory and report that.
            }
        }
        let single = all.iter().filter(|it| it.is_single || node.layouts().has_rules(it.id));
        let homes: BTreeSet<_> = single.map(|it| shards.shard_of(Slot::home_of(it.id))).collect();
        for idx in 0..shards.count() {
            let divisor = if homes.contains(&idx) { homes.len() } else { shards.count() };
            let mut shard = shards.write(idx);
            shard.share_limits(divisor);
            shard.follow_switches(&self.rules.colocations);
        }
    }

    /// Does a bounded amount of work. The rules must be current for `view`.
    pub fn step(
        &mut self,
        view: &View,
        node: &NodeState,
        shards: &Shards,
        now: Now,
    ) -> LayoutOutput {
        let mut out = LayoutOutput::default();
        self.isolate(view, node, &mut out);
        self.store_preset(view, node, &mut out);
        self.vote(view, BatchContext { shards, node, now }, &mut out);
        let is_repeated =
            out.commands == self.sent.0 && now.instant.since(self.sent.1) < RESEND_INTERVAL;
        if is_repeated {
            out.commands.clear();
        } else {
            self.sent = (out.commands.clone(), now.instant);
        }
        out
    }

    fn isolate(&mut self, view: &View, node: &NodeState, out: &mut LayoutOutput) {
        let is_needed = |id: &NamespaceId| node.layouts().needs_isolation(*id);
        for id in ids_of(&view.map).filter(is_needed) {
            if view.is_standalone() && self.announced.insert(id) {
                out.reports.push((id, Report::WillIsolate));
            }
        }
        let ended = self.isolating.extract_if(.., |id| !is_needed(id));
        let isolated = ended.filter(|&id| node.layouts().is_isolated(id));
        out.reports.extend(isolated.map(|id| (id, Report::Isolated)));
        let change = LayoutChange::CrossSlot { rule: CrossSlotRule::Isolate };
        let command = |&namespace: &NamespaceId| Command::Layout { namespace, change };
        out.commands.extend(self.isolating.iter().map(command));
    }

    fn store_preset(
        &mut self,
        View { map, me, .. }: &View,
        node: &NodeState,
        out: &mut LayoutOutput,
    ) {
        self.preset.databases.retain(|&id| map.home(id).is_none());
        if self.preset.is_isolated {
            let rule = CrossSlotRule::Isolate;
            let is_missing =
                |id: &NamespaceId| map.layout(*id).is_none_or(|it| it.cross_slot != rule);
            let missing = Vec::from_iter((0..DATABASES).map(NamespaceId).filter(is_missing));
            self.preset.is_isolated = !missing.is_empty();
            let change = LayoutChange::CrossSlot { rule };
            out.commands
                .extend(missing.into_iter().map(|namespace| Command::Layout { namespace, change }));
        }
        for &namespace in &self.preset.databases {
            if !self.preset.is_evicted && map.namespaces().all(|(id, _)| id != namespace) {
                let record = NamespaceRecord {
                    name: node.namespaces.name_of(namespace).into(),
                    ack: map.ack,
                    default_ttl_ms: None,
                    quota: None,
                    is_evictable: false,
                };
                out.commands.push(Command::PutNamespace { record });
            } else {
                let change = LayoutChange::Converted { by: *me, as_of: map.idx };
                out.commands.push(Command::Layout { namespace, change });
            }
        }
    }

    fn vote(&mut self, view: &View, ctx: BatchContext<'_>, out: &mut LayoutOutput) {
        let (access, now) = (Access::each(ctx.shards), ctx.now.instant);
        self.votes.retain(|&id, (ver, _)| view.map.layout(id).is_some_and(|it| it.ver == *ver));
        for (namespace, record) in view.map.layouts() {
            let Some(vote) = &record.vote else { continue };
            let (_, since) = *self.votes.entry(namespace).or_insert((record.ver, now));
            let mut stored = 0;
            access.read_each(|shard| {
                stored += shard.store().entry_count(namespace);
                stored -= shard.retained_entry_count(namespace);
                stored += shard.pending_write_count(namespace) as u64;
            });
            let change = if now.since(since) >= VOTE_TIMEOUT || entries(&access, namespace) > 0 {
                LayoutChange::Abort { as_of: record.ver }
            } else if stored == 0 {
                // Repeated after it is counted, in case the members that are missing have died.
                LayoutChange::Vote { by: view.me, round: vote.round }
            } else {
                // The deletions may still be on their way to this backup.
                continue;
            };
            out.commands.push(Command::Layout { namespace, change });
        }
    }

    fn rules_of(&self, map: &Map) -> Rules {
        let mut namespaces = BTreeMap::<_, NamespaceRules>::new();
        for (id, record) in map.layouts() {
            let (is_single, cross_slot) = (record.is_single, record.cross_slot);
            let is_frozen = record.vote.is_some();
            namespaces.insert(id, NamespaceRules { is_single, is_frozen, cross_slot });
        }
        self.preset
            .databases
            .iter()
            .for_each(|&id| namespaces.entry(id).or_default().is_single = true);
        self.isolating.iter().for_each(|&id| namespaces.entry(id).or_default().is_frozen = true);
        // No request uses an entry under the map of an older release.
        if self.is_suspended || map.needs_upgrade() {
            ids_of(map).for_each(|id| namespaces.entry(id).or_default().is_frozen = true);
        }
        let colocations = match map.colocations() {
            same if *same == *self.rules.colocations => Arc::clone(&self.rules.colocations),
            changed => Arc::new(changed.clone()),
        };
        let caching = map.caching().clone();
        colocations
            .namespaces
            .keys()
            .chain(caching.keys())
            .for_each(|&id| _ = namespaces.entry(id).or_default());
        let inbound_since =
            map.move_history().map(|it| it.inbound_since.clone()).unwrap_or_default();
        Rules { namespaces, colocations, inbound_since, caching }
    }
}

fn ids_of(map: &Map) -> impl Iterator<Item = NamespaceId> {
    let created = map.namespaces().map(|(id, _)| id).filter(|id| id.0 >= DATABASES);
    (0..DATABASES).map(NamespaceId).chain(created)
}
