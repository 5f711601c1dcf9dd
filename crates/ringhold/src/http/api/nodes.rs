//! Cluster administration over HTTP: adding, reweighting, rezoning, draining and removing nodes.
//!
//! Each request is translated into commands for the metadata leader. Commands can be lost, so each
//! is resent until the map reflects it. The resulting migration is tracked as an operation.
//! Canceling an operation sends the inverse commands in the same way.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::http::request::Parts;
use ringhold_cluster::leader::target::Progress;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::node::{NodeRecord, NodeState};
use ringhold_types::id::{Member, NodeId};
use ringhold_types::limits::ZONE_LEN_MAX;
use ringhold_types::node::Weight;
use ringhold_wire::http::routes::{Resource, decode_name};

use super::cluster_change::{Change, has_other_data_nodes};
use super::move_progress::Phase;
use super::operations::{Operation, Subject};
use crate::bodies::{NewNode, NodeChange};
use crate::http::query::Query;
use crate::http::routes::{Reply, State};
use crate::http::server::long_uri;
use crate::http::server::upload::Upload;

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
}

/// Error for a zone name longer than [`ZONE_LEN_MAX`].
struct ZoneTooLong;

impl State {
    /// Dispatches a request that changes the cluster.
    pub(crate) async fn administer(
        self: &Arc<Self>,
        resource: Resource<'_>,
        parts: &Parts,
        query: &Query,
        body: Upload,
    ) -> Result<Reply, Reply> {
        match (resource, parts.method.as_str()) {
            (Resource::Cluster, "PATCH") => self.change_cluster(parts, body).await,
            (Resource::ClusterNodes, "POST") => self.add_node(parts, query, body).await,
            (Resource::ClusterNode(id), "PATCH") => self.change_node(id, parts, query, body).await,
            (Resource::ClusterNode(id), "DELETE") => Ok(self.remove_node(id, query).await),
            _ => Err(self.not_allowed(long_uri::path(parts))),
        }
    }

    /// Activates a standby node.
    async fn add_node(
        self: &Arc<Self>,
        parts: &Parts,
        query: &Query,
        body: Upload,
    ) -> Result<Reply, Reply> {
        let example = r#"{"peer":"10.0.0.7:7381","weight":1,"zone":"a"}"#;
        let new: NewNode = self.parse_body(parts, body, example).await?;
        let Some(view) = self.shared.status.view() else { return Err(self.not_joined()) };
        let is_match = |record: &NodeRecord| {
            record.is_alive
                && !record.announced.is_witness
                && (record.name.as_str() == new.peer
                    || record.announced.peer.0.iter().any(|peer| **peer == *new.peer))
        };
        let Some((node, record)) = view.map.nodes().find(|(_, record)| is_match(record)) else {
            let detail = "no running node of this cluster has this name or peer address: start it \
                 with --standby --join";
            return Err(self.problem(404, "no-such-node", detail));
        };
        let weight = weight_of(new.weight, record).ok_or_else(|| self.bad_weight())?;
        let zone = zone_command(node, new.zone).map_err(|ZoneTooLong| self.bad_zone())?;
        // Set the zone first, so that slots are placed only once.
        let added = Command::SetNode { node, state: NodeState::Active, weight };
        let first = zone.into_iter().chain([added]).collect();
        let name = Some(record.name.to_string());
        let change = Change { kind: "add", node: name, first, last: None, lost: 0 };
        Ok(self.preview_or_start(change, query).await)
    }

    /// Changes a node's weight or zone, drains the node, or reactivates it.
    async fn change_node(
        self: &Arc<Self>,
        id: &str,
        parts: &Parts,
        query: &Query,
        body: Upload,
    ) -> Result<Reply, Reply> {
        let example = r#"{"weight":2}, {"zone":"a"} or {"drain":true}"#;
        let change: NodeChange = self.parse_body(parts, body, example).await?;
        let Some(view) = self.shared.status.view() else { return Err(self.not_joined()) };
        let Some((node, record)) = find(&view.map, id).filter(|(_, record)| record.is_alive) else {
            return Err(self.no_such_node());
        };
        let weight = weight_of(change.weight, record).ok_or_else(|| self.bad_weight())?;
        let (kind, state) = match change.drain {
            Some(true) if !has_other_data_nodes(&view.map, node) => return Err(self.last_node()),
            Some(true) => ("drain", NodeState::Draining),
            Some(false) => ("add", NodeState::Active),
            None if change.weight.is_none() && change.zone.is_some() => ("zone", record.state),
            None => ("weight", record.state),
        };
        let zone = zone_command(node, change.zone).map_err(|ZoneTooLong| self.bad_zone())?;
        let others = (kind != "zone").then_some(Command::SetNode { node, state, weight });
        let first = zone.into_iter().chain(others).collect();
        let is_leaving = kind == "drain";
        let last =
            is_leaving.then_some(Command::SetNode { node, state: NodeState::Standby, weight });
        let name = Some(record.name.to_string());
        Ok(self.preview_or_start(Change { kind, node: name, first, last, lost: 0 }, query).await)
    }

    /// Removes a node: after draining it, or immediately with `mode=dead`. Repeating the request
    /// gives the same result.
    async fn remove_node(self: &Arc<Self>, id: &str, query: &Query) -> Reply {
        let is_dead = query.text("mode") == Some("dead");
        let is_forced = query.flag("force") == Some(true);
        if is_forced && !is_dead {
            return self.problem(400, "bad-parameter", "force=true requires mode=dead");
        }
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        let Some((node, record)) = find(&view.map, id) else { return self.no_such_node() };
        let (member, weight) = (record.member(node), record.announced.weight);
        let name = Some(record.name.to_string());
        let leaving = Command::SetNode { node, state: NodeState::Leaving, weight };
        let gone = Command::DeclareDead { member, term: None };
        if is_dead || is_removed(record) {
            // If the node is already dead, removing it loses no further slots.
            let lost = if record.is_alive { slots_lost_with(&view.map, member) } else { 0 };
            if lost > 0 && !is_forced {
                let detail = format!(
                    "{} holds the only replica of {lost} slots, whose keys would be lost: drain \
                     it, or pass force=true",
                    record.name
                );
                return self.problem(409, "last-copy", &detail);
            }
            // Mark the node as leaving too. The cluster waits for a node that is only dead: the
            // node keeps its vote, and its slots stay short of a replica.
            let first = vec![gone, leaving];
            let change = Change { kind: "remove", node: name, first, last: None, lost };
            return self.preview_or_start(change, query).await;
        }
        if !record.is_alive {
            let detail = format!(
                "{} is dead and cannot be drained: if it will not return, pass mode=dead",
                record.name
            );
            return self.problem(409, "node-dead", &detail);
        }
        if !has_other_data_nodes(&view.map, node) {
            return self.last_node();
        }
        let (first, last) = (vec![leaving], Some(gone));
        let change = Change { kind: "remove", node: name, first, last, lost: 0 };
        self.preview_or_start(change, query).await
    }

    pub(crate) fn too_many_operations(&self) -> Reply {
        let detail = "too many running operations: wait for one to finish";
        self.problem(503, "too-many-operations", detail)
    }

    /// Starts a change and responds with its operation: 200 if it finishes promptly, otherwise 202.
    pub(crate) async fn change(self: &Arc<Self>, change: Change) -> Reply {
        let warnings = self.warnings(&change).await;
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        let undo = change.undo_commands(&view.map);
        let node = change.node.clone();
        let subject = Subject::Slots { kind: change.kind, node, lost: change.lost, warnings };
        let Some(operation) = self.operations.begin(subject, self.now()) else {
            return self.too_many_operations();
        };
        let task = tokio::spawn(Arc::clone(self).run_change(change, undo, Arc::clone(&operation)));
        let has_ended = tokio::time::timeout(SYNC_RESPONSE_TIMEOUT, task).await.is_ok();
        operation.reply(has_ended, self.now())
    }

    async fn run_change(
        self: Arc<Self>,
        change: Change,
        undo: Vec<Command>,
        operation: Arc<Operation>,
    ) {
        // An earlier feature version forgets the change when the node restarts.
        if change.node.is_some() && change.kind != "drain" {
            self.commit_one(&Command::EnableVersion3, &operation).await;
        }
        if self.commit_all(&change.first, &operation).await {
            match self.await_migration(&change, &undo, &operation).await {
                MigrationOutcome::Completed => self.finish(&change, &operation).await,
                MigrationOutcome::Cancelled => drop(self.commit_all(&undo, &operation).await),
                MigrationOutcome::Superseded => {}
            }
        }
        operation.end(self.now());
    }

    /// Runs the final step of a change after its slots have moved.
    async fn finish(&self, change: &Change, operation: &Operation) {
        self.await_departure(change.last.as_ref()).await;
        if self.commit_all(change.last.as_slice(), operation).await {
            operation.complete();
        }
    }

    /// Commits the commands in order, resending each until the map reflects it. Returns false if a
    /// command was abandoned.
    async fn commit_all(&self, commands: &[Command], operation: &Operation) -> bool {
        for command in commands {
            if !self.commit_one(command, operation).await {
                return false;
            }
        }
        true
    }

    async fn commit_one(&self, command: &Command, operation: &Operation) -> bool {
        let mut polls_with_leader = 0;
        for poll_count in 0.. {
            let Some(view) = self.shared.status.view() else { return false };
            if !view.map.is_changed_by(0, command) {
                return true;
            }
            // A command may be in flight and can be undone only after it commits, so cancellation
            // normally waits for the commit. But the leader never accepts `DeclareDead` for a node
            // that still responds. Abandon that command once a leader has had time to commit it.
            if operation.is_cancelled() && matches!(command, Command::DeclareDead { .. }) {
                polls_with_leader = if self.shared.status.voter_status().has_quorum {
                    polls_with_leader + 1
                } else {
                    0
                };
                if polls_with_leader > POLLS_UNTIL_COMMITTED {
                    return false;
                }
            } else if poll_count % POLLS_PER_RESEND == 0 {
                self.shared.shards.outbox.send_command(command.clone());
            }
            self.poll_map(&view.map).await;
        }
        false
    }

    /// Tracks the migration until it completes, is canceled or is superseded.
    async fn await_migration(
        &self,
        change: &Change,
        undo: &[Command],
        operation: &Operation,
    ) -> MigrationOutcome {
        let Some(view) = self.shared.status.view() else { return MigrationOutcome::Superseded };
        let mut progress = Progress::of(self.now().instant, &view.map);
        let lens = self.slot_lens(&view.map);
        let has_leader = || self.shared.status.voter_status().has_quorum;
        let total = progress.remaining(self.now().instant, &view.map, has_leader());
        operation.slots_total.store(u16::try_from(total).unwrap_or(u16::MAX), Relaxed);
        loop {
            let Some(view) = self.shared.status.view() else { return MigrationOutcome::Superseded };
            let is_pending = |commands: &[Command]| {
                commands.iter().any(|command| view.map.is_changed_by(0, command))
            };
            // A leaving node may already be gone.
            let is_gone = change.last.is_some() && !is_pending(change.last.as_slice());
            if !is_gone && is_pending(&change.first) {
                return MigrationOutcome::Superseded;
            }
            let now = self.now().instant;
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
            if left == 0 {
                return MigrationOutcome::Completed;
            }
            self.poll_map(&view.map).await;
            let is_copied =
                |map: &Map| map.configs().all(|(config, _)| config.transfer_targets.is_empty());
            drop(
                tokio::time::timeout(RECOUNT_INTERVAL, self.shared.status.await_map(is_copied))
                    .await,
            );
        }
    }

    /// Gives a leaving node time to close its client connections and announce its own departure.
    async fn await_departure(&self, last: Option<&Command>) {
        if let Some(Command::DeclareDead { member, .. }) = last {
            let departure = self.shared.status.await_map(|map| !map.is_alive(*member));
            drop(tokio::time::timeout(DEPARTURE_TIMEOUT, departure).await);
        }
    }

    /// Waits for a newer map, for at most [`POLL_INTERVAL`].
    async fn poll_map(&self, map: &Map) {
        let newer = self.shared.status.await_newer(map.idx.0);
        drop(tokio::time::timeout(POLL_INTERVAL, newer).await);
    }

    fn no_such_node(&self) -> Reply {
        let detail = "no live node of this cluster has this id or name: `ringhold node list` and \
             GET /v1/cluster list the nodes";
        self.problem(404, "no-such-node", detail)
    }

    fn last_node(&self) -> Reply {
        let detail =
            "this is the last data node, so all keys would be lost: add another node first";
        self.problem(409, "last-node", detail)
    }

    fn bad_weight(&self) -> Reply {
        self.problem(400, "bad-weight", "weight must be a number from 0.01 to 100")
    }

    fn bad_zone(&self) -> Reply {
        let detail = format!("a zone name must be at most {ZONE_LEN_MAX} bytes");
        self.problem(400, "bad-zone", &detail)
    }
}

/// Returns the requested weight, or else the node's own. Returns `None` if it is out of range.
fn weight_of(requested: Option<f64>, record: &NodeRecord) -> Option<Weight> {
    requested.map_or(Some(record.announced.weight), Weight::from_f64)
}

/// Returns the command that sets the node's zone, if a zone was specified.
fn zone_command(node: NodeId, zone: Option<String>) -> Result<Option<Command>, ZoneTooLong> {
    match zone {
        Some(zone) if zone.len() > ZONE_LEN_MAX => Err(ZoneTooLong),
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

/// Counts the slots whose only live in-sync replica is on `member`.
fn slots_lost_with(map: &Map, member: Member) -> usize {
    let is_only = |isr: &[Member]| {
        isr.contains(&member) && !isr.iter().any(|other| *other != member && map.is_alive(*other))
    };
    let only = map.configs().filter(|(config, _)| is_only(&config.isr));
    only.map(|(_, count)| usize::from(count)).sum()
}
