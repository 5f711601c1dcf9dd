//! Reads JSON request bodies, and rejects a body that a route would not use.

use hyper::header::{CONTENT_RANGE, CONTENT_TYPE};
use hyper::http::request::Parts;
use ringhold_types::size::ByteSize;
use serde::de::DeserializeOwned;

use super::access::AuditedBody;
use super::routes::State;
use super::server::read_body::BufferedBody;
use super::server::upload::Upload;
use crate::admin::json::parse_json;
use crate::admin::problem::Problem;

/// Maximum size of a body with settings, in bytes.
pub(super) const SETTINGS_LEN_MAX: usize = 64 * 1024;

impl State {
    /// Reads a JSON request body of at most `len_max` bytes.
    pub(super) async fn json_body(
        &self,
        parts: &Parts,
        body: Upload,
        len_max: usize,
    ) -> Result<BufferedBody<'_>, Problem> {
        let is_json = parts.headers.get(CONTENT_TYPE).is_none_or(|content_type| {
            let essence = content_type.to_str().unwrap_or_default().split(';').next();
            // `curl --data` sends the second type by default.
            [
                "application/json",
                "application/x-www-form-urlencoded",
                "application/merge-patch+json",
            ]
            .iter()
            .any(|known| essence.is_some_and(|e| e.trim().eq_ignore_ascii_case(known)))
        });
        if !is_json {
            return Err(Problem::new(415, "not-json", "send the body as application/json"));
        }
        self.whole_body(parts, body, len_max).await
    }

    /// Reads a request body of any type and at most `len_max` bytes.
    pub(super) async fn whole_body(
        &self,
        parts: &Parts,
        body: Upload,
        len_max: usize,
    ) -> Result<BufferedBody<'_>, Problem> {
        if parts.headers.contains_key(CONTENT_RANGE) {
            let detail = "partial writes are not supported: send the body without Content-Range";
            return Err(Problem::new(400, "partial-write", detail));
        }
        let body = self.read_buffered(body, len_max).await;
        body.inspect(|body| AuditedBody::note(parts, &body.bytes)).map_err(|error| {
            let detail = format!("the body exceeds the limit of {}", ByteSize::from(len_max));
            error.problem("body-too-large", &detail)
        })
    }

    /// Reads and deserializes a JSON body with settings. The error response shows `example`.
    pub(super) async fn parse_body<T: DeserializeOwned>(
        &self,
        parts: &Parts,
        body: Upload,
        example: &str,
    ) -> Result<T, Problem> {
        let body = self.json_body(parts, body, SETTINGS_LEN_MAX).await?;
        parse_json(&body.bytes).map_err(|why| {
            Problem::new(400, "bad-body", &format!("{why}; a valid body is {example}"))
        })
    }

    /// Checks that the request has no body.
    pub(super) async fn reject_body(&self, body: &mut Upload) -> Result<(), Problem> {
        // Of a chunked or HTTP/2 body, only its first frames show whether it is empty.
        let has_content = async {
            while body.size_hint().lower() == 0 {
                match body.frame().await {
                    None => return false,
                    Some(Ok(frame)) if frame.data_ref().is_none_or(|data| data.is_empty()) => {}
                    Some(_) => break,
                }
            }
            true
        };
        if tokio::time::timeout(self.shared.stall_timeout, has_content).await == Ok(false) {
            return Ok(());
        }
        let detail = "this request takes no body: pass its parameters in the query";
        Err(Problem::new(400, "unexpected-body", detail))
    }
}
