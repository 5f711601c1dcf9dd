//! Measures peak memory under writes of widely varying sizes, with thousands of idle connections
//! open.

use std::fmt::Write as _;

use anyhow::{Context, anyhow, ensure};
use ringhold_types::prng::Prng;
use serde_json::{Value, json};

use super::{THREADS, as_u64};
use crate::client::{Client, Protocol};
use crate::report::{log_progress, verdict};
use crate::servers::Program;

/// Values of `--memory` to test, in MiB.
const MEMORY_MIB: [u64; 2] = [64, 256];
/// Number of runs per limit. The highest peak is reported, because the peak depends on which thread
/// frees each allocation.
const RUNS: usize = 3;
/// Total bytes written, as a multiple of the memory limit.
const WRITE_MULTIPLE: u64 = 10;
/// Maximum value length in bytes. Lengths are log-uniform from 1 byte up to this.
const VALUE_LEN_MAX: f64 = 8.0 * 1024.0 * 1024.0;
const KEYS: u64 = 200_000;
const IDLE_CONNECTIONS: usize = 10_000;
const WRITERS: u64 = 4;
/// One request in this many is a read.
const READ_EVERY: u64 = 7;

/// The results of one run.
struct Churn {
    memory_mib: u64,
    peak_kib: u64,
    rss_kib: u64,
    idle_kib: u64,
    writes: u64,
    refused: u64,
}

impl Churn {
    /// Returns the allowed peak in KiB: 1.03 × the memory limit + 64 MiB.
    fn bound_kib(&self) -> u64 {
        self.memory_mib * 1024 * 103 / 100 + 64 * 1024
    }
}

/// Measures both memory limits. Returns the report text and its figures.
pub(super) fn run(binary: &str) -> anyhow::Result<(String, Value)> {
    let mut text = format!(
        "## Churn\n\n{WRITERS} connections write {WRITE_MULTIPLE} × the memory limit in values of 1 B to 8 \
         MiB (log-uniform) over {KEYS} keys. One request in {READ_EVERY} is a read, and \
         {IDLE_CONNECTIONS} further connections are idle. Figures are resident memory in MiB. The \
         peak is the highest `VmHWM` of {RUNS} runs. Target: at most 1.03 × `--memory` + 64 \
         MiB.\n\n| `--memory`, MiB | idle connections only | final | peak | bound | writes | \
         rejected | target |\n|--:|--:|--:|--:|--:|--:|--:|---|\n"
    );
    let mut figures = Vec::new();
    for memory_mib in MEMORY_MIB {
        let runs =
            (0..RUNS).map(|_| run_once(binary, memory_mib)).collect::<anyhow::Result<Vec<_>>>()?;
        let peaks: Vec<u64> = runs.iter().map(|churn| churn.peak_kib).collect();
        let worst = runs.into_iter().max_by_key(|churn| churn.peak_kib);
        let churn = worst.context("no run completed")?;
        let is_met = churn.peak_kib <= churn.bound_kib();
        let mib = |kib: u64| kib as f64 / 1024.0;
        writeln!(
            text,
            "| {memory_mib} | {:.1} | {:.1} | {:.1} | {:.1} | {} | {} | {} |",
            mib(churn.idle_kib),
            mib(churn.rss_kib),
            mib(churn.peak_kib),
            mib(churn.bound_kib()),
            churn.writes,
            churn.refused,
            verdict(is_met)
        )?;
        log_progress(&format!("churn {memory_mib} MiB: peak {:.1} MiB", mib(churn.peak_kib)))?;
        figures.push(
            json!({ "memory_mib": memory_mib, "idle_kib": churn.idle_kib, "rss_kib": churn.rss_kib,
            "peak_kib": churn.peak_kib, "peaks_kib": peaks, "bound_kib": churn.bound_kib(), "writes": churn.writes,
            "refused": churn.refused, "is_met": is_met }),
        );
    }
    text.push('\n');
    Ok((text, json!(figures)))
}

fn run_once(binary: &str, memory_mib: u64) -> anyhow::Result<Churn> {
    let server = Program::Ringhold.start(binary, memory_mib << 20, THREADS)?;
    let mut idle = Vec::with_capacity(IDLE_CONNECTIONS);
    for _ in 0..IDLE_CONNECTIONS {
        let mut client = Client::open(server.port, Protocol::Resp)?;
        client.ping()?;
        idle.push(client);
    }
    let idle_kib = server.status_kib("VmRSS")?;
    let share = (memory_mib << 20) * WRITE_MULTIPLE / WRITERS;
    let port = server.port;
    let (mut writes, mut refused) = (0, 0);
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..WRITERS).map(|seed| scope.spawn(move || write_values(port, seed, share))).collect();
        for thread in threads {
            let (one_writes, one_refused) =
                thread.join().map_err(|_| anyhow!("a writer thread panicked"))??;
            writes += one_writes;
            refused += one_refused;
        }
        anyhow::Ok(())
    })?;
    for client in &mut idle {
        client.ping()?;
    }
    let (peak_kib, rss_kib) = (server.status_kib("VmHWM")?, server.status_kib("VmRSS")?);
    Ok(Churn { memory_mib, peak_kib, rss_kib, idle_kib, writes, refused })
}

/// Writes values until `share` bytes have been stored. Returns the numbers of attempted and
/// rejected writes.
fn write_values(port: u16, seed: u64, share: u64) -> anyhow::Result<(u64, u64)> {
    let mut client = Client::open(port, Protocol::Resp)?;
    let mut prng = Prng::new(seed);
    let value = vec![b'v'; log_uniform_len(1.0)];
    let (mut stored, mut writes, mut refused) = (0, 0, 0);
    while stored < share {
        let key = format!("key:{}", prng.below(KEYS));
        if prng.chance(1, READ_EVERY) {
            client.get(key.as_bytes());
            client.flush()?;
            let is_right =
                client.read_value()?.is_none_or(|found| found.iter().all(|&byte| byte == b'v'));
            ensure!(is_right, "{key} has a value that was never written");
            continue;
        }
        let len = log_uniform_len(prng.below(1 << 53) as f64 / (1u64 << 53) as f64);
        client.set(key.as_bytes(), &value[..len]);
        client.flush()?;
        writes += 1;
        if client.read_stored()? {
            stored += as_u64(len);
        } else {
            refused += 1;
        }
        ensure!(refused < 1000 || refused < writes / 2, "the server rejected most writes");
    }
    Ok((writes, refused))
}

/// Maps `uniform` in `0..=1` to a log-uniform value length.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "clamped to 1..=VALUE_LEN_MAX"
)]
fn log_uniform_len(uniform: f64) -> usize {
    (uniform * VALUE_LEN_MAX.ln()).exp().clamp(1.0, VALUE_LEN_MAX) as usize
}
