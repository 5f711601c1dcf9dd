//! Compares three nodes behind one address with twemproxy in front of three replicated Valkeys.

use std::fmt::Write as _;
use std::process::Command;

use anyhow::{Context, ensure};
use ringhold_blackbox::clock::Clock;
use ringhold_types::prng::Prng;
use serde_json::{Value, json};

use super::writes::{key, valkey_pair};
use super::{cpu_time_us, trio};
use crate::client::{Client, Protocol};
use crate::peers;
use crate::report::{log_progress, median, verdict, with_spread};
use crate::servers::{Server, free_port, require};

const KEY_COUNT: usize = 100_000;
const SMALL_VALUES: &str = "--keys 100000";
const LARGE_VALUES: &str = "--keys 5000 --key-pattern large:%08d --value-len 10000";
const MGET_CONNECTIONS: usize = 50;
const MGET_KEYS: usize = 100;
const MGETS_PER_CONNECTION: usize = 100;

/// What a case measures. The strings are flags of the load generator.
#[derive(Clone, Copy)]
enum Load {
    Resp(&'static str, &'static str),
    /// The peer has no HTTP, and gets the same load over RESP.
    Http(&'static str),
    Latency,
    Mget,
}

/// Each case with its target for the peer's figure divided by Ringhold's.
const CASES: [(&str, Load, Option<f64>); 10] = [
    ("`GET`, pipeline 16", Load::Resp(SMALL_VALUES, "--pipeline 16"), Some(3.5)),
    ("`SET`, pipeline 16", Load::Resp(SMALL_VALUES, "--pipeline 16 --read-share 0"), Some(2.8)),
    ("`GET`", Load::Resp(SMALL_VALUES, ""), Some(1.8)),
    ("`SET`", Load::Resp(SMALL_VALUES, "--read-share 0"), Some(1.6)),
    ("`SET`, one connection, median latency", Load::Latency, Some(1.0)),
    ("`MGET` of 100 keys", Load::Mget, None),
    ("`GET` of 10 kB", Load::Resp(LARGE_VALUES, ""), None),
    ("`SET` of 10 kB", Load::Resp(LARGE_VALUES, "--read-share 0"), None),
    ("HTTP `GET`", Load::Http(""), None),
    ("HTTP `PUT`", Load::Http("--read-share 0"), None),
];

/// One of the two deployments.
struct Target<'a> {
    generator: &'a str,
    resp_port: u16,
    http_port: Option<u16>,
    pids: Vec<u32>,
}

/// Measures every case. Returns the report text and its figures.
pub(super) fn run(binary: &str, rounds: usize) -> anyhow::Result<(String, Value)> {
    ["valkey-server", "nutcracker"].into_iter().try_for_each(require)?;
    let (cluster, pairs) =
        (trio(binary, Clock::start())?, [valkey_pair()?, valkey_pair()?, valkey_pair()?]);
    let (proxy, node) = (start_proxy(&pairs)?, cluster.client_addresses()[0]);
    let peer_pids = pairs.iter().flatten().chain([&proxy]).map(Server::pid).collect();
    let targets = [
        Target {
            generator: binary,
            resp_port: node.resp.port(),
            http_port: Some(node.http.port()),
            pids: cluster.pids(),
        },
        Target { generator: binary, resp_port: proxy.port, http_port: None, pids: peer_pids },
    ];
    for target in &targets {
        for values in [SMALL_VALUES, LARGE_VALUES] {
            target.generate(None, values, "--preload")?;
        }
    }
    let mut text = format!(
        "## Forwarding\n\nCPU time of all servers per request, or latency, as medians of {rounds} \
         alternating rounds.\n\n| Request | Ringhold, µs | Peer, µs | Peer / Ringhold | Target \
         |\n|---|--:|--:|--:|--:|\n"
    );
    let mut figures = json!({});
    for (name, load, ratio_min) in CASES {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            ours.push(targets[0].measure(load)?);
            theirs.push(targets[1].measure(load)?);
        }
        let ratios = Vec::from_iter(theirs.iter().zip(&ours).map(|(their, our)| their / our));
        let target = ratio_min.map(|min| format!("{min}: {}", verdict(median(&ratios) >= min)));
        let (our, their, ratio) = (median(&ours), median(&theirs), with_spread(&ratios, 2));
        let row = format!(
            "| {name} | {our:.1} | {their:.1} | {ratio} | {} |",
            target.unwrap_or_default()
        );
        log_progress(&row)?;
        writeln!(text, "{row}")?;
        figures[name] = json!({ "ours_us": ours, "peer_us": theirs });
    }
    Ok((text + "\n", figures))
}

fn start_proxy(pairs: &[[Server; 2]]) -> anyhow::Result<Server> {
    let port = free_port()?;
    let folder = std::env::temp_dir().join(format!("ringhold-bench-proxy-{port}"));
    let mut config =
        format!("pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  hash: murmur\n  servers:\n");
    for [primary, _] in pairs {
        writeln!(config, "   - 127.0.0.1:{}:1", primary.port)?;
    }
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("pool.yml"), config)?;
    let flags = format!("-c {}/pool.yml -a 127.0.0.1 -s {}", folder.display(), free_port()?);
    let mut proxy = Server::start("nutcracker", &flags, port, "resp", None)?;
    proxy.folder = Some(folder);
    Ok(proxy)
}

impl Target<'_> {
    /// Returns the figure of one round in µs.
    fn measure(&self, load: Load) -> anyhow::Result<f64> {
        match load {
            Load::Resp(values, flags) => peers::cpu(&self.generate(None, values, flags)?),
            Load::Http(flags) => peers::cpu(&self.generate(self.http_port, SMALL_VALUES, flags)?),
            Load::Latency => {
                let report = self.generate(None, SMALL_VALUES, "--connections 1 --read-share 0")?;
                report["latency_us"]["p50"].as_f64().context("the load report has no latency")
            }
            Load::Mget => self.mget_cost(),
        }
    }

    /// Runs the load generator, which checks every reply, and returns its report.
    fn generate(&self, http_port: Option<u16>, values: &str, flags: &str) -> anyhow::Result<Value> {
        let (protocol, port) = http_port.map_or(("resp", self.resp_port), |port| ("http", port));
        let pids = Vec::from_iter(self.pids.iter().map(u32::to_string)).join(",");
        let line = format!(
            "bench --json --addr 127.0.0.1:{port} --protocol {protocol} --server-pid {pids} \
             --warmup 200ms --duration 1s {values} {flags}"
        );
        let output = Command::new(self.generator).args(line.split_whitespace()).output()?;
        ensure!(
            output.status.success(),
            "`{line}` failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_slice(&output.stdout).context("cannot parse the load report")
    }

    fn mget_cost(&self) -> anyhow::Result<f64> {
        let keys =
            (0..KEY_COUNT).map(|it| String::from_utf8(key(it))).collect::<Result<Vec<_>, _>>()?;
        let clients = (0..MGET_CONNECTIONS).map(|_| Client::open(self.resp_port, Protocol::Resp));
        let (mut clients, mut prng) = (clients.collect::<anyhow::Result<Vec<_>>>()?, Prng::new(1));
        let mut any_key = || &keys[usize::try_from(prng.below(KEY_COUNT as u64)).unwrap_or(0)][..];
        let before = cpu_time_us(&self.pids)?;
        for _ in 0..MGETS_PER_CONNECTION {
            for client in &mut clients {
                client.command(["MGET"].into_iter().chain((0..MGET_KEYS).map(|_| any_key())));
                client.flush()?;
            }
            for client in &mut clients {
                ensure!(client.read_scalar()? == format!("*{MGET_KEYS}").as_bytes(), "MGET failed");
                for _ in 0..MGET_KEYS {
                    ensure!(client.read_value()?.is_some(), "MGET missed a preloaded key");
                }
            }
        }
        Ok((cpu_time_us(&self.pids)? - before) / (MGET_CONNECTIONS * MGETS_PER_CONNECTION) as f64)
    }
}
