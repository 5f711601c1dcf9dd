//! The part of `PUT /v1/ns/{name}` that changes a namespace's layout.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::layout::{CrossSlotRule, LayoutChange};
use ringhold_node::namespaces::Namespace;
use ringhold_types::size::ByteSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes::{Reply, State};

/// The JSON form of a layout.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Layout {
    #[default]
    Sharded,
    Single,
}

/// The JSON form of the rule for transactions that span slots.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum CrossSlot {
    #[default]
    Allow,
    Refuse,
    Split,
}

/// The JSON form of the extent within which batches are atomic and pipelines are in order.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Isolation {
    #[default]
    Slot,
    Full,
}

/// The settings of a namespace that its layout record holds.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LayoutSettings {
    pub(super) layout: Layout,
    pub(super) cross_slot: CrossSlot,
    pub(super) isolation: Isolation,
}

impl LayoutSettings {
    pub(super) fn of(namespace: &Namespace) -> Self {
        Self {
            layout: if namespace.is_single { Layout::Single } else { Layout::Sharded },
            cross_slot: match namespace.cross_slot {
                CrossSlotRule::Refuse => CrossSlot::Refuse,
                CrossSlotRule::Split => CrossSlot::Split,
                CrossSlotRule::Allow | CrossSlotRule::Isolate => CrossSlot::Allow,
            },
            isolation: if namespace.cross_slot == CrossSlotRule::Isolate {
                Isolation::Full
            } else {
                Isolation::Slot
            },
        }
    }
}

impl State {
    /// Returns the error response if the cluster's nodes cannot have these settings.
    pub(super) fn check_layout(&self, wanted: LayoutSettings, quota: Option<u64>) -> Option<Reply> {
        let view = self.shared.status.view().filter(|_| wanted != LayoutSettings::default())?;
        if let Some(node) = view.map.outdated_nodes().next() {
            let detail = format!(
                "node {} runs an older release, which has no layouts: upgrade or remove it",
                node.name
            );
            return Some(self.problem(409, "upgrade-needed", &detail));
        }
        let version = match (wanted.isolation, wanted.cross_slot) {
            (Isolation::Slot, CrossSlot::Allow | CrossSlot::Refuse) => 1,
            (Isolation::Slot, CrossSlot::Split) => 3,
            (Isolation::Full, CrossSlot::Allow) => 4,
            (Isolation::Full, CrossSlot::Split | CrossSlot::Refuse) => {
                let detail = "full isolation needs transactions across slots: set \
                    cross_slot_transactions to allow, or isolation to slot";
                return Some(self.problem(400, "bad-parameter", detail));
            }
        };
        if let Some(refusal) = self.refuse_below(version) {
            return Some(refusal);
        }
        // Failover and rebalancing can put the home slot on any data node.
        let quota = quota.filter(|_| wanted.layout == Layout::Single)?;
        let others =
            view.map.nodes().filter(|(id, it)| *id != view.me.node && it.is_live_data_node());
        let limits = others.map(|(_, it)| it.announced.memory.max(view.map.memory));
        let is_data_node = view.map.node(view.me.node).is_some_and(|it| it.is_live_data_node());
        let least = limits.chain(is_data_node.then(|| self.shared.node.budget.limit())).min()?;
        let detail = format!(
            "every data node must be able to hold a single namespace, and the smallest has {}: \
             lower the quota",
            ByteSize(least)
        );
        (quota > least).then(|| self.problem(400, "bad-quota", &detail))
    }

    /// Returns the error response if a setting would enable feature `version`, and so end the
    /// rollback of an upgrade by surprise.
    pub(super) fn refuse_below(&self, version: u16) -> Option<Reply> {
        let map = &self.shared.status.view()?.map;
        let detail = format!(
            "this setting needs feature version {version}: upgrade every node, and run \
             `ringhold cluster set feature_version={version}`"
        );
        (map.feature_version() < version && map.members().nth(1).is_some())
            .then(|| self.problem(409, "upgrade-needed", &detail))
    }

    /// Gives the namespace called `name` the `wanted` settings, if it exists.
    pub(super) async fn put_layout(&self, name: &str, wanted: LayoutSettings) -> Result<(), Reply> {
        let Some(namespace) = self.shared.node.namespaces.get(name) else { return Ok(()) };
        let (id, current) = (namespace.id, LayoutSettings::of(&namespace));
        if wanted.layout != current.layout {
            self.change_layout(&namespace).await?;
        }
        let rule = match wanted.cross_slot {
            CrossSlot::Allow if wanted.isolation == Isolation::Full => CrossSlotRule::Isolate,
            CrossSlot::Allow => CrossSlotRule::Allow,
            CrossSlot::Refuse => CrossSlotRule::Refuse,
            CrossSlot::Split => CrossSlotRule::Split,
        };
        let command = Command::Layout { namespace: id, change: LayoutChange::CrossSlot { rule } };
        let is_done = |map: &Map| map.layout(id).is_some_and(|it| it.cross_slot == rule);
        if rule != namespace.cross_slot && !self.propose(&command, is_done).await {
            return Err(self.commit_timed_out());
        }
        Ok(())
    }

    /// Changes an empty namespace to the other layout.
    async fn change_layout(&self, namespace: &Namespace) -> Result<(), Reply> {
        // The vote would find keys too, but it interrupts the namespace's requests.
        self.check_empty(namespace).await?;
        let (id, view) =
            (namespace.id, self.shared.status.view().ok_or_else(|| self.not_joined())?);
        if view.map.home(id).is_some() == namespace.is_single {
            let as_of = view.map.idx;
            let command = Command::Layout { namespace: id, change: LayoutChange::Begin { as_of } };
            let is_over =
                |map: &Map| map.layout(id).is_some_and(|it| it.ver > as_of && it.vote.is_none());
            if !self.propose(&command, is_over).await {
                return Err(self.commit_timed_out());
            }
        }
        if self.shared.node.layouts().home(id).is_some() != namespace.is_single {
            return Ok(());
        }
        self.check_empty(namespace).await?;
        let detail = "not every node confirmed that the namespace is empty: stop its writers, check \
             GET /v1/cluster and retry";
        Err(self.problem(503, "layout-unchanged", detail))
    }

    async fn check_empty(&self, Namespace { id, name, .. }: &Namespace) -> Result<(), Reply> {
        if self.count_keys(*id).await.ok_or_else(|| self.not_served())? == 0 {
            return Ok(());
        }
        let detail = format!(
            "only an empty namespace can change its layout: stop its writers and empty it with \
             FLUSHDB or DELETE /v1/ns/{name}/keys?all=true, or use another namespace"
        );
        Err(self.problem(409, "not-empty", &detail))
    }
}
