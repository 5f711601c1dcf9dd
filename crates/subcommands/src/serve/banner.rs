//! Reports the addresses of a node that has started.

use ringhold::Node;
use ringhold::settings::{ListenAddress, Settings};
use ringhold_types::size::ByteSize;
use tracing::info;

use crate::listeners::NO_LISTENER;
use crate::print_stderr;

fn join(addresses: &[ListenAddress]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn peer_of(node: &Node) -> String {
    if node.peer().port() == 0 { NO_LISTENER.to_owned() } else { node.peer().to_string() }
}

/// Logs the facts of [`announce`] as one event.
pub(super) fn log_start(node: &Node, settings: &Settings, data: &str) {
    info!(
        version = env!("CARGO_PKG_VERSION"),
        node = settings.node,
        memory_bytes = settings.memory,
        threads = settings.threads,
        http = join(node.http()),
        resp = join(node.resp()),
        resp_cluster = join(node.resp_cluster()),
        memcached = join(node.memcached()),
        resp_sentinel = join(node.resp_sentinel()),
        resp_replica = join(node.resp_replica()),
        admin = join(node.admin()),
        tls = settings.tls_cert_file.is_some(),
        peer = %peer_of(node),
        data,
        "started"
    );
}

/// Prints the node's addresses and the description of its directory, `data`. Scripts parse these
/// lines, so they have no timestamp or level.
pub(super) fn announce(node: &Node, settings: &Settings, data: &str) {
    print_stderr(&format!(
        "ringhold {} · node {} · {} for entries · {} {}",
        env!("CARGO_PKG_VERSION"),
        settings.node,
        ByteSize(settings.memory),
        settings.threads,
        if settings.threads == 1 { "thread" } else { "threads" }
    ));
    if !node.http().is_empty() {
        print_stderr(&format!("  HTTP  {}", join(node.http())));
    }
    print_stderr(&format!("  RESP  {}", join(node.resp())));
    for (addresses, clients) in [
        (node.resp_cluster(), "clients of Redis Cluster"),
        (node.memcached(), "memcached clients"),
        (node.resp_sentinel(), "Sentinel clients"),
        (node.resp_replica(), "clients of a replica"),
    ] {
        if !addresses.is_empty() {
            print_stderr(&format!("        {} for {clients}", join(addresses)));
        }
    }
    if !node.admin().is_empty() {
        print_stderr(&format!("  admin {}", join(node.admin())));
    }
    if let Some(path) = &settings.tls_cert_file {
        print_stderr(&format!("  TLS   {}", path.display()));
    }
    print_stderr(&format!("  peer  {}", peer_of(node)));
    print_stderr(&format!("  data  {data}"));
    let others = node.cluster().nodes.len().saturating_sub(1);
    if others > 0 {
        let plural = if others == 1 { "" } else { "s" };
        print_stderr(&format!(
            "  joined a cluster with {others} other node{plural}; see `ringhold node list`"
        ));
    }
    if let Some(ListenAddress::Tcp(address)) = node.http().first() {
        let scheme = if settings.tls_cert_file.is_some() { "https" } else { "http" };
        print_stderr(&format!("dashboard: {scheme}://{address}/"));
        print_stderr(&format!(
            "try: curl -X PUT --data hello {scheme}://{address}/v1/keys/greeting"
        ));
    }
}
