//! Ringhold's benchmarks. `cargo xtask bench NAME` builds this program with the `dist` profile and
//! runs it. Reports are written to `target/bench`.

mod balance;
mod client;
mod clock;
mod cluster;
mod collections;
mod failover;
mod hit_ratio;
mod memory;
mod messaging;
mod operations;
mod peers;
mod report;
mod servers;
mod shapes;
mod size;
mod snapshot;
mod soak;
mod valkey_failover;

use std::path::{Path, PathBuf};

use anyhow::Context;

const USAGE: &str = "usage: cargo xtask bench peers [--case NAME] [--rounds N] [--secs N]
       cargo xtask bench failover [--rounds N] [--fault kill|stop|pause|vanish|cut|deaf|mute|link]
                                  [--gap-secs N]
       cargo xtask bench beside
       cargo xtask bench balance [--part load|shift|spread|memory]
       cargo xtask bench cluster [--part forward|set|move|latency|map] [--rounds N] [--rate-mib N]
       cargo xtask bench collections [--part cpu|memory|growth]
       cargo xtask bench operations [--rounds N]
       cargo xtask bench shapes [--layout node|home|spread] [--rounds N]
                                [--round-trip-us N] [--io-uring true|false]
       cargo xtask bench size [--nodes N] [--restarts N] [--first-port N] [--binary FILE]
       cargo xtask bench snapshot [--rounds N]
       cargo xtask bench soak [--secs N] [--pause-ms N] [--binary FILE]
       cargo xtask bench messaging [--rounds N] [--idle-secs N] [--binary FILE]
       cargo xtask bench memory [--entries N] [--rounds N] [--lens same|other]
       cargo xtask bench hit-ratio [--trace FILE]... [--budget-mib N]... [--cores N] [--record NAME]
       cargo xtask bench hit-ratio cluster --traces FOLDER [--requests N] [--binary FILE]
       cargo xtask bench hit-ratio sizing [--trace FILE]... [--budget-mib N]... [--cores N]
       cargo xtask bench hit-ratio servers --traces FOLDER [--budget-mib N]... [--of whole|growth]";

fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    bench(&args)
}

/// Returns the workspace root.
fn root() -> PathBuf {
    let manifest_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest_dir.ancestors().nth(2).unwrap_or(manifest_dir).to_path_buf()
}

fn bench(args: &[&str]) -> anyhow::Result<()> {
    let root = root();
    match *args {
        ["peers", ref flags @ ..] => bench_peers(&root, flags)?,
        ["collections", ref flags @ ..] => collections::run(&root, flags)?,
        ["beside"] => valkey_failover::run(&root)?,
        ["balance", ref flags @ ..] => balance::run(&root, balance::parse(flags)?)?,
        ["cluster", ref flags @ ..] => cluster::run(&root, &cluster::Plan::parse(flags)?)?,
        ["failover", ref flags @ ..] => failover::run(&root, failover::Plan::parse(flags)?)?,
        ["operations", ref flags @ ..] => operations::run(&root, operations::parse(flags)?)?,
        ["messaging", ref flags @ ..] => messaging::run(&root, flags)?,
        ["shapes", ref flags @ ..] => shapes::run(&root, flags)?,
        ["size", ref flags @ ..] => size::run(&root, flags)?,
        ["snapshot", ref flags @ ..] => snapshot::run(&root, flags)?,
        ["soak", ref flags @ ..] => soak::run(&root, flags)?,
        ["memory", ref flags @ ..] => memory::run(&root, memory::Plan::parse(flags)?)?,
        ["hit-ratio", "servers", ref flags @ ..] => {
            hit_ratio::servers::run(&root, &hit_ratio::servers::Plan::parse(flags)?)?;
        }
        ["hit-ratio", "cluster", ref flags @ ..] => hit_ratio::cluster::run(&root, flags)?,
        ["hit-ratio", "sizing", ref flags @ ..] => {
            hit_ratio::sizing::run(&hit_ratio::Plan::parse(flags)?)?;
        }
        ["hit-ratio", ref flags @ ..] => hit_ratio::run(&root, &hit_ratio::Plan::parse(flags)?)?,
        _ => anyhow::bail!("{USAGE}"),
    }
    Ok(())
}

fn bench_peers(root: &Path, flags: &[&str]) -> anyhow::Result<()> {
    let (mut case, mut rounds, mut secs) = (None, 5, 3);
    for pair in flags.chunks(2) {
        match *pair {
            ["--case", name] => case = Some(name),
            ["--rounds", count] => rounds = count.parse().context("--rounds")?,
            ["--secs", count] => secs = count.parse().context("--secs")?,
            _ => anyhow::bail!("{USAGE}"),
        }
    }
    peers::run(root, case, rounds, secs)
}
