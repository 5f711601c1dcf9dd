//! `cargo xtask bench tls`: compares the CPU time per request of Ringhold in plain text, Ringhold
//! with TLS, and Valkey with TLS, at pipeline 16.
//!
//! The servers take turns on CPU 0, and the load generator runs on CPU 1. Ratios are computed
//! within a round.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use serde_json::json;

use crate::peers::{cpu, load, start};
use crate::report::{self, median, verdict, with_spread};
use crate::servers::{Server, build, free_port};

/// The highest acceptable cost of TLS, as a multiple of the cost of plain text.
const RATIO_MAX: f64 = 1.6;

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut rounds, mut secs, mut keys) = (5, 3, "1000000");
    let (mut binary, mut redis) = (None, "valkey-server");
    for pair in flags.chunks(2) {
        match *pair {
            ["--rounds", count] => rounds = count.parse().context("--rounds")?,
            ["--secs", count] => secs = count.parse().context("--secs")?,
            ["--keys", count] => keys = count,
            ["--binary", path] => binary = Some(path.to_owned()),
            ["--redis", program] => redis = program,
            _ => bail!("{}", crate::USAGE),
        }
    }
    ensure!(rounds > 0, "--rounds must be at least 1");
    let binary = binary.map_or_else(|| build(root), Ok)?;
    let servers = start_servers(root, &binary, redis)?;
    let measure = |(server, tls): &(Server, String), flags: &str| {
        load(Path::new(&binary), server, &format!("16 --keys {keys} {flags}{tls}"), secs)
    };
    for server in &servers {
        measure(server, "--preload --requests 1000")?;
    }
    let mut text = format!(
        "Server CPU time per request in µs, with 50 connections, pipeline 16 and {keys} values of \
         100 B.\n\n| | plain | TLS | {redis} with TLS | TLS / plain (≤ {RATIO_MAX}) | TLS / {redis} \
         (< 1) |\n|---|--:|--:|--:|--:|--:|\n"
    );
    let mut figures = json!({});
    for (name, flags) in [("GET", "--read-share 1"), ("SET", "--read-share 0")] {
        let mut costs: [Vec<f64>; 3] = Default::default();
        for _ in 0..rounds {
            for (server, costs) in servers.iter().zip(&mut costs) {
                costs.push(cpu(&measure(server, flags)?)?);
            }
        }
        let [plain, tls, peer] = &costs;
        write!(text, "| {name} | {} |", costs.each_ref().map(|it| with_spread(it, 3)).join(" | "))?;
        for (base, max) in [(plain, RATIO_MAX), (peer, 1.0)] {
            let ratios: Vec<f64> = tls.iter().zip(base).map(|(tls, base)| tls / base).collect();
            write!(text, " {}: {} |", with_spread(&ratios, 2), verdict(median(&ratios) < max))?;
        }
        text.push('\n');
        figures[name] = json!({ "plain": plain, "tls": tls, "redis_tls": peer });
    }
    let command = [&["cargo xtask bench tls"], flags].concat().join(" ");
    report::write(root, report::Topic { name: "tls", title: "TLS" }, &command, &text, &figures)
}

/// Starts the three servers, and returns each with its flags for the load generator.
fn start_servers(root: &Path, binary: &str, redis: &str) -> anyhow::Result<[(Server, String); 3]> {
    let folder = std::env::temp_dir().join(format!("ringhold-bench-tls-{}", std::process::id()));
    let ours = |tls: &str| {
        let port = free_port()?;
        let flags = format!(
            "serve --resp 127.0.0.1:{port} --http 127.0.0.1:0 --resp-cluster 127.0.0.1:0 \
             --peer 127.0.0.1:0 --memory 1GiB --threads 1{tls}"
        );
        start(binary, &flags, port, "resp")
    };
    let mut plain = ours("")?;
    plain.folder = Some(folder.clone());
    let made = Command::new(root.join("tests/tls/certificates")).arg(&folder).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let folder = folder.display();
    let files = format!(" --tls-cert-file {folder}/node.pem --tls-key-file {folder}/node.key");
    let (tls, port) = (ours(&files)?, free_port()?);
    let flags =
        format!("--port 0 --tls-port {port} --bind 127.0.0.1 --save  --tls-auth-clients no{files}");
    let (peer, trust) =
        (start(redis, &flags, port, "resp")?, format!(" --tls-ca-file {folder}/ca.pem"));
    Ok([(plain, String::new()), (tls, trust.clone()), (peer, trust)])
}
