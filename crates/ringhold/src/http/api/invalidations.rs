//! `GET /v1/changes`: recent invalidations, polled by clients with a near cache.

use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use ringhold_cluster::codec::Encode as _;

use crate::http::routes::{Reply, State};
use crate::http::server::body::ResponseBody;
use crate::http::server::long_uri;

impl State {
    /// Returns the invalidations since the client's previous poll, which `since` identifies.
    pub(crate) fn poll_invalidations(&self, parts: &Parts) -> Reply {
        let since = match long_uri::query(parts) {
            "" => None,
            query => match query.strip_prefix("since=").and_then(|text| text.parse().ok()) {
                Some(since) => Some(since),
                None => {
                    let detail = "the only supported parameter is since=, with the id from the previous \
                         response";
                    return self.problem(400, "bad-parameter", detail);
                }
            },
        };
        let Some(view) = self.shared.status.view() else { return self.not_joined() };
        let now = self.local.now();
        let invalidations =
            self.invalidation_polls.poll(&self.shared.shards, view.map.cluster, since, now);
        let mut body = ResponseBody::default();
        body.push(invalidations.to_bytes());
        let mut reply = Reply::new(body);
        let headers = reply.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        reply
    }
}
