//! Compares collections and scripts with Valkey: CPU time per request, memory per element, and the
//! cost of a replicated write as its collection grows.

mod sweep;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ringhold_types::prng::Prng;
use serde_json::json;

use crate::client::{Client, Protocol};
use crate::clock;
use crate::report::{self, Topic, median, verdict, with_spread};
use crate::servers::{self, Program, Server, free_port};

const CONNECTIONS: usize = 32;
const PIPELINE: usize = 16;
const ROUNDS: usize = 5;
const REQUESTS: u64 = 400_000;
/// Number of distinct elements in the CPU cases.
const NAMES: u64 = 100_000;
const MEMORY: u64 = 4 << 30;
const CPU_RATIO_MAX: f64 = 2.0 / 3.0;

const RELEASE_LOCK: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then \
    return redis.call('del', KEYS[1]) else return 0 end";

/// In these templates `#` is the request's number in eight digits, `/` and `%` are its quotient and
/// remainder by ten, and `?` is a random score. The last field is the target in bytes per element.
const TYPES: [(&str, &str, f64); 4] = [
    ("hash", "HSET h field:# 0123456789", 45.0),
    ("set", "SADD s member#", 30.0),
    ("sorted set", "ZADD z ? member#", 72.0),
    ("list", "LPUSH l member#", 18.0),
];
const SMALL_HASHES: (&str, &str, f64) = ("hashes of 10 fields", "HSET h:/ field% 0123456789", 26.0);

pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let parts = match *flags {
        [] => vec!["cpu", "memory", "sweep", "growth"],
        ["--part", part @ ("cpu" | "memory" | "sweep" | "growth")] => vec![part],
        _ => bail!("usage: cargo xtask bench collections [--part cpu|memory|sweep|growth]"),
    };
    let (binary, mut text) = (servers::build(root)?, String::new());
    for part in &parts {
        match *part {
            "cpu" => cpu(&binary, &mut text)?,
            "memory" => memory(&binary, &mut text)?,
            "sweep" => sweep::run(&binary, &mut text)?,
            _ => growth(&binary, &mut text)?,
        }
    }
    let topic = Topic { name: "collections", title: "Collections and scripts" };
    report::write(root, topic, "cargo xtask bench collections", &text, &json!({ "parts": parts }))
}

fn start_both(binary: &str) -> anyhow::Result<[Server; 2]> {
    let port = free_port()?;
    let flags = format!("--port {port} --bind 127.0.0.1 --save  --appendonly no");
    let valkey = Server::start("valkey-server", &flags, port, "resp", None)?;
    Ok([Program::Ringhold.start(binary, MEMORY, 1)?, valkey])
}

/// The connections to one server, each with its number of unanswered requests.
struct Load {
    clients: Vec<(Client, usize)>,
    prng: Prng,
}

impl Load {
    fn on(server: &Server, seed: u64) -> anyhow::Result<Self> {
        let open = |_| Ok((Client::open(server.port, Protocol::Resp)?, 0));
        Ok(Self {
            clients: (0..CONNECTIONS).map(open).collect::<anyhow::Result<_>>()?,
            prng: Prng::new(seed),
        })
    }
}

/// Sends one request per number, and checks that each reply starts with `expected`.
fn send(
    load: &mut Load,
    template: &str,
    mut numbers: impl Iterator<Item = u64>,
    expected: &str,
) -> anyhow::Result<()> {
    let (Load { clients, prng }, mut line) = (load, String::new());
    loop {
        for (client, waiting) in clients.iter_mut() {
            for _ in 0..std::mem::take(waiting) {
                let reply = client.read_scalar()?;
                ensure!(
                    reply.starts_with(expected.as_bytes()),
                    "{template}: {}",
                    reply.escape_ascii()
                );
            }
            for number in numbers.by_ref().take(PIPELINE) {
                expand(template, number, prng, &mut line)?;
                client.command(line.split(' '));
                *waiting += 1;
            }
        }
        if clients[0].1 == 0 {
            return Ok(());
        }
        clients.iter_mut().try_for_each(|(client, _)| client.flush())?;
    }
}

fn expand(template: &str, number: u64, prng: &mut Prng, line: &mut String) -> std::fmt::Result {
    line.clear();
    template.chars().try_for_each(|letter| match letter {
        '#' => write!(line, "{number:08}"),
        '/' => write!(line, "{}", number / 10),
        '%' => write!(line, "{}", number % 10),
        '?' => write!(line, "{}", prng.below(1 << 40)),
        _ => line.write_char(letter),
    })
}

fn ask(server: &Server, words: &[&str]) -> anyhow::Result<String> {
    let mut client = Client::open(server.port, Protocol::Resp)?;
    client.command(words.iter().copied());
    client.flush()?;
    Ok(String::from_utf8_lossy(client.read_scalar()?).into_owned())
}

/// Returns the CPU nanoseconds per request that `servers` use during `work`.
fn cost(
    servers: &[&Server],
    requests: u64,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let used = || servers.iter().map(|it| it.cpu_nanos()).sum::<anyhow::Result<u64>>();
    let before = used()?;
    work()?;
    Ok((used()? - before) as f64 / requests as f64)
}

fn cpu(binary: &str, text: &mut String) -> anyhow::Result<()> {
    text.push_str("| ns per request | Ringhold | Valkey | Ratio | |\n|---|--:|--:|--:|---|\n");
    let (servers, mut prng) = (start_both(binary)?, Prng::new(1));
    ask(&servers[0], &["SCRIPT", "LOAD", RELEASE_LOCK])?;
    let release =
        format!("EVALSHA {} 1 lock:# token", ask(&servers[1], &["SCRIPT", "LOAD", RELEASE_LOCK])?);
    let writes = TYPES.into_iter().chain([SMALL_HASHES]).map(|(_, template, _)| (template, ":"));
    let others =
        [("HGET h field:#", "0123456789"), ("HGET h:/ field%", "0123456789"), (&release, ":1")];
    for (template, expected) in writes.chain(others) {
        let mut costs = [Vec::new(), Vec::new()];
        for round in 0..2 * ROUNDS {
            let server = &servers[round % 2];
            let load = &mut Load::on(server, round as u64)?;
            let numbers: Vec<u64> = if template == release {
                send(load, "SET lock:# token PX 600000", 0..NAMES, "+OK")?;
                (0..NAMES).collect()
            } else {
                send(load, template, (0..NAMES).filter(|_| round < 2), expected)?;
                (0..REQUESTS).map(|_| prng.below(NAMES)).collect()
            };
            let count = numbers.len() as u64;
            costs[round % 2].push(cost(&[server], count, || {
                send(load, template, numbers.into_iter(), expected)
            })?);
        }
        let ratio = median(&costs[0]) / median(&costs[1]);
        let ([own, peer], met) =
            (costs.map(|it| with_spread(&it, 0)), verdict(ratio <= CPU_RATIO_MAX));
        writeln!(text, "| `{template}` | {own} | {peer} | {ratio:.2} | {met} |")?;
    }
    Ok(())
}

fn memory(binary: &str, text: &mut String) -> anyhow::Result<()> {
    const COUNT: u64 = 1_000_000;
    text.push_str("\n| Bytes per element | Ringhold | Resident | Valkey | Resident | Target |\n");
    text.push_str("|---|--:|--:|--:|--:|--:|\n");
    for (name, template, target) in TYPES.into_iter().chain([SMALL_HASHES]) {
        write!(text, "| {name} |")?;
        for server in &start_both(binary)? {
            let load = &mut Load::on(server, 0)?;
            // Allocate the connection buffers and the database first.
            send(load, "SET warm:# up", 0..1000, "+OK")?;
            let before = memory_of(server)?;
            if name == SMALL_HASHES.0 {
                let fields: Vec<_> = (0..10).map(|it| format!("field{it} 0123456789")).collect();
                send(load, &format!("HSET h:# {}", fields.join(" ")), 0..COUNT / 10, ":10")?;
            } else {
                send(load, template, 0..COUNT, ":")?;
            }
            for (after, before) in memory_of(server)?.into_iter().zip(before) {
                write!(text, " {:.1} |", after.saturating_sub(before) as f64 / COUNT as f64)?;
            }
        }
        writeln!(text, " {target} |")?;
    }
    Ok(())
}

/// Returns the bytes that a server reports, and its resident bytes.
fn memory_of(server: &Server) -> anyhow::Result<[u64; 2]> {
    let resident = server.settled_rss()?;
    Ok([used_memory(server)?, resident])
}

fn used_memory(server: &Server) -> anyhow::Result<u64> {
    let info = ask(server, &["INFO", "memory"])?;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    Ok(used.context("INFO has no used_memory")?.parse()?)
}

/// Starts two nodes, and returns once every slot has two replicas.
fn start_pair(binary: &str) -> anyhow::Result<[Server; 2]> {
    let start = |flags: String| {
        let port = free_port()?;
        let flags = format!(
            "serve --resp 127.0.0.1:{port} --resp-cluster 127.0.0.1:0 --http 127.0.0.1:0 \
             --memory {MEMORY} --threads 1 {flags}"
        );
        Server::start(binary, &flags, port, "resp", None)
    };
    let peer = format!("127.0.0.1:{}", free_port()?);
    let pair = [
        start(format!("--node a --peer {peer}"))?,
        start(format!("--node b --peer 127.0.0.1:0 --join {peer}"))?,
    ];
    ensure!(ask(&pair[0], &["WAIT", "1", "10000"])? == ":1", "the second node has no replicas");
    // Half of the primaries move next.
    clock::wait(Duration::from_secs(3));
    Ok(pair)
}

fn growth(binary: &str, text: &mut String) -> anyhow::Result<()> {
    const WRITES: u64 = 500;
    const BATCH: u64 = 100;
    text.push_str(
        "\n| ns per write on two nodes | 1,000 | 100,000 | 10,000,000 |\n|---|--:|--:|--:|\n",
    );
    let removals = ["HDEL h field:#", "SREM s member#", "ZREM z member#", "RPOP l"];
    for ((name, add, _), remove) in TYPES.into_iter().zip(removals) {
        let ([first, second], mut filled) = (start_pair(binary)?, 0);
        let load = &mut Load::on(&first, 0)?;
        let (command, element) = add.split_at(add.find(' ').unwrap_or(0) + 2);
        let elements = (0..BATCH).map(|it| element.replace('#', &format!("#{it:02}")));
        let fill = format!("{command}{}", elements.collect::<String>());
        write!(text, "| {name} |")?;
        for size in [1000, 100_000, 10_000_000] {
            send(load, &fill, filled / BATCH..size / BATCH, ":")?;
            filled = size;
            let mut costs = Vec::new();
            for from in (0..100).map(|round| round * WRITES) {
                costs.push(cost(&[&first, &second], 2 * WRITES, || {
                    send(load, add, from..from + WRITES, ":")?;
                    send(
                        load,
                        remove,
                        from..from + WRITES,
                        if name == "list" { "member" } else { ":1" },
                    )
                })?);
            }
            write!(text, " {:.0} |", median(&costs))?;
        }
        text.push('\n');
    }
    Ok(())
}
