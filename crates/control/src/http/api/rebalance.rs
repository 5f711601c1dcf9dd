//! `POST /v1/cluster/rebalance`, and the dry run that previews the moves of any node change.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringhold_cluster::leader::FILL_PERCENT_MAX;
use ringhold_cluster::leader::target::TargetPlacement;
use ringhold_cluster::map::Map;
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;

use super::cluster_change::Change;
use super::move_progress::{SlotLens, slot_lens};
use super::nodes::start_change;
use crate::admin::problem::Problem;
use crate::http::query::Query;
use crate::http::routes::{Call, Reply, State, json_reply};
use crate::monitoring::NodeFigures;
use ringhold_client::bodies::{PlannedMove, RebalancePlan};

/// Returns the plan for a dry run. Otherwise starts an operation that tracks the migration.
pub(crate) async fn rebalance(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    // No command is needed: the leader carries out the plan on its own.
    let change = Change { kind: "rebalance", node: None, first: vec![], last: None, lost: 0 };
    preview_or_start(state, change, query).await
}

/// Returns the moves that `change` would cause if the query has `dry_run=true`. Otherwise
/// starts the change.
pub(super) async fn preview_or_start(
    state: &Arc<State>,
    change: Change,
    query: &Query,
) -> Result<Reply, Problem> {
    if query.flag("dry_run") != Some(true) {
        return start_change(state, change).await;
    }
    let view = state.view()?;
    let plan = plan(&change.applied_to(&view.map), &slot_lens(state, &view.map));
    let warnings = warnings_about(state, &change).await;
    Ok(json_reply(&RebalancePlan {
        index: view.map.idx.0,
        slots_lost: change.lost,
        warnings,
        ..plan
    }))
}

/// Returns the warnings about `change`, including one if it may evict entries.
pub(super) async fn warnings_about(state: &State, change: &Change) -> Vec<String> {
    let Some(view) = state.shared.status.view() else { return Vec::new() };
    let mut warnings = change.warnings(&view.map);
    let shares = shares(&change.applied_to(&view.map), &slot_lens(state, &view.map));
    if shares.values().any(|[before, after]| after.slots > before.slots) {
        let overfull = overfull_nodes(&shares, &state.collect("figures", 0).await.0).join(", ");
        warnings.extend((!overfull.is_empty()).then(|| {
            format!(
                "the entries may not fit into the memory of {overfull}, which would evict \
                 some, or make the move wait if none may be evicted: add a node or memory first"
            )
        }));
    }
    warnings
}

/// The replicas of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    slots: u64,
    bytes: u64,
}

/// Returns each node's share before and after the planned moves, by name.
fn shares(map: &Map, lens: &SlotLens) -> BTreeMap<String, [Share; 2]> {
    let (goal, mut shares) = (TargetPlacement::of(map), BTreeMap::<_, [Share; 2]>::new());
    for slot in Slot::all() {
        for (idx, owners) in [&map.slot(slot).isr[..], goal.owners(slot)].into_iter().enumerate() {
            for owner in owners.iter().filter(|it| map.is_alive(**it)) {
                let share = &mut shares.entry(owner.node).or_default()[idx];
                *share = Share { slots: share.slots + 1, bytes: share.bytes + lens.of(slot) };
            }
        }
    }
    shares.into_iter().filter_map(|(id, it)| Some((map.node(id)?.name.to_string(), it))).collect()
}

/// Returns the nodes that the moves would fill beyond [`FILL_PERCENT_MAX`].
fn overfull_nodes(
    shares: &BTreeMap<String, [Share; 2]>,
    figures: &BTreeMap<String, NodeFigures>,
) -> Vec<String> {
    let nodes = || shares.iter().filter_map(|(name, it)| Some((name, it, figures.get(name)?)));
    let used = nodes().map(|it| it.2.recent.memory_used_bytes).fold(0, u64::saturating_add);
    let mean = used / nodes().map(|(_, [before, _], _)| before.slots).sum::<u64>().max(1);
    let overfull = nodes().filter(|(_, [before, after], it)| {
        // The measured sizes show skew, and the mean includes the engine's overhead.
        let by_mean = mean.saturating_mul(after.slots.saturating_sub(before.slots));
        let added = by_mean.max(after.bytes.saturating_sub(before.bytes));
        let needed = it.recent.memory_used_bytes.saturating_add(added);
        after.slots > before.slots && needed > it.memory_limit_bytes / 100 * FILL_PERCENT_MAX
    });
    overfull.map(|(name, ..)| name.clone()).collect()
}

/// Lists the planned moves by source and target node. The size of a slot that this node does not
/// hold is estimated as the mean of those that it holds.
fn plan(map: &Map, lens: &SlotLens) -> RebalancePlan {
    let goal = TargetPlacement::of(map);
    let mut moves: BTreeMap<(Option<Member>, Member), (u64, u64)> = BTreeMap::new();
    let mut hand_overs = 0;
    for slot in Slot::all() {
        let (config, wanted) = (map.slot(slot), goal.owners(slot));
        hand_overs += u64::from(config.primary != wanted.first().copied());
        let mut leaving = config.isr.iter().copied().filter(|member| !wanted.contains(member));
        for &to in wanted.iter().filter(|member| !config.isr.contains(member)) {
            let (slots, len) = moves.entry((leaving.next(), to)).or_default();
            *slots += 1;
            *len += lens.of(slot);
        }
    }
    let name = |member: Member| map.node(member.node).map(|record| record.name.to_string());
    let rows = moves.iter().map(|(&(from, to), &(slots, bytes))| PlannedMove {
        from: from.and_then(name),
        to: name(to),
        slots,
        bytes,
    });
    RebalancePlan {
        slots: moves.values().map(|(slots, _)| slots).sum(),
        bytes: moves.values().map(|(_, bytes)| bytes).sum(),
        hand_overs,
        imbalance_before: imbalance(map, |slot| map.slot(slot).isr.iter().copied().collect()),
        imbalance_after: imbalance(map, |slot| goal.owners(slot).to_vec()),
        moves: rows.collect(),
        ..RebalancePlan::default()
    }
}

/// Returns the highest replica count per unit of weight, divided by the mean. 1 means balanced.
fn imbalance(map: &Map, owners: impl Fn(Slot) -> Vec<Member>) -> f64 {
    let mut replicas: BTreeMap<Member, f64> = BTreeMap::new();
    for owner in Slot::all().flat_map(owners) {
        *replicas.entry(owner).or_default() += 1.0;
    }
    let weight = |member: &Member| {
        let record = map.node(member.node).filter(|record| record.is_live_data_node());
        record.map(|record| f64::from(record.announced.weight.hundredths()))
    };
    let data_nodes = map.nodes().filter(|(_, record)| record.is_live_data_node());
    let weights: f64 = data_nodes.map(|(_, it)| f64::from(it.announced.weight.hundredths())).sum();
    let all: f64 = replicas.values().sum();
    let of_mean = |(member, count): (&Member, &f64)| {
        let share = all * weight(member)? / weights;
        Some((count / share * 1000.0).round() / 1000.0)
    };
    replicas.iter().filter_map(of_mean).fold(1.0, f64::max)
}
