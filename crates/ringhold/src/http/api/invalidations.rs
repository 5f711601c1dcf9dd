//! `GET /v1/changes`: recent invalidations, polled by clients with a near cache.

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use ringhold_cluster::codec::Encode as _;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_types::slot::Slot;

use crate::http::query::Query;
use crate::http::routes::{Reply, State};
use crate::http::server::body::ResponseBody;

impl State {
    /// Returns the invalidations since the client's previous poll, which `since` identifies.
    pub(crate) fn poll_invalidations(&self, query: &Query) -> Reply {
        let Ok(since) = query.parsed("since") else {
            let detail = "since must be the id from the previous response";
            return self.problem(400, "bad-parameter", detail);
        };
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        let now = self.local.now();
        let mut invalidations =
            self.invalidation_polls.poll(&self.shared.shards, view.map.cluster, since, now);
        // A client that does not know which keys are in a home would wait for their changes in the
        // wrong slots, so nothing is confirmed to it.
        let known = query.text("home_slots").unwrap_or_default();
        let is_known = |id| known.split(',').any(|it| it.parse() == Ok(Slot::home_of(id).number()));
        let layouts = self.shared.node.layouts();
        let lacks_rules = layouts.has_any_rules()
            && query.parsed("rules").ok().flatten() != Some(layouts.colocations().wanted_ver.0);
        if lacks_rules || !layouts.not_plain().into_iter().all(is_known) {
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
}
