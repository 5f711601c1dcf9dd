//! The layout of a namespace, and its rule for transactions.

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::layout::{CrossSlotRule, LayoutChange};
use ringhold_node::namespaces::Namespace;
use ringhold_types::size::ByteSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Admin;
use super::problem::Problem;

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
    pub(super) fn rule(self) -> CrossSlotRule {
        match self.cross_slot {
            CrossSlot::Allow if self.isolation == Isolation::Full => CrossSlotRule::Isolate,
            CrossSlot::Allow => CrossSlotRule::Allow,
            CrossSlot::Refuse => CrossSlotRule::Refuse,
            CrossSlot::Split => CrossSlotRule::Split,
        }
    }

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

/// Fails if the cluster's nodes cannot have these settings.
pub(super) fn check_layout(
    admin: &Admin,
    wanted: LayoutSettings,
    quota: Option<u64>,
) -> Result<(), Problem> {
    if wanted == LayoutSettings::default() {
        return Ok(());
    }
    let view = admin.view()?;
    if wanted.isolation == Isolation::Full && wanted.cross_slot != CrossSlot::Allow {
        let detail = "full isolation needs transactions across slots: set \
            cross_slot_transactions to allow, or isolation to slot";
        return Err(Problem::bad_parameter(detail));
    }
    // Failover and rebalancing can put the home slot on any data node.
    let Some(quota) = quota.filter(|_| wanted.layout == Layout::Single) else { return Ok(()) };
    let others = view.map.nodes().filter(|(id, it)| *id != view.me.node && it.is_live_data_node());
    let limits = others.map(|(_, it)| it.announced.memory.max(view.map.memory));
    let is_data_node = view.map.node(view.me.node).is_some_and(|it| it.is_live_data_node());
    let least = limits.chain(is_data_node.then(|| admin.shared.node.budget.limit())).min();
    let Some(least) = least.filter(|it| quota > *it) else { return Ok(()) };
    let detail = format!(
        "every data node must be able to hold a single namespace, and the smallest has {}: \
         lower the quota",
        ByteSize(least)
    );
    Err(Problem::new(400, "bad-quota", &detail))
}

/// Changes an empty namespace to the other layout.
pub(super) async fn change_layout(admin: &Admin, namespace: &Namespace) -> Result<(), Problem> {
    // The vote would find keys too, but it interrupts the namespace's requests.
    check_empty(admin, namespace).await?;
    let (id, view) = (namespace.id, admin.view()?);
    if view.map.home(id).is_some() == namespace.is_single {
        let as_of = view.map.idx;
        let command = Command::Layout { namespace: id, change: LayoutChange::Begin { as_of } };
        let is_over =
            |map: &Map| map.layout(id).is_some_and(|it| it.ver > as_of && it.vote.is_none());
        admin.propose(&command, is_over).await?;
    }
    if admin.shared.node.layouts().home(id).is_some() != namespace.is_single {
        return Ok(());
    }
    check_empty(admin, namespace).await?;
    let detail = "not every node confirmed that the namespace is empty: stop its writers, check \
         GET /v1/cluster and retry";
    Err(Problem::new(503, "layout-unchanged", detail))
}

async fn check_empty(admin: &Admin, Namespace { id, name, .. }: &Namespace) -> Result<(), Problem> {
    if admin.count_keys(*id).await.ok_or_else(Problem::not_served)? == 0 {
        return Ok(());
    }
    let detail = format!(
        "only an empty namespace can change its layout: stop its writers and empty it with \
         FLUSHDB or DELETE /v1/ns/{name}/keys?all=true, or use another namespace"
    );
    Err(Problem::new(409, "not-empty", &detail))
}
