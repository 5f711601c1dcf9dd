//! `GET /v1/changes`: recent invalidations, polled by clients with a near cache.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use parking_lot::Mutex;
use ringhold_cluster::codec::Encode as _;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::map::view::View;
use ringhold_shard::invalidation::{HomeChanges, HomePoll, HomePosition};
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;
use tokio::time::Instant;

use crate::http::access::principal;
use crate::http::query::Query;
use crate::http::routes::{Reply, State};
use crate::http::server::body::ResponseBody;
use crate::random::random_u64;

/// How long a poll waits for the changes of homes. Clients give up after twice this time.
const HOMES_TIMEOUT: Duration = Duration::from_secs(1);

/// For the home of each namespace, the end of the changes that this node has marked.
pub(crate) type HomePositions = Mutex<BTreeMap<NamespaceId, HomePosition>>;

impl State {
    /// Returns the invalidations since the client's previous poll, which `since` identifies.
    pub(crate) async fn poll_invalidations(&self, parts: &Parts, query: &Query) -> Reply {
        let Ok(since) = query.parsed("since") else {
            let detail = "since must be the id from the previous response";
            return self.problem(400, "bad-parameter", detail);
        };
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        let layouts = self.shared.node.layouts();
        let knows_rules = !layouts.has_any_rules()
            || query.parsed("rules").ok().flatten() == Some(layouts.colocations().wanted_ver.0);
        let covers_homes = knows_rules || self.mark_homes(&view, parts).await.is_some();
        let now = self.local.now();
        let mut invalidations =
            self.invalidation_polls.poll(&self.shared.shards, view.map.cluster, since, now);
        // A client that does not know a `single` namespace would wait for its changes in the wrong
        // slots, so nothing is confirmed to it.
        let known = query.text("home_slots").unwrap_or_default();
        let is_known = |id| known.split(',').any(|it| it.parse() == Ok(Slot::home_of(id).number()));
        if !covers_homes || !layouts.not_plain().into_iter().all(is_known) {
            invalidations.served = SlotSet::default();
        }
        let mut body = ResponseBody::default();
        body.push(invalidations.to_bytes());
        let mut reply = Reply::new(body);
        let headers = reply.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        reply
    }

    /// Marks the changes of the colocated keys that the sender may read in their hashed slots.
    /// Returns `None` if some are unknown.
    async fn mark_homes(&self, view: &View, parts: &Parts) -> Option<()> {
        let (all, deadline) =
            (self.shared.node.layouts().colocations(), Instant::now() + HOMES_TIMEOUT);
        self.home_positions.lock().retain(|id, _| all.namespaces.contains_key(id));
        for &id in all.namespaces.keys() {
            if !principal(parts).user.may_use(id) || all.possible_rules(id).is_empty() {
                continue;
            }
            if !view.map.has_version_5() && !view.is_standalone() {
                return None;
            }
            let since = self.home_positions.lock().get(&id).copied().unwrap_or_default();
            let poll = HomePoll { since, nonce: random_u64().ok()? }.to_bytes();
            let changes: HomeChanges = self.ask_home(id, &[b"CHANGES", &poll], deadline).await?;
            changes.mark(&self.shared.shards);
            self.home_positions.lock().insert(id, changes.next);
        }
        Some(())
    }
}
