//! Commands of the metadata log and their effects on the map (docs/design/replication.md, section
//! 4).
//!
//! Every slot command is a compare-and-set. It carries the map index that it was based on (`as_of`)
//! and skips each slot whose configuration has changed since. A leader's observation, such as a
//! dead member or a lost slot, is valid only in the Raft term in which it was made. Commands may
//! therefore be duplicated, delayed or reordered.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrayvec::ArrayVec;
use ringhold_types::id::{Incarnation, MapIdx, Member, NamespaceId, NodeId};
use ringhold_types::limits::{DATABASES, NAMESPACES_MAX, NODES_DEAD_MAX, NODES_MAX, ZONE_LEN_MAX};
use ringhold_types::node::Weight;
use ringhold_types::slot::Slot;

use super::backups::BackupChange;
use super::caching::Caching;
use super::colocation::ColocationChange;
use super::config::{ConfigValues, Flags};
use super::flushes::FlushChange;
use super::imports::{Imports, Phase};
use super::libraries::LibraryChange;
use super::namespaces::Patch;
use super::sentinel::SentinelPorts;
use super::stops::StopScope;
use super::write_logs::LogChange;
use crate::codec::{encoded_enum, encoded_struct};
use crate::map::balancing::{Balancing, Decision, Outcome, Override, Tuning};
use crate::map::layout::{CrossSlotRule, LayoutChange};
use crate::map::node::{NodeName, NodeRecord, NodeState, Registration};
use crate::map::overrides::OverrideKind;
use crate::map::slot_set::SlotSet;
use crate::map::snapshots::SnapshotChange;
use crate::map::{
    AckMode, ISR_MAX, Map, NAMESPACE_NAME_LEN_MAX, NamespaceRecord, Settings, SlotConfig,
    TRANSFER_TARGETS_MAX, TransferTarget,
};
use crate::testing::coverage::mark;
use crate::testing::mutants::{Rule, without};

/// The slots that a command applies to, and the map index that it was based on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub slots: SlotSet,
    /// Slots that changed after this index are skipped.
    pub as_of: MapIdx,
}

encoded_struct!(Batch { slots, as_of });

/// A requested change to the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Registers a new process under a node name. This proves that the name's previous incarnation
    /// is dead.
    Register {
        name: NodeName,
        /// The name's latest incarnation as known to the process, or 0 if there was none.
        after: Incarnation,
        /// The process's addresses and attributes.
        announced: Box<Registration>,
    },
    /// Declares a member permanently dead.
    DeclareDead {
        member: Member,
        /// The Raft term in which the failure was observed. `None` if an operator or the departing
        /// member itself made the request.
        term: Option<u64>,
    },
    /// Removes a backup from the in-sync set at the primary's request.
    RemoveReplica {
        batch: Batch,
        /// The primary.
        by: Member,
        /// The backup to remove.
        victim: Member,
        /// Whether the removal is planned rather than a failure: the replica is migrating or the
        /// backup gave it up.
        is_planned: bool,
    },
    /// Promotes an in-sync backup to primary.
    TakeOver {
        batch: Batch,
        /// The backup to promote.
        by: Member,
    },
    /// Adds a member that has finished syncing to the in-sync set.
    AddReplica {
        batch: Batch,
        /// The primary.
        by: Member,
        /// The member to add.
        target: Member,
        /// The transfer that synced the member.
        transfer_id: MapIdx,
    },
    /// Passes the primary role to a successor after the primary has stopped serving.
    HandOver {
        batch: Batch,
        /// The current primary.
        by: Member,
        /// The successor, which must be in sync.
        to: Member,
    },
    /// Sets the members that sync the slots.
    SetTransferTargets {
        batch: Batch,
        /// The complete list of transfer targets, at most [`TRANSFER_TARGETS_MAX`].
        members: Vec<Member>,
        /// The Raft term of the leader that chose them.
        term: u64,
    },
    /// Resets slots to empty when all their in-sync replicas are dead.
    Reset {
        batch: Batch,
        /// The new primary.
        to: Member,
        /// The Raft term of the leader that observed the loss.
        term: u64,
    },
    /// Removes a member's invalid replicas from the in-sync set at its own request.
    Resign {
        batch: Batch,
        /// The member that gives up its replicas.
        by: Member,
    },
    /// Sets a node's state and weight.
    SetNode { node: NodeId, state: NodeState, weight: Weight },
    /// Replaces the cluster settings.
    SetCluster { settings: Settings },
    /// Creates or updates the namespace with the record's name.
    PutNamespace { record: NamespaceRecord },
    /// Drops a namespace: it stops accepting requests and its entries are deleted.
    DropNamespace { namespace: NamespaceId },
    /// Sets a node's zone (failure domain).
    SetZone {
        node: NodeId,
        /// At most [`ZONE_LEN_MAX`] bytes. Empty if unknown.
        zone: Arc<str>,
    },
    /// Sets the default acknowledgment mode.
    SetAck { ack: AckMode },
    /// Sets the default memory limit for entries on each node.
    SetMemory {
        /// Limit in bytes, or 0 for a fraction of the machine's memory.
        memory: u64,
    },
    /// Replaces the balancer settings.
    SetBalancer { tuning: Tuning },
    /// Records a balancer decision.
    BalancerRecord {
        /// The decision, which must have the next sequence number.
        decision: Box<Decision>,
        /// Placement overrides that carry out the decision. An override without owners returns its
        /// slots to normal placement.
        overrides: Vec<Override>,
        /// The map index that the decision was based on.
        as_of: MapIdx,
    },
    /// Records the outcome of a balancer decision.
    BalancerOutcome {
        /// The decision's number.
        number: u64,
        outcome: Outcome,
    },
    /// Confirms that a member has seen [`Settings::is_auto_reset`] enabled and now serves only
    /// under a metadata lease.
    Leased {
        by: Member,
        /// The map index that the member has applied.
        as_of: MapIdx,
    },
    /// Enables layouts, collections and scripts, if every member supports them.
    Upgrade,
    /// Changes a namespace's layout. Implies [`Command::Upgrade`].
    Layout { namespace: NamespaceId, change: LayoutChange },
    /// Stores or deletes users. Implies [`Command::Upgrade`].
    SetUsers { change: super::users::UserChange },
    /// Enables snapshots, or decides about lost slots that wait for one. Implies
    /// [`Command::Upgrade`].
    Snapshot { by: Member, change: SnapshotChange },
    /// Enables [feature version](super::features) 3, as all later commands do.
    EnableVersion3,
    /// Begins a planned stop: the members drain, and claim their slots.
    Stop { by: Member, scope: StopScope },
    /// Stores settings for all nodes, if the stored ones have the version `as_of`.
    Configure { as_of: u64, values: ConfigValues },
    /// Records the memory limit in bytes that has been set on a member.
    SetOwnMemory { by: Member, memory: u64 },
    /// Advances the scheduled backups.
    Backup { by: Member, change: BackupChange },
    /// Stores or deletes Lua libraries.
    SetLibraries { change: Box<LibraryChange> },
    /// Enables [feature version](super::features) 4.
    EnableVersion4,
    /// Lets a node discard the replicas of `slots` that it [retains](super::retention).
    ReleaseRetained { node: NodeId, slots: SlotSet },
    /// Reports that a member has loaded all that it can of the replicas that its node retains.
    AdoptRetained { by: Member },
    /// Marks a member as slow, or ends the mark.
    SetSlow { member: Member, is_slow: bool },
    /// Reports that a member holds entries that may not be evicted.
    MarkProtected { by: Member },
    /// Replaces the imports with their next version. Implies [`Command::EnableVersion4`].
    SetImports { imports: Imports },
    /// Changes the [rules](super::colocation) of a namespace, or advances the move of its keys.
    Colocate { namespace: NamespaceId, change: ColocationChange },
    /// Replaces the [caching](super::caching) settings of a namespace.
    SetCaching { namespace: NamespaceId, caching: Caching },
    /// Enables [feature version](super::features) 5.
    EnableVersion5,
    /// Records a member's ports for Sentinel clients, if version 5 is enabled.
    SetSentinelPorts { by: Member, ports: SentinelPorts },
    /// Records a [flush](super::flushes), or that a node has saved it, if version 5 is enabled.
    Flush { by: Member, change: FlushChange },
    /// Applies a [patch](super::namespaces) if the map has the stamp `after`, and leaves the random
    /// `stamp`.
    PatchNamespace { after: u64, stamp: u64, patch: Box<Patch> },
    /// Enables [feature version](super::features) 6.
    EnableVersion6,
    /// Records the flags that a member has started with, if version 6 is enabled. Those that have
    /// changed replace the [stored settings](super::config).
    SetFlags { by: Member, flags: Flags },
    /// Records that an [import](super::imports) has ended in a namespace that was restored from a
    /// backup, if version 6 is enabled.
    NoteEndedImport { namespace: NamespaceId, phase: Phase },
    /// Changes the state of the [write logs](super::write_logs), if version 6 is enabled.
    WriteLog { by: Member, change: LogChange },
    /// Ends the balancer's [overrides](super::overrides) of one kind, if version 6 is enabled.
    EndOverrides { kind: OverrideKind },
}

encoded_enum!(Command, "command" {
    1 => Register { name, after, announced },
    2 => DeclareDead { member, term },
    3 => RemoveReplica { batch, by, victim, is_planned },
    4 => TakeOver { batch, by },
    5 => AddReplica { batch, by, target, transfer_id },
    6 => HandOver { batch, by, to },
    7 => SetTransferTargets { batch, members, term },
    8 => Reset { batch, to, term },
    9 => Resign { batch, by },
    10 => SetNode { node, state, weight },
    11 => SetCluster { settings },
    12 => PutNamespace { record },
    13 => DropNamespace { namespace },
    14 => SetZone { node, zone },
    15 => SetAck { ack },
    16 => SetBalancer { tuning },
    17 => BalancerRecord { decision, overrides, as_of },
    18 => BalancerOutcome { number, outcome },
    19 => SetMemory { memory },
    20 => Leased { by, as_of },
    21 => Upgrade,
    22 => Layout { namespace, change },
    23 => SetUsers { change },
    24 => Snapshot { by, change },
    25 => EnableVersion3,
    26 => Stop { by, scope },
    27 => Configure { as_of, values },
    28 => SetOwnMemory { by, memory },
    29 => Backup { by, change },
    30 => SetLibraries { change },
    31 => EnableVersion4,
    32 => ReleaseRetained { node, slots },
    33 => AdoptRetained { by },
    34 => SetSlow { member, is_slow },
    35 => MarkProtected { by },
    36 => SetImports { imports },
    37 => Colocate { namespace, change },
    38 => SetCaching { namespace, caching },
    39 => EnableVersion5,
    40 => SetSentinelPorts { by, ports },
    41 => Flush { by, change },
    42 => PatchNamespace { after, stamp, patch },
    43 => EnableVersion6,
    44 => SetFlags { by, flags },
    45 => NoteEndedImport { namespace, phase },
    46 => WriteLog { by, change },
    47 => EndOverrides { kind },
});

impl Command {
    /// Returns the feature version that a node needs to decode this command.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the first release has all other commands")]
    pub fn feature_version(&self) -> u16 {
        match self {
            Self::EnableVersion6
            | Self::SetFlags { .. }
            | Self::NoteEndedImport { .. }
            | Self::EndOverrides { .. }
            | Self::Colocate { change: ColocationChange::Excuse { .. }, .. }
            | Self::Layout { change: LayoutChange::Set { .. }, .. }
            | Self::WriteLog { .. } => 6,
            Self::EnableVersion5
            | Self::SetSentinelPorts { .. }
            | Self::Flush { .. }
            | Self::PatchNamespace { .. }
            | Self::Backup { change: BackupChange::Replace { .. }, .. } => 5,
            Self::EnableVersion4
            | Self::ReleaseRetained { .. }
            | Self::AdoptRetained { .. }
            | Self::SetSlow { .. }
            | Self::MarkProtected { .. }
            | Self::Colocate { .. }
            | Self::SetImports { .. }
            | Self::SetCaching { .. }
            | Self::Layout {
                change: LayoutChange::CrossSlot { rule: CrossSlotRule::Isolate },
                ..
            }
            | Self::Stop { scope: StopScope::Restart, .. } => 4,
            Self::EnableVersion3
            | Self::Stop { .. }
            | Self::Configure { .. }
            | Self::SetOwnMemory { .. }
            | Self::Layout {
                change: LayoutChange::CrossSlot { rule: CrossSlotRule::Split }, ..
            }
            | Self::SetLibraries { .. }
            | Self::Backup { .. } => 3,
            Self::Upgrade | Self::Layout { .. } | Self::SetUsers { .. } | Self::Snapshot { .. } => {
                2
            }
            _ => 1,
        }
    }

    /// Returns the only member that may request this command, or `None` if any member may.
    #[must_use]
    pub fn by(&self) -> Option<Member> {
        match self {
            Self::RemoveReplica { by, .. }
            | Self::TakeOver { by, .. }
            | Self::AddReplica { by, .. }
            | Self::HandOver { by, .. }
            | Self::Resign { by, .. }
            | Self::Snapshot { by, .. }
            | Self::Stop { by, .. }
            | Self::SetOwnMemory { by, .. }
            | Self::Backup { by, .. }
            | Self::AdoptRetained { by }
            | Self::MarkProtected { by }
            | Self::SetSentinelPorts { by, .. }
            | Self::Flush { by, .. }
            | Self::SetFlags { by, .. }
            | Self::WriteLog { by, .. }
            | Self::Leased { by, .. } => Some(*by),
            Self::Layout { change, .. } => change.by(),
            Self::Colocate { change, .. } => change.by(),
            Self::Register { .. }
            | Self::Upgrade
            | Self::EnableVersion3
            | Self::EnableVersion4
            | Self::EnableVersion5
            | Self::EnableVersion6
            | Self::NoteEndedImport { .. }
            | Self::ReleaseRetained { .. }
            | Self::SetSlow { .. }
            | Self::Configure { .. }
            | Self::SetUsers { .. }
            | Self::SetLibraries { .. }
            | Self::SetImports { .. }
            | Self::SetCaching { .. }
            | Self::DeclareDead { .. }
            | Self::SetTransferTargets { .. }
            | Self::Reset { .. }
            | Self::SetNode { .. }
            | Self::SetCluster { .. }
            | Self::PutNamespace { .. }
            | Self::PatchNamespace { .. }
            | Self::DropNamespace { .. }
            | Self::SetZone { .. }
            | Self::SetAck { .. }
            | Self::SetMemory { .. }
            | Self::SetBalancer { .. }
            | Self::BalancerRecord { .. }
            | Self::EndOverrides { .. }
            | Self::BalancerOutcome { .. } => None,
        }
    }
}

impl Map {
    /// Applies, in order, the commands of the log entry with index `idx` and Raft term `term`. A
    /// command whose precondition fails has no effect. To detect changes, the caller compares the
    /// result with the previous map.
    ///
    /// # Panics
    ///
    /// If `idx` is not greater than the map's index. Each entry is applied once.
    pub fn apply(&mut self, idx: MapIdx, term: u64, commands: &[Command]) {
        assert!(idx > self.idx, "log entries must be applied in order");
        let before = self.may_need_reserves().then(|| self.clone());
        self.idx = idx;
        let nodes = Arc::clone(&self.nodes);
        for command in commands {
            self.apply_one(term, command);
        }
        self.settle_overrides(&nodes);
        before.iter().for_each(|before| self.settle_reserves(before));
        self.settle_claims();
        self.settle_retentions();
        self.settle_stopping_reserves();
        self.settle_marks();
        self.settle_write_logs();
        self.settle_restore();
        self.settle_round();
    }

    /// Returns whether `command` would change the map if it were committed next, in `term`.
    #[must_use]
    pub fn is_changed_by(&self, term: u64, command: &Command) -> bool {
        let mut after = self.clone();
        after.apply(MapIdx(self.idx.0 + 1), term, std::slice::from_ref(command));
        after.idx = self.idx;
        // The comparison skips the parts that both maps share.
        after != *self
    }

    #[expect(
        clippy::too_many_lines,
        reason = "one match arm per command, mirroring the command table"
    )]
    pub(super) fn apply_one(&mut self, term: u64, command: &Command) {
        match command {
            Command::Register { name, after, announced } => self.register(name, *after, announced),
            Command::DeclareDead { member, term: measured } => {
                let is_same_term = measured.is_none_or(|measured| measured == term);
                let is_harmless =
                    measured.is_none() || self.is_leased(*member) || self.holds_no_slots(*member);
                if (is_same_term || without(Rule::TermOnDeath))
                    && is_harmless
                    && self.is_alive(*member)
                {
                    self.change_node(member.node, |node| node.is_alive = false);
                    self.resume_waits(member.node);
                    self.forget_unconfirmed_points();
                }
            }
            Command::RemoveReplica { batch, by, victim, is_planned } => {
                if self.may_request(*by) && victim != by {
                    self.retain_batch(batch, |map, it| {
                        let is_kept = !is_planned || map.keeps_unreplaced(*victim, it);
                        (it.primary == Some(*by) && is_kept).then_some(*victim)
                    });
                    self.change_batch(batch, |config, _| {
                        config.primary == Some(*by) && remove_from_isr(config, *victim)
                    });
                }
            }
            Command::TakeOver { batch, by } => {
                if self.may_request(*by) {
                    self.retain_batch(batch, |_, it| {
                        it.primary.filter(|old| old != by && it.isr.contains(by))
                    });
                    self.change_batch(batch, |config, _| {
                        let is_applicable = config.isr.contains(by) && config.primary != Some(*by);
                        if is_applicable {
                            if let Some(old) = config.primary {
                                remove_from_isr(config, old);
                            }
                            promote(config, *by, false);
                        }
                        is_applicable
                    });
                }
            }
            Command::AddReplica { batch, by, target, transfer_id } => {
                if self.may_request(*by) && self.is_alive(*target) {
                    self.change_batch(batch, |config, _| {
                        let is_applicable = config.primary == Some(*by)
                            && config.transfer_id_of(*target) == Some(*transfer_id)
                            && config.isr.len() < ISR_MAX;
                        if is_applicable {
                            config
                                .transfer_targets
                                .retain(|transfer_target| transfer_target.member != *target);
                            config.isr.push(*target);
                        }
                        is_applicable
                    });
                    self.release_synced(*target, &batch.slots);
                }
            }
            Command::HandOver { batch, by, to } => {
                if self.may_request(*by) && self.is_alive(*to) {
                    self.change_batch(batch, |config, _| {
                        let is_applicable =
                            config.primary == Some(*by) && to != by && config.isr.contains(to);
                        if is_applicable {
                            promote(config, *to, true);
                        }
                        is_applicable
                    });
                }
            }
            Command::SetTransferTargets { batch, members, term: measured } => {
                let mut wanted: ArrayVec<Member, TRANSFER_TARGETS_MAX> = ArrayVec::new();
                let is_valid = members.iter().all(|member| {
                    let is_new = !wanted.contains(member) && self.is_alive(*member);
                    is_new && wanted.try_push(*member).is_ok()
                });
                if *measured == term && is_valid {
                    self.change_batch(batch, |config, idx| {
                        set_transfer_targets(config, &wanted, idx)
                    });
                }
            }
            Command::Reset { batch, to, term: measured } => {
                if *measured == term && self.is_alive(*to) {
                    self.reset(batch, *to);
                }
            }
            Command::Resign { batch, by } => {
                let nodes = Arc::clone(&self.nodes);
                let is_alive = |member: &Member| {
                    nodes
                        .get(&member.node)
                        .is_some_and(|node| node.is_alive && node.incarnation == member.incarnation)
                };
                self.change_batch(batch, |config, _| {
                    let is_applicable = remove_from_isr(config, *by);
                    if is_applicable {
                        mark("map.resign");
                    }
                    let next = config.isr.iter().copied().find(is_alive);
                    if is_applicable
                        && config.primary == Some(*by)
                        && let Some(next) = next
                    {
                        mark("map.resign-of-primary");
                        promote(config, next, true);
                    }
                    is_applicable
                });
            }
            Command::SetNode { node, state, weight } => self.set_node(*node, *state, *weight),
            Command::SetCluster { settings } => {
                if settings.is_valid() {
                    if settings.is_auto_reset && !self.settings.is_auto_reset {
                        self.unleased = Arc::new(self.members().map(|it| (it, self.idx)).collect());
                    }
                    self.settings = *settings;
                }
            }
            Command::Leased { by, as_of } => {
                if self.unleased.get(by).is_some_and(|since| since <= as_of) {
                    Arc::make_mut(&mut self.unleased).remove(by);
                }
            }
            Command::PutNamespace { record } => self.put_namespace(record),
            Command::PatchNamespace { after, stamp, patch } => {
                self.patch_namespace(*after, *stamp, patch);
            }
            Command::DropNamespace { namespace } => {
                if self.namespaces.contains_key(namespace) {
                    self.replace_record(*namespace, None);
                    self.version_6_mut().and_then(|state| state.ended_imports.remove(namespace));
                    if let Some(layouts) =
                        self.layouts.as_mut().filter(|_| namespace.0 >= DATABASES)
                    {
                        Arc::make_mut(layouts).remove(namespace);
                        self.drop_colocation(*namespace);
                        self.set_caching(*namespace, &Caching::default());
                    }
                }
            }
            Command::SetUsers { change } => self.change_users(change),
            Command::Upgrade => self.upgrade(),
            Command::Snapshot { by, change } => self.change_snapshots(*by, change),
            Command::Layout { namespace, change } => self.change_layout(*namespace, *change),
            Command::Colocate { namespace, change } => self.change_colocation(*namespace, change),
            Command::SetCaching { namespace, caching } => self.set_caching(*namespace, caching),
            Command::SetAck { ack } => self.set_ack(*ack),
            Command::SetMemory { memory } => self.set_memory(*memory),
            Command::SetBalancer { tuning } => {
                if tuning.is_valid() {
                    Arc::make_mut(&mut self.balancing).tuning = *tuning;
                }
            }
            Command::BalancerRecord { decision, overrides, as_of } => {
                if decision.number == self.balancing.next_number() {
                    let mut balancing = Balancing::clone(&self.balancing);
                    for Override { owners, slots } in overrides {
                        let is_unchanged = |slot: &Slot| self.slot(*slot).ver <= *as_of;
                        balancing
                            .set_override(&slots.iter().filter(is_unchanged).collect(), owners);
                    }
                    balancing.record_decision(decision);
                    self.balancing = Arc::new(balancing);
                }
            }
            Command::BalancerOutcome { number, outcome } => {
                if matches!(outcome, Outcome::GivenUp | Outcome::Cancelled) {
                    self.abandon_decision(*number);
                }
                Arc::make_mut(&mut self.balancing).record_outcome(*number, *outcome);
            }
            Command::EndOverrides { kind } => self.end_overrides(*kind),
            Command::SetZone { node, zone } => {
                if zone.len() <= ZONE_LEN_MAX {
                    self.set_zone(*node, zone);
                }
            }
            Command::EnableVersion3 => {
                self.enable_version_3();
            }
            Command::EnableVersion4 => self.enable_version_4(),
            Command::Flush { by, change } => self.change_flushes(*by, change),
            Command::EnableVersion5 => self.enable_version_5(),
            Command::EnableVersion6 => self.enable_version_6(),
            Command::SetFlags { by, flags } => self.set_flags(*by, flags),
            Command::NoteEndedImport { namespace, phase } => {
                self.note_ended_import(*namespace, *phase);
            }
            Command::WriteLog { by, change } => self.change_write_logs(*by, *change),
            Command::SetSentinelPorts { by, ports } => self.set_sentinel_ports(*by, *ports),
            Command::ReleaseRetained { node, slots } => self.release(*node, slots),
            Command::AdoptRetained { by } => self.adopt_retention(*by),
            Command::SetSlow { member, is_slow } => {
                if self.is_slow(*member) != *is_slow {
                    self.toggle_slow(*member);
                }
            }
            Command::MarkProtected { by } => self.mark_protected(*by),
            Command::SetImports { imports } => self.set_imports(imports),
            Command::Stop { by, scope } => self.stop(*by, *scope),
            Command::Configure { as_of, values } => self.configure(*as_of, values),
            Command::SetOwnMemory { by, memory } => self.set_own_memory(*by, *memory),
            Command::Backup { by, change } => self.change_backups(*by, *change),
            Command::SetLibraries { change } => self.change_libraries(change),
        }
    }

    /// Returns whether slot commands from `by` are accepted.
    fn may_request(&self, by: Member) -> bool {
        self.is_alive(by) || without(Rule::SenderAlive)
    }

    /// Applies `change` to each slot of the batch that is unchanged since `batch.as_of`. `change`
    /// returns whether it modified the configuration.
    fn change_batch(&mut self, batch: &Batch, change: impl FnMut(&mut SlotConfig, MapIdx) -> bool) {
        self.change_slots(&batch.slots, batch.as_of, change);
    }

    fn reset(&mut self, batch: &Batch, to: Member) {
        let before = self.clone();
        self.change_batch(batch, |config, _| {
            let is_applicable = before.is_lost(config);
            if is_applicable {
                config.isr = [to].into_iter().collect();
                config.transfer_targets.clear();
                config.generation = config.generation.next();
                promote(config, to, false);
            }
            is_applicable
        });
        let is_reset = |slot: &Slot| self.slot(*slot).generation != before.slot(*slot).generation;
        self.note_resets(&batch.slots.iter().filter(is_reset).collect());
    }

    fn register(&mut self, name: &NodeName, after: Incarnation, announced: &Registration) {
        let known = self.node_by_name(name).map(|(id, record)| (id, record.clone()));
        let last = known.as_ref().map_or(Incarnation(0), |(_, record)| record.incarnation);
        let is_repeated =
            known.as_ref().is_some_and(|(_, record)| record.announced.nonce == announced.nonce);
        let is_next = last == after || without(Rule::RegisterAfter);
        let is_too_old = self.is_upgraded() && announced.versions.max < self.feature_version();
        if is_repeated || !is_next || is_too_old || !announced.is_valid() {
            return;
        }
        if known.is_none() {
            self.prune_dead_nodes();
        }
        let id = match &known {
            Some((id, _)) => *id,
            None if self.nodes.len() >= NODES_MAX => return,
            None => self.node_next,
        };
        let state = if announced.is_standby { NodeState::Standby } else { NodeState::Active };
        let mut record = NodeRecord {
            name: name.clone(),
            incarnation: if without(Rule::NewIncarnation) {
                Incarnation(last.0.max(1))
            } else {
                Incarnation(last.0 + 1)
            },
            is_alive: true,
            state,
            announced: announced.clone(),
        };
        if known.is_none() {
            self.node_next = NodeId(id.0 + 1);
        }
        self.apply_assignment(id, &mut record);
        Arc::make_mut(&mut self.nodes).insert(id, record);
        self.resume_waits(id);
        self.forget_unconfirmed_points();
    }

    /// Removes the oldest dead nodes beyond `NODES_DEAD_MAX`, so that repeatedly replacing nodes
    /// under new names does not fill the map. A removed node that returns is treated as new.
    fn prune_dead_nodes(&mut self) {
        let dead = self.nodes.iter().filter(|(_, record)| !record.is_alive);
        let dead: Vec<Member> = dead.map(|(&id, record)| record.member(id)).collect();
        let surplus = dead.len().saturating_sub(NODES_DEAD_MAX);
        for member in
            dead.into_iter().filter(|&it| self.holds_no_slots(it)).take(surplus).collect::<Vec<_>>()
        {
            Arc::make_mut(&mut self.nodes).remove(&member.node);
            self.version_3_mut().and_then(|state| state.assignments.remove(&member.node));
            self.version_5_mut().and_then(|state| state.sentinel_ports.remove(&member.node));
            self.forget_flags(member.node);
        }
    }

    pub(super) fn change_node(&mut self, id: NodeId, change: impl FnOnce(&mut NodeRecord)) {
        if let Some(record) = Arc::make_mut(&mut self.nodes).get_mut(&id) {
            change(record);
        }
    }

    pub(super) fn put_namespace(&mut self, record: &NamespaceRecord) {
        if record.name.is_empty() || record.name.len() > NAMESPACE_NAME_LEN_MAX {
            return;
        }
        let made = self.namespaces().filter(|(id, _)| id.0 >= DATABASES).count();
        let id = match self.namespace_id(&record.name) {
            Some(id) => id,
            // The databases always exist, with or without a record.
            None if made + usize::from(DATABASES) >= NAMESPACES_MAX => return,
            None => self.namespace_next,
        };
        let Some(next) = id.0.checked_add(1) else { return };
        self.namespace_next = self.namespace_next.max(NamespaceId(next));
        self.replace_record(id, Some(record));
    }
}

/// Returns the id of the database called `name`: `default`, or `db1` to `db15`.
#[must_use]
pub fn database(name: &str) -> Option<NamespaceId> {
    if name == "default" {
        return Some(NamespaceId::DEFAULT);
    }
    (1..DATABASES).find(|number| name == format!("db{number}")).map(NamespaceId)
}

/// Removes `member` from the in-sync set and returns whether it was present.
fn remove_from_isr(config: &mut SlotConfig, member: Member) -> bool {
    let before = config.isr.len();
    config.isr.retain(|other| *other != member);
    config.isr.len() < before
}

fn promote(config: &mut SlotConfig, member: Member, is_clean: bool) {
    config.primary = Some(member);
    config.epoch = config.epoch.next();
    config.is_clean = is_clean;
}

/// Sets a slot's transfer targets and returns whether they changed. New targets get transfer id
/// `idx`, and existing ones keep theirs.
fn set_transfer_targets(config: &mut SlotConfig, members: &[Member], idx: MapIdx) -> bool {
    let before = config.transfer_targets.clone();
    if members.iter().any(|member| config.isr.contains(member)) {
        return false;
    }
    config.transfer_targets.clear();
    for &member in members {
        let known = before.iter().find(|transfer_target| transfer_target.member == member);
        config
            .transfer_targets
            .push(known.copied().unwrap_or(TransferTarget { member, transfer_id: idx }));
    }
    config.transfer_targets != before
}
