//! Cluster administration over HTTP: adding, reweighting, rezoning, draining and removing nodes.
//!
//! Each request is translated into commands for the metadata leader. Commands can be lost, so each
//! is resent until the map reflects it. The resulting migration is tracked as an operation.
//! Canceling an operation sends the inverse commands in the same way.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::leader::target::Progress;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeRecord, NodeState};
use ringhold_types::id::{Member, NodeId};
use ringhold_types::limits::ZONE_LEN_MAX;
use ringhold_types::node::Weight;
use ringhold_wire::http::path::decode_name;

use super::cluster_change::{Change, has_other_data_nodes};
use super::move_progress::{Phase, slot_lens};
use super::operations::{Operation, Subject};
use super::rebalance::{preview_or_start, warnings_about};
use crate::admin::problem::Problem;
use crate::http::routes::{Call, Reply, State};
use ringhold_client::bodies::{NewNode, NodeChange};

/// Polling interval while the map does not change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which progress is recounted while replicas sync. Counting visits every slot, and the
/// map changes too often to do it on every change.
const RECOUNT_INTERVAL: Duration = Duration::from_millis(500);
/// Number of polls after which a command that the map does not reflect is resent.
const POLLS_PER_RESEND: usize = 4;
/// Number of polls within which a command accepted by the leader either appears in the map or the
/// leader is detected as lost, which takes one second.
const POLLS_UNTIL_COMMITTED: usize = 30;
/// Time that a removed node is given to shut down gracefully.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for its operation to finish before it responds with 202.
const SYNC_RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);

/// The outcome of waiting for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MigrationOutcome {
    /// All slots are on their target nodes.
    Completed,
    /// The operation was canceled.
    Cancelled,
    /// A later change superseded this one, or this node is no longer a member.
    Superseded,
    /// The node that is to be drained has become the last data node.
    LastNode(NodeId),
}

const LAST_NODE: &str = "this is the last data node, so all keys would be lost: add another node \
                         first";

/// Activates a standby node.
pub(crate) async fn add_node(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, parts, query, body, .. } = call;
    let example = r#"{"peer":"10.0.0.7:7381","weight":1,"zone":"a"}"#;
    let new: NewNode = state.parse_body(parts, body, example).await?;
    let view = state.view()?;
    let is_match = |record: &NodeRecord| {
        record.is_alive
            && !record.announced.is_witness
            && (record.name.as_str() == new.peer
                || record.announced.peer.0.iter().any(|peer| **peer == *new.peer))
    };
    let Some((node, record)) = view.map.nodes().find(|(_, record)| is_match(record)) else {
        let detail = "no running node of this cluster has this name or peer address: start it \
             with --standby --join";
        return Err(Problem::new(404, "no-such-node", detail));
    };
    let weight = weight_of(new.weight, record)?;
    let zone = zone_command(node, new.zone)?;
    // Set the zone first, so that slots are placed only once.
    let added = Command::SetNode { node, state: NodeState::Active, weight };
    let first = zone.into_iter().chain([added]).collect();
    let name = Some(record.name.to_string());
    let change = Change { kind: "add", node: name, first, last: None, lost: 0 };
    preview_or_start(state, change, query).await
}

/// Changes a node's weight or zone, drains the node, or reactivates it.
pub(crate) async fn change_node(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name: id, parts, query, body } = call;
    let example = r#"{"weight":2}, {"zone":"a"} or {"drain":true}"#;
    let change: NodeChange = state.parse_body(parts, body, example).await?;
    let view = state.view()?;
    let Some((node, record)) = find(&view.map, id).filter(|(_, record)| record.is_alive) else {
        return Err(no_such_node());
    };
    let weight = weight_of(change.weight, record)?;
    let (kind, wanted) = match change.drain {
        Some(true) if !has_other_data_nodes(&view.map, node) => return Err(last_node()),
        Some(true) => ("drain", NodeState::Draining),
        Some(false) => ("add", NodeState::Active),
        None if change.weight.is_none() && change.zone.is_some() => ("zone", record.state),
        None => ("weight", record.state),
    };
    let zone = zone_command(node, change.zone)?;
    let others = (kind != "zone").then_some(Command::SetNode { node, state: wanted, weight });
    let first = zone.into_iter().chain(others).collect();
    let is_leaving = kind == "drain";
    let last = is_leaving.then_some(Command::SetNode { node, state: NodeState::Standby, weight });
    let name = Some(record.name.to_string());
    preview_or_start(state, Change { kind, node: name, first, last, lost: 0 }, query).await
}

/// Removes a node: after draining it, or immediately with `mode=dead`. Repeating the request
/// gives the same result.
pub(crate) async fn remove_node(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { state, name: id, query, .. } = call;
    let is_dead = query.text("mode") == Some("dead");
    let is_forced = query.flag("force") == Some(true);
    if is_forced && !is_dead {
        return Err(Problem::bad_parameter("force=true requires mode=dead"));
    }
    let view = state.view()?;
    let Some((node, record)) = find(&view.map, id) else { return Err(no_such_node()) };
    let (member, weight) = (record.member(node), record.announced.weight);
    let name = Some(record.name.to_string());
    let leaving = Command::SetNode { node, state: NodeState::Leaving, weight };
    let gone = Command::DeclareDead { member, term: None };
    if is_dead || is_removed(record) {
        let map = &view.map;
        let lost =
            if record.is_alive { slots_lost_with(map, member) } else { slots_awaiting(map, node) };
        if lost > 0 && record.is_alive && !is_forced {
            let detail = format!(
                "{} holds the only replica of {lost} slots, whose keys would be lost: drain \
                 it, or pass force=true (--force)",
                record.name
            );
            return Err(Problem::new(409, "last-copy", &detail));
        }
        // Mark the node as leaving too. The cluster waits for a node that is only dead: the
        // node keeps its vote, and its slots stay short of a replica.
        let first = vec![gone, leaving];
        let change = Change { kind: "remove", node: name, first, last: None, lost };
        return preview_or_start(state, change, query).await;
    }
    if !record.is_alive {
        let detail = format!(
            "{} is dead and cannot be drained: if it will not return, pass mode=dead",
            record.name
        );
        return Err(Problem::new(409, "node-dead", &detail));
    }
    if !has_other_data_nodes(&view.map, node) {
        return Err(last_node());
    }
    let (first, last) = (vec![leaving], Some(gone));
    let change = Change { kind: "remove", node: name, first, last, lost: 0 };
    preview_or_start(state, change, query).await
}

/// Starts a change and responds with its operation: 200 if it finishes promptly, otherwise 202.
pub(crate) async fn start_change(state: &Arc<State>, change: Change) -> Result<Reply, Problem> {
    let warnings = warnings_about(state, &change).await;
    let view = state.view()?;
    let undo = change.undo_commands(&view.map);
    let node = change.node.clone();
    let subject = Subject::Slots { kind: change.kind, node, lost: change.lost, warnings };
    let operation =
        state.operations.begin(subject, state.now()).ok_or_else(Problem::too_many_operations)?;
    let task = tokio::spawn(run_change(Arc::clone(state), change, undo, Arc::clone(&operation)));
    match tokio::time::timeout(SYNC_RESPONSE_TIMEOUT, task).await {
        Ok(Ok(MigrationOutcome::LastNode(_))) => Err(last_node()),
        ended => Ok(operation.reply(ended.is_ok(), state.now())),
    }
}

async fn run_change(
    state: Arc<State>,
    change: Change,
    undo: Vec<Command>,
    operation: Arc<Operation>,
) -> MigrationOutcome {
    let outcome = match commit_all(&state, &change.first, &operation).await {
        true => await_migration(&state, &change, &undo, &operation).await,
        false => MigrationOutcome::Superseded,
    };
    match outcome {
        MigrationOutcome::Completed => finish(&state, &change, &operation).await,
        MigrationOutcome::Cancelled => drop(commit_all(&state, &undo, &operation).await),
        MigrationOutcome::Superseded => {}
        MigrationOutcome::LastNode(node) => {
            operation.abort(LAST_NODE);
            let weight = state.view().ok().and_then(|it| Some(it.map.node(node)?.announced.weight));
            let keep =
                weight.map(|weight| Command::SetNode { node, state: NodeState::Active, weight });
            commit_all(&state, keep.as_slice(), &operation).await;
        }
    }
    operation.end(state.now());
    outcome
}

/// Runs the final step of a change after its slots have moved.
async fn finish(state: &State, change: &Change, operation: &Operation) {
    await_departure(state, change.last.as_ref()).await;
    if commit_all(state, change.last.as_slice(), operation).await {
        operation.complete();
    }
}

/// Commits the commands in order, resending each until the map reflects it. Returns false if a
/// command was abandoned.
async fn commit_all(state: &State, commands: &[Command], operation: &Operation) -> bool {
    for command in commands {
        if !commit_one(state, command, operation).await {
            return false;
        }
    }
    true
}

async fn commit_one(state: &State, command: &Command, operation: &Operation) -> bool {
    let mut polls_with_leader = 0;
    for poll_count in 0.. {
        let Some(view) = state.shared.status.view() else { return false };
        if !view.map.is_changed_by(0, command) {
            return true;
        }
        // A command may be in flight and can be undone only after it commits, so cancellation
        // normally waits for the commit. But the leader never accepts `DeclareDead` for a node
        // that still responds. Abandon that command once a leader has had time to commit it.
        if operation.is_cancelled() && matches!(command, Command::DeclareDead { .. }) {
            polls_with_leader = if state.shared.status.voter_status().has_quorum {
                polls_with_leader + 1
            } else {
                0
            };
            if polls_with_leader > POLLS_UNTIL_COMMITTED {
                return false;
            }
        } else if poll_count % POLLS_PER_RESEND == 0 {
            state.shared.shards.outbox.send_command(command.clone());
        }
        poll_map(state, &view.map).await;
    }
    false
}

/// Tracks the migration until it completes, is canceled or is superseded.
async fn await_migration(
    state: &State,
    change: &Change,
    undo: &[Command],
    operation: &Operation,
) -> MigrationOutcome {
    let Some(view) = state.shared.status.view() else { return MigrationOutcome::Superseded };
    let mut progress = Progress::of(state.now().instant, &view.map);
    let lens = slot_lens(state, &view.map);
    let has_leader = || state.shared.status.voter_status().has_quorum;
    let total = progress.remaining(state.now().instant, &view.map, has_leader());
    operation.slots_total.store(u16::try_from(total).unwrap_or(u16::MAX), Relaxed);
    loop {
        let Some(view) = state.shared.status.view() else { return MigrationOutcome::Superseded };
        let is_pending = |commands: &[Command]| {
            commands.iter().any(|command| view.map.is_changed_by(0, command))
        };
        if let Some(node) = change.drained_node().filter(|it| view.map.is_last_holder(*it)) {
            return MigrationOutcome::LastNode(node);
        }
        // A leaving node may already be gone.
        let is_gone = change.last.is_some() && !is_pending(change.last.as_slice());
        if !is_gone && is_pending(&change.first) {
            return MigrationOutcome::Superseded;
        }
        let now = state.now().instant;
        let left = progress.remaining(now, &view.map, has_leader());
        operation.migration.lock().update(now, &progress, &lens);
        let done = total.saturating_sub(left);
        operation.slots_done.store(u16::try_from(done).unwrap_or(u16::MAX), Relaxed);
        if left == 0 {
            operation.migration.lock().phase = Phase::Ending;
        }
        let phase = operation.migration.lock().phase;
        match change.irreversible_reason(undo, &view.map, phase) {
            Some(why) => operation.make_irreversible(why),
            None if operation.is_cancelled() => return MigrationOutcome::Cancelled,
            None => {}
        }
        // The operator may be about to remove the awaited nodes too, one after another.
        let is_removal = matches!(change.first.first(), Some(Command::DeclareDead { .. }));
        if left == 0 || is_removal && !view.map.awaited_nodes().is_empty() {
            return MigrationOutcome::Completed;
        }
        poll_map(state, &view.map).await;
        let is_copied =
            |map: &Map| map.configs().all(|(config, _)| config.transfer_targets.is_empty());
        drop(
            tokio::time::timeout(RECOUNT_INTERVAL, state.shared.status.await_map(is_copied)).await,
        );
    }
}

/// Gives a leaving node time to close its client connections and announce its own departure.
async fn await_departure(state: &State, last: Option<&Command>) {
    if let Some(Command::DeclareDead { member, .. }) = last {
        let departure = state.shared.status.await_map(|map| !map.is_alive(*member));
        drop(tokio::time::timeout(DEPARTURE_TIMEOUT, departure).await);
    }
}

/// Waits for a newer map, for at most [`POLL_INTERVAL`].
async fn poll_map(state: &State, map: &Map) {
    let newer = state.shared.status.await_newer(map.idx.0);
    drop(tokio::time::timeout(POLL_INTERVAL, newer).await);
}

fn no_such_node() -> Problem {
    let detail = "no live node of this cluster has this id or name: `ringhold node list` and \
         GET /v1/cluster list the nodes";
    Problem::new(404, "no-such-node", detail)
}

fn last_node() -> Problem {
    Problem::new(409, "last-node", LAST_NODE)
}

/// Returns the requested weight, or else the node's own.
fn weight_of(requested: Option<f64>, record: &NodeRecord) -> Result<Weight, Problem> {
    let weight = requested.map_or(Some(record.announced.weight), Weight::from_f64);
    weight
        .ok_or_else(|| Problem::new(400, "bad-weight", "weight must be a number from 0.01 to 100"))
}

/// Returns the command that sets the node's zone, if a zone was specified.
fn zone_command(node: NodeId, zone: Option<String>) -> Result<Option<Command>, Problem> {
    match zone {
        Some(zone) if zone.len() > ZONE_LEN_MAX => {
            let detail = format!("a zone name must be at most {ZONE_LEN_MAX} bytes");
            Err(Problem::new(400, "bad-zone", &detail))
        }
        zone => Ok(zone.map(|zone| Command::SetZone { node, zone: zone.into() })),
    }
}

/// Finds a node by the id or name given in a path.
pub(crate) fn find<'m>(map: &'m Map, id: &str) -> Option<(NodeId, &'m NodeRecord)> {
    let number: Option<u32> = id.parse().ok();
    let name = decode_name(id);
    let mut nodes = map.nodes();
    nodes.find(|(node, record)| Some(node.0) == number || *record.name.as_str() == *name)
}

/// Returns whether an operator removed the node and it has stopped.
fn is_removed(record: &NodeRecord) -> bool {
    !record.is_alive && record.state == NodeState::Leaving
}

/// Counts the lost slots that only the snapshot of `node` could still bring back.
fn slots_awaiting(map: &Map, node: NodeId) -> usize {
    let only = map.configs().filter(|(config, _)| {
        let mut awaited = config.isr.iter().map(|it| it.node).filter(|it| map.may_return(*it));
        map.is_lost(config)
            && map.next_snapshot_of(config).is_none()
            && awaited.next() == Some(node)
            && awaited.all(|it| it == node)
    });
    only.map(|(_, count)| usize::from(count)).sum()
}

/// Counts the slots whose only live in-sync replica is on `member`, and that no restarted node has
/// in its log.
fn slots_lost_with(map: &Map, member: Member) -> usize {
    let is_only = |isr: &[Member]| {
        isr.contains(&member) && !isr.iter().any(|other| *other != member && map.is_alive(*other))
    };
    let only =
        map.configs().filter(|(config, _)| is_only(&config.isr) && !map.has_returned_log(config));
    only.map(|(_, count)| usize::from(count)).sum()
}
