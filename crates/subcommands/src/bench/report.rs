//! Formats the benchmark report as text or as one JSON object.
//!
//! JSON fields:
//!
//! - `protocol`, `connections`, `threads`, `pipeline`, `keys`, `seed`: the parameters of the run.
//! - `elapsed_s`, `answers`, `throughput`: duration, replies and replies per second of the
//!   measurement phase.
//! - `hits`, `misses`, `stored`, `hit_ratio`: outcomes. `hit_ratio` is null without reads.
//! - `wrong`, `errors`: wrong replies, and error counts by kind, over the whole run.
//! - `latency_us`: `mean`, `p50`, `p90`, `p99`, `p999` and `max`, in microseconds.
//! - `server_cpu_us`: `user`, `system` and `total` microseconds per request. Null without
//!   `--server-pid`.
//! - `server_cores`: the server's CPU time divided by elapsed time, or null.
//! - `own_cores`: the same for the load generator. A value near `threads` means that the generator
//!   is the bottleneck.

use std::time::Duration;

use serde_json::{Value, json};

use crate::bench::procfs::Cpu;
use crate::bench::settings::Plan;
use crate::bench::tally::Tally;

/// The results of a run.
#[derive(Debug)]
pub(crate) struct Report {
    /// Number of replies in the measurement phase.
    pub(crate) reply_count: u64,
    /// Duration of the measurement phase.
    pub(crate) elapsed: Duration,
    /// CPU time of the monitored processes in the measurement phase.
    pub(crate) server_cpu: Cpu,
    /// CPU time of the load generator in the measurement phase.
    pub(crate) own_cpu: Cpu,
    /// Outcome counts and latencies.
    pub(crate) tally: Tally,
}

impl Report {
    /// Returns whether the run received replies and had no wrong replies or errors.
    pub(crate) fn is_clean(&self) -> bool {
        self.reply_count > 0 && self.tally.wrong == 0 && self.tally.errors.is_empty()
    }

    /// Formats the report as a JSON object on one line.
    pub(crate) fn json(&self, plan: &Plan) -> String {
        let tally = &self.tally;
        let cpu = self.cpu_per_request(plan).map_or(
            Value::Null,
            |(user, system)| json!({ "user": user, "system": system, "total": user + system }),
        );
        let cores = (!plan.server_pids.is_empty()).then(|| self.cores(self.server_cpu));
        let object = json!({
            "protocol": plan.codec.name().text(),
            "connections": plan.connections,
            "threads": plan.threads,
            "pipeline": plan.pipeline,
            "keys": plan.keys,
            "seed": plan.seed,
            "elapsed_s": self.elapsed.as_secs_f64(),
            "answers": self.reply_count,
            "throughput": self.throughput(),
            "hits": tally.hits,
            "misses": tally.misses,
            "stored": tally.stored,
            "hit_ratio": self.hit_ratio(),
            "wrong": tally.wrong,
            "errors": tally.errors,
            "latency_us": {
                "mean": tally.latency.mean() / 1000.0,
                "p50": self.latency_us(0.5),
                "p90": self.latency_us(0.9),
                "p99": self.latency_us(0.99),
                "p999": self.latency_us(0.999),
                "max": self.latency_us(1.0),
            },
            "server_cpu_us": cpu,
            "server_cores": cores,
            "own_cores": self.cores(self.own_cpu),
        });
        format!("{object}\n")
    }

    /// Formats the report as human-readable text.
    pub(crate) fn text(&self, plan: &Plan) -> String {
        let tally = &self.tally;
        let mut text = format!(
            "{:.0} replies/s ({} in {:.1} s), load generator at {:.2} cores\n",
            self.throughput(),
            self.reply_count,
            self.elapsed.as_secs_f64(),
            self.cores(self.own_cpu),
        );
        let us = |share| self.latency_us(share);
        let mut line = |arguments: std::fmt::Arguments<'_>| {
            text.push_str(&arguments.to_string());
            text.push('\n');
        };
        line(format_args!(
            "latency µs: p50 {:.0}, p90 {:.0}, p99 {:.0}, p99.9 {:.0}, max {:.0}",
            us(0.5),
            us(0.9),
            us(0.99),
            us(0.999),
            us(1.0)
        ));
        if let Some(ratio) = self.hit_ratio() {
            let reads = tally.hits + tally.misses;
            line(format_args!("hits: {} of {reads} reads ({:.2} %)", tally.hits, ratio * 100.0));
        }
        if let Some((user, system)) = self.cpu_per_request(plan) {
            line(format_args!(
                "server CPU µs/request: {:.3} (user {user:.3}, system {system:.3}), {:.2} cores",
                user + system,
                self.cores(self.server_cpu)
            ));
        }
        if tally.wrong > 0 {
            line(format_args!("WRONG REPLIES: {}", tally.wrong));
        }
        for (kind, count) in &tally.errors {
            line(format_args!("errors ({kind}): {count}"));
        }
        text
    }

    fn throughput(&self) -> f64 {
        self.reply_count as f64 / self.elapsed.as_secs_f64()
    }

    fn hit_ratio(&self) -> Option<f64> {
        let reads = self.tally.hits + self.tally.misses;
        (reads > 0).then(|| self.tally.hits as f64 / reads as f64)
    }

    fn latency_us(&self, share: f64) -> f64 {
        self.tally.latency.value_at_quantile(share) as f64 / 1000.0
    }

    /// Returns the server's user and system time per request, in microseconds.
    fn cpu_per_request(&self, plan: &Plan) -> Option<(f64, f64)> {
        let count = self.reply_count as f64;
        let is_known = !plan.server_pids.is_empty() && self.reply_count > 0;
        is_known.then(|| (self.server_cpu.user_us / count, self.server_cpu.system_us / count))
    }

    fn cores(&self, cpu: Cpu) -> f64 {
        (cpu.user_us + cpu.system_us) / 1e6 / self.elapsed.as_secs_f64()
    }
}
