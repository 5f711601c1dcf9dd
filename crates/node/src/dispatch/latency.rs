//! Measures the latency of sampled requests. See [`crate::telemetry`].

use ringhold_types::time::{Instant, Now};
use ringhold_wire::resp::table::{CommandId, Group};

use super::{RequestBatch, RequestKind};
use crate::call_id::CallId;
use crate::forward::reply_queue::Dependency;
use crate::session::Session;
use crate::state::NodeState;
use crate::telemetry::{OpenSample, RequestClass, Series};

/// A batch's latency measurements.
#[derive(Debug, Default)]
pub(super) struct LatencySamples {
    /// When the execution of the sampled request began.
    started_at: Instant,
    /// Since when the sampled request had been on hold.
    held_since: Option<Instant>,
    /// The first ticket that the sampled request may use.
    ticket_first: u32,
    /// The samples whose replies are in this batch's output.
    released: Vec<OpenSample>,
}

impl RequestBatch {
    pub(super) fn begin_latency_sample(&mut self, session: &Session, node: &NodeState) {
        self.counts.timings.sample_weight = self.sampler.weight();
        self.latency.held_since = session.held_since;
        self.latency.ticket_first = self.ticket_next();
        self.latency.started_at = node.telemetry.now();
    }

    /// Records the execution time of sampled request `idx`, which took a fast path.
    #[cold]
    pub(super) fn time_fast_path(&mut self, idx: usize, node: &NodeState) {
        if let RequestKind::Resp { command: Some(id), .. } = self.requests[idx].kind {
            let duration = node.telemetry.now().since(self.latency.started_at);
            let (series, timings) =
                (Series::Execution(CallId::plain(id)), &mut self.counts.timings);
            timings.finished.push((series, duration, timings.sample_weight));
        }
    }

    /// Follows the reply to sampled request `idx`, which has been executed or forwarded.
    pub(super) fn await_sampled_reply(
        &mut self,
        idx: usize,
        is_write: bool,
        session: &mut Session,
        now: Now,
    ) {
        let weight = std::mem::take(&mut self.counts.timings.sample_weight);
        // The later steps of a command take further tickets, but no request follows before its end.
        let has_steps = session.reply_queue.as_ref().is_some_and(|queue| queue.has_barrier());
        let ticket_next = (!has_steps).then_some(self.ticket_next());
        let sample = |series, since| OpenSample { series, since, weight, ticket_next };
        let class = self.class_of(idx, is_write).filter(|_| session.is_client());
        let since = self.latency.held_since.unwrap_or(now.instant);
        let latency = class.map(|class| sample(Series::Latency(class), since));
        if self.waiting.is_empty() && session.reply_queue.is_none() {
            return self.latency.released.extend(latency);
        }
        session.open_samples.extend(latency);
        let awaits_backups = self.ticket_next() != self.latency.ticket_first
            && matches!(
                self.waiting.last().map(|it| &it.reply.dependency),
                Some(Dependency::Writes { .. } | Dependency::Commits { is_write: true, .. })
            );
        // Behind a forwarded request, the time would include another node's delay.
        if awaits_backups && !session.reply_queue.as_ref().is_some_and(|it| it.has_forwarded()) {
            session.open_samples.push(sample(Series::Replication, self.latency.started_at));
        }
    }

    fn class_of(&self, idx: usize, is_write: bool) -> Option<RequestClass> {
        let (protocol, group) = match self.requests[idx].kind {
            RequestKind::Resp { command: None | Some(CommandId::Wait), .. }
            | RequestKind::RespInvalid(_)
            | RequestKind::HttpRejected(_)
            | RequestKind::HandOver
            | RequestKind::HttpContinue => return None,
            RequestKind::Resp { command: Some(id), .. } => ("resp", id.command().group),
            RequestKind::Memcache { number, .. } => self
                .exchange(number)
                .request
                .operation
                .is_keyed()
                .then_some(("memcached", Group::String))?,
            RequestKind::Http { .. } => ("http", Group::String),
        };
        Some(RequestClass { protocol, family: group.name(), is_write })
    }

    /// Takes the session's samples whose replies have left its reply queue.
    #[cold]
    pub(super) fn release_samples(&mut self, session: &mut Session) {
        let oldest = session.reply_queue.as_ref().and_then(|queue| queue.oldest_ticket());
        let is_released = |sample: &&OpenSample| {
            oldest.is_none_or(|oldest| {
                sample.ticket_next.is_some_and(|next| oldest.wrapping_sub(next).cast_signed() >= 0)
            })
        };
        let count = session.open_samples.iter().take_while(is_released).count();
        self.latency.released.extend(session.open_samples.drain(..count));
        if session.open_samples.is_empty() {
            session.open_samples = Vec::new();
        }
    }

    /// Ends the released samples, and adds the batch's measurements to the node's histograms.
    #[inline]
    pub(super) fn flush_timings(&mut self, node: &NodeState) {
        let timings = &mut self.counts.timings;
        if !self.latency.released.is_empty() {
            let end = node.telemetry.now();
            let released = self.latency.released.drain(..);
            timings.finished.extend(released.map(|it| (it.series, end.since(it.since), it.weight)));
        }
        if !timings.finished.is_empty() {
            node.telemetry.take(self.worker, timings);
        }
    }
}
