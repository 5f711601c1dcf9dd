//! Integration tests that run whole nodes over loopback sockets. They cover the I/O layer, which
//! tests of the I/O-free core cannot reach.
#![cfg(not(shuttle))]

mod any_command;
mod authority;
mod caching;
mod client;
mod client_suites;
mod cluster;
mod colocation;
mod commands;
mod cross_slot;
mod fill_leases;
mod functions;
mod get_or_load;
mod guide;
mod http;
mod http_api;
mod http_batch;
mod http_input;
mod imports;
mod large_replies;
mod large_writes;
mod layouts;
mod library;
mod lifecycle;
mod load_stats;
mod long_pipelines;
mod many_clients;
mod many_workers;
mod memcached;
mod memory_pressure;
mod messaging;
mod metrics;
mod monitoring;
mod multi_step;
mod near_cache;
mod one_server;
mod operations;
mod optional_security;
mod peer_versions;
mod permissions;
mod replica_reads;
mod request_bodies;
mod resp;
mod routing;
#[cfg(feature = "scripts")]
mod scripts;
mod server_list;
mod tls;
mod users;

use std::net::SocketAddr;

use ringhold::Node;
use ringhold::settings::{ListenAddress, Settings};
use ringhold_testkit::{Folder, any_port, eventually, try_send};

/// Returns settings for a small node that listens on ephemeral ports.
fn settings() -> Settings {
    let mut settings = Settings::defaults(128 << 20, 2, "test");
    let free: ListenAddress = any_port().parse().expect("an address");
    settings.http = vec![free.clone()];
    settings.resp = vec![free.clone()];
    settings.resp_cluster = vec![free.clone()];
    settings.peer = free;
    settings
}

fn start() -> Node {
    Node::start(&settings()).expect("the node starts")
}

/// Starts a node with the password `secret`.
fn with_password() -> Node {
    start_with_password(settings())
}

fn start_with_password(settings: Settings) -> Node {
    let folder = Folder::default();
    let password_file = Some(folder.write("password", "secret\n"));
    Node::start(&Settings { password_file, ..settings }).expect("the node starts")
}

/// Waits for readiness, which follows the start by a moment.
fn await_ready(node: &Node) {
    let http = node.http()[0].to_string();
    eventually("the node is ready", || {
        try_send(&http, "GET /readyz", "").is_some_and(|it| it.0 == 200)
    });
}

fn tcp(address: &ListenAddress) -> SocketAddr {
    match address {
        ListenAddress::Tcp(address) => *address,
        ListenAddress::Unix(path) => panic!("{} is not a TCP address", path.display()),
    }
}
