//! A node's rates between two readings of its counters. Unlike ratios and percentiles, the rates
//! of several nodes can be added.

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_node::stats::Counter;
use ringhold_node::telemetry::Series;
use ringhold_types::time::Now;
use serde::{Deserialize, Serialize};

use super::usage;
use ringhold_host::clock::cpu_time;
use ringhold_server::shared::Shared;

/// Latency buckets per doubling. A percentile is off by at most 9%.
const BUCKETS_PER_OCTAVE: f64 = 4.0;

/// The totals of a node at one time.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    /// A wall time.
    pub(super) now: Now,
    /// Requests, errors, hits, misses, evictions, transactions, their rounds, and lock waits.
    pub(super) counts: [u64; 8],
    /// Requests by latency bucket.
    pub(super) latency: BTreeMap<u8, u64>,
    pub(super) memory_used_bytes: u64,
    pub(super) connections: u64,
    pub(super) cpu_time: Duration,
    /// The live nodes other than witnesses.
    pub(super) node_count: usize,
}

/// Rates per second, and the memory and connections in use at the end.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Interval {
    pub(crate) requests: f64,
    pub(crate) errors: f64,
    pub(super) hits: f64,
    pub(super) misses: f64,
    pub(crate) evictions: f64,
    /// Transactions across slots that this node has coordinated.
    pub(crate) transactions: f64,
    pub(crate) rounds: f64,
    pub(crate) lock_waits: f64,
    /// The rate of each occupied latency bucket, shortest first.
    pub(super) latency: Vec<(u8, f64)>,
    pub(crate) memory_used_bytes: u64,
    pub(crate) connections: u64,
    /// The CPU time of the process, in cores.
    pub(crate) cpu: f64,
    /// The number of nodes that had figures for this time.
    pub(crate) node_count: usize,
}

impl Reading {
    pub(super) fn take(shared: &Shared, now: Now) -> Self {
        let (node, mut latency) = (&shared.node, BTreeMap::new());
        let all = node.telemetry.histograms(|it| matches!(it, Series::Latency(_)).then_some(()));
        for (duration, count) in all.values().flat_map(|times| times.buckets()) {
            *latency.entry(bucket_of(duration.as_secs_f64() * 1e6)).or_default() += count;
        }
        let sum = |counter| node.stats.sum(counter);
        let counts = [
            sum(Counter::Commands)
                + sum(Counter::Requests)
                + sum(Counter::MemcacheRequests)
                + sum(Counter::LeasedReads),
            sum(Counter::Errors) + node.telemetry.http_errors().values().sum::<u64>(),
            sum(Counter::Hits) + sum(Counter::LeasedReads),
            sum(Counter::Misses),
            usage::removed(shared).evicted,
            sum(Counter::AtomicTransactions),
            sum(Counter::TransactionRounds),
            sum(Counter::LockWaits),
        ];
        let node_count = shared.status.view().map_or(0, |view| {
            view.map.nodes().filter(|(_, it)| it.is_alive && !it.announced.is_witness).count()
        });
        Self {
            now,
            counts,
            latency,
            memory_used_bytes: node.budget.used(),
            connections: node.connections() as u64,
            cpu_time: cpu_time(),
            node_count,
        }
    }

    pub(super) fn since(&self, earlier: &Self) -> Interval {
        let seconds = self.now.instant.since(earlier.now.instant).as_secs_f64().max(0.001);
        let rate = |total: u64, before: u64| rounded(total.saturating_sub(before) as f64 / seconds);
        let [requests, errors, hits, misses, evictions, transactions, rounds, lock_waits] =
            std::array::from_fn(|idx| rate(self.counts[idx], earlier.counts[idx]));
        let before = |bucket| earlier.latency.get(&bucket).copied().unwrap_or(0);
        let latency = self.latency.iter().map(|(&it, &total)| (it, rate(total, before(it))));
        let latency = latency.filter(|(_, rate)| *rate > 0.0).collect();
        let memory_used_bytes = self.memory_used_bytes;
        let cpu = self.cpu_time.saturating_sub(earlier.cpu_time).as_secs_f64() / seconds;
        Interval {
            requests,
            errors,
            hits,
            misses,
            evictions,
            transactions,
            rounds,
            lock_waits,
            latency,
            memory_used_bytes,
            connections: self.connections,
            cpu: rounded_cores(cpu),
            node_count: self.node_count.min(earlier.node_count),
        }
    }
}

impl Interval {
    /// Adds the figures of a node to a total. The total counts the requests of clients, which is
    /// fewer than the nodes execute if requests are split.
    pub(crate) fn add(&mut self, other: &Self) {
        self.requests = rounded(self.requests + other.client_requests());
        self.errors = rounded(self.errors + other.errors);
        self.hits += other.hits;
        self.misses += other.misses;
        self.evictions = rounded(self.evictions + other.evictions);
        self.transactions = rounded(self.transactions + other.transactions);
        self.rounds = rounded(self.rounds + other.rounds);
        self.lock_waits = rounded(self.lock_waits + other.lock_waits);
        self.memory_used_bytes = self.memory_used_bytes.saturating_add(other.memory_used_bytes);
        self.connections = self.connections.saturating_add(other.connections);
        self.cpu = rounded_cores(self.cpu + other.cpu);
        for &(bucket, rate) in &other.latency {
            match self.latency.binary_search_by_key(&bucket, |(bucket, _)| *bucket) {
                Ok(idx) => self.latency[idx].1 += rate,
                Err(idx) => self.latency.insert(idx, (bucket, rate)),
            }
        }
    }

    fn client_requests(&self) -> f64 {
        self.latency.iter().map(|(_, rate)| rate).sum()
    }

    /// Returns the share of reads that found their key, or `None` if there were no reads.
    pub(crate) fn hit_ratio(&self) -> Option<f64> {
        let reads = self.hits + self.misses;
        (reads > 0.0).then(|| (self.hits / reads * 1e4).round() / 1e4)
    }

    /// Returns a latency quantile in microseconds, or `None` if there were no requests.
    pub(crate) fn latency_us(&self, quantile: f64) -> Option<f64> {
        let mut rest = quantile * self.client_requests();
        let (bucket, _) = self.latency.iter().find(|(_, rate)| {
            rest -= rate;
            rest <= 0.0
        })?;
        Some((f64::from(*bucket) / BUCKETS_PER_OCTAVE).exp2().round())
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(super) fn bucket_of(micros: f64) -> u8 {
    (micros.log2() * BUCKETS_PER_OCTAVE).round() as u8
}

/// Rounds to two decimal places, which keeps reports short.
fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// Rounds to a thousandth of a core, which shows an idle node's share.
fn rounded_cores(cores: f64) -> f64 {
    (cores * 1000.0).round() / 1000.0
}
