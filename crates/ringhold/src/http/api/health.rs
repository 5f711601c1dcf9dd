//! The health checks: `/readyz` and `/v1/node/safe-to-stop`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use hyper::http::request::Parts;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::view::View;
use ringhold_cluster::readiness::{NotReady, Observation};

use crate::bodies::SafeToStop;
use crate::http::routes::{Reply, State, json_reply, text_reply};
use crate::http::server::long_uri;

/// Interval between readiness checks while the node is starting.
const STARTUP_POLL_PERIOD: Duration = Duration::from_millis(100);

/// Returns whether a health check asks for details.
pub(crate) fn is_verbose(parts: &Parts) -> bool {
    long_uri::query(parts).split('&').any(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        name == "verbose" && !matches!(value, "false" | "0")
    })
}

impl State {
    /// Checks readiness until the node has been ready once. Without this, a node whose first probe
    /// arrives during some later outage would still count as starting.
    pub(crate) async fn follow_startup(self: Arc<Self>) {
        while !self.readiness.lock().has_started() {
            tokio::time::sleep(STARTUP_POLL_PERIOD).await;
            if let Some(view) = self.shared.status.view() {
                let _is_ready = self.check_readiness(&view).is_ok();
            }
        }
        self.shared.node.process.has_been_ready.store(true, Relaxed);
    }

    /// Calls `decide` with the facts that this node observes now.
    fn observe<R>(&self, view: &View, decide: impl FnOnce(&Observation<'_>) -> R) -> R {
        let status = self.shared.status.voter_status();
        let voters: Vec<u64> = status.voters.iter().flatten().map(|id| id.0).collect();
        decide(&Observation {
            map: &view.map,
            me: view.me,
            has_quorum: view.has_quorum(self.now().instant),
            voters: &voters,
            vote: status.vote,
            suspects: &status.suspects,
        })
    }

    fn check_readiness(&self, view: &View) -> Result<(), NotReady> {
        if self.shared.node.loading.is_blocking() {
            return Err(NotReady::Loading);
        }
        let now = self.now().instant;
        self.observe(view, |seen| self.readiness.lock().check(now, seen))
    }

    pub(crate) fn ready(&self, parts: &Parts) -> Reply {
        let node = &self.shared.node;
        let view = self.shared.status.view();
        let is_leaving = view.as_ref().is_some_and(|view| {
            let record = view.map.node(view.me.node);
            record.is_some_and(|record| record.state.is_draining())
        });
        if is_leaving || node.process.is_draining.load(Relaxed) {
            return self.problem(503, "draining", "the node is draining: use another node");
        }
        let Some(view) = view.filter(|view| view.map.is_alive(view.me)) else {
            return self.not_joined();
        };
        if let Err(reason) = self.check_readiness(&view) {
            let code = match reason {
                NotReady::NoQuorum => "no-quorum",
                NotReady::Slow => "slow",
                NotReady::Loading => "loading",
                NotReady::Syncing { .. } | NotReady::VotersChanging => "starting",
            };
            return self.problem(503, code, &reason.to_string());
        }
        let mut text = "ready\n".to_owned();
        if is_verbose(parts) {
            let connections_max = node.tunables.connections_max.load(Relaxed);
            text = format!(
                "workers: {}\nconnections: {} of {connections_max}\nmemory: {} of {} bytes\n{}{text}",
                node.workers,
                node.connections(),
                node.budget.used(),
                node.budget.limit(),
                self.degradation_report(&view.map),
            );
        }
        text_reply("text/plain", text)
    }

    /// Reports degraded slots and missing voters, one per line.
    fn degradation_report(&self, map: &Map) -> String {
        let slots = format!("degraded slots: {}\n", SlotCounts::of(map).degraded);
        match self.shared.status.voter_status().missing_voters(map) {
            Some(voters) => format!("{slots}missing voters: {voters}\n"),
            None => slots,
        }
    }

    pub(crate) fn safe_to_stop(&self) -> Reply {
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        let risks = self.observe(&view, |seen| seen.stop_risks());
        if risks.is_empty() {
            return json_reply(&SafeToStop { node: self.shared.node.name.to_string(), safe: true });
        }
        let risks: Vec<String> = risks.iter().map(ToString::to_string).collect();
        let detail = format!(
            "it is not safe to stop node {}: {}. Wait for the repair, restart missing nodes or add \
             one (`ringhold status`)",
            self.shared.node.name,
            risks.join("; ")
        );
        self.problem(409, "unsafe-to-stop", &detail)
    }
}
