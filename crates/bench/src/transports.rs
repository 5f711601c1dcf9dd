//! `cargo xtask bench transports`: compares the client library over HTTP and RESP, by CPU cost to
//! both the client and the node.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ringhold::Client;
use ringhold::client::Transport;
use serde_json::json;

use crate::library::{KEYS, SECS, TASKS, load, name_of};
use crate::report::{self, log_progress, median, verdict};
use crate::servers::{Server, build, free_port};

/// Parses the flags and returns the number of rounds.
pub(crate) fn parse(flags: &[&str]) -> anyhow::Result<usize> {
    let rounds = match *flags {
        [] => 11,
        ["--rounds", number] => number.parse().context("--rounds")?,
        _ => bail!("usage: bench transports [--rounds N]"),
    };
    ensure!(rounds > 0, "--rounds must be at least 1");
    Ok(rounds)
}

/// The client's and the node's CPU time per request in µs, and the requests per second.
type Cost = [f64; 3];

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, rounds: usize) -> anyhow::Result<()> {
    let binary = build(root)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (http, resp) = (free_port()?, free_port()?);
    let flags = format!(
        "serve --http 127.0.0.1:{http} --resp 127.0.0.1:{resp} --resp-cluster 127.0.0.1:0 --peer 127.0.0.1:0 --memory 256MiB --threads 1"
    );
    let server = Server::start(&binary, &flags, http, "http", None)?;
    let connect = |transport| {
        let builder = Client::builder().transport(transport);
        runtime.block_on(builder.connect([format!("127.0.0.1:{http}")]))
    };
    let clients = [connect(Transport::Http)?, connect(Transport::Resp)?];
    let value = "x".repeat(100);
    runtime.block_on(clients[0].set_many((0..KEYS).map(|number| (name_of(number), &value))))?;
    let mut text = format!(
        "A single-threaded node serves 100 B values, with {TASKS} requests in flight. The \
         protocols alternate for {SECS} s each, and figures are medians of {rounds} rounds. CPU \
         time is user plus system time. Ratios are computed within a round.\n\n| | | HTTP | RESP \
         | RESP / HTTP | target |\n|---|---|--:|--:|--:|---|\n"
    );
    let mut figures = json!({});
    for (name, is_read) in [("GET", true), ("SET", false)] {
        let mut costs: [Vec<Cost>; 2] = [vec![], vec![]];
        for _ in 0..rounds {
            for (client, costs) in clients.iter().zip(&mut costs) {
                let before = server.cpu_nanos()?;
                let (rate, ours) = runtime.block_on(load(client, &value, is_read))?;
                let used = server.cpu_nanos()? - before;
                #[expect(
                    clippy::cast_precision_loss,
                    reason = "a few seconds in nanoseconds fit in an f64"
                )]
                let theirs = used as f64 / 1000.0 / (rate * SECS as f64);
                costs.push([ours, theirs, rate]);
            }
        }
        let rows = ["client, µs", "node, µs", "requests/s"];
        for (idx, row) in rows.into_iter().enumerate() {
            let of = |costs: &[Cost]| costs.iter().map(|cost| cost[idx]).collect::<Vec<_>>();
            let [http, resp] = [of(&costs[0]), of(&costs[1])];
            let ratios: Vec<f64> = resp.iter().zip(&http).map(|(resp, http)| resp / http).collect();
            let (ratio, is_rate) = (median(&ratios), idx == 2);
            let (target, digits) = if is_rate { ("≥ 1", 0) } else { ("≤ 1", 2) };
            let is_met = if is_rate { ratio >= 1.0 } else { ratio <= 1.0 };
            writeln!(
                text,
                "| {name} | {row} | {:.digits$} | {:.digits$} | {ratio:.2} | {target}: {} |",
                median(&http),
                median(&resp),
                verdict(is_met)
            )?;
            log_progress(&format!("{name}: {row}: {ratio:.2} ×"))?;
            figures[name][row] = json!({ "http": http, "resp": resp });
        }
    }
    let command = format!("cargo xtask bench transports --rounds {rounds}");
    let topic = report::Topic { name: "transports", title: "Client library over HTTP and RESP" };
    report::write(root, topic, &command, &text, &figures)
}
