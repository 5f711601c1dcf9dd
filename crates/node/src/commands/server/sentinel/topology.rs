//! Derives the primaries, replicas and sentinels that Sentinel clients see from the map.
//!
//! Some clients keep every address that was ever named, and spread their commands over those that
//! report `master`, which reorders them. A `--resp` port has other clients, and always reports
//! that. So the Sentinel ports name one [`promoted`] `--resp-replica` port if they can.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::node::{NodeRecord, NodeState as State};
use ringhold_cluster::map::sentinel::SentinelPorts;
use ringhold_cluster::map::view::View;
use ringhold_shard::client_registry::ServerRole;
use ringhold_types::id::{Member, NamespaceId, NodeId};
use ringhold_types::slot::Slot;

use crate::commands::server::cluster::split_address;
use crate::commands::settings;
use crate::state::NodeState;

/// A port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Server<'a> {
    pub(crate) member: Member,
    pub(crate) host: &'a str,
    pub(crate) port: u16,
}

impl<'a> Server<'a> {
    /// Returns the node's announced `--resp` port.
    fn of(map: &'a Map, id: NodeId) -> Option<Self> {
        let record = map.node(id)?;
        let mut addresses = record.announced.resp.0.iter();
        let (host, port) = split_address(addresses.find(|it| !it.starts_with("unix:"))?)?;
        Some(Self { member: record.member(id), host, port })
    }

    pub(crate) fn address(&self) -> (&'a str, u16) {
        (self.host, self.port)
    }
}

/// The servers that the clients of one of this node's ports learn of.
#[derive(Debug)]
pub(crate) struct Topology<'a> {
    /// The primary of each service.
    pub(crate) targets: BTreeMap<String, Server<'a>>,
    pub(crate) replicas: Vec<Server<'a>>,
    /// The sentinels other than this node.
    pub(super) sentinels: Vec<Server<'a>>,
    /// The number of sentinels, which clients compare with a minimum. It includes this node, and
    /// members whose port is unknown.
    pub(crate) sentinel_count: usize,
    map: &'a Map,
    serving: BTreeSet<Member>,
}

impl<'a> Topology<'a> {
    pub(crate) fn new(view: &'a View, node: &NodeState, port: ServerRole) -> Self {
        let (map, me) = (&*view.map, view.me.node);
        let (promoted, mut targets) = (
            promoted(map, node),
            targets_by(map, node, |id| map.used_home(id).or_else(|| map.shared_home())),
        );
        let mut sentinels = if port == ServerRole::Sentinel {
            targets.values_mut().for_each(|it| *it = promoted.unwrap_or(*it));
            listed(map, |id| map.sentinel_ports(id).sentinel)
        } else {
            live(map).collect()
        };
        sentinels.retain(|it| it.member.node != me);
        let mut replicas = listed(map, |id| match map.sentinel_ports(id).replica {
            0 if id == me => node.replica_addresses.first().map_or(0, SocketAddr::port),
            port => port,
        });
        replicas.retain(|it| Some(*it) != promoted);
        let sentinel_count = live(map).count().max(sentinels.len() + 1);
        Self { targets, replicas, sentinels, sentinel_count, map, serving: serving(map) }
    }

    /// Returns whether the server's node is dead, or should be a primary and is none.
    pub(crate) fn is_down(&self, Server { member, .. }: Server<'_>) -> bool {
        !self.map.is_alive(member)
            || self.map.node(member.node).is_some_and(NodeRecord::is_live_data_node)
                && !self.serving.contains(&member)
    }
}

/// Returns the `--resp-replica` port that is the primary of all services. A port has one role, so
/// they cannot have one each. The only such port stays a replica, for the clients that need one.
pub(crate) fn promoted<'a>(map: &'a Map, node: &NodeState) -> Option<Server<'a>> {
    let candidates = listed(map, |id| {
        let ports = map.sentinel_ports(id);
        if ports.sentinel == 0 { 0 } else { ports.replica }
    });
    if candidates.len() < 2 {
        return None;
    }
    // A switch closes connections, so colocation causes none. Its home follows the clients instead.
    let home = services(map, node).find_map(|(_, id)| map.home(id));
    let alive = candidates.iter().copied().filter(|it| map.is_alive(it.member));
    let mut others =
        live(map).filter(|it| candidates.iter().all(|other| other.member != it.member));
    let serving = serving(map);
    let best = choose(map, &serving, home, alive)?;
    let is_outranked =
        !serving.contains(&best.member) && others.any(|it| serving.contains(&it.member));
    (!is_outranked).then_some(best)
}

/// Returns the `--resp` port that each service names, preferring the primaries of the given homes.
pub(crate) fn targets_by<'a>(
    map: &'a Map,
    node: &NodeState,
    home_of: impl Fn(NamespaceId) -> Option<Slot>,
) -> BTreeMap<String, Server<'a>> {
    let (serving, mut targets) = (serving(map), BTreeMap::new());
    for (name, id) in services(map, node) {
        if let Some(server) = choose(map, &serving, home_of(id), live(map)) {
            targets.entry(name).or_insert(server);
        }
    }
    targets
}

/// Returns this node's ports that clients can reach at its announced host. If it announces another
/// port than it has bound, its ports are translated, and the public numbers are unknown.
pub(crate) fn reachable_ports(view: &View, node: &NodeState) -> SentinelPorts {
    let Some(own) = Server::of(&view.map, view.me.node).filter(|it| it.port == node.resp_port)
    else {
        return SentinelPorts::default();
    };
    SentinelPorts {
        sentinel: port_at(own.host, &node.sentinel_addresses),
        replica: port_at(own.host, &node.replica_addresses),
    }
}

/// Returns the port of the first address that `host` can lead to, or 0.
fn port_at(host: &str, addresses: &[SocketAddr]) -> u16 {
    let is_at_host = |ip: IpAddr| match host.parse::<IpAddr>() {
        Ok(host) => ip == host,
        Err(_) => ip.is_loopback() == (host == "localhost"),
    };
    let found = addresses.iter().find(|it| it.ip().is_unspecified() || is_at_host(it.ip()));
    found.map_or(0, SocketAddr::port)
}

/// Returns the configured services, and then one for each `single` namespace.
fn services(map: &Map, node: &NodeState) -> impl Iterator<Item = (String, NamespaceId)> {
    let singles = map.layouts().map(|(id, _)| id).filter(|id| map.is_single(*id));
    let singles = singles.map(|id| (node.namespaces.name_of(id), id));
    settings::sentinel_services(node).into_iter().chain(singles)
}

fn choose<'a>(
    map: &Map,
    serving: &BTreeSet<Member>,
    home: Option<Slot>,
    servers: impl Iterator<Item = Server<'a>>,
) -> Option<Server<'a>> {
    let home = home.and_then(|slot| map.slot(slot).primary);
    servers.min_by_key(|&Server { member, .. }| {
        let is_leaving = map.node(member.node).is_some_and(|it| it.state.is_draining());
        // A restart raises the incarnation, so clients do not move back to that node.
        let age = (member.incarnation, member.node);
        (!serving.contains(&member), is_leaving, Some(member) != home, age)
    })
}

/// Returns the primaries. A member that hangs loses its slots long before it is declared dead.
fn serving(map: &Map) -> BTreeSet<Member> {
    map.configs().filter_map(|(config, _)| config.primary).collect()
}

fn live(map: &Map) -> impl Iterator<Item = Server<'_>> {
    map.members().filter_map(|member| Server::of(map, member.node))
}

/// Returns the nodes that have a port, including dead ones that may return. A client that learned
/// of a node only as its new primary would open second connections to the others.
fn listed(map: &Map, port_of: impl Fn(NodeId) -> u16) -> Vec<Server<'_>> {
    let expected = map.nodes().filter(|(id, it)| {
        let may_return =
            matches!(it.state, State::Active | State::Draining) && !map.is_removed(*id);
        port_of(*id) != 0 && (it.is_alive || may_return)
    });
    let mut servers = Vec::from_iter(
        expected.filter_map(|(id, _)| Some(Server { port: port_of(id), ..Server::of(map, id)? })),
    );
    // Another node may have taken over a dead node's address.
    servers.sort_by_key(|it| (it.address(), !map.is_alive(it.member)));
    servers.dedup_by_key(|it| it.address());
    servers
}
