//! Executes a key request in the plain form that workers parse, and parses its response back. The
//! behavior of the key routes is therefore defined in one place.

use hyper::body::Bytes;
use hyper::header::{
    CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HOST, HeaderName,
    HeaderValue, IF_MATCH, IF_NONE_MATCH,
};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use ringhold_node::connection::large_value::Body;
use ringhold_node::session::Session;
use ringhold_wire::http::encode::Head;
use ringhold_wire::http::response::{Decoder, RequestMethod};

use super::access::principal;
use super::routes::{Reply, State};
use super::server::body::ResponseBody;
use super::server::long_uri;
use crate::admin::problem::Problem;
use crate::local_dispatch::RequestOutput;

/// Request headers that affect key requests.
const FIELDS: [HeaderName; 8] = [
    CONTENT_ENCODING,
    CONTENT_RANGE,
    CONTENT_TYPE,
    IF_MATCH,
    IF_NONE_MATCH,
    HeaderName::from_static("ringhold-fill-lease"),
    HeaderName::from_static(ringhold_request::client_request::HEADER),
    HeaderName::from_static("ringhold-ttl"),
];

impl State {
    /// Executes a key request as a worker would. `pages` holds the body if the store already has
    /// it.
    pub(super) async fn serve(
        &self,
        parts: &Parts,
        body: &[u8],
        pages: Option<Body>,
    ) -> Result<Reply, Problem> {
        let mut head = plain_head(parts, pages.as_ref().map_or(body.len(), Body::len));
        if pages.is_none()
            && let Some(tag) = self.key_request_tag(parts, &head, body)
        {
            tag.add_header(&mut head, 0);
        }
        let session = pages.map_or_else(Session::http_internal, Session::http_with_body);
        let request = self.local.serve(session.on_behalf_of(principal(parts)), [&head, body]);
        parse_response(request.response().await, head.starts_with(b"HEAD "))
            .ok_or_else(|| Problem::new(500, "internal", "failed to parse the internal response"))
    }
}

/// Parses a request's output into a hyper response.
fn parse_response(RequestOutput { bytes, large }: RequestOutput, is_head: bool) -> Option<Reply> {
    let method = if is_head { RequestMethod::Head } else { RequestMethod::Other };
    let read = Decoder::new().decode(&bytes, method).ok().flatten()?;
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::from_u16(read.status).ok()?;
    let mut is_valid = true;
    let fields = read.fields(|name, value| {
        let name = HeaderName::from_bytes(name.as_bytes());
        let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value)) else {
            is_valid = false;
            return;
        };
        if name != CONNECTION && (name != CONTENT_LENGTH || is_head) {
            response.headers_mut().append(name, value);
        }
    });
    if fields.is_err() || !is_valid {
        return None;
    }
    let head_len = read.bytes.len();
    let buffer = Bytes::from(bytes);
    let mut at = head_len;
    for (place, insert) in large {
        response.body_mut().push(buffer.slice(at..place));
        response.body_mut().push_large(insert.value, insert.start, insert.len);
        at = place;
    }
    response.body_mut().push(buffer.slice(at..));
    Some(response)
}

/// Returns the target host. The authority in the request line, or the HTTP/2 `:authority`, takes
/// precedence over `Host` (RFC 9112, 3.2.2).
pub(super) fn host_of(parts: &Parts) -> Option<&[u8]> {
    let authority = parts.uri.authority().map(|authority| authority.as_str().as_bytes());
    authority.or_else(|| parts.headers.get(HOST).map(HeaderValue::as_bytes))
}

/// Encodes the request head in the plain form that workers parse.
pub(super) fn plain_head(parts: &Parts, body_len: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut head = Head::request(&mut bytes, parts.method.as_str(), long_uri::target(parts));
    head.number("content-length", u64::try_from(body_len).unwrap_or(u64::MAX));
    head.field("host", host_of(parts).unwrap_or_default());
    for name in FIELDS {
        for value in parts.headers.get_all(&name) {
            head.field(name.as_str(), value.as_bytes());
        }
    }
    head.end();
    bytes
}
