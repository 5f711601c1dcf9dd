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
use serde_json::Value;

use crate::access::parse_endpoint;
use crate::client::{Client, ClientArgs};
use crate::dial::UNIX;
use crate::format::list;

/// The name of each polled resource in the screen's data, and its path.
pub(super) const RESOURCES: [(&str, &str); 4] = [
    OVERVIEW,
    CLUSTER,
    ("hotkeys", "/v1/hotkeys?limit=20"),
    ("operations", "/v1/cluster/operations"),
];
pub(super) const OVERVIEW: (&str, &str) = ("overview", "/v1/cluster/overview");
const CLUSTER: (&str, &str) = ("cluster", "/v1/cluster?slots=false");
/// The wait for an overview. A node itself waits a second for each of two reports of its peers.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(4);

/// The name of a resource and the result of polling it.
pub(super) type Update = (&'static str, anyhow::Result<Value>);

/// The latest map from the current node.
type Map = Mutex<Value>;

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
    let (sender, updates) = sync_channel(RESOURCES.len());
    let poller = Poller { args, interval, sender };
    Builder::new().name(OVERVIEW.0.to_owned()).spawn(move || {
        let mut next = Some((client, Value::Null));
        while let Some((client, map)) = next {
            next = poller.follow(&client, map);
        }
    })?;
    Ok(updates)
}

impl Poller {
    /// Polls one node until it fails and another responds. Returns that node and its map, or `None`
    /// if the screen has closed.
    fn follow(&self, client: &Client, map: Value) -> Option<(Client, Value)> {
        let map = Arc::new(Mutex::new(map));
        for resource in &RESOURCES[1..] {
            if let Err(error) = self.spawn(client.duplicate(), *resource, Arc::downgrade(&map)) {
                self.sender.send((resource.0, Err(error.into()))).ok()?;
            }
        }
        let impatient = client.with_timeout(OVERVIEW_TIMEOUT);
        loop {
            let overview = poll(&impatient, OVERVIEW.1);
            let has_failed = overview.is_err();
            self.sender.send((OVERVIEW.0, overview)).ok()?;
            if has_failed {
                let known = map.lock().clone();
                if let Some(next) = self.other_node(client, &known) {
                    return Some(next);
                }
            }
            park_timeout(self.interval);
        }
    }

    /// Polls a resource for as long as `map` exists.
    fn spawn(
        &self,
        client: Client,
        (name, path): (&'static str, &'static str),
        map: Weak<Map>,
    ) -> std::io::Result<()> {
        let (sender, interval) = (self.sender.clone(), self.interval);
        let repeat = move || {
            loop {
                let result = poll(&client, path);
                match (map.upgrade(), &result) {
                    (None, _) => return,
                    (Some(map), Ok(value)) if name == CLUSTER.0 => map.lock().clone_from(value),
                    (Some(_), _) => {}
                }
                if sender.send((name, result)).is_err() {
                    return;
                }
                park_timeout(interval);
            }
        };
        Builder::new().name(name.to_owned()).spawn(repeat).map(drop)
    }

    /// Returns another node of the same cluster that responds, and its map. Tries those of
    /// `--endpoint` first, because the announced addresses may be unreachable from here.
    fn other_node(&self, current: &Client, map: &Value) -> Option<(Client, Value)> {
        let urls = self.args.endpoint.split(',').filter_map(|it| parse_endpoint(it).ok());
        let given = urls.filter_map(|url| Client::at(&url, &self.args).ok());
        let announced = announced(map, current.authority()).map(|it| current.redirected(it));
        let mut others = given.chain(announced).filter(|it| it.authority() != current.authority());
        others.find_map(|client| {
            let found = client.with_timeout(OVERVIEW_TIMEOUT).get_json(CLUSTER.1)?;
            (map.is_null() || found["id"] == map["id"]).then_some((client, found))
        })
    }
}

fn poll(client: &Client, path: &str) -> anyhow::Result<Value> {
    // The second attempt replaces a connection that the server closed while it was idle.
    client.try_get_json(path).or_else(|_| client.try_get_json(path))
}

/// Returns the HTTP addresses of the live nodes. If the `current` node is on another machine, a
/// local address would lead to an unrelated process and is left out.
fn announced<'a>(map: &'a Value, current: &'a str) -> impl Iterator<Item = &'a str> {
    let is_local = |address: &str| {
        address.starts_with(UNIX)
            || address.starts_with("localhost:")
            || address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback())
    };
    let nodes = list(&map["nodes"]).iter().filter(|node| node["alive"] == true);
    let addresses = nodes.flat_map(|node| list(&node["http"])).filter_map(Value::as_str);
    addresses.filter(move |address| is_local(current) || !is_local(address))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dead_nodes_and_the_loopback_of_another_machine_are_not_tried() {
        let map = json!({ "nodes": [
            { "alive": true, "http": ["127.0.0.1:1", "a.invalid:1"] },
            { "alive": false, "http": ["b.invalid:1"] },
        ] });
        assert_eq!(Vec::from_iter(announced(&map, "c.invalid:1")), ["a.invalid:1"]);
        assert_eq!(Vec::from_iter(announced(&map, "[::1]:2")), ["127.0.0.1:1", "a.invalid:1"]);
    }
}
