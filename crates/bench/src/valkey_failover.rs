//! `cargo xtask bench beside`: compares the failover time of Ringhold and Valkey Cluster.
//!
//! Both are measured the same way on the same machine: the time from the loss of a key's primary
//! until a write to that key is acknowledged.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::{Cluster, Role};
use ringhold_types::slot::Slot;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::report::{self, log_progress, median, stdout_of};
use crate::servers::{Server, build, require, start_cluster_node};

/// Number of primaries, each with one replica. Each primary is failed once.
const PRIMARIES: usize = 3;
/// Valkey Cluster node timeouts in ms: the default, a common setting and a short one.
const TIMEOUTS: [u32; 3] = [15_000, 2000, 500];
/// Time after which a failover counts as failed.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// The faults to inject, and the signal for each.
const FAULTS: [(&str, Signal); 2] = [("killed", Signal::KILL), ("frozen", Signal::STOP)];

/// Runs the benchmark and writes the report.
pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    require("valkey-server")?;
    let binary = build(root)?;
    let (mut rows, mut figures) = (String::new(), json!({}));
    let mut add = |name: &str, waits: [Vec<f64>; 2]| -> anyhow::Result<()> {
        write!(rows, "| {name} |")?;
        for ((fault, _), waits) in FAULTS.into_iter().zip(waits) {
            let (least, most) = waits
                .iter()
                .fold((f64::MAX, 0f64), |(least, most), &wait| (least.min(wait), most.max(wait)));
            write!(rows, " {:.0} ({least:.0}–{most:.0}) |", median(&waits))?;
            figures[name][fault] = Value::from(waits);
        }
        writeln!(rows)?;
        Ok(())
    };
    add("Ringhold", ringhold_failover_times(&binary)?)?;
    for timeout in TIMEOUTS {
        let [killed, frozen] = FAULTS.map(|(_, signal)| valkey_failover_times(timeout, signal));
        add(&format!("Valkey Cluster, timeout {timeout} ms"), [killed?, frozen?])?;
    }
    let text = format!(
        "Ringhold runs three nodes with two replicas of each slot. Valkey Cluster runs three \
         primaries with one replica each. Each node or primary in turn is killed (kill -9) or \
         frozen (SIGSTOP), and `valkey-cli` retries a write to one of its keys through another \
         node until the write is acknowledged. Times are in ms from the fault: the median of \
         {PRIMARIES} nodes, with the minimum and maximum. They include the run time of \
         `valkey-cli`.\n\n| | killed | frozen |\n|---|--:|--:|\n{rows}\n"
    );
    let topic = report::Topic { name: "beside", title: "Failover compared with Valkey Cluster" };
    report::write(root, topic, "cargo xtask bench beside", &text, &figures)
}

/// Retries a write of `key` through `port` until it is acknowledged, and returns the elapsed time
/// in ms.
fn time_until_writable(port: u16, key: &str) -> anyhow::Result<f64> {
    let (port, clock) = (port.to_string(), Clock::start());
    let write =
        || (stdout_of("valkey-cli", &["-p", &port, "set", key, "v"]).ok()? == "OK").then_some(());
    clock.wait_for(RECOVERY_MAX, write).context("timed out waiting for a failover")?;
    Ok(clock.now().as_secs_f64() * 1e3)
}

/// Returns Ringhold's failover times in ms, for each fault and each node.
fn ringhold_failover_times(binary: &str) -> anyhow::Result<[Vec<f64>; 2]> {
    let mut cluster = Cluster::start(binary, None, &["256MiB"; PRIMARIES], Clock::start())?;
    let mut all = [Vec::new(), Vec::new()];
    for ((_, signal), waits) in FAULTS.into_iter().zip(&mut all) {
        for victim in 0..PRIMARIES {
            cluster.await_healthy()?;
            let is_on_victim =
                |key: &String| matches!(cluster.role(victim, key), Ok(Role::Primary));
            let key = (0..1000).map(|number| format!("key:{number}")).find(is_on_victim);
            let other = cluster.client_addresses()[(victim + 1) % PRIMARIES].resp.port();
            cluster.signal(victim, signal)?;
            waits.push(time_until_writable(other, &key.context("found no key on the node")?)?);
            cluster.signal(victim, Signal::KILL)?;
            cluster.restart(victim)?;
            log_progress(&format!("ringhold: {:.0} ms", waits[victim]))?;
        }
    }
    Ok(all)
}

/// Returns Valkey Cluster's failover time in ms for each primary, with the given node timeout.
fn valkey_failover_times(timeout: u32, signal: Signal) -> anyhow::Result<Vec<f64>> {
    let flags = format!(" --cluster-node-timeout {timeout}");
    let servers = (0..2 * PRIMARIES).map(|_| start_cluster_node("valkey-server", &flags));
    let servers = servers.collect::<anyhow::Result<Vec<Server>>>()?;
    let addresses: Vec<String> =
        servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect();
    let mut create = vec!["--cluster", "create"];
    create.extend(addresses.iter().map(String::as_str));
    create.extend(["--cluster-replicas", "1", "--cluster-yes"]);
    stdout_of("valkey-cli", &create)?;
    let valkey_cli = |port: u16, args: [&str; 2]| {
        stdout_of("valkey-cli", &["-p", &port.to_string(), args[0], args[1]])
    };
    let is_ready = || {
        let has_replica = |server: &Server| {
            valkey_cli(server.port, ["info", "replication"])
                .is_ok_and(|text| text.contains("state=online"))
        };
        let is_cluster_ok = |server: &Server| {
            valkey_cli(server.port, ["cluster", "info"])
                .is_ok_and(|text| text.contains("cluster_state:ok"))
        };
        (servers[..PRIMARIES].iter().all(has_replica) && servers.iter().all(is_cluster_ok))
            .then_some(())
    };
    Clock::start()
        .wait_for(RECOVERY_MAX, is_ready)
        .context("timed out waiting for Valkey Cluster to form")?;
    let mut waits = Vec::new();
    for victim in 0..PRIMARIES {
        let nodes = valkey_cli(servers[victim].port, ["cluster", "nodes"])?;
        // Each line is `<id> <address> <flags> <primary id> … <first slot range>`.
        let rows: Vec<Vec<&str>> = nodes.lines().map(|line| line.split(' ').collect()).collect();
        let own = rows
            .iter()
            .find(|row| row[2].starts_with("myself"))
            .context("CLUSTER NODES does not list the node itself")?;
        let replica =
            rows.iter().find(|row| row[3] == own[0]).context("the primary has no replica")?;
        let port = replica[1]
            .split([':', '@'])
            .nth(1)
            .context("the replica's address has no port")?
            .parse()?;
        let slots = own
            .get(8)
            .and_then(|slots| slots.split_once('-'))
            .context("the primary has no slot range")?;
        let slots = slots.0.parse::<u16>()?..=slots.1.parse::<u16>()?;
        let is_on_victim = |key: &String| slots.contains(&Slot::of_key(key.as_bytes()).number());
        let key = (0..1000).map(|number| format!("key:{number}")).find(is_on_victim);
        let pid = i32::try_from(servers[victim].pid())?;
        kill_process(Pid::from_raw(pid).context("invalid process ID")?, signal)?;
        waits.push(time_until_writable(port, &key.context("found no key on the primary")?)?);
        log_progress(&format!("valkey, {timeout} ms: {:.0} ms", waits[victim]))?;
    }
    Ok(waits)
}
