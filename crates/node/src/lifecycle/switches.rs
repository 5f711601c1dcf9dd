//! Keeps this node's Sentinel clients and the map's record of its ports up to date.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::view::View;
use ringhold_shard::client_registry::ServerRole;
use ringhold_shard::messaging::SWITCH_CHANNEL;
use ringhold_types::time::Instant;

use crate::commands::server::sentinel::topology::{
    Server, Topology, promoted, reachable_ports, targets_by,
};
use crate::state::NodeState;

/// How long a node must be in a minority. An election takes less.
const CUT_OFF_DELAY: Duration = Duration::from_secs(2);
/// Interval at which the ports are proposed until the map has them.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);
/// The channels for a replica that is new, has failed, and has recovered.
const REPLICA_CHANNELS: [&[u8]; 3] = [b"+slave", b"+sdown", b"-sdown"];
/// The channels for a primary that has failed, in the view of this node and of the quorum.
const FAILURE_CHANNELS: [&[u8]; 2] = [b"+sdown", b"+odown"];

/// Records this node's ports in the map.
#[derive(Debug, Default)]
pub(super) struct PortRecord {
    resend_at: Option<Instant>,
}

impl PortRecord {
    pub(super) fn poll(&mut self, view: &View, node: &NodeState, now: Instant) -> Option<Command> {
        if self.resend_at.is_some_and(|it| now < it) {
            return None;
        }
        self.resend_at = Some(now.after(RESEND_INTERVAL));
        let (by, ports) = (view.me, reachable_ports(view, node));
        (view.map.is_alive(by) && view.map.sentinel_ports(by.node) != ports)
            .then_some(Command::SetSentinelPorts { by, ports })
    }
}

/// Disconnects the Sentinel clients of a node that is cut off. It would never hear of a switch.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    since: Option<Instant>,
}

impl Isolation {
    pub(super) fn tick(&mut self, view: &View, node: &NodeState, now: Instant) {
        // If only the metadata log is stuck, the node still serves, and no other would be named.
        let is_in_minority = !view.has_quorum(now) && {
            let reached =
                view.map.members().filter(|it| *it == view.me || view.leases.held_until(*it) > now);
            2 * reached.count() <= view.map.members().count()
        };
        self.since = is_in_minority.then(|| self.since.unwrap_or(now));
        let is_cut_off =
            self.since.is_some_and(|it| view.busy().has_passed(CUT_OFF_DELAY, it, now));
        if node.process.is_cut_off.swap(is_cut_off, Relaxed) != is_cut_off {
            follow_role(view, node);
            node.clients.kill(|it| is_cut_off && it.uses_sentinel.load(Relaxed));
        }
    }
}

/// Sets the role of the `--resp-replica` port. Clients read a role when they connect, so a change
/// closes the connections of those that have.
pub(super) fn follow_role(view: &View, node: &NodeState) {
    let is_promoted = !node.replica_addresses.is_empty()
        && !node.process.is_cut_off.load(Relaxed)
        && promoted(&view.map, node).is_some_and(|it| it.member == view.me);
    if node.process.is_promoted.swap(is_promoted, SeqCst) != is_promoted {
        node.clients
            .kill(|it| it.role == ServerRole::Replica && it.has_requested_role.load(SeqCst));
    }
}

/// Publishes the differences between two views as the events of a Sentinel.
pub(super) fn announce(before: &View, view: &View, node: &NodeState) {
    let mut channels = REPLICA_CHANNELS.into_iter().chain(FAILURE_CHANNELS).chain([SWITCH_CHANNEL]);
    if !channels.any(|channel| node.broker.may_notify(channel)) {
        return;
    }
    let has_promotion = [before, view].iter().any(|it| promoted(&it.map, node).is_some());
    for port in [ServerRole::Primary, ServerRole::Sentinel] {
        let [old, new] = [before, view].map(|it| Topology::new(it, node, port));
        let former = if has_promotion && port == ServerRole::Sentinel {
            Vec::from_iter(old.targets.clone())
        } else {
            former_targets(&before.map, &view.map, node)
        };
        let events = replica_events(&old, &new);
        for (name, target) in &new.targets {
            let left =
                former.iter().find(|(of, it)| of == name && it.address() != target.address());
            let mut messages = Vec::new();
            if let Some(&(_, left)) = left {
                let has_failed =
                    !view.map.is_alive(left.member) || node.process.is_suspect(left.member);
                if has_failed {
                    messages.extend(failure_messages(name, left, new.sentinel_count));
                }
                messages.extend(switch_messages(name, left, *target));
            }
            for &(channel, replica) in &events {
                let message = (channel, replica_text(name, replica, *target));
                if !messages.contains(&message) {
                    messages.push(message);
                }
            }
            for (channel, text) in messages {
                node.broker.notify_local(port, channel, text.as_bytes());
            }
        }
    }
}

type Message = (&'static [u8], String);

fn failure_messages(service: &str, primary: Server<'_>, sentinel_count: usize) -> [Message; 2] {
    let [subjective, objective] = FAILURE_CHANNELS;
    let text = format!("master {service} {} {}", primary.host, primary.port);
    let quorum = sentinel_count / 2 + 1;
    [(subjective, text.clone()), (objective, format!("{text} #quorum {quorum}/{quorum}"))]
}

/// A Sentinel makes the former primary a replica. node-redis reacts only to that second message.
fn switch_messages(service: &str, old: Server<'_>, new: Server<'_>) -> [Message; 2] {
    let switch = format!("{service} {} {} {} {}", old.host, old.port, new.host, new.port);
    [(SWITCH_CHANNEL, switch), (REPLICA_CHANNELS[0], replica_text(service, old, new))]
}

fn replica_text(
    service: &str,
    Server { host, port, .. }: Server<'_>,
    primary: Server<'_>,
) -> String {
    format!("slave {host}:{port} {host} {port} @ {service} {} {}", primary.host, primary.port)
}

/// Returns the `--resp` ports that the clients of each service may have to leave.
fn former_targets<'a>(
    before: &'a Map,
    map: &'a Map,
    node: &NodeState,
) -> Vec<(String, Server<'a>)> {
    // A new rule is no reason to disconnect clients. They may thus still use the node that they
    // would get without rules.
    let with_rules = targets_by(before, node, |id| {
        let home = map.used_home(id).or_else(|| map.shared_home());
        home.filter(|_| map.home(id).is_none()).or_else(|| before.home(id))
    });
    let [without_rules, still] = [before, map].map(|it| targets_by(it, node, |id| it.home(id)));
    let lost = without_rules.into_iter().filter(|(name, it)| still.get(name) != Some(it));
    with_rules.into_iter().chain(lost).collect()
}

fn replica_events<'a>(old: &Topology<'a>, new: &Topology<'a>) -> Vec<(&'static [u8], Server<'a>)> {
    let ([added, failed, recovered], mut events) = (REPLICA_CHANNELS, Vec::new());
    for &replica in &new.replicas {
        let known = old.replicas.iter().find(|it| it.address() == replica.address());
        if known.is_none() {
            events.push((added, replica));
        }
        let is_down = new.is_down(replica);
        if is_down != known.is_some_and(|it| old.is_down(*it)) {
            events.push((if is_down { failed } else { recovered }, replica));
        }
    }
    for &replica in &old.replicas {
        let mut remaining = new.replicas.iter().chain(new.targets.values());
        if !old.is_down(replica) && remaining.all(|it| it.address() != replica.address()) {
            events.push((failed, replica));
        }
    }
    events
}
