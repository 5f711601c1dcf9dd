//! `cargo xtask bench memcached`: compares the CPU time per request of Ringhold's memcached
//! listener with that of memcached, at pipeline 16.
//!
//! The servers take turns on CPU 0, and the load generator runs on CPU 1. Ratios are computed
//! within a round.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde_json::json;

use crate::peers::{Peer, cpu, load, start, start_peer};
use crate::report::{self, median, verdict, with_spread};
use crate::servers::{build, free_port};

/// The highest acceptable cost, as a fraction of memcached's.
const RATIO_MAX: f64 = 0.5;
/// The name of each case, and its flags for the load generator.
const CASES: [(&str, &str); 3] = [
    ("get", "--read-share 1"),
    ("set", "--read-share 0"),
    ("set with a TTL", "--read-share 0 --ttl 1h"),
];

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut rounds, mut secs, mut binary) = (5, 3, None);
    for pair in flags.chunks(2) {
        match *pair {
            ["--rounds", count] => rounds = count.parse().context("--rounds")?,
            ["--secs", count] => secs = count.parse().context("--secs")?,
            ["--binary", path] => binary = Some(path.to_owned()),
            _ => bail!("{}", crate::USAGE),
        }
    }
    ensure!(rounds > 0, "--rounds must be at least 1");
    let (binary, port) = (binary.map_or_else(|| build(root), Ok)?, free_port()?);
    let serve = format!(
        "serve --memcached 127.0.0.1:{port} --resp 127.0.0.1:0 --http 127.0.0.1:0 \
         --resp-cluster 127.0.0.1:0 --peer 127.0.0.1:0 --memory 1GiB --threads 1"
    );
    let servers = [start(&binary, &serve, port, "memcached")?, start_peer(Peer::Memcached)?];
    let mut text = format!(
        "Server CPU time per key in µs, with 50 connections, pipeline 16 and a million values of \
         100 B.\n\n| | ringhold | memcached | ratio (≤ {RATIO_MAX}) |\n|---|--:|--:|--:|\n"
    );
    let mut figures = json!({});
    for (name, case) in CASES {
        let measure = |server, more: &str| {
            load(Path::new(&binary), server, &format!("16 --keys 1000000 {case}{more}"), secs)
        };
        for server in &servers {
            measure(server, " --preload --requests 1000")?;
        }
        let mut costs: [Vec<f64>; 2] = Default::default();
        for _ in 0..rounds {
            for (server, costs) in servers.iter().zip(&mut costs) {
                costs.push(cpu(&measure(server, "")?)?);
            }
        }
        let [ours, peer] = &costs;
        let ratios: Vec<f64> = ours.iter().zip(peer).map(|(ours, peer)| ours / peer).collect();
        let cells = [ours, peer, &ratios].map(|it| with_spread(it, 2)).join(" | ");
        writeln!(text, "| {name} | {cells}: {} |", verdict(median(&ratios) <= RATIO_MAX))?;
        figures[name] = json!({ "ringhold": ours, "memcached": peer });
    }
    let command = [&["cargo xtask bench memcached"], flags].concat().join(" ");
    let topic = report::Topic { name: "memcached", title: "The memcached protocol" };
    report::write(root, topic, &command, &text, &figures)
}
