//! Measures the resources that a round uses, and judges their growth.
//!
//! Growth is the mean of the last quarter of the rounds less that of the quarter before it. The
//! first half of a run is left out, because heaps and backup directories fill up in it.

use std::fmt::{self, Write as _};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, ensure};
use ringhold_blackbox::cluster::Cluster;
use serde_json::Value;

use super::NODE_COUNT;
use super::restart::STEADY_NODE;
use crate::report::verdict;
use crate::servers::status_kib;

/// Fewer rounds than this show only how the nodes fill up, so their growth is not judged.
const JUDGED_ROUNDS_MIN: usize = 12;
const MIB: f64 = 1024.0 * 1024.0;

const RESOURCES: [Resource; 4] = [
    // The allocator returns free pages with a delay, which moves the mean by less than this.
    Resource { name: "n0 resident, MiB", of: |it| it.resident_mib, growth_max: |_| 2.0 },
    // The count is up to four higher between some restarts. One descriptor leaked at each restart
    // adds six in a quarter of two hours.
    Resource { name: "n0 descriptors", of: |it| it.descriptors, growth_max: |_| 5.0 },
    // The size of a backup depends on the phase in which it is taken. Files that pile up from the
    // start add up to 40%.
    Resource { name: "disk, MiB", of: |it| it.disk_mib, growth_max: |before| before * 0.25 },
    // Other work on the host shares the caches and cores, which changes even CPU time.
    Resource {
        name: "CPU per request, µs",
        of: |it| it.cpu_us,
        growth_max: |before| before * 0.25,
    },
];

/// What one round used. Levels are the mean of a sample after each phase.
#[derive(Default)]
pub(super) struct Usage {
    /// Of the steady node.
    resident_mib: f64,
    /// Of the steady node.
    descriptors: f64,
    /// Of the directories of all nodes.
    disk_mib: f64,
    /// The CPU time of all nodes, including their backups, per request of the load.
    cpu_us: f64,
}

/// Measures one round, during which no node may restart.
pub(super) struct Meter {
    samples: Vec<Usage>,
    start_cpu_us: f64,
    start_request_count: usize,
}

struct Resource {
    name: &'static str,
    of: fn(&Usage) -> f64,
    /// The tolerated growth, given the mean of the earlier quarter.
    growth_max: fn(f64) -> f64,
}

/// The means of a resource in the last two quarters.
struct Trend {
    before: f64,
    after: f64,
    growth_max: f64,
}

/// Returns the two lines that start the table of rounds.
pub(super) fn table_head() -> String {
    let names = RESOURCES.map(|it| it.name).join(" | ");
    let rules = "--:|".repeat(RESOURCES.len());
    format!("| second | {names} | peak resident of any node, MiB | restart |\n|--:|{rules}--:|---|")
}

/// Returns each resource's figures for all rounds.
pub(super) fn figures(rounds: &[Usage]) -> Value {
    RESOURCES.iter().map(|it| (it.name, Vec::from_iter(rounds.iter().map(it.of)))).collect()
}

/// Returns a table of the growth of each resource.
pub(super) fn trends(rounds: &[Usage]) -> anyhow::Result<String> {
    let mut text = "| | third quarter | last quarter | tolerated growth | |\n".to_owned();
    text += "|---|--:|--:|--:|---|\n";
    for resource in RESOURCES {
        let Some(trend) = resource.trend(rounds) else {
            return Ok(format!("skip growth (needs {JUDGED_ROUNDS_MIN} rounds)\n"));
        };
        let Trend { before, after, growth_max } = trend;
        let (name, verdict) = (resource.name, verdict(trend.is_level()));
        writeln!(text, "| {name} | {before:.1} | {after:.1} | {growth_max:.1} | {verdict} |")?;
    }
    Ok(text)
}

/// Fails if a resource still grows.
pub(super) fn judge(rounds: &[Usage]) -> anyhow::Result<()> {
    for resource in RESOURCES {
        let is_level = resource.trend(rounds).is_none_or(|it| it.is_level());
        ensure!(is_level, "still growing: {}", resource.name);
    }
    Ok(())
}

/// Returns the most resident memory that a running node has had, in MiB.
pub(super) fn peak_mib(cluster: &Cluster) -> anyhow::Result<f64> {
    let mut peaks = cluster.pids().into_iter().map(|pid| status_kib(pid, "VmHWM"));
    Ok(peaks.try_fold(0, |max, kib| kib.map(|it| it.max(max)))? as f64 / 1024.0)
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&RESOURCES.map(|it| format!("{:.1}", (it.of)(self))).join(" | "))
    }
}

impl Meter {
    /// Starts a round, when the load has sent `request_count` requests.
    pub(super) fn start(cluster: &Cluster, request_count: usize) -> anyhow::Result<Self> {
        let start_cpu_us = cpu_us(cluster)?;
        Ok(Self { samples: Vec::new(), start_cpu_us, start_request_count: request_count })
    }

    /// Samples the levels.
    pub(super) fn sample(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let pid = cluster.pids()[STEADY_NODE];
        let disk_lens = (0..NODE_COUNT).map(|node| disk_len(&cluster.directory(node)));
        self.samples.push(Usage {
            resident_mib: status_kib(pid, "VmRSS")? as f64 / 1024.0,
            descriptors: std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64,
            disk_mib: disk_lens.sum::<std::io::Result<u64>>()? as f64 / MIB,
            ..Usage::default()
        });
        Ok(())
    }

    /// Ends the round, when the load has sent `request_count` requests.
    pub(super) fn finish(self, cluster: &Cluster, request_count: usize) -> anyhow::Result<Usage> {
        let request_count = request_count - self.start_request_count;
        Ok(Usage {
            resident_mib: mean(&self.samples, |it| it.resident_mib),
            descriptors: mean(&self.samples, |it| it.descriptors),
            disk_mib: mean(&self.samples, |it| it.disk_mib),
            cpu_us: (cpu_us(cluster)? - self.start_cpu_us) / request_count as f64,
        })
    }
}

impl Resource {
    /// Returns `None` if there are too few rounds.
    fn trend(&self, rounds: &[Usage]) -> Option<Trend> {
        let len = (rounds.len() >= JUDGED_ROUNDS_MIN).then_some(rounds.len() / 4)?;
        let mut means = rounds.rchunks(len).map(|quarter| mean(quarter, self.of));
        let (after, before) = (means.next()?, means.next()?);
        Some(Trend { before, after, growth_max: (self.growth_max)(before) })
    }
}

impl Trend {
    fn is_level(&self) -> bool {
        self.after - self.before <= self.growth_max
    }
}

fn mean(usages: &[Usage], of: fn(&Usage) -> f64) -> f64 {
    usages.iter().map(of).sum::<f64>() / usages.len() as f64
}

/// Returns the CPU time of all nodes. Unlike the threads' own counters, it includes ended threads.
fn cpu_us(cluster: &Cluster) -> anyhow::Result<f64> {
    let mut ticks = 0;
    for pid in cluster.pids() {
        let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // `utime` and `stime` are the 12th and 13th field after the name. See `proc_pid_stat(5)`.
        let (_, fields) = text.rsplit_once(") ").context("malformed /proc/PID/stat")?;
        ticks +=
            fields.split(' ').skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    }
    Ok(ticks as f64 * 1e6 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the bytes allocated to `path` and all below it.
fn disk_len(path: &Path) -> std::io::Result<u64> {
    let metadata = match path.symlink_metadata() {
        // The node has just renamed or deleted the file.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        other => other?,
    };
    if !metadata.is_dir() {
        return Ok(metadata.blocks() * 512);
    }
    std::fs::read_dir(path)?.map(|file| disk_len(&file?.path())).sum()
}
