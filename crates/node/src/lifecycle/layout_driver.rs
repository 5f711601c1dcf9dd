//! A member's part in layout changes: it derives the node's [`Rules`] from the map, votes, and
//! converts namespaces while it is the only holder of data.
//!
//! The caller runs [`LayoutDriver::apply`] between batches whenever [`LayoutDriver::is_current`] is
//! false, and before its shards see the map. While [`LayoutDriver::holds_back`] is true, the shards
//! keep their last standalone view, so that they send no data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::layout::LayoutChange;
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{Map, NamespaceRecord};
use ringhold_shard::access::Access;
use ringhold_shard::locks::Shards;
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant, Now};

use crate::commands::keys::conversion;
use crate::commands::keys::keyspace::{ScanPosition, entries};
use crate::layout::{Features, NamespaceRules, Rules};
use crate::namespaces::configure;
use crate::state::{BatchContext, NodeState};

/// Time after which a member aborts a vote, so that the namespace is served again.
const VOTE_TIMEOUT: Duration = Duration::from_secs(8);
/// Interval at which commands are repeated until the map shows their effect.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

/// The databases that a node makes `single` when it starts alone.
#[derive(Clone, Debug, Default)]
pub struct Preset {
    pub databases: Vec<NamespaceId>,
    /// Whether they keep the node's eviction policy. Otherwise eviction is turned off.
    pub is_evicted: bool,
}

/// An event for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The namespace will be converted when a second node joins.
    WillConvert,
    /// The namespace has become `single`.
    Converted,
    /// The namespace stays sharded, because an entry could not be moved.
    NotConverted { reason: String },
}

/// The actions that a [`LayoutDriver`] requests.
#[derive(Debug, Default)]
pub struct LayoutOutput {
    /// Commands for the metadata leader. They may be lost.
    pub commands: Vec<Command>,
    pub reports: Vec<(NamespaceId, Report)>,
}

/// A conversion to `single` that the map does not show yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Conversion {
    Moving(ScanPosition),
    /// An entry could not be moved, so the others return to their slots.
    Reverting(ScanPosition),
    /// All entries are in the home slot, and requests are served from there.
    Moved {
        is_eviction_turned_off: bool,
    },
}

/// The layout state of one member.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conditions")]
pub struct LayoutDriver {
    /// The rules that the node has.
    rules: Rules,
    conversions: BTreeMap<NamespaceId, Conversion>,
    /// Whether all namespaces are frozen because the node does not own its slots yet.
    is_suspended: bool,
    /// Whether the node ran commands that need the features while it was standalone.
    needs_upgrade: bool,
    /// Whether the cluster will enable its newest feature version without delay.
    pub(crate) is_new_cluster: bool,
    /// The version of each record with a vote, and when this member first saw it.
    votes: BTreeMap<NamespaceId, (MapIdx, Instant)>,
    /// The namespaces for which [`Report::WillConvert`] has been issued.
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
        let moved = Conversion::Moved { is_eviction_turned_off: !preset.is_evicted };
        self.conversions.extend(preset.databases.iter().map(|&id| (id, moved)));
    }

    /// Lets the node serve as part of a cluster, and starts the conversions that its time alone has
    /// made necessary. No batch may execute from this call until [`Self::apply`] has run.
    pub fn start_in_cluster(&mut self, map: &Map, node: &NodeState) {
        (self.is_suspended, self.needs_upgrade) = (false, node.layouts().are_features_wanted());
        for id in ids_of(map).filter(|&id| node.layouts().needs_single(id)) {
            self.conversions.insert(id, Conversion::Moving(ScanPosition::START));
        }
    }

    /// Returns whether other nodes must not receive data yet.
    #[must_use]
    pub fn holds_back(&self, map: &Map) -> bool {
        !self.conversions.is_empty() || self.needs_upgrade && !map.is_upgraded()
    }

    /// Returns whether entries are being moved, so that [`Self::step`] should run again at once.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.conversions.values().any(|it| !matches!(it, Conversion::Moved { .. }))
    }

    /// Returns whether [`Self::step`] locks shards under `map`.
    #[must_use]
    pub fn needs_shards(&self, map: &Map) -> bool {
        self.is_moving() || map.layouts().any(|(_, record)| record.vote.is_some())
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
        let (map, ctx) = (&*view.map, BatchContext { shards, node, now });
        let mut out = LayoutOutput::default();
        for id in ids_of(map) {
            if node.layouts().needs_single(id) && self.announced.insert(id) {
                out.reports.push((id, Report::WillConvert));
            }
        }
        self.conversions.retain(|&id, conversion| {
            !node.namespaces.is_deleted(id) && conversion.advance(id, view, ctx, &mut out)
        });
        if node.layouts().are_features_wanted() && !map.is_upgraded() {
            out.commands.push(Command::Upgrade);
        }
        self.vote(view, ctx, &mut out);
        let is_repeated =
            out.commands == self.sent.0 && now.instant.since(self.sent.1) < RESEND_INTERVAL;
        // An outdated leader could not decode the commands.
        if is_repeated || self.rules.features == Features::Lacking {
            out.commands.clear();
        } else {
            self.sent = (out.commands.clone(), now.instant);
        }
        out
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
        for (&id, conversion) in &self.conversions {
            let rules = namespaces.entry(id).or_default();
            rules.is_single = !matches!(conversion, Conversion::Reverting(_));
            rules.is_frozen |= !matches!(conversion, Conversion::Moved { .. });
        }
        if self.is_suspended {
            ids_of(map).for_each(|id| namespaces.entry(id).or_default().is_frozen = true);
        }
        let features = match map.is_upgraded() {
            true => Features::Enabled,
            false if map.outdated_nodes().next().is_some() => Features::Lacking,
            false => Features::Ready,
        };
        let has_transactions = map.has_records()
            || (self.is_new_cluster || map.is_new_cluster(4)) && map.node_below(3).is_none();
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
        Rules { namespaces, features, has_transactions, colocations, caching }
    }
}

impl Conversion {
    /// Takes the next step. Returns false once the conversion is over.
    fn advance(
        &mut self,
        namespace: NamespaceId,
        View { map, me, .. }: &View,
        ctx: BatchContext<'_>,
        out: &mut LayoutOutput,
    ) -> bool {
        match *self {
            Self::Moving(from) => match conversion::step(namespace, from, ctx) {
                Ok(Some(next)) => *self = Self::Moving(next),
                Ok(None) => {
                    // The namespace may be a cache that relies on eviction.
                    *self = Self::Moved { is_eviction_turned_off: false };
                    out.reports.push((namespace, Report::Converted));
                }
                Err(failure) => {
                    *self = Self::Reverting(ScanPosition::START);
                    let reason = failure.text.to_string();
                    out.reports.push((namespace, Report::NotConverted { reason }));
                }
            },
            Self::Reverting(from) => match conversion::step(namespace, from, ctx) {
                Ok(Some(next)) => *self = Self::Reverting(next),
                Ok(None) => return false,
                // These entries have been moved before, so only memory in flight can be lacking.
                Err(_) => {}
            },
            Self::Moved { .. } if map.home(namespace).is_some() => return false,
            Self::Moved { is_eviction_turned_off } => {
                if is_eviction_turned_off && map.namespaces().all(|(id, _)| id != namespace) {
                    let record = NamespaceRecord {
                        name: ctx.node.namespaces.name_of(namespace).into(),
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
        true
    }
}

fn ids_of(map: &Map) -> impl Iterator<Item = NamespaceId> {
    let created = map.namespaces().map(|(id, _)| id).filter(|id| id.0 >= DATABASES);
    (0..DATABASES).map(NamespaceId).chain(created)
}
