//! Coordinates a run: starts the worker threads, advances the phases, samples the server's CPU time
//! around the measurement phase, and merges the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, ScopedJoinHandle, park_timeout, scope};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use indicatif::{ProgressBar, ProgressStyle};
use signal_hook::consts::SIGINT;
use signal_hook::flag::{register, register_conditional_default};

use crate::bench::clock::now;
use crate::bench::connection;
use crate::bench::procfs::Cpu;
use crate::bench::report::Report;
use crate::bench::settings::Plan;
use crate::bench::tally::Tally;
use crate::bench::worker::{MEASURE, STOP, Shared, Worker};

/// Interval at which the coordinator checks whether a phase is over.
const POLL_PERIOD: Duration = Duration::from_millis(5);
/// Number of polls between updates of the progress line.
const POLLS_PER_UPDATE: u32 = 40;

/// Runs the benchmark.
///
/// # Errors
///
/// Fails if the server is unreachable, a monitored process has exited, or a thread cannot start.
pub(crate) fn run(plan: &Plan) -> anyhow::Result<Report> {
    let mut idle = Vec::with_capacity(plan.idle_connections);
    for _ in 0..plan.idle_connections {
        idle.push(connection::open(plan)?);
    }
    let reply_count = (0..plan.threads).map(|_| AtomicU64::new(0)).collect();
    let shared = Shared { reply_counts: reply_count, ..Shared::default() };
    let report = scope(|scope| {
        let shared = &shared;
        let mut threads = Vec::with_capacity(plan.threads);
        for idx in 0..plan.threads {
            let started = Builder::new()
                .name(format!("load-{idx}"))
                .spawn_scoped(scope, move || load(plan, shared, idx))?;
            threads.push(started);
        }
        let report = coordinate(plan, shared, &threads);
        shared.phase.store(STOP, Ordering::Release);
        let mut sum = Tally::new()?;
        for thread in threads {
            let mut tally = thread.join().map_err(|_| anyhow!("a load thread panicked"))??;
            sum.add(&mut tally)?;
        }
        let mut report = report?;
        report.tally = sum;
        Ok(report)
    });
    drop(idle);
    report
}

fn load(plan: &Plan, shared: &Shared, idx: usize) -> anyhow::Result<Tally> {
    if let Some(first) = plan.cpu {
        pin_thread(first + idx)
            .with_context(|| format!("cannot pin the thread to CPU {}", first + idx))?;
    }
    Worker::new(plan, shared, idx)?.run()
}

#[cfg(target_os = "linux")]
fn pin_thread(cpu: usize) -> anyhow::Result<()> {
    use rustix::thread::{CpuSet, sched_setaffinity};

    anyhow::ensure!(cpu < CpuSet::MAX_CPU, "there is no such CPU");
    let mut set = CpuSet::new();
    set.set(cpu);
    Ok(sched_setaffinity(None, &set)?)
}

#[cfg(not(target_os = "linux"))]
fn pin_thread(_cpu: usize) -> anyhow::Result<()> {
    Err(anyhow!("pinning needs Linux: omit --cpu"))
}

type Threads<'scope> = [ScopedJoinHandle<'scope, anyhow::Result<Tally>>];

/// Advances through the phases and records the duration, reply count and CPU time of the
/// measurement phase.
fn coordinate(plan: &Plan, shared: &Shared, threads: &Threads<'_>) -> anyhow::Result<Report> {
    let progress = progress(plan);
    let threads_count = u64::try_from(threads.len())?;
    let is_over = || threads.iter().any(ScopedJoinHandle::is_finished);
    watch(shared, &progress, "preload", || {
        shared.ready.load(Ordering::Acquire) == threads_count || is_over()
    });
    let warm_at = now() + plan.warmup;
    watch(shared, &progress, "warm-up", || now() >= warm_at || is_over());
    let (cpu, own) = (Cpu::of(&plan.server_pids)?, Cpu::own());
    let (count, start) = (reply_count(shared), now());
    shared.phase.store(MEASURE, Ordering::Release);
    // The first Ctrl-C ends the measurement phase and still prints the report. A second one exits.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    register_conditional_default(SIGINT, Arc::clone(&is_interrupted))?;
    register(SIGINT, Arc::clone(&is_interrupted))?;
    let is_timed = plan.requests.is_none();
    let end_at = start + plan.duration;
    watch(shared, &progress, "measured", || {
        let is_finished = threads.iter().all(ScopedJoinHandle::is_finished);
        is_finished || is_interrupted.load(Ordering::Relaxed) || (is_timed && now() >= end_at)
    });
    let (reply_count, elapsed) = (reply_count(shared) - count, now().duration_since(start));
    progress.finish_and_clear();
    Ok(Report {
        reply_count,
        elapsed,
        server_cpu: Cpu::of(&plan.server_pids)?.since(cpu),
        own_cpu: Cpu::own().since(own),
        tally: Tally::new()?,
    })
}

fn reply_count(shared: &Shared) -> u64 {
    shared.reply_counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
}

fn progress(plan: &Plan) -> ProgressBar {
    if !plan.has_progress {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    match ProgressStyle::with_template("{elapsed} {msg}") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// Waits until `is_done` returns true, showing the phase and the current throughput.
fn watch(shared: &Shared, progress: &ProgressBar, phase: &str, is_done: impl Fn() -> bool) {
    let (mut count, mut at): (u64, Instant) = (reply_count(shared), now());
    for poll in 1u32.. {
        if is_done() {
            return;
        }
        park_timeout(POLL_PERIOD);
        if poll % POLLS_PER_UPDATE == 0 {
            let (count_now, at_now) = (reply_count(shared), now());
            let rate = (count_now - count) as f64 / at_now.duration_since(at).as_secs_f64();
            progress.set_message(format!("{phase}: {rate:.0} replies/s"));
            progress.tick();
            (count, at) = (count_now, at_now);
        }
    }
}
