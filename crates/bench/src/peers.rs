//! `cargo xtask bench peers`: compares Ringhold's CPU time per request with that of Valkey,
//! memcached and nginx, and its cost with TLS with that in plain text.
//!
//! Servers run on CPU 0 and the load generator on CPU 1. The two servers of a case alternate (A B A
//! B). The ratio peer / Ringhold is computed within a round, and the median is reported (see
//! docs/performance.md). nginx is measured in two modes: with a static `return 200`, its cheapest
//! path, and as a cache (`proxy_cache` in memory, 10,000 keys).
//!
//! Cases without pipelining also measure latency, from each request's scheduled send time. Both
//! servers get the same offered rate, which is half of the slower server's throughput.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use self::Listener::{Http, Memcached, Resp, RespTls};
use crate::report;
use crate::servers::{Server, build, free_port, require};

/// A comparison: its name, Ringhold's listener, the peer, the load generator flags, the required
/// ratio and the goal ratio.
struct Case(&'static str, Listener, Peer, &'static str, f64, f64);

/// The listener of Ringhold that receives the load.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Listener {
    Resp,
    RespTls,
    Http,
    Memcached,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Peer {
    Valkey,
    ValkeyTls,
    Memcached,
    Nginx,
    NginxCache,
    /// Ringhold's own RESP listener without TLS.
    PlainText,
}

const PIPELINE: &str = "--pipeline";
/// Duration of a latency measurement in seconds.
const LATENCY_SECS: u32 = 3;
const CASES: &[Case] = &[
    Case("get-1", Resp, Peer::Valkey, "1", 1.25, 1.4),
    Case("set-1", Resp, Peer::Valkey, "1 --read-share 0", 1.3, 1.45),
    Case("get-16", Resp, Peer::Valkey, "16", 2.5, 3.5),
    Case("set-16", Resp, Peer::Valkey, "16 --read-share 0", 3.0, 4.0),
    Case("get-64", Resp, Peer::Valkey, "64", 5.0, 7.0),
    Case("set-64", Resp, Peer::Valkey, "64 --read-share 0", 4.5, 7.0),
    Case("get-16-memcached", Resp, Peer::Memcached, "16", 2.5, 3.0),
    Case("http-get-1", Http, Peer::Nginx, "1 --fill v", 1.05, 1.15),
    Case("http-get-16", Http, Peer::Nginx, "16 --fill v", 7.0, 10.0),
    Case("http-get-1-cache", Http, Peer::NginxCache, "1 --fill v --keys 10000", 2.0, 2.5),
    Case("http-get-16-cache", Http, Peer::NginxCache, "16 --fill v --keys 10000", 10.0, 10.0),
    Case("connections-1000", Resp, Peer::Valkey, "1 --connections 1000", 1.35, 1.5),
    Case("memcached-get", Memcached, Peer::Memcached, "16", 2.0, 2.0),
    Case("memcached-set", Memcached, Peer::Memcached, "16 --read-share 0", 2.0, 2.0),
    Case("memcached-set-ttl", Memcached, Peer::Memcached, "16 --read-share 0 --ttl 1h", 2.0, 2.0),
    Case("tls-get", RespTls, Peer::ValkeyTls, "16", 1.0, 1.0),
    Case("tls-set", RespTls, Peer::ValkeyTls, "16 --read-share 0", 1.0, 1.0),
    // TLS may cost 1.6 times as much as plain text.
    Case("tls-get-plain", RespTls, Peer::PlainText, "16", 0.625, 0.625),
    Case("tls-set-plain", RespTls, Peer::PlainText, "16 --read-share 0", 0.625, 0.625),
];

/// Runs the case named `only`, or all cases, and writes the report.
pub(crate) fn run(root: &Path, only: Option<&str>, rounds: usize, secs: u32) -> anyhow::Result<()> {
    ensure!(rounds > 0, "--rounds must be at least 1");
    let ours = build(root)?;
    let ours = Path::new(&ours);
    let mut rows = Vec::new();
    for case in CASES.iter().filter(|case| only.is_none_or(|name| name == case.0)) {
        let a = start_ours(ours, case.1)?;
        let b = start_peer(ours, case.2)?;
        rows.push(compare(ours, case, &a, &b, rounds, secs)?);
    }
    let names: Vec<&str> = CASES.iter().map(|case| case.0).collect();
    ensure!(!rows.is_empty(), "unknown --case: use one of {}", names.join(", "));
    record(root, &rows)
}

/// Loads `a` and `b` alternately and returns the case's figures. Ratios are `b`'s CPU time per
/// request divided by `a`'s.
fn compare(
    binary: &Path,
    case: &Case,
    a: &Server,
    b: &Server,
    rounds: usize,
    secs: u32,
) -> anyhow::Result<Value> {
    let (mut ratios, mut speeds) = (Vec::with_capacity(rounds), Vec::with_capacity(rounds));
    let mut slowest = f64::INFINITY;
    let fill = if case.1 == Http { " --fill v" } else { "" };
    // With a TTL in the preload too, the measured writes replace entries of the same size.
    let ttl = if case.3.contains("--ttl") { " --ttl 1h" } else { "" };
    for server in [a, b].into_iter().filter(|server| server.has_keys) {
        load(binary, server, &format!("1 --preload --requests 1000{fill}{ttl}"), 1)?;
    }
    for _ in 0..rounds {
        let (ours, peer) = (load(binary, a, case.3, secs)?, load(binary, b, case.3, secs)?);
        let (own_speed, speed) = (number(&ours, "throughput")?, number(&peer, "throughput")?);
        ratios.push(cpu(&peer)? / cpu(&ours)?);
        speeds.push(own_speed / speed);
        slowest = slowest.min(own_speed).min(speed);
    }
    ratios.sort_by(f64::total_cmp);
    speeds.sort_by(f64::total_cmp);
    let latency = match case.3.split(' ').next() {
        Some("1") => {
            let rate = (slowest / 2.0).round();
            let flags = format!("{} --rate {rate}", case.3);
            let of = |server| -> anyhow::Result<Value> {
                Ok(load(binary, server, &flags, LATENCY_SECS)?["latency_us"].take())
            };
            json!({ "rate": rate, "ours": of(a)?, "peer": of(b)? })
        }
        _ => Value::Null,
    };
    let (median, low, high) = (ratios[rounds / 2], ratios[0], ratios[rounds - 1]);
    let line = format!("{}: {median:.2} × ({low:.2}–{high:.2}), required {}", case.0, case.4);
    writeln!(std::io::stderr(), "{line}")?;
    Ok(json!({ "case": case.0, "median": median, "low": low, "high": high,
        "must": case.4, "goal": case.5, "load": case.3, "throughput": speeds[rounds / 2],
        "latency_us": latency }))
}

/// Returns the server's CPU time per request in µs from a load report.
pub(crate) fn cpu(report: &Value) -> anyhow::Result<f64> {
    number(&report["server_cpu_us"], "total")
}

fn number(of: &Value, name: &str) -> anyhow::Result<f64> {
    of[name].as_f64().with_context(|| format!("the load report has no {name}"))
}

/// Runs the load generator against `server` and returns its JSON report.
fn load(binary: &Path, server: &Server, flags: &str, secs: u32) -> anyhow::Result<Value> {
    let address = format!("127.0.0.1:{}", server.port);
    let (pid, duration) = (server.pid().to_string(), format!("{secs}s"));
    let mut command = Command::new(binary);
    command.args(["bench", "--json", "--cpu", "1", "--addr", &address, "--server-pid", &pid]);
    command.args(["--protocol", server.protocol, PIPELINE]).args(flags.split(' '));
    if let Some(file) = &server.ca_file {
        command.arg("--tls-ca-file").arg(file);
    }
    if !flags.contains("--requests") {
        command.args(["--duration", &duration]);
    }
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "the load generator failed on {}: {text}", server.protocol);
    serde_json::from_slice(&output.stdout).context("cannot parse the load report")
}

fn start_ours(binary: &Path, listener: Listener) -> anyhow::Result<Server> {
    let (binary, http, resp) = (binary.to_string_lossy(), free_port()?, free_port()?);
    let flags = format!(
        "serve --http 127.0.0.1:{http} --resp 127.0.0.1:{resp} --resp-cluster 127.0.0.1:0 \
         --peer 127.0.0.1:0 --memory 1GiB --threads 1"
    );
    match listener {
        Resp => start(&binary, &flags, resp, "resp"),
        RespTls => start_with_tls(&binary, &flags, resp),
        Http => start(&binary, &flags, http, "http"),
        Memcached => {
            let port = free_port()?;
            start(&binary, &format!("{flags} --memcached 127.0.0.1:{port}"), port, "memcached")
        }
    }
}

fn start_peer(binary: &Path, peer: Peer) -> anyhow::Result<Server> {
    let port = free_port()?;
    match peer {
        Peer::Valkey => {
            let flags =
                format!("--port {port} --bind 127.0.0.1 --save  --appendonly no --maxclients 5000");
            start("valkey-server", &flags, port, "resp")
        }
        Peer::Memcached => {
            let flags = format!("-u root -l 127.0.0.1 -p {port} -U 0 -t 1 -m 1024 -c 5000 -R 200");
            start("memcached", &flags, port, "memcached")
        }
        Peer::Nginx | Peer::NginxCache => start_nginx(peer, port),
        Peer::ValkeyTls => {
            let flags = format!(
                "--port 0 --tls-port {port} --bind 127.0.0.1 --save  --tls-auth-clients no"
            );
            start_with_tls("valkey-server", &flags, port)
        }
        Peer::PlainText => start_ours(binary, Resp),
    }
}

/// Starts Ringhold or Valkey with a new certificate, for which both have the same flags.
fn start_with_tls(program: &str, flags: &str, port: u16) -> anyhow::Result<Server> {
    let folder =
        std::env::temp_dir().join(format!("ringhold-bench-tls-{}-{port}", std::process::id()));
    let made = Command::new(crate::root().join("tests/tls/certificates")).arg(&folder).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let path = folder.display();
    let flags = format!("{flags} --tls-cert-file {path}/node.pem --tls-key-file {path}/node.key");
    let mut server = start(program, &flags, port, "resp")
        .inspect_err(|_| drop(std::fs::remove_dir_all(&folder)))?;
    (server.ca_file, server.folder) = (Some(folder.join("ca.pem")), Some(folder));
    Ok(server)
}

/// Starts nginx as a single process, so that one PID accounts for all of its CPU time. In cache
/// mode the same process is also the origin, which is requested once per key.
fn start_nginx(peer: Peer, port: u16) -> anyhow::Result<Server> {
    let value = "v".repeat(100);
    let location =
        format!("location / {{ default_type application/octet-stream; return 200 \"{value}\"; }}");
    let memory = Path::new("/dev/shm");
    let folder = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let folder = folder.join(format!("ringhold-bench-nginx-{port}"));
    std::fs::create_dir_all(&folder)?;
    let servers = if peer == Peer::NginxCache {
        let (origin_port, cache) = (free_port()?, folder.join("cache"));
        format!(
            "proxy_cache_path {} keys_zone=all:32m levels=1:2 inactive=1h use_temp_path=off;\n\
             server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{origin_port};\n\
             proxy_cache all; proxy_cache_valid 200 1h; }} }}\n\
             server {{ listen 127.0.0.1:{origin_port}; {location} }}\n",
            cache.display()
        )
    } else {
        format!("server {{ listen 127.0.0.1:{port}; {location} }}\n")
    };
    let text = format!(
        "daemon off; master_process off; worker_processes 1; error_log stderr; pid {};\n\
         events {{ worker_connections 4096; }}\n\
         http {{ access_log off; keepalive_requests 1000000000;\n{servers} }}\n",
        // nginx removes this file on exit.
        folder.join("pid").display()
    );
    let file = folder.join("nginx.conf");
    std::fs::write(&file, text)?;
    let mut server = start("nginx", &format!("-c {}", file.display()), port, "http")?;
    (server.has_keys, server.folder) = (false, Some(folder));
    Ok(server)
}

fn start(program: &str, flags: &str, port: u16, protocol: &'static str) -> anyhow::Result<Server> {
    require(program)?;
    Server::start(program, flags, port, protocol, Some(0))
}

fn record(root: &Path, rows: &[Value]) -> anyhow::Result<()> {
    let mut text =
        "*CPU* is the peer's CPU time per request divided by Ringhold's. *throughput* is \
         Ringhold's requests per second divided by the peer's. Both are medians.\n\n| case | CPU \
         | range | required | goal | throughput |\n|---|--:|--:|--:|--:|--:|\n"
            .to_owned();
    let mut latencies = String::new();
    for row in rows {
        let number = |name: &str| row[name].as_f64().unwrap_or(f64::NAN);
        let (median, low, high) = (number("median"), number("low"), number("high"));
        let name = row["case"].as_str().unwrap_or_default();
        let (required, goal, speed) = (number("must"), number("goal"), number("throughput"));
        writeln!(
            text,
            "| {name} | {median:.2} × | {low:.2}–{high:.2} | {required} | {goal} | {speed:.2} × |"
        )?;
        let latency = &row["latency_us"];
        if let Some(rate) = latency["rate"].as_f64() {
            let of = |server_name: &str| {
                let part =
                    |name: &str| latency[server_name][name].as_f64().unwrap_or(f64::NAN) / 1e3;
                format!("{:.2} / {:.2} / {:.2}", part("p50"), part("p99"), part("p999"))
            };
            writeln!(latencies, "| {name} | {rate:.0} | {} | {} |", of("ours"), of("peer"))?;
        }
    }
    if !latencies.is_empty() {
        write!(
            text,
            "\nLatency in ms from the scheduled send time to the reply (p50 / p99 / p99.9), over \
             {LATENCY_SECS} s at the same offered rate.\n\n| case | requests/s | ringhold | peer \
             |\n|---|--:|--:|--:|\n{latencies}"
        )?;
    }
    let topic = report::Topic { name: "peers", title: "Peers" };
    report::write(root, topic, "cargo xtask bench peers", &text, &json!({ "cases": rows }))
}

#[cfg(test)]
mod tests;
