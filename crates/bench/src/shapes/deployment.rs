//! Starts the two sides of a comparison, with default threads.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use ringhold_blackbox::clock::Clock;
use serde_json::Value;

use super::slow_link;
use crate::clock;
use crate::report::stdout_of;
use crate::servers::{Server, free_port, require};

/// Time for the upkeep that follows a move of slots.
const SETTLING_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One node.
    Node,
    /// Three nodes that keep the database together. The clients use its home.
    Home,
    /// Three nodes that keep the database spread. All clients use one of them.
    Spread,
}

impl Layout {
    pub(super) const ALL: [Self; 3] = [Self::Node, Self::Home, Self::Spread];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Home => "home",
            Self::Spread => "spread",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    /// The time that is added to a round trip between two servers.
    pub(super) round_trip: Duration,
    pub(super) has_io_uring: bool,
}

pub(super) struct Deployment {
    /// The RESP port that the clients use.
    pub(super) port: u16,
    servers: Vec<Server>,
}

impl Deployment {
    pub(super) fn ringhold(binary: &str, layout: Layout, options: Options) -> anyhow::Result<Self> {
        let (mut servers, mut join, mut http) = (Vec::new(), String::new(), 0);
        for number in 0..if layout == Layout::Node { 1 } else { 3 } {
            let (port, peer) = (free_port()?, free_port()?);
            let announced = slow_link::to(peer, options.round_trip)?;
            http = free_port()?;
            let flags = format!(
                "serve --node n{number} --resp 127.0.0.1:{port} --resp-cluster 127.0.0.1:0 --http \
                 127.0.0.1:{http} --peer 127.0.0.1:{peer} --announce-peer 127.0.0.1:{announced} \
                 --memory 512MiB --write-log off --io-uring={}{join}",
                options.has_io_uring
            );
            servers.push(Server::start(binary, &flags, port, "resp", None)?);
            join = format!(" --join 127.0.0.1:{announced}");
            if number > 0 {
                await_replica(port)?;
            }
        }
        let entry = if layout == Layout::Node { 0 } else { settle(binary, http, layout)? };
        Ok(Self { port: servers[entry].port, servers })
    }

    pub(super) fn valkey(layout: Layout, options: Options) -> anyhow::Result<Self> {
        require("valkey-server")?;
        let start = |flags: &str| {
            let port = free_port()?;
            let flags = format!("--port {port} --bind 127.0.0.1 --save  {flags}");
            Server::start("valkey-server", &flags, port, "resp", None)
        };
        let mut servers = vec![start("--repl-diskless-sync-delay 0")?];
        let port = servers[0].port;
        if layout != Layout::Node {
            let link = slow_link::to(port, options.round_trip)?;
            servers.push(start(&format!(
                "--repl-diskless-load on-empty-db --replicaof 127.0.0.1 {link}"
            ))?);
            await_replica(port)?;
        }
        Ok(Self { port, servers })
    }

    /// Returns the CPU time that all servers have used, in µs.
    pub(super) fn cpu_us(&self) -> anyhow::Result<f64> {
        self.servers.iter().map(|it| Ok(it.cpu_nanos()? as f64 / 1e3)).sum()
    }
}

fn await_replica(port: u16) -> anyhow::Result<()> {
    let count = || stdout_of("valkey-cli", &["-p", &port.to_string(), "wait", "1", "100"]).ok();
    let synced =
        Clock::start().wait_for(Duration::from_secs(30), || count().filter(|it| it == "1"));
    synced.map(drop).context("timed out waiting for a replica")
}

/// Waits until no slot moves. Returns the node for the clients, which in a spread database has no
/// replica of the large hash.
fn settle(binary: &str, http: u16, layout: Layout) -> anyhow::Result<usize> {
    let run = |words: &str| {
        let line = format!("{words} --endpoint http://127.0.0.1:{http}");
        let output = Command::new(binary).args(line.split(' ')).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    };
    let placement = if layout == Layout::Spread { "--learning=off" } else { "--pin=" };
    run(&format!("ns update default {placement}"))?;
    run("rebalance")?;
    clock::wait(SETTLING_TIME);
    let owners: Value = serde_json::from_slice(&run("ring locate big --json")?)?;
    let is_entry = |number: &usize| {
        let name = format!("n{number}");
        let is_primary = owners["primary"]["name"] == name;
        owners["replicas"][0]["name"] != name && is_primary == (layout == Layout::Home)
    };
    (0..3).find(is_entry).with_context(|| format!("unexpected owners: {owners}"))
}
