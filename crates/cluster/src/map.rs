//! The cluster map: the nodes, and the primary and replicas of each slot.
//!
//! The map is the state machine of the metadata log. It depends only on the commands in index
//! order, so all nodes have the same map at the same [`Map::idx`]. A node publishes the whole map
//! to its shards. New versions are cheap: they share unchanged parts, and slots with the same
//! history share one configuration (see `table`).
//!
//! Invariants for every slot: no member appears twice in `isr`; no member is in both `isr` and
//! `transfer_targets`; `ver` ≤ `idx`; a serving primary is in `isr`. Epoch, generation and `ver`
//! never decrease. Within one log, two configurations of a slot with the same `ver` are equal.

mod assignments;
pub mod backups;
pub mod balancing;
pub mod caching;
pub mod colocation;
pub mod command;
pub mod config;
mod encoding;
pub mod features;
pub mod flushes;
pub mod health;
pub mod history;
pub mod imports;
pub mod layout;
pub mod libraries;
mod marks;
pub mod namespaces;
pub mod node;
pub mod overrides;
pub mod reserves;
pub mod retention;
pub mod sentinel;
mod slot_owners;
pub mod slot_set;
pub mod snapshots;
pub mod stops;
pub mod takeover;
pub mod users;
pub mod view;
pub mod write_logs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::id::{Epoch, Generation, Incarnation, MapIdx, Member, NamespaceId, NodeId};
use ringhold_types::limits::{DATABASES, REPLICAS_MAX};
use ringhold_types::slot::Slot;
use ringhold_types::time::Now;
use slot_owners::Table;

use crate::codec::{encoded_enum, encoded_struct};
use crate::map::balancing::Balancing;
use crate::map::layout::LayoutRecord;
use crate::map::node::{NodeName, NodeRecord, NodeState, Registration};
use crate::map::slot_set::SlotSet;

/// Up to this many members, a cluster spends messages freely to react quickly. A larger one bounds
/// the work of each node (docs/design/scaling.md).
pub const SMALL_MEMBERS_MAX: usize = 9;
/// Maximum size of an in-sync set: the regular replicas plus their replacements during migration.
pub(crate) const ISR_MAX: usize = 12;
/// Maximum number of members that sync one slot at the same time.
pub(crate) const TRANSFER_TARGETS_MAX: usize = 4;
/// Maximum length of a namespace name, in bytes.
pub(crate) const NAMESPACE_NAME_LEN_MAX: usize = 128;

/// A cluster's identifier, chosen by its first node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Creates an id from 16 set bits, the time in ms and 64 random bits.
    #[must_use]
    pub fn new(now: Now, random: u128) -> Self {
        Self(0xFFFF << 112 | u128::from(now.unix_micros / 1000) << 64 | random >> 64)
    }
}

/// A member that is syncing a slot's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransferTarget {
    pub member: Member,
    /// The `ver` at which the transfer started. It identifies the transfer in its data and
    /// completion messages.
    pub transfer_id: MapIdx,
}

encoded_struct!(TransferTarget { member, transfer_id });

/// The primary and replicas of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotConfig {
    /// Log index of the last change to this configuration.
    pub ver: MapIdx,
    /// Increases whenever the primary changes.
    pub epoch: Epoch,
    /// Increases whenever the slot is reset to empty.
    pub generation: Generation,
    /// Whether the previous primary had stopped serving when the current one was appointed.
    pub is_clean: bool,
    /// The member that orders the slot's operations. `None` only before the slot's first reset.
    pub primary: Option<Member>,
    /// The in-sync set: the members that hold every acknowledged write.
    pub isr: ArrayVec<Member, ISR_MAX>,
    /// Members that are syncing the slot.
    pub transfer_targets: ArrayVec<TransferTarget, TRANSFER_TARGETS_MAX>,
}

encoded_struct!(SlotConfig { ver, epoch, generation, is_clean, primary, isr, transfer_targets });

impl SlotConfig {
    /// Returns the transfer id of `member` if it is syncing this slot.
    #[must_use]
    pub fn transfer_id_of(&self, member: Member) -> Option<MapIdx> {
        self.transfer_targets
            .iter()
            .find(|target| target.member == member)
            .map(|target| target.transfer_id)
    }
}

/// Cluster-wide settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Number of replicas per slot, including the primary: 1 to [`REPLICAS_MAX`].
    pub replicas: u8,
    /// Minimum number of in-sync replicas that a slot needs to accept writes: 1 to `replicas`.
    pub insync_min: u8,
    /// Whether a slot that has lost every replica is reset to empty without an operator.
    pub is_auto_reset: bool,
    /// Number of voters: 1, 3 or 5, or 0 to derive it from the number of nodes.
    pub voters: u8,
    /// Maximum rate at which a node sends slot transfers, in bytes per second.
    pub transfer_rate: u64,
}

encoded_struct!(Settings { replicas, insync_min, is_auto_reset, voters, transfer_rate });

impl Settings {
    pub const DEFAULT: Self = Self {
        replicas: 2,
        insync_min: 1,
        is_auto_reset: true,
        voters: 0,
        transfer_rate: 64 << 20,
    };

    /// Returns whether every setting is within its range.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        (1..=REPLICAS_MAX).contains(&self.replicas)
            && (1..=self.replicas).contains(&self.insync_min)
            && matches!(self.voters, 0 | 1 | 3 | 5)
            && self.transfer_rate > 0
    }
}

/// The consistency mode of a namespace: when writes are acknowledged and how reads are validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckMode {
    /// Writes are acknowledged once every in-sync replica has them. Reads require read leases.
    #[default]
    Strict,
    /// Writes are acknowledged immediately. A crash may lose the last few milliseconds of writes.
    Relaxed,
    /// Like `Strict`, but reads are confirmed with messages instead of leases.
    Confirm,
}

encoded_enum!(AckMode, "ack mode" { 0 => Strict, 1 => Relaxed, 2 => Confirm });

/// The settings of one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceRecord {
    /// Unique name.
    pub name: Arc<str>,
    /// Acknowledgment mode for writes.
    pub ack: AckMode,
    /// TTL of entries that are written without one, in milliseconds.
    pub default_ttl_ms: Option<u64>,
    /// Memory limit on each node, in bytes.
    pub quota: Option<u64>,
    /// Whether entries may be evicted.
    pub is_evictable: bool,
}

encoded_struct!(NamespaceRecord { name, ack, default_ttl_ms, quota, is_evictable });

const _: () = assert!(
    ISR_MAX >= REPLICAS_MAX as usize + TRANSFER_TARGETS_MAX,
    "the in-sync set must have capacity for all replicas and transfer targets"
);

/// The state of the cluster at one index of the metadata log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// Index of the last applied log entry.
    pub idx: MapIdx,
    pub cluster: ClusterId,
    /// Increases when one node takes over as the only voter after a quorum loss.
    pub cluster_incarnation: u32,
    /// Hash seed of the key tables on every node.
    pub hash_seed: u64,
    pub settings: Settings,
    /// Acknowledgment mode of unconfigured databases, and the default for new namespaces.
    pub ack: AckMode,
    /// Memory limit for entries, in bytes, on nodes that were started without their own limit. 0
    /// means a fraction of the machine's memory.
    pub memory: u64,
    /// The balancer's settings, overrides and decisions.
    pub balancing: Arc<Balancing>,
    /// Members that may still be serving without a metadata lease, each with the index at which
    /// [`Settings::is_auto_reset`] was enabled.
    pub(crate) unleased: Arc<BTreeMap<Member, MapIdx>>,
    pub(crate) nodes: Arc<BTreeMap<NodeId, NodeRecord>>,
    pub(crate) node_next: NodeId,
    pub(crate) namespaces: Arc<BTreeMap<NamespaceId, NamespaceRecord>>,
    pub(crate) namespace_next: NamespaceId,
    /// `None` until the cluster [is upgraded](Map::is_upgraded).
    layouts: Option<Arc<BTreeMap<NamespaceId, LayoutRecord>>>,
    /// Empty until the cluster is upgraded.
    pub users: Arc<users::UserTable>,
    /// The nodes that save [snapshots]. Empty until the cluster is upgraded.
    pub(crate) saving_nodes: Arc<BTreeSet<NodeId>>,
    /// `None` until [feature version](features) 3 is enabled.
    version_3: Option<Arc<features::Version3>>,
    /// `None` until feature version 4 is enabled.
    version_4: Option<Arc<features::Version4>>,
    /// `None` until feature version 5 is enabled.
    version_5: Option<Arc<features::Version5>>,
    /// `None` until feature version 6 is enabled.
    version_6: Option<Arc<features::Version6>>,
    table: Table,
}

/// Parameters for bootstrapping a new cluster.
#[derive(Clone, Copy, Debug)]
pub struct BootstrapParams {
    pub cluster: ClusterId,
    /// Hash seed of the key tables.
    pub hash_seed: u64,
    pub settings: Settings,
    /// Number of slots in use, counted from slot 0. This is all of them except where all keys are
    /// known in advance, as in simulations. Unused slots stay at generation 0 and have no owner.
    pub slots: u16,
}

/// The member that bootstraps a cluster.
pub const FIRST_MEMBER: Member = Member { node: NodeId(1), incarnation: Incarnation(1) };

impl Map {
    /// Creates the initial map, at index 1, in which a single node is the primary of every slot.
    /// It has the highest feature version of that node.
    #[must_use]
    pub fn bootstrap(params: BootstrapParams, name: NodeName, announced: Registration) -> Self {
        let idx = MapIdx(1);
        let config = SlotConfig {
            ver: idx,
            epoch: Epoch(1),
            generation: Generation(1),
            is_clean: true,
            primary: Some(FIRST_MEMBER),
            isr: [FIRST_MEMBER].into_iter().collect(),
            transfer_targets: ArrayVec::new(),
        };
        let record = NodeRecord {
            name,
            incarnation: FIRST_MEMBER.incarnation,
            is_alive: true,
            state: NodeState::Active,
            announced,
        };
        let mut map = Self {
            idx,
            cluster: params.cluster,
            cluster_incarnation: 1,
            hash_seed: params.hash_seed,
            settings: params.settings,
            ack: AckMode::Strict,
            memory: 0,
            balancing: Arc::default(),
            unleased: Arc::default(),
            nodes: Arc::new(BTreeMap::from([(FIRST_MEMBER.node, record)])),
            node_next: NodeId(FIRST_MEMBER.node.0 + 1),
            namespaces: Arc::default(),
            namespace_next: NamespaceId(DATABASES),
            layouts: None,
            users: Arc::default(),
            saving_nodes: Arc::default(),
            version_3: None,
            version_4: None,
            version_5: None,
            version_6: None,
            table: Table::with_first(params.slots, config),
        };
        map.enable_version_4();
        map.enable_version_5();
        map.enable_version_6();
        map
    }

    /// Creates the placeholder map of a node that has not joined yet: index 0, no nodes and no slot
    /// owners.
    #[must_use]
    pub fn unknown() -> Self {
        Self {
            idx: MapIdx(0),
            cluster: ClusterId(0),
            cluster_incarnation: 0,
            hash_seed: 0,
            settings: Settings::DEFAULT,
            ack: AckMode::Strict,
            memory: 0,
            balancing: Arc::default(),
            unleased: Arc::default(),
            nodes: Arc::default(),
            node_next: FIRST_MEMBER.node,
            namespaces: Arc::default(),
            namespace_next: NamespaceId(DATABASES),
            layouts: None,
            users: Arc::default(),
            saving_nodes: Arc::default(),
            version_3: None,
            version_4: None,
            version_5: None,
            version_6: None,
            table: Table::uniform(SlotConfig::default()),
        }
    }

    /// Returns the configuration of `slot`.
    #[inline]
    #[must_use]
    pub fn slot(&self, slot: Slot) -> &SlotConfig {
        self.table.get(slot)
    }

    /// Returns the slots in use.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        Slot::all().take_while(|&slot| self.slot(slot).generation > Generation(0))
    }

    /// Returns the slot configurations, each with the number of slots that share it. The same
    /// configuration may appear twice.
    pub fn configs(&self) -> impl Iterator<Item = (&SlotConfig, u16)> {
        self.table.configs()
    }

    /// Returns the slots whose configuration satisfies `predicate`.
    pub fn slots_where(&self, predicate: impl Fn(&SlotConfig) -> bool) -> SlotSet {
        self.table.slots_where(predicate)
    }

    /// Applies `change` to each of `slots` that has not changed since `as_of`. `change` must depend
    /// only on the configuration, and returns whether it modified it.
    pub(crate) fn change_slots(
        &mut self,
        slots: &SlotSet,
        as_of: MapIdx,
        mut change: impl FnMut(&mut SlotConfig, MapIdx) -> bool,
    ) {
        let idx = self.idx;
        self.table.change(slots, |config| {
            let is_changed = config.ver <= as_of && change(config, idx);
            if is_changed {
                config.ver = idx;
            }
            is_changed
        });
    }

    /// Returns the slots whose configuration differs from `older`, in ascending order.
    pub fn changed_since<'m>(&'m self, older: &'m Self) -> impl Iterator<Item = Slot> + 'm {
        self.changed_in_shard(older, 0, 0)
    }

    /// Like [`Map::changed_since`], but only for one shard's slots: every 2^`log2`-th slot,
    /// starting at `first`.
    pub(crate) fn changed_in_shard<'m>(
        &'m self,
        older: &'m Self,
        first: usize,
        log2: u32,
    ) -> impl Iterator<Item = Slot> + 'm {
        let log = |map: &Self| (map.cluster, map.cluster_incarnation);
        self.table.changed(&older.table, first, log2, log(self) == log(older))
    }

    /// Returns the nodes in id order.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        self.nodes.iter().map(|(&id, record)| (id, record))
    }

    /// Looks up a node by id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&id)
    }

    /// Looks up a node by name.
    #[must_use]
    pub fn node_by_name(&self, name: &NodeName) -> Option<(NodeId, &NodeRecord)> {
        self.nodes().find(|(_, record)| record.name == *name)
    }

    /// Returns the id that the next new node will get. Ids are never reused.
    #[must_use]
    pub fn node_next(&self) -> NodeId {
        self.node_next
    }

    /// Returns the id that the next new namespace will get. Ids are never reused.
    #[must_use]
    pub fn namespace_next(&self) -> NamespaceId {
        self.namespace_next
    }

    /// Returns the acknowledgment mode of every namespace, starting with the unconfigured
    /// databases.
    pub fn acks(&self) -> impl Iterator<Item = (NamespaceId, AckMode)> {
        let is_unconfigured = |id: &NamespaceId| !self.namespaces.contains_key(id);
        let unconfigured =
            (0..DATABASES).map(NamespaceId).filter(is_unconfigured).map(|id| (id, self.ack));
        unconfigured.chain(self.namespaces().map(|(id, record)| (id, record.ack)))
    }

    /// Returns whether every namespace uses [`AckMode::Strict`].
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.ack == AckMode::Strict
            && self.namespaces.values().all(|record| record.ack == AckMode::Strict)
    }

    /// Returns the created namespaces and the configured databases, in id order.
    pub fn namespaces(&self) -> impl Iterator<Item = (NamespaceId, &NamespaceRecord)> {
        self.namespaces.iter().map(|(&id, record)| (id, record))
    }

    /// Returns whether `member` is its node's latest incarnation and has not been declared dead.
    #[must_use]
    pub fn is_alive(&self, member: Member) -> bool {
        self.node(member.node)
            .is_some_and(|node| node.is_alive && node.incarnation == member.incarnation)
    }

    /// Returns whether `member` is alive and placement may assign slots to it.
    #[must_use]
    pub fn is_data_member(&self, member: Member) -> bool {
        self.node(member.node)
            .is_some_and(|node| node.is_live_data_node() && node.incarnation == member.incarnation)
    }

    /// Returns whether a newer process has registered under the member's name, which proves that
    /// the member's data is gone.
    #[must_use]
    pub(crate) fn is_proven_dead(&self, member: Member) -> bool {
        self.node(member.node).is_some_and(|node| node.incarnation > member.incarnation)
    }

    /// Returns whether `member` is known to stop serving when it loses contact with the metadata
    /// leader. Only then may its slots be reset because it is unresponsive.
    #[must_use]
    pub fn is_leased(&self, member: Member) -> bool {
        self.settings.is_auto_reset && !self.unleased.contains_key(&member)
    }

    /// Returns whether `member` neither holds nor is syncing any slot.
    #[must_use]
    pub fn holds_no_slots(&self, member: Member) -> bool {
        let involves_member = |config: &SlotConfig| {
            config.isr.contains(&member)
                || config.transfer_id_of(member).is_some()
                || config.primary == Some(member)
        };
        !self.configs().any(|(config, _)| involves_member(config))
    }

    /// Returns whether `member` is syncing any slot.
    #[must_use]
    pub fn is_receiving(&self, member: Member) -> bool {
        self.configs().any(|(config, _)| config.transfer_id_of(member).is_some())
    }

    /// Returns the number of live data nodes.
    #[must_use]
    pub fn data_node_count(&self) -> usize {
        self.nodes.values().filter(|record| record.is_live_data_node()).count()
    }

    /// Returns the live members in node id order.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        self.nodes().filter(|(_, record)| record.is_alive).map(|(id, record)| record.member(id))
    }

    /// Returns whether the cluster has more than [`SMALL_MEMBERS_MAX`] live members.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.members().nth(SMALL_MEMBERS_MAX).is_some()
    }

    /// Checks the map's invariants.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check_invariants(&self) {
        self.table.check_invariants();
        for slot in Slot::all() {
            let config = self.slot(slot);
            assert!(config.ver <= self.idx, "a slot configuration is newer than its map");
            for (at, member) in config.isr.iter().enumerate() {
                assert!(!config.isr[..at].contains(member), "duplicate member in an in-sync set");
                assert!(
                    config.transfer_id_of(*member).is_none(),
                    "an in-sync member is also a transfer target"
                );
            }
        }
        let mut names: Vec<_> = self.nodes.values().map(|node| &node.name).collect();
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]), "duplicate node name");
    }
}
