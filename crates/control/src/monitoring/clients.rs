//! Lists the RESP connections of this node that rank highest.

use ringhold_node::session::Session;
use ringhold_node::state::NodeState;
use ringhold_shard::client_registry::{ClientEntry, Names};
use ringhold_types::id::NamespaceId;
use ringhold_types::time::Now;
use serde::{Deserialize, Serialize};

use ringhold_client::bodies::{ClientOrder, Clients, ConnectedClient};

/// The number of characters of a client's name or library that a listing keeps.
const TEXT_LEN_MAX: usize = 256;

/// The connections to list.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) filter: String,
    pub(crate) order: ClientOrder,
    pub(crate) limit: usize,
}

/// Returns the first matching connections. Only those are described, so the others cost little.
pub(super) fn list(node: &NodeState, request: &Request, now: Now) -> Clients {
    let mut ranked = Vec::new();
    node.clients.each(|record| {
        if node.name.contains(&request.filter) || matches(record, &request.filter) {
            ranked.push((std::cmp::Reverse(rank(record, request.order, now)), record.id));
        }
    });
    ranked.sort_unstable();
    let records = ranked.iter().take(request.limit).filter_map(|(_, id)| node.clients.get(*id));
    Clients {
        count: ranked.len() as u64,
        clients: records.map(|record| describe(&record, node, now)).collect(),
        unreported: Vec::new(),
    }
}

fn matches(record: &ClientEntry, filter: &str) -> bool {
    let names = record.names();
    [&*record.address, &*names.name, names.user(), &*names.library]
        .iter()
        .any(|text| text.contains(filter))
}

fn rank(record: &ClientEntry, order: ClientOrder, now: Now) -> u64 {
    let [_, commands, _] = record.totals();
    match order {
        ClientOrder::Commands => commands,
        ClientOrder::Memory => record.memory_len(size_of::<Session>()) as u64,
        ClientOrder::Idle => record.idle_s(now),
        ClientOrder::Age => record.age_s(now),
    }
}

fn describe(record: &ClientEntry, node: &NodeState, now: Now) -> ConnectedClient {
    let (names, [received_bytes, commands, sent_bytes]) = (record.names(), record.totals());
    let Names { name, library, library_version, .. } = &names;
    let library = format!("{library:.TEXT_LEN_MAX$} {library_version:.TEXT_LEN_MAX$}");
    ConnectedClient {
        node: node.name.clone(),
        id: record.id,
        address: record.address.to_string(),
        name: format!("{name:.TEXT_LEN_MAX$}"),
        user: names.user().to_owned(),
        library: library.trim().to_owned(),
        namespace: Some(node.namespaces.name_of(NamespaceId(record.database()))),
        flags: record.flags(),
        last_command: record.last_command().map(str::to_owned),
        age_s: record.age_s(now),
        idle_s: record.idle_s(now),
        commands,
        received_bytes,
        sent_bytes,
        memory_bytes: rank(record, ClientOrder::Memory, now),
    }
}
