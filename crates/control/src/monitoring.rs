//! The figures that a node keeps about itself for the dashboard and `ringhold top`.
//!
//! Each node records only its own history. The node that a client asks collects the reports of the
//! others with `CLUSTER EACH-NODE CLUSTER REPORT`, so monitoring costs no peer traffic while nobody
//! is watching. The kind of a report that has parameters is its name, a space and their JSON.

pub(crate) mod clients;
pub(crate) mod condition;
pub(crate) mod diagnosis;
pub(crate) mod drift;
pub(crate) mod history;
mod incidents;
pub(crate) mod interval;
pub(crate) mod key_memory;
mod round_trips;
pub(crate) mod usage;

use std::sync::{Arc, Weak};
use std::time::Duration;

use condition::{Condition, Observations, Storage};
use history::History;
use interval::{Interval, Reading};
use parking_lot::Mutex;
use ringhold_node::commands::settings::memory_obstacle;
use ringhold_node::telemetry::slow_log::SlowRequest;
use ringhold_node::telemetry::{Reporter, micros};
use ringhold_shard::access::Access;
use serde::{Deserialize, Serialize};

use crate::persistence::SnapshotDir;
use ringhold_client::bodies::{NamespaceUsage, SlowLogEntry};
use ringhold_host::clock::Clock;
use ringhold_host::memory::ACCOUNT;
use ringhold_server::shared::Shared;

/// The current figures of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeFigures {
    /// The node's release. A sum of nodes has none.
    pub(crate) version: Option<String>,
    /// The last few seconds.
    pub(crate) recent: Interval,
    pub(crate) memory_limit_bytes: u64,
    pub(crate) connections: u64,
    /// Only the entries of primaries are counted, so that the counts of all nodes can be added.
    pub(crate) namespaces: Vec<NamespaceUsage>,
}

/// Records the node's history and serves its reports.
#[derive(Debug)]
pub(crate) struct Recorder {
    /// Weak, because the node's state owns the recorder.
    shared: Weak<Shared>,
    history: Mutex<History>,
    observations: Mutex<Observations>,
}

impl Recorder {
    /// Installs a recorder, and returns the task that takes a reading at every full second.
    pub(crate) fn start(shared: Arc<Shared>) -> impl Future<Output = ()> {
        let recorder = Arc::new(Self {
            shared: Arc::downgrade(&shared),
            history: Mutex::default(),
            observations: Mutex::default(),
        });
        drop(shared.node.telemetry.reporter.set(Arc::<Self>::clone(&recorder)));
        let mut clock = Clock::of(&shared.node.clock);
        async move {
            loop {
                ACCOUNT.read_limit();
                let now = shared.node.clock.wall(clock.now());
                let reading = Reading::take(&shared, now);
                let storage = Storage::of(&shared);
                recorder.observations.lock().record(&shared, storage, now);
                recorder.history.lock().record(reading);
                let rest_us = 1_000_000 - now.unix_micros % 1_000_000;
                tokio::time::sleep(Duration::from_micros(rest_us)).await;
            }
        }
    }

    fn figures(&self, shared: &Shared) -> NodeFigures {
        let mut namespaces = usage::namespaces(shared);
        for (id, namespace) in namespaces.iter_mut().filter(|(_, it)| it.entries > 0) {
            namespace.entries = 0;
            Access::each(&shared.shards).read_each(|shard| namespace.entries += shard.entries(*id));
        }
        let memory_used_bytes = shared.node.budget.used();
        NodeFigures {
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            recent: Interval { memory_used_bytes, ..self.history.lock().recent() },
            memory_limit_bytes: shared.node.budget.limit(),
            connections: shared.node.connections() as u64,
            namespaces: namespaces.into_iter().map(|(_, namespace)| namespace).collect(),
        }
    }
}

impl Reporter for Recorder {
    fn report(&self, kind: &[u8], number: u64) -> Option<Vec<u8>> {
        let shared = self.shared.upgrade()?;
        let mut parts = kind.splitn(2, |byte| *byte == b' ');
        let (name, parameters) = (parts.next()?, parts.next().unwrap_or_default());
        let now = || Clock::of(&shared.node.clock).now();
        let text = match name {
            b"clients" => {
                let request = serde_json::from_slice(parameters).ok()?;
                serde_json::to_vec(&clients::list(&shared.node, &request, now()))
            }
            b"key-memory" => {
                let request = serde_json::from_slice(parameters).ok()?;
                serde_json::to_vec(&key_memory::measure(&shared, &request, now()))
            }
            b"condition" => {
                let now = shared.node.clock.wall(now());
                serde_json::to_vec(&Condition::of(&shared, &self.observations.lock(), now))
            }
            b"figures" => serde_json::to_vec(&self.figures(&shared)),
            b"history" => serde_json::to_vec(&self.history.lock().since(number)),
            b"memory-obstacle" => serde_json::to_vec(&memory_obstacle(&shared.node, number)),
            b"scripts" => {
                let digests = shared.node.scripts.cache.loaded();
                let texts = digests.iter().map(|digest| String::from_utf8_lossy(&digest.0));
                serde_json::to_vec(&Vec::from_iter(texts))
            }
            b"settings" => serde_json::to_vec(&drift::settings_of(&shared)),
            b"summary" => serde_json::to_vec(&usage::Summary::of(&shared)),
            b"stop-obstacle" => serde_json::to_vec(&match shared.config.snapshot_dir.clone() {
                Some(path) => SnapshotDir(path).obstacle(shared.raw_bytes(), &shared.config),
                None => Some("it has no --snapshot-dir".to_owned()),
            }),
            b"slow-log" => {
                let entries = shared.node.telemetry.slow_log.newest(number.try_into().ok()?);
                let entries = entries.iter().map(|it| slow_log_entry(&shared.node.name, it));
                serde_json::to_vec(&entries.collect::<Vec<_>>())
            }
            _ => return None,
        };
        text.ok()
    }
}

fn slow_log_entry(node: &str, request: &SlowRequest) -> SlowLogEntry {
    let text = |arg: &Vec<u8>| {
        let chunks = arg.utf8_chunks();
        chunks
            .flat_map(|it| [it.valid().to_owned(), it.invalid().escape_ascii().to_string()])
            .collect()
    };
    SlowLogEntry {
        id: request.id,
        node: node.to_owned(),
        time_ms: request.id / 1000,
        duration_us: micros(request.duration),
        protocol: if request.address.is_some() { "resp" } else { "http" }.to_owned(),
        args: request.args.iter().map(text).collect(),
        client: request.address.as_deref().unwrap_or_default().to_owned(),
        client_name: request.client_name.to_string(),
    }
}
