//! `/v1/cluster/colocation`: the rules that keep keys together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::http::request::Parts;
use ringhold_cluster::codec::{Decode, Encode};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::colocation::{Colocation, Obstacle, Reason, Rule};
use ringhold_node::auth::{KeyAccess, Permission, Target};
use ringhold_node::colocation::size::Size;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_wire::resp::reply::{Decoder, Item};
use ringhold_wire::resp::table::CommandId;
use tokio::time::{Instant, timeout_at};

use super::placement;
use crate::admin::problem::Problem;
use crate::http::access::principal;
use crate::http::routes::{Call, Reply, State, json_reply};
use crate::local_dispatch::LIMITS;
use ringhold_client::bodies;
use ringhold_client::bodies::{ColocationRule, Home, RoutingRules};

/// How long a request waits for the sizes of the rules.
const SIZES_TIMEOUT: Duration = Duration::from_secs(2);
const ALONE: &str = "a lone node has all keys together: the rules apply once another node joins";

pub(crate) async fn colocation(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, .. } = call;
    let view = state.view()?;
    let (map, deadline) = (&view.map, Instant::now() + SIZES_TIMEOUT);
    let mut namespaces = Vec::new();
    for (&id, record) in &map.colocations().namespaces {
        let rules = BTreeSet::from_iter(record.wanted().iter().chain(record.in_force()).cloned());
        if rules.is_empty() || !may_list(id, parts) {
            continue;
        }
        let (slot, sizes) =
            (Slot::home_of(id), rule_sizes(state, id, deadline).await.unwrap_or_default());
        namespaces.push(Home {
            name: state.shared.node.namespaces.name_of(id),
            slot: slot.number(),
            node: map.slot(slot).primary.and_then(|it| Some(map.node(it.node)?.name.to_string())),
            rules: rules.iter().map(|it| rule_body(it, record, &sizes)).collect(),
            obstacle: match record.next_step() {
                None => None,
                Some(_) if !state.shared.shards.is_routed() => Some(ALONE.into()),
                Some(_) => record.obstacle.as_ref().map(describe),
            },
        });
    }
    let ids = state.shared.node.namespaces.all().into_iter().map(|namespace| namespace.id);
    let shown = ids.filter(|&id| may_list(id, parts) && placement::is_in_use(state, map, id));
    let placements = shown.filter_map(|id| placement::of(state, id)).collect();
    Ok(json_reply(&bodies::Colocation { namespaces, placements }))
}

/// Describes the rule that keeps `key` in its home.
pub(super) async fn rule_of(state: &State, id: NamespaceId, key: &[u8]) -> Option<ColocationRule> {
    let finder = state.shared.node.layouts().finder(id);
    let (rule, record) = finder.rule_of(key).zip(finder.record())?;
    let sizes = rule_sizes(state, id, Instant::now() + SIZES_TIMEOUT).await;
    Some(rule_body(rule, record, &sizes.unwrap_or_default()))
}

async fn rule_sizes(
    state: &State,
    id: NamespaceId,
    deadline: Instant,
) -> Option<BTreeMap<Rule, Size>> {
    ask_home(state, id, &[], deadline).await
}

/// Sends `CLUSTER HOME` with `more` arguments to the primary of a namespace's home.
pub(super) async fn ask_home<T: Decode>(
    state: &State,
    id: NamespaceId,
    more: &[&[u8]],
    deadline: Instant,
) -> Option<T> {
    let first = [b"CLUSTER", &b"HOME"[..], &Slot::home_of(id).to_bytes(), &id.to_bytes()];
    let args = [&first, more].concat();
    let reply = timeout_at(deadline, state.command(id, &args)).await.ok()?;
    let Item::Bulk(bytes) = Decoder::new(LIMITS).decode(&reply).ok()??.head else {
        return None;
    };
    Decode::from_bytes(bytes).ok()
}

pub(super) fn routing_rules(state: &State, map: &Map, parts: &Parts) -> Option<RoutingRules> {
    let all = Some(map.colocations()).filter(|it| !it.namespaces.is_empty())?;
    let mut body = RoutingRules { version: Some(all.wanted_ver.0), namespaces: BTreeMap::new() };
    for &id in all.namespaces.keys() {
        let (name, rules) = (state.shared.node.namespaces.name_of(id), all.possible_rules(id));
        if rules.is_empty() || !state.shows_namespace(&name, parts) {
            continue;
        }
        if may_list(id, parts) {
            body.namespaces.insert(
                name,
                STANDARD.encode([Slot::home_of(id).to_bytes(), rules.to_bytes()].concat()),
            );
        } else {
            body.version = None;
        }
    }
    Some(body)
}

/// A learned rule is a part of some key, or all of it.
fn may_list(id: NamespaceId, parts: &Parts) -> bool {
    let target = Target::AllKeys(id, KeyAccess::Inspect);
    principal(parts).user.check(Permission::of(CommandId::Scan, b""), target).is_ok()
}

fn rule_body(rule: &Rule, record: &Colocation, sizes: &BTreeMap<Rule, Size>) -> ColocationRule {
    let reason = match record.learned.iter().find(|it| it.0.covers(rule)).map(|it| it.1) {
        _ if record.preferences.pinned.covers(rule) => Some("pinned"),
        Some(Reason::Transactions) => Some("transactions"),
        Some(Reason::LongTransaction) => Some("long-transaction"),
        Some(Reason::LargeKey) => Some("large-key"),
        Some(Reason::Clients) => Some("redis-clients"),
        Some(Reason::Layout) => Some("single"),
        None => None,
    };
    let state = match (reason, record.slot_count(rule)) {
        (None, _) => "leaving",
        (Some(_), SLOTS) => "together",
        (Some(_), _) => "entering",
    };
    ColocationRule {
        pattern: rule.to_string(),
        reason: reason.unwrap_or("none").to_owned(),
        state: state.to_owned(),
        share: f64::from(record.slot_count(rule)) / f64::from(SLOTS),
        keys: sizes.get(rule).map(|it| it.key_count),
        bytes: sizes.get(rule).map(|it| it.len),
    }
}

fn describe(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::Reconfiguration => {
            "slots have changed their replicas, or have no working write log: the move continues once they are stable".into()
        }
        Obstacle::Timeout => {
            "a node is slow, or a client is flushing or has stalled within a request: check `ringhold status` and CLIENT LIST".into()
        }
        Obstacle::Memory => {
            "the keys do not fit on their new node: add memory, or pin fewer keys".into()
        }
        Obstacle::LargeKey { rule } => {
            format!("a key or hash tag that matches {rule} is too large to move: shrink it, or remove its pin")
        }
    }
}
