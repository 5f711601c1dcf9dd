//! HTTP endpoints of the balancer: settings, past decisions, the current plan and explanations.
//!
//! The metadata leader makes the decisions, but any node can report on them. Past decisions are
//! stored in the map. The current plan is computed here in the same way as on the leader, from the
//! load reports of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_cluster::balancer::planner::{DecisionStamp, LoadModel};
use ringhold_cluster::balancer::report::LoadReport;
use ringhold_cluster::balancer::{backoff_ms, slots_in_cooldown};
use ringhold_cluster::codec::{Decode, Reader};
use ringhold_cluster::leader::explain::{reason, ring_owners};
use ringhold_cluster::map::Map;
use ringhold_cluster::map::balancing::{Cause, Decision, Level, LoadWeights, Strategy, Tuning};
use ringhold_cluster::map::command::Command;
use ringhold_types::id::{Member, NodeId};
use ringhold_types::slot::Slot;
use schemars::JsonSchema;
use serde::Deserialize;

use super::nodes::find;
use crate::admin::json::JsonBytes;
use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State, json_reply};
use ringhold_client::bodies::{Balancer, BalancerPlan, Decisions, NodeLoad, Reason};
use ringhold_server::status::{decision_body, describe_decision, describe_level, level_number};

/// A partial update of the balancer settings. Omitted fields keep their values.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BalancerChange {
    enabled: Option<bool>,
    threshold: Option<f64>,
    goal: Option<f64>,
    hold_s: Option<u32>,
    settle_s: Option<u32>,
    cooldown_s: Option<u32>,
    copies: Option<u32>,
    bytes_per_s: Option<JsonBytes>,
    busy: Option<f64>,
    cpu: Option<u8>,
    bytes: Option<u8>,
    operations: Option<u8>,
    hot_key_reads_per_s: Option<u32>,
    hot_key_lease_ms: Option<u32>,
    /// Read-only. Accepted so that a response can be sent back.
    #[serde(rename = "placed_slots")]
    #[schemars(extend("readOnly" = true))]
    _placed_slots: Option<u64>,
}

impl BalancerChange {
    /// Returns `now` with this update applied, or the rule that a value breaks.
    fn applied_to(&self, now: Tuning) -> Result<Tuning, &'static str> {
        let level = |reported: Option<f64>, now: Level| match reported {
            None => Ok(now),
            Some(number) => Duration::try_from_secs_f64(number)
                .ok()
                .and_then(|number| Level::try_from(number.as_millis()).ok())
                .ok_or("threshold, goal and busy must be between 0 and 100"),
        };
        let tuning = Tuning {
            is_enabled: self.enabled.unwrap_or(now.is_enabled),
            threshold: level(self.threshold, now.threshold)?,
            goal: level(self.goal, now.goal)?,
            hold_s: self.hold_s.unwrap_or(now.hold_s),
            settle_s: self.settle_s.unwrap_or(now.settle_s),
            cooldown_s: self.cooldown_s.unwrap_or(now.cooldown_s),
            copies_max: self.copies.unwrap_or(now.copies_max),
            rate: self.bytes_per_s.map_or(now.rate, |JsonBytes(rate)| rate),
            busy_min: level(self.busy, now.busy_min)?,
            mix: LoadWeights {
                cpu: self.cpu.unwrap_or(now.mix.cpu),
                bytes: self.bytes.unwrap_or(now.mix.bytes),
                operations: self.operations.unwrap_or(now.mix.operations),
            },
            hot_key_reads_min: self.hot_key_reads_per_s.unwrap_or(now.hot_key_reads_min),
            hot_key_lease_ms: self.hot_key_lease_ms.unwrap_or(now.hot_key_lease_ms),
        };
        tuning.check().map(|()| tuning)
    }
}

fn balancer_body(map: &Map) -> Balancer {
    let tuning = map.balancing.tuning;
    let mix = tuning.mix;
    Balancer {
        enabled: tuning.is_enabled,
        threshold: level_number(tuning.threshold),
        goal: level_number(tuning.goal),
        hold_s: tuning.hold_s,
        settle_s: tuning.settle_s,
        cooldown_s: tuning.cooldown_s,
        copies: tuning.copies_max,
        bytes_per_s: tuning.rate,
        busy: level_number(tuning.busy_min),
        cpu: mix.cpu,
        bytes: mix.bytes,
        operations: mix.operations,
        hot_key_reads_per_s: tuning.hot_key_reads_min,
        hot_key_lease_ms: tuning.hot_key_lease_ms,
        placed_slots: map.balancing.overrides.iter().map(|of| of.slots.len()).sum::<usize>(),
    }
}

/// The balancer's assessment of the current load.
struct Assessment {
    model: LoadModel,
    /// The decision that the balancer would make now.
    decision: Decision,
    /// Whether the imbalance is large enough to act on.
    is_due: bool,
    /// Remaining backoff in milliseconds, after recent moves for the same cause had little effect.
    waits_ms: u64,
}

/// Returns the settings.
pub(crate) async fn balancer(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    Ok(json_reply(&balancer_body(&state.view()?.map)))
}

pub(crate) async fn decisions(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    let map = &state.view()?.map;
    let reported = map.balancing.decisions.iter().map(|decision| decision_body(map, decision));
    Ok(json_reply(&Decisions { decisions: reported.collect() }))
}

pub(crate) async fn update_balancer(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, body, .. } = call;
    let current = state.view()?.map.balancing.tuning;
    let example = r#"{"enabled":false} or {"threshold":1.2}"#;
    let change: BalancerChange = state.parse_body(parts, body, example).await?;
    let tuning =
        change.applied_to(current).map_err(|rule| Problem::new(400, "bad-setting", rule))?;
    let is_done = |map: &Map| map.balancing.tuning == tuning;
    state.propose(&Command::SetBalancer { tuning }, is_done).await?;
    Ok(json_reply(&balancer_body(&state.view()?.map)))
}

/// Collects load reports from all nodes and evaluates them.
///
/// # Errors
///
/// If a node's load report is missing or implausible.
async fn assess(state: &State, map: &Map) -> Result<Assessment, Problem> {
    let suspended = |why: &str| {
        let detail = format!("{why}: load balancing is suspended until all nodes report");
        Problem::new(503, "not-told", &detail)
    };
    let reported = state.query_all_nodes(&[b"CLUSTER", b"LOAD-REPORT"]).await;
    let reported = reported.ok_or_else(|| suspended("a node did not report its load"))?;
    let report = |bytes: &Vec<u8>| {
        let mut reader = Reader::new(bytes);
        let member = Member::decode(&mut reader).ok()?;
        Some((member, LoadReport::decode(&mut reader).ok()?))
    };
    let reports: BTreeMap<Member, LoadReport> = reported.iter().filter_map(report).collect();
    let plausible = reports.iter().filter(|(_, report)| report.is_plausible());
    let reports = plausible.map(|(member, report)| (*member, report)).collect();
    let now_ms = state.shared.node.clock.wall(state.now()).unix().as_millis();
    let model = LoadModel::new(map, &reports, &slots_in_cooldown(&map.balancing, now_ms));
    let model = model.map_err(|node| {
        let name = map.node(node).map_or("a node", |record| record.name.as_str());
        suspended(&format!("the load report of {name} is missing or implausible"))
    })?;
    let waits_ms = |cause| backoff_ms(&map.balancing, cause, model.load_level_max(), now_ms);
    // Prefer a cause that the leader would act on now over one that is in backoff.
    let first = model.causes().min_by_key(|cause| waits_ms(*cause) > 0);
    let next = DecisionStamp { number: map.balancing.next_number(), at_ms: now_ms };
    let (decision, _) = model.decide(first.unwrap_or(Cause::Load), next);
    let (is_due, waits_ms) = (first.is_some(), waits_ms(decision.cause));
    Ok(Assessment { model, decision, is_due, waits_ms })
}

pub(crate) async fn balancer_plan(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, .. } = call;
    let map = &state.view()?.map;
    let assessment = &assess(state, map).await?;
    let name = |node: NodeId| map.node(node).map(|record| record.name.to_string());
    let nodes = assessment
        .model
        .levels()
        .map(|(node, level)| NodeLoad { node: name(node), load: level_number(level) });
    Ok(json_reply(&BalancerPlan {
        enabled: map.balancing.tuning.is_enabled,
        due: assessment.is_due,
        imbalance: level_number(assessment.model.load_level_max()),
        nodes: nodes.collect(),
        decision: decision_body(map, &assessment.decision),
        why: explain_state(state, map, assessment).await,
    }))
}

/// Explains why the balancer is or is not moving slots.
async fn explain_state(state: &State, map: &Map, assessment: &Assessment) -> String {
    let tuning = map.balancing.tuning;
    let is_measuring = map.balancing.decisions.last().is_some_and(|last| last.outcome.is_none());
    let from = level_number(tuning.threshold);
    if !tuning.is_enabled {
        "The balancer is paused.".to_owned()
    } else if is_measuring {
        "Slots were moved recently. Their load is measured again before the next decision."
            .to_owned()
    } else if !assessment.is_due && !assessment.model.is_busy() {
        "No node is busy enough to need load balancing.".to_owned()
    } else if !assessment.is_due {
        format!("Slots are moved when a busy node reaches {from:.2} times its share.")
    } else if assessment.decision.chosen.strategy == Strategy::Nothing {
        let key = match assessment.decision.heaviest {
            Some(slot) => hottest_key(state, slot).await,
            None => String::new(),
        };
        format!("{}{key}", describe_decision(map, &assessment.decision))
    } else if assessment.waits_ms > 0 {
        let left = assessment.waits_ms.div_ceil(1000);
        format!(
            "Recent moves had little effect: the balancer retries in {left} s, or sooner if \
             the imbalance grows."
        )
    } else {
        let hold = tuning.hold_s;
        format!("Slots are moved once the imbalance has lasted {hold} s.")
    }
}

/// Returns a sentence that names the most requested key of `slot`, or an empty string.
async fn hottest_key(state: &State, slot: Slot) -> String {
    let reported =
        state.query_all_nodes(&[b"CLUSTER", b"HOT-KEYS", b"256"]).await.unwrap_or_default();
    let mut rows = reported.as_chunks::<6>().0.iter();
    let slot_of = |row: &[Vec<u8>]| state.slot_of(&String::from_utf8_lossy(&row[2]), &row[3]);
    let key = rows.find_map(|row| (slot_of(row) == slot).then(|| &row[3]));
    key.map_or_else(String::new, |key| {
        format!(" Its most requested key is {}.", key.escape_ascii())
    })
}

/// Explains the load of a node or the placement of a slot.
pub(crate) async fn why(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, query, .. } = call;
    let map = &state.view()?.map;
    let assessment = &assess(state, map).await?;
    if query.text("node").is_some() && query.text("slot").is_some() {
        return Err(Problem::bad_parameter("specify either node or slot, not both"));
    }
    if let Some((node, record)) = query.text("node").and_then(|id| find(map, id)) {
        let level = assessment.model.levels().find(|(of, _)| *of == node).map(|(_, level)| level);
        let has = level.map_or_else(|| "no data".to_owned(), |it| describe_level(Cause::Load, it));
        let why =
            format!("{} has {has}. {}", record.name, explain_state(state, map, assessment).await);
        let about = map.balancing.decisions.iter().filter(|it| it.involves(node));
        return Ok(json_reply(&Reason {
            node: Some(record.name.to_string()),
            load: level.map(level_number),
            why,
            decisions: about.map(|it| decision_body(map, it)).collect(),
            slot: None,
        }));
    }
    let slot = query.text("slot").and_then(|number| Slot::new(number.parse().ok()?));
    let Some(slot) = slot else {
        let detail = "specify node=NAME for a node of this cluster, or slot=NUMBER from 0 to 16383";
        return Err(Problem::bad_parameter(detail));
    };
    let level = assessment.model.level_of(slot);
    let about: Vec<&Decision> =
        map.balancing.decisions.iter().filter(|it| it.has_moved(slot)).collect();
    let primary = map.slot(slot).primary.and_then(|member| map.node(member.node));
    let primary = primary.map(|record| record.name.to_string());
    // A decision explains the placement only while its target holds the slot and the move has not
    // ended. The move of the latest one may not have finished.
    let is_in_effect = |it: &&&Decision| {
        let to = it.moves.iter().find(|shift| shift.slots.contains(slot)).map(|it| it.to);
        map.slot(slot).isr.iter().any(|member| Some(member.node) == to)
            && !map.balancing.owners_of(slot).is_empty()
    };
    let last = about.iter().rfind(is_in_effect);
    let moved =
        last.map(|last| format!("decision {}: {}", last.number, describe_decision(map, last)));
    let moved = moved.unwrap_or_else(|| reason(map, slot, &ring_owners(map, slot)));
    let why = format!(
        "Slot {} is on {}, and its load is {:.3} of a node's share. Reason for its placement: \
         {moved}",
        slot.number(),
        primary.as_deref().unwrap_or("no node"),
        level_number(level),
    );
    Ok(json_reply(&Reason {
        slot: Some(slot.number()),
        node: primary,
        load: Some(level_number(level)),
        why,
        decisions: about.into_iter().map(|it| decision_body(map, it)).collect(),
    }))
}
