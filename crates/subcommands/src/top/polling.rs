//! Polls the resources that `top` shows, and moves to another node when the current one fails.
//!
//! Each resource has its own thread, so a slow response delays neither the others nor the keyboard.
//! The overview's thread chooses the node, and starts new threads for the other resources with it.
//! The old ones may still be waiting for a node that hangs.

use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::{Builder, park_timeout};
use std::time::Duration;

use parking_lot::Mutex;
use ringhold_client::bodies::{Cluster, HotKeys, Operations, Overview, Verbatim};
use serde::de::DeserializeOwned;

use crate::access::parse_endpoint;
use crate::client::{Client, ClientArgs};
use crate::dial::UNIX;

pub(super) const OVERVIEW: &str = "/v1/cluster/overview";
pub(super) const CLUSTER: &str = "/v1/cluster?slots=false";
pub(super) const HOT_KEYS: &str = "/v1/hotkeys?limit=20";
pub(super) const OPERATIONS: &str = "/v1/cluster/operations";
const RESOURCE_COUNT: usize = 4;
/// The wait for an overview. A node itself waits a second for each of two reports of its peers.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of polling a resource.
pub(super) enum Update {
    Overview(anyhow::Result<Overview>),
    Cluster(Option<Verbatim<Cluster>>),
    HotKeys(Option<Verbatim<HotKeys>>),
    Operations(Option<Verbatim<Operations>>),
}

/// The cluster's id and the HTTP addresses of its live nodes, from the latest map.
#[derive(Clone, Default)]
struct Map {
    id: Option<String>,
    addresses: Vec<String>,
}

impl Map {
    fn of(cluster: &Cluster) -> Self {
        let live = cluster.nodes.iter().filter(|node| node.alive);
        let addresses = live.flat_map(|node| node.listeners.http.clone()).collect();
        Self { id: Some(cluster.id.clone()), addresses }
    }
}

struct Poller {
    args: ClientArgs,
    interval: Duration,
    sender: SyncSender<Update>,
}

/// Starts polling at the node of `client`. The threads end when the receiver is dropped.
pub(super) fn start(
    client: Client,
    args: ClientArgs,
    interval: Duration,
) -> std::io::Result<Receiver<Update>> {
    let (sender, updates) = sync_channel(RESOURCE_COUNT);
    let poller = Poller { args, interval, sender };
    Builder::new().name("overview".to_owned()).spawn(move || {
        let mut next = Some((client, Map::default()));
        while let Some((client, map)) = next {
            next = poller.follow(&client, map);
        }
    })?;
    Ok(updates)
}

impl Poller {
    /// Polls one node until it fails and another responds. Returns that node and its map, or `None`
    /// if the screen has closed.
    fn follow(&self, client: &Client, map: Map) -> Option<(Client, Map)> {
        let map = Arc::new(Mutex::new(map));
        self.spawn(client, CLUSTER, Update::Cluster, Arc::downgrade(&map))?;
        self.spawn(client, HOT_KEYS, Update::HotKeys, Arc::downgrade(&map))?;
        self.spawn(client, OPERATIONS, Update::Operations, Arc::downgrade(&map))?;
        let impatient = client.with_timeout(OVERVIEW_TIMEOUT);
        loop {
            let overview = poll(&impatient, OVERVIEW);
            let has_failed = overview.is_err();
            self.sender.send(Update::Overview(overview.and_then(|it| super::parse(&it)))).ok()?;
            if has_failed {
                let known = map.lock().clone();
                if let Some(next) = self.other_node(client, &known) {
                    return Some(next);
                }
            }
            park_timeout(self.interval);
        }
    }

    /// Polls a resource for as long as `map` exists. Returns `None` if the screen has closed.
    fn spawn<T: DeserializeOwned + 'static>(
        &self,
        client: &Client,
        path: &'static str,
        update_of: fn(Option<T>) -> Update,
        map: Weak<Mutex<Map>>,
    ) -> Option<()> {
        let (client, sender, interval) = (client.duplicate(), self.sender.clone(), self.interval);
        let repeat = move || {
            loop {
                let update = update_of(poll(&client, path).ok());
                match (map.upgrade(), &update) {
                    (None, _) => return,
                    (Some(map), Update::Cluster(Some(cluster))) => *map.lock() = Map::of(cluster),
                    (Some(_), _) => {}
                }
                if sender.send(update).is_err() {
                    return;
                }
                park_timeout(interval);
            }
        };
        let spawned = Builder::new().name(path.to_owned()).spawn(repeat);
        spawned.map(drop).ok().or_else(|| self.sender.send(update_of(None)).ok())
    }

    /// Returns another node of the same cluster that responds, and its map. Tries those of
    /// `--endpoint` first, because the announced addresses may be unreachable from here.
    fn other_node(&self, current: &Client, map: &Map) -> Option<(Client, Map)> {
        let urls = self.args.endpoint.split(',').filter_map(|it| parse_endpoint(it).ok());
        let given = urls.filter_map(|url| Client::at(&url, &self.args).ok());
        let announced = announced(map, current.authority()).map(|it| current.redirected(it));
        let mut others = given.chain(announced).filter(|it| it.authority() != current.authority());
        others.find_map(|client| {
            let found = Map::of(&client.with_timeout(OVERVIEW_TIMEOUT).get_json(CLUSTER).ok()?);
            (map.id.is_none() || found.id == map.id).then_some((client, found))
        })
    }
}

fn poll<T: DeserializeOwned>(client: &Client, path: &str) -> anyhow::Result<T> {
    // The second attempt replaces a connection that the server closed while it was idle.
    client.get_json(path).or_else(|_| client.get_json(path))
}

/// Returns the HTTP addresses of the live nodes. If the `current` node is on another machine, a
/// local address would lead to an unrelated process and is left out.
fn announced<'a>(map: &'a Map, current: &'a str) -> impl Iterator<Item = &'a str> {
    let is_local = |address: &str| {
        address.starts_with(UNIX)
            || address.starts_with("localhost:")
            || address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback())
    };
    let addresses = map.addresses.iter().map(String::as_str);
    addresses.filter(move |address| is_local(current) || !is_local(address))
}

#[cfg(test)]
mod tests {
    use ringhold_client::bodies::{ClusterNode, Listeners};

    use super::*;

    #[test]
    fn dead_nodes_and_the_loopback_of_another_machine_are_not_tried() {
        let node = |alive, http: &[&str]| {
            let http = http.iter().map(ToString::to_string).collect();
            let listeners = Listeners { http, ..Listeners::default() };
            ClusterNode { alive, listeners, ..ClusterNode::default() }.into()
        };
        let nodes =
            vec![node(true, &["127.0.0.1:1", "a.invalid:1"]), node(false, &["b.invalid:1"])];
        let map = Map::of(&Cluster { nodes, ..Cluster::default() });
        assert_eq!(Vec::from_iter(announced(&map, "c.invalid:1")), ["a.invalid:1"]);
        assert_eq!(Vec::from_iter(announced(&map, "[::1]:2")), ["127.0.0.1:1", "a.invalid:1"]);
    }
}
