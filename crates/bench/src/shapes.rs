//! `cargo xtask bench shapes`: compares the CPU time of what applications send with that of one
//! Valkey, which has a replica where Ringhold has one.

mod deployment;
mod slow_link;

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use deployment::{Deployment, Layout, Options};
use serde_json::json;

use crate::client::{Client, Protocol};
use crate::clock;
use crate::report::{self, Topic, log_progress, median, with_spread};
use crate::servers::build;

const KEY_COUNT: usize = 10_000;
const CONNECTIONS: usize = 16;
const IDLE_TIME: Duration = Duration::from_secs(5);
const UNLOCK: &str =
    "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) end return 0";

/// The name, the number of commands in a round, the pipeline depth, and the commands.
///
/// In these, `#` is a random number, `@N` is a value of N bytes, `[N …]` repeats its words N times,
/// and `;` separates the commands of a sequence.
type Shape = (&'static str, u32, u32, &'static str);

const SHAPES: [Shape; 17] = [
    ("`GET`", 160_000, 16, "GET s:#"),
    ("`SET` with `EX`", 160_000, 16, "SET s:# @100 EX 3600"),
    ("`INCR`", 96_000, 16, "INCR c:#"),
    ("`MGET` of 100", 3000, 1, "MGET [100 s:#]"),
    ("`MSET` of 20", 5000, 1, "MSET [20 s:# @100]"),
    ("`HGETALL` of 20", 48_000, 16, "HGETALL h:#"),
    ("`HSET`, small hashes", 64_000, 16, "HSET h:# f3 @30"),
    ("`HGET`, one key", 64_000, 100, "HGET big f:#"),
    ("`LRANGE` of 300", 8000, 1, "LRANGE list 0 299"),
    ("`ZREVRANGE` of 100 with scores", 8000, 1, "ZREVRANGE board 0 99 WITHSCORES"),
    ("`SINTER` of 2 × 1,000", 1000, 1, "SINTER tag:a tag:b"),
    ("`XADD` with `MAXLEN ~`", 64_000, 16, "XADD events MAXLEN ~ 10000 * f @100"),
    ("`LPUSH` and `RPOP`", 64_000, 16, "LPUSH queue @100 ; RPOP queue"),
    ("`PFADD`", 32_000, 16, "PFADD visitors #"),
    ("Lock-release script", 20_000, 1, "EVAL UNLOCK 1 lock:# token"),
    ("`MULTI`, one key", 48_000, 4, "MULTI ; INCR rate ; EXPIRE rate 60 ; EXEC"),
    ("`MULTI`, ten keys", 60_000, 12, "MULTI ; [10 SET s:# @100 ;] EXEC"),
];

pub(crate) fn run(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut layouts, mut rounds) = (Layout::ALL.to_vec(), 3);
    let mut options = Options { round_trip: Duration::ZERO, has_io_uring: true };
    for pair in flags.chunks(2) {
        match *pair {
            ["--layout", name] => layouts.retain(|layout| layout.name() == name),
            ["--rounds", count] => rounds = count.parse().context("--rounds")?,
            ["--round-trip-us", us] => {
                options.round_trip = Duration::from_micros(us.parse().context("--round-trip-us")?);
            }
            ["--io-uring", is_on] => options.has_io_uring = is_on.parse().context("--io-uring")?,
            _ => bail!("{}", crate::USAGE),
        }
    }
    ensure!(rounds > 0 && !layouts.is_empty(), "{}", crate::USAGE);
    let (binary, mut text, mut figures) = (build(root)?, String::new(), json!({}));
    for layout in layouts {
        let both =
            [Deployment::ringhold(&binary, layout, options)?, Deployment::valkey(layout, options)?];
        writeln!(text, "## {}\n", layout.name())?;
        compare_idle(&both, &mut text)?;
        figures[layout.name()] = compare(&both, rounds, &mut text)?.into();
    }
    let command = format!("cargo xtask bench shapes {}", flags.join(" "));
    let topic = Topic { name: "shapes", title: "What applications send" };
    report::write(root, topic, command.trim_end(), &text, &figures)
}

fn compare_idle([ours, theirs]: &[Deployment; 2], text: &mut String) -> anyhow::Result<()> {
    let before = (ours.cpu_us()?, theirs.cpu_us()?);
    clock::wait(IDLE_TIME);
    let used = [ours.cpu_us()? - before.0, theirs.cpu_us()? - before.1];
    let [our, their] = used.map(|us| us / 1e3 / IDLE_TIME.as_secs_f64());
    Ok(writeln!(text, "Idle CPU time: {our:.1} ms per second, and Valkey {their:.1}.\n")?)
}

/// Appends the table of all shapes, and returns the median ratio of CPU times for each.
fn compare(both: &[Deployment; 2], rounds: usize, text: &mut String) -> anyhow::Result<Vec<f64>> {
    both.iter().try_for_each(preload)?;
    text.push_str(
        "| Shape | Pipeline | Ringhold, µs | Valkey, µs | CPU, Valkey / Ringhold | Throughput, \
         Ringhold / Valkey |\n|---|--:|--:|--:|--:|--:|\n",
    );
    let mut medians = Vec::new();
    for shape @ (name, _, pipeline, _) in SHAPES {
        let [mut ours, mut theirs, mut ratios, mut speeds] = [const { Vec::new() }; 4];
        for _ in 0..rounds {
            let (our, their) = (measure(&both[0], shape)?, measure(&both[1], shape)?);
            ours.push(our.0);
            theirs.push(their.0);
            ratios.push(their.0 / our.0);
            speeds.push(their.1.div_duration_f64(our.1));
        }
        let ([our, their, speed], ratio) =
            ([ours, theirs, speeds].map(|it| median(&it)), with_spread(&ratios, 2));
        let row = format!("| {name} | {pipeline} | {our:.2} | {their:.2} | {ratio} | {speed:.2} |");
        log_progress(&row)?;
        writeln!(text, "{row}")?;
        medians.push(median(&ratios));
    }
    let mean = medians.iter().product::<f64>().powf(1.0 / medians.len() as f64);
    writeln!(text, "| Geometric mean | | | | {mean:.2} | |\n")?;
    Ok(medians)
}

/// Returns the words of a [`Shape`]'s commands, with `number` in place of `#`.
fn expand(template: &str, number: &str) -> anyhow::Result<Vec<String>> {
    if let [before, repeated, after] = template.split(['[', ']']).collect::<Vec<_>>()[..] {
        let (count, words) = repeated.split_once(' ').context("a repetition has no words")?;
        return expand(
            &[before, &format!("{words} ").repeat(count.parse()?), after].concat(),
            number,
        );
    }
    let expand_word = |word: &str| match word.strip_prefix('@') {
        Some(len) => Ok("x".repeat(len.parse()?)),
        None => Ok(word.replace('#', number).replace("UNLOCK", UNLOCK)),
    };
    template.split_whitespace().map(expand_word).collect()
}

fn preload(deployment: &Deployment) -> anyhow::Result<()> {
    let mut client = Client::open(deployment.port, Protocol::Resp)?;
    let fields = Vec::from_iter((0..20).map(|it| format!("f{it} @30"))).join(" ");
    for first in (0..KEY_COUNT).step_by(100) {
        let mut count = 0;
        for n in first..first + 100 {
            let score = n as f64 * 1.5;
            let mut all = format!(
                "SET s:# @100;HSET h:# {fields};HSET big f:# @100;ZADD board {score} user:{n}"
            );
            if n < 1000 {
                write!(all, ";RPUSH list @30;SADD tag:a m{n};SADD tag:b m{}", n + 950)?;
            }
            for command in all.split(';') {
                client.command(expand(command, &format!("{n:012}"))?.iter().map(String::as_str));
                count += 1;
            }
        }
        client.flush()?;
        for _ in 0..count {
            let reply = client.read_scalar()?;
            ensure!(!reply.starts_with(b"-"), "preloading failed: {}", reply.escape_ascii());
        }
    }
    Ok(())
}

/// Returns the servers' CPU time per command in µs, and the duration of the round. The load
/// generator fails at the first error reply.
fn measure(deployment: &Deployment, shape: Shape) -> anyhow::Result<(f64, Duration)> {
    let ((name, count, pipeline, template), port) = (shape, deployment.port);
    let flags = format!("-p {port} -c {CONNECTIONS} -n {count} -P {pipeline} -r {KEY_COUNT} -q --");
    let mut generator = Command::new("valkey-benchmark");
    generator.args(flags.split(' ')).args(expand(template, "__rand_int__")?);
    let (before, start) = (deployment.cpu_us()?, clock::now());
    let output = generator.output().context("cannot run valkey-benchmark 9.1")?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(((deployment.cpu_us()? - before) / f64::from(count), clock::now() - start))
}
