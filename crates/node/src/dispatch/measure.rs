//! Samples the cost of a batch's requests. See [`crate::load`].

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::view::View;
use ringhold_request::args::Args;
use ringhold_types::time::Now;
use ringhold_wire::http::decode::Decoder;

use super::route::RouteContext;
use super::{ConnectionInput, RequestBatch, RequestKind};
use crate::authorize::http::namespace_of;
use crate::commands::BatchContext;
use crate::connection::ConnectionState;
use crate::load::{KEY_LEN_MAX, MEASURES, Measure, SampledKeys};
use crate::memcache;
use crate::session::{ProtocolState, Session};
use crate::state::NodeState;
use crate::stats::Counter;

/// Returns the read rates of a key, per second, at which clients should start and stop spreading
/// its reads over all nodes.
///
/// At the first rate, every worker of every node sees enough reads to obtain a hot-key lease. The
/// key's primary then sees only its own share of the reads, so the second rate is lower.
fn spread_rates(view: &View, workers: usize) -> [f64; 2] {
    let hot_rate_min = f64::from(view.map.balancing.tuning.hot_key_reads_min) * workers as f64;
    let count = view.map.members().count();
    if hot_rate_min == 0.0 || count < 2 || !view.map.is_strict() {
        return [f64::INFINITY; 2];
    }
    // Leave a margin, so that random variation does not stop the spreading.
    [hot_rate_min * count as f64, hot_rate_min * 0.75]
}

/// Maximum number of keys that are sampled per request.
const KEYS_MAX: usize = 8;

impl RequestBatch {
    /// Reports pending samples to the node's load statistics. A worker calls this about every 100
    /// ms, even when idle, so that idle time is not attributed to any request.
    pub fn report_load(&mut self, node: &NodeState, now: Now) {
        if self.sampler.is_due(now.instant) {
            self.sampler.report(&node.load, now.instant);
            self.queue_pool.trim();
            // A sample that was put on hold has left its weight behind.
            self.counts.timings.sample_weight = 0;
            self.counts.timings.seen.fill(0);
            if let Some(view) = node.latest_view.get() {
                node.load.update_hot_key_hints(
                    now.instant,
                    node.hash_seed,
                    spread_rates(&view, node.workers),
                );
            }
        }
    }

    /// Returns the end of the leading run of `requests` that can be executed together. A sampled
    /// request forms a run of its own.
    #[inline]
    pub(super) fn run_end(
        &mut self,
        requests: Range<usize>,
        session: &Session,
        node: &NodeState,
    ) -> usize {
        let left = self.sampler.left();
        if left == 0 {
            self.begin_sample(requests.start, session, node);
            return requests.start + 1;
        }
        requests.end.min(requests.start.saturating_add(left))
    }

    /// Informs the sampler that `requests`, a run or a prefix of one, have been executed.
    #[inline]
    pub(super) fn record_executed(
        &mut self,
        requests: Range<usize>,
        read: &ConnectionInput,
        session: &mut Session,
        batch: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) {
        session.add_totals(0, requests.len());
        if self.counts_writes {
            self.count_writes(requests.clone(), session, batch.node);
        }
        if self.sampler.left() == 0 {
            self.end_sample(requests.start, read, session, batch, ctx);
        } else {
            self.sampler.skip_requests(requests.len());
        }
    }

    /// Counts the writes among `requests` for `INFO writers`, on the node that the client uses.
    #[cold]
    fn count_writes(&self, requests: Range<usize>, session: &Session, node: &NodeState) {
        let is_exempt = |it: &ConnectionState| {
            it.is_import_source || it.record.is_internal() || !it.is_authenticated
        };
        if session.forwarded.is_some()
            || matches!(&session.protocol, ProtocolState::Resp(resp) if is_exempt(resp))
        {
            return;
        }
        // A command that is queued in a transaction has no scope.
        let is_write = |idx: &usize| {
            matches!(self.requests[*idx].kind, RequestKind::Resp { command: Some(id), .. } if id.command().is_write())
                || self.scope_of(*idx, session, node).1
        };
        let count = requests.filter(is_write).count() as u64;
        if count > 0 {
            node.process.client_writes.fetch_add(count, Relaxed);
        }
    }

    /// Returns the total length of the batch's replies so far, including large values.
    fn out_len(&self) -> usize {
        let inserted: usize = self.output.inserts.iter().map(|insert| insert.len).sum();
        self.output.bytes.len() + inserted
    }

    #[cold]
    #[inline(never)]
    fn begin_sample(&mut self, idx: usize, session: &Session, node: &NodeState) {
        let (scope, is_write) = self.scope_of(idx, session, node);
        let mut sample = self.sampler.prepare(scope.slots(), is_write);
        if !sample.slots.is_empty() {
            sample.keys_len = self.keys_of(idx, session, node, &mut sample.keys);
        }
        sample.is_forwarded = session.forwarded.is_some();
        sample.out_len = self.out_len();
        sample.misses = self.counts.count(Counter::Misses);
        sample.leased_reads = self.counts.count(Counter::LeasedReads);
        sample.value_len = session.incoming.as_ref().map_or(0, |incoming| incoming.received_len());
        self.sampler.begin(&node.load, sample);
        self.begin_latency_sample(session, node);
    }

    /// Adds the first [`KEYS_MAX`] keys of request `idx` to `keys`. Returns the request's total
    /// number of keys.
    fn keys_of(
        &self,
        idx: usize,
        session: &Session,
        node: &NodeState,
        keys: &mut SampledKeys,
    ) -> usize {
        let mut add = |namespace, key: &[u8]| {
            if key.len() <= KEY_LEN_MAX {
                keys.push(namespace, key, [0.0; MEASURES]);
            }
        };
        match (&self.requests[idx].kind, &session.protocol) {
            (
                RequestKind::Resp { args, command: Some(id), is_inline, .. },
                ProtocolState::Resp(resp),
            ) => {
                let input = if *is_inline { &self.inline } else { &self.input };
                let args = Args { input, ranges: &self.ranges[args.clone()] };
                let key_idxs = || args.key_idxs(id.command());
                key_idxs()
                    .take(KEYS_MAX)
                    .for_each(|arg_idx| add(resp.namespace, args.get(arg_idx)));
                key_idxs().count()
            }
            (RequestKind::Http { head, access: Ok(()), .. }, ProtocolState::Http(_)) => {
                let request = Decoder::new().decode(&self.input[head.clone()]).ok().flatten();
                if let Some(request) = request
                    && let Some(namespace) = namespace_of(&request, node)
                {
                    add(namespace, &request.key);
                }
                1
            }
            (&RequestKind::Memcache { number, .. }, ProtocolState::Resp(resp)) => {
                add(resp.namespace, &memcache::key_of(self.exchange(number)));
                1
            }
            _ => 0,
        }
    }

    #[cold]
    #[inline(never)]
    fn end_sample(
        &mut self,
        idx: usize,
        read: &ConnectionInput,
        session: &mut Session,
        BatchContext { node, now, .. }: BatchContext<'_>,
        ctx: Option<RouteContext<'_>>,
    ) {
        let Some((mut sample, cpu)) = self.sampler.end(&node.load) else { return };
        self.await_sampled_reply(idx, sample.is_write, session, now);
        let is_remote = ctx.is_some_and(|RouteContext { view, .. }| {
            sample.slots.iter().any(|&slot| view.map.slot(slot).primary != Some(view.me))
        });
        let kind = match sample.is_write {
            _ if is_remote => Measure::Elsewhere,
            true => Measure::Writes,
            false => Measure::Reads,
        };
        let len_in = self.start_after(idx, read) - self.requests[idx].start + sample.value_len;
        // The sampled command may have been `CONFIG RESETSTAT`.
        let misses = self.counts.count(Counter::Misses).saturating_sub(sample.misses);
        let mut amounts = [0; MEASURES];
        for (measure, amount) in [
            (kind, 1),
            (Measure::Misses, misses),
            (Measure::BytesIn, len_in as u64),
            (Measure::BytesOut, self.out_len().saturating_sub(sample.out_len) as u64),
            (Measure::CpuNanos, cpu),
        ] {
            amounts[measure as usize] = amount;
        }
        if is_remote && self.counts.count(Counter::LeasedReads) == sample.leased_reads {
            // The keys' primary counts forwarded reads. It only misses those served from the
            // hot-key cache.
            sample.keys.clear();
        }
        self.sampler.record(sample, amounts);
        self.report_load(node, now);
    }
}
