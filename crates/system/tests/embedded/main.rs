//! Tests of nodes and clusters that run in this process and communicate over loopback sockets.

mod any_command;
mod authority;
mod caching;
mod client;
mod client_suites;
mod cluster;
mod colocation;
mod cross_slot;
mod functions;
mod get_or_load;
mod http_batch;
mod http_input;
mod imports;
mod large_replies;
mod large_writes;
mod layouts;
mod load_stats;
mod long_pipelines;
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
mod peer_versions;
mod permissions;
mod pipelines;
mod replica_reads;
mod routing;
mod scripts;
mod server_list;
mod tls;
mod users;

use ringhold_testkit::embedded::{
    await_ready, settings, start, start_with_password, tcp, with_password,
};
