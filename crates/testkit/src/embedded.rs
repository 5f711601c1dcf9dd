//! Nodes that run in the process of the test.

use std::net::SocketAddr;

use ringhold::Node;
use ringhold::settings::{ListenAddress, Settings};

use crate::{DEADLINE, Folder, SECRET_FILE, STALL_ALLOWANCE, any_port, eventually, try_send};

/// Returns settings for a small node that listens on ephemeral ports.
pub fn settings() -> Settings {
    let mut settings = Settings::defaults(128 << 20, 2, "test");
    let free: ListenAddress = any_port().parse().expect("an address");
    settings.http = vec![free.clone()];
    settings.resp = vec![free.clone()];
    settings.resp_cluster = vec![free.clone()];
    settings.peer = free;
    settings
}

pub fn start() -> Node {
    Node::start(&settings()).expect("the node starts")
}

/// Starts a node with the password `secret`, which others can join with [`start_with_password`].
pub fn with_password() -> Node {
    start_with_password(settings())
}

pub fn start_with_password(settings: Settings) -> Node {
    let folder = Folder::default();
    let password_file = Some(folder.write("password", "secret\n"));
    let secret_file = Some(SECRET_FILE.into());
    Node::start(&Settings { password_file, secret_file, ..settings }).expect("the node starts")
}

/// Waits for readiness, which follows the start by a moment.
pub fn await_ready(node: &Node) {
    let http = node.http()[0].to_string();
    eventually("the node is ready", || {
        try_send(&http, "GET /readyz", "").is_some_and(|it| it.0 == 200)
    });
}

pub fn tcp(address: &ListenAddress) -> SocketAddr {
    match address {
        ListenAddress::Tcp(address) => *address,
        ListenAddress::Unix(path) => panic!("{} is not a TCP address", path.display()),
    }
}

/// Returns the settings of a node that joins through `join`.
pub fn named(name: &str, join: &[&Node]) -> Settings {
    let mut settings = settings();
    name.clone_into(&mut settings.node);
    settings.join = join.iter().map(|node| node.peer().to_string()).collect();
    settings
}

/// Gives a node the [`SECRET_FILE`].
pub fn add_secret(config: &mut Settings) {
    config.secret_file = Some(SECRET_FILE.into());
}

/// Starts a node that does not take a stall of the host for a failure of its peers.
#[track_caller]
pub fn start_member(settings: impl Into<Settings>) -> Node {
    let mut config = settings.into();
    config.stall_allowance = STALL_ALLOWANCE;
    Node::start(&config).expect("the node starts")
}

/// Runs a future on a new runtime and panics if it exceeds the test timeout.
#[track_caller]
pub fn run<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // Longer than any timeout inside `work`, because those give more useful failure messages.
    let within = async { tokio::time::timeout(3 * DEADLINE, work).await };
    runtime.expect("the runtime starts").block_on(within).expect("the test finishes in time")
}
