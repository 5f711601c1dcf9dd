//! Cluster endpoints: this node's view of the map, the settings, forced takeover and key location.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{ETAG, HeaderValue, IF_NONE_MATCH};
use hyper::http::request::Parts;
use ringhold_cluster::leader::explain::{reason, ring_owners};
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_wire::http::encode::{Comparison, matches_version};
use tokio::time::{Instant, timeout, timeout_at};

use super::cluster_change::Change;
use super::colocation::routing_rules;
use super::nodes::start_change;
use crate::admin::problem::Problem;
use crate::admin::settings::{ClusterChange, begin_settings};
use crate::admin::{COMMIT_TIMEOUT, RESEND_INTERVAL};
use crate::http::routes::{Call, Reply, State, json_reply};
use crate::monitoring::drift;
use ringhold_client::bodies::{self, Cluster, Location, Metadata, PackedSlots, SlotRange};
use ringhold_server::status::{MemberStatus, cluster_node, settings_body};

/// Maximum duration of a long poll for a newer map.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Interval at which a waiting request checks whether the node is shutting down.
pub(crate) const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the map. With `after` and `wait`, first waits for a newer one.
pub(crate) async fn cluster(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, .. } = call;
    let Ok(after) = query.parsed("after") else {
        let detail = "after must be the index of a map, as in after=7&wait=30s";
        return Err(Problem::bad_parameter(detail));
    };
    if let Some(after) = after {
        let deadline = Instant::now() + query.duration("wait").unwrap_or_default().min(WAIT_MAX);
        // Respond with the current map even if no newer one arrives. Wait in steps so that a
        // long poll does not delay shutdown.
        while !state.shared.node.process.is_draining.load(Relaxed) {
            let step = deadline.min(Instant::now() + SHUTDOWN_POLL_INTERVAL);
            let newer = timeout_at(step, state.shared.status.await_newer(after)).await;
            if newer.is_ok() || step == deadline {
                break;
            }
        }
    }
    let view = state.view()?;
    let idx = view.map.idx.0;
    let is_known = parts
        .headers
        .get(IF_NONE_MATCH)
        .is_some_and(|list| matches_version(list.as_bytes(), idx, Comparison::Weak));
    let mut reply = if is_known {
        let mut reply = json_reply(&());
        *reply.body_mut() = String::new().into();
        *reply.status_mut() = StatusCode::NOT_MODIFIED;
        reply
    } else {
        let is_packed = query.flag("packed").unwrap_or(false);
        let has_ranges = !is_packed && query.flag("slots").unwrap_or(true);
        json_reply(&Cluster {
            slots: has_ranges.then(|| ranges(&view.map)),
            packed: is_packed.then(|| packed(&view.map)),
            feature_version: Some(view.map.feature_version()),
            rules: is_packed.then(|| routing_rules(state, &view.map, parts)).flatten(),
            home_slots: Some(home_slots(state, &view.map, parts)),
            ..cluster_body(&view.map, &state.shared.status)
        })
    };
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{idx}\"")) {
        reply.headers_mut().insert(ETAG, tag);
    }
    Ok(reply)
}

/// Returns the slot of each `single` namespace that the sender may see, by name.
fn home_slots(state: &State, map: &Map, parts: &Parts) -> BTreeMap<String, u16> {
    let home = |(id, _)| Some((state.shared.node.namespaces.name_of(id), map.home(id)?.number()));
    let homes = map.layouts().filter_map(home);
    homes.filter(|(name, _)| state.shows_namespace(name, parts)).collect()
}

/// Makes this node the sole voter, to recover from the permanent loss of a quorum.
pub(crate) async fn force_takeover(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    let status = &state.shared.status;
    let view = state.view()?;
    if status.voter_status().has_quorum {
        let detail = "the cluster has a quorum and a leader: a forced takeover is not needed";
        return Err(Problem::new(409, "has-leader", detail));
    }
    let id = format!("{:032x}", view.map.cluster.0);
    if query.text("confirm") != Some(&id) {
        let detail = format!(
            "this node would become the sole voter of its cluster. Acknowledged writes that \
             are not on a reachable node will be lost. If the other nodes are only \
             unreachable and keep running, there will be two clusters until they reconnect, \
             and theirs is then discarded: stop them first. To proceed, pass confirm={id}"
        );
        return Err(Problem::new(409, "not-confirmed", &detail));
    }
    let before = view.map.cluster_incarnation;
    let is_done = |map: &Map| map.cluster_incarnation > before;
    let decided = async {
        loop {
            state.shared.shards.outbox.take_over();
            if timeout(RESEND_INTERVAL, status.await_map(is_done)).await.is_ok() {
                return;
            }
        }
    };
    match timeout(COMMIT_TIMEOUT, decided).await.ok().and_then(|()| status.view()) {
        Some(view) => Ok(json_reply(&cluster_body(&view.map, status))),
        None => Err(Problem::commit_timed_out()),
    }
}

/// Returns the slot and owners of `key`, which is percent-encoded.
pub(crate) async fn locate(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name: key, query, .. } = call;
    let (namespace, _) = state.resolve_namespace(query.text("ns"))?;
    let view = state.view()?;
    let key: Vec<u8> = percent_encoding::percent_decode_str(key).collect();
    let slot = state.shared.node.layouts().slot_of(namespace, &key);
    let config = view.map.slot(slot);
    let node = |member: Member| {
        let record = view.map.node(member.node).filter(|_| view.map.is_alive(member))?;
        Some(cluster_node(&view.map, member.node, record))
    };
    let natural = ring_owners(&view.map, slot);
    let names = natural.iter().filter_map(|member| view.map.node(member.node));
    let others = config.isr.iter().filter(|member| Some(**member) != config.primary);
    Ok(json_reply(&Location {
        slot: slot.number(),
        index: view.map.idx.0,
        primary: config.primary.and_then(node),
        replicas: others.copied().filter_map(node).collect(),
        natural: names.map(|record| record.name.to_string()).collect(),
        why: reason(&view.map, slot, &natural),
    }))
}

fn cluster_body(map: &Map, status: &MemberStatus) -> Cluster {
    let unlisted = status.unlisted_nodes(map);
    let listed = map.nodes().filter(|(id, _)| !unlisted.contains(id));
    let counts = SlotCounts::of(map);
    let group = status.voter_status();
    Cluster {
        index: map.idx.0,
        id: format!("{:032x}", map.cluster.0),
        settings: settings_body(map),
        metadata: Metadata {
            leader: group.leader.map(|member| member.node.0),
            voters: group.live_voters(map).map(|nodes| nodes.iter().map(|node| node.0).collect()),
            missing_voters: group.missing_voters(map),
        },
        served: counts.served,
        replicated: counts.replicated,
        degraded: counts.degraded,
        moving: counts.moving,
        nodes: listed.map(|(id, record)| cluster_node(map, id, record).into()).collect(),
        feature_version: None,
        home_slots: None,
        rules: None,
        slots: None,
        packed: None,
    }
}

/// Lists the slots, merging consecutive slots with the same owners into ranges.
fn ranges(map: &Map) -> Vec<SlotRange> {
    let mut ranges = Vec::new();
    let mut slots = Slot::all().peekable();
    while let Some(first) = slots.next() {
        let config = map.slot(first);
        let mut last = first;
        while let Some(next) = slots.next_if(|slot| has_same_owners(map.slot(*slot), config)) {
            last = next;
        }
        let primary = config.primary.filter(|primary| map.is_alive(*primary));
        let replicas = config.isr.iter().filter(|member| Some(**member) != config.primary);
        let syncing = config.transfer_targets.iter().map(|target| target.member.node.0);
        ranges.push(SlotRange {
            first: first.number(),
            last: last.number(),
            primary: primary.map(|member| member.node.0),
            replicas: replicas.map(|member| member.node.0).collect(),
            generation: config.generation.0,
            syncing: syncing.collect(),
        });
    }
    ranges
}

/// Encodes the owners of all slots in a form that stays small however the slots are interleaved.
fn packed(map: &Map) -> PackedSlots {
    let mut groups: Vec<Vec<Option<u32>>> = Vec::new();
    let mut numbers: BTreeMap<Vec<Option<u32>>, u16> = BTreeMap::new();
    let mut slots = Vec::new();
    for slot in Slot::all() {
        let config = map.slot(slot);
        let backups = config.isr.iter().filter(|member| Some(**member) != config.primary);
        let primary = config.primary.filter(|primary| map.is_alive(*primary));
        let owners = std::iter::once(primary.map(|member| member.node.0))
            .chain(backups.map(|member| Some(member.node.0)))
            .collect::<Vec<_>>();
        let next = u16::try_from(groups.len()).expect("there are no more owner lists than slots");
        let number = *numbers.entry(owners).or_insert_with_key(|owners| {
            groups.push(owners.clone());
            next
        });
        slots.extend(number.to_be_bytes());
    }
    PackedSlots { owners: groups, slots: STANDARD.encode(slots) }
}

fn has_same_owners(one: &SlotConfig, other: &SlotConfig) -> bool {
    let filling = |config: &SlotConfig| -> Vec<Member> {
        config.transfer_targets.iter().map(|filling| filling.member).collect()
    };
    one.primary == other.primary
        && one.generation == other.generation
        && one.isr == other.isr
        && filling(one) == filling(other)
}

pub(crate) async fn settings(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    let view = state.view()?;
    let (nodes, unreported) = state.collect("settings", 0).await;
    Ok(json_reply(&bodies::Settings {
        settings: settings_body(&view.map).into(),
        feature_version: Some(view.map.feature_version()),
        differences: drift::differences(&nodes).into_iter().map(str::to_owned).collect(),
        nodes,
        unreported,
    }))
}

pub(crate) async fn change_cluster(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, body, .. } = call;
    let example = r#"{"replicas":3} or {"memory":"4GiB"}"#;
    let change: ClusterChange = state.parse_body(parts, body, example).await?;
    if state.operations.is_full() {
        return Err(Problem::too_many_operations());
    }
    let first = begin_settings(state, &change).await?;
    start_change(state, Change { kind: "settings", node: None, first, last: None, lost: 0 }).await
}
