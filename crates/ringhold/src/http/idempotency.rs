//! Turns an `Idempotency-Key` into a [request id](ringhold_request::client_request). That happens
//! on the client's node, because only it knows the user.

use hyper::Method;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use ringhold_node::commands::http::idempotency::tag_of;
use ringhold_node::commands::http::namespace_of;
use ringhold_request::client_request::{HEADER, RequestTag};
use ringhold_wire::http::decode::Decoder;
use ringhold_wire::http::routes::{Resource, resource};

use super::access::principal;
use super::routes::{Reply, State};
use super::server::long_uri;

const KEY: &str = "idempotency-key";

/// The idempotency key of a request that it protects, kept in the request's extensions.
#[derive(Clone, Debug)]
pub(super) struct IdempotencyKey(Vec<u8>);

/// Tells the client that its idempotency key or request id has not protected the request.
pub(super) fn mark_ignored(mut reply: Reply) -> Reply {
    reply.headers_mut().insert("ringhold-idempotency", HeaderValue::from_static("ignored"));
    reply
}

impl State {
    /// Adds the [`IdempotencyKey`] to a request that has one. Returns whether a key or an id is
    /// ignored, as in earlier releases, whose clients must keep working.
    ///
    /// # Errors
    ///
    /// The explanation of an invalid header.
    pub(super) fn accept_idempotency_key(&self, parts: &mut Parts) -> Result<bool, &'static str> {
        if parts.headers.get(HEADER).is_some_and(|it| RequestTag::parse(it.as_bytes()).is_none()) {
            return Err("a request id is NAME.NUMBER, both in hexadecimal");
        }
        let (path, has_id) = (long_uri::path(parts), parts.headers.contains_key(HEADER));
        let mut values = parts.headers.get_all(KEY).into_iter().map(HeaderValue::as_bytes);
        let Some(value) = values.next().filter(|_| !parts.method.is_safe()) else {
            return Ok(has_id
                && !matches!(
                    resource(path),
                    Some(Resource::Key { .. } | Resource::Commands { .. })
                ));
        };
        let is_post = parts.method == Method::POST;
        let is_supported = match resource(path) {
            Some(Resource::Key { .. }) if is_post => {
                path.contains(':') && !path.ends_with(":fill-lease")
            }
            Some(Resource::Key { .. }) => matches!(parts.method, Method::PUT | Method::DELETE),
            other => is_post && matches!(other, Some(Resource::Batch | Resource::Commands { .. })),
        };
        let is_enabled = !self.shared.shards.is_routed()
            || self.shared.status.view().is_none_or(|it| it.map.has_records());
        if !is_supported || !is_enabled {
            return Ok(true);
        }
        let key = if let [b'"', inner @ .., b'"'] = value { inner } else { value };
        if values.next().is_some() || has_id || key.is_empty() {
            return Err("send one Idempotency-Key with a unique text, and no Ringhold-Request");
        }
        parts.extensions.insert(IdempotencyKey(key.to_vec()));
        Ok(false)
    }

    /// Returns the tag for the idempotency key of a `request`. A key is unique within its `scope`.
    pub(super) fn idempotency_tag(
        &self,
        parts: &Parts,
        scope: &[&[u8]],
        request: &[&[u8]],
    ) -> Option<RequestTag> {
        let IdempotencyKey(key) = parts.extensions.get()?;
        let scope = [&[principal(parts).user.name().as_bytes(), key], scope].concat();
        Some(tag_of(&scope, request, &self.shared.node))
    }

    /// Like [`Self::idempotency_tag`], for a key request in its plain form.
    pub(super) fn key_request_tag(
        &self,
        parts: &Parts,
        head: &[u8],
        body: &[u8],
    ) -> Option<RequestTag> {
        parts.extensions.get::<IdempotencyKey>()?;
        let request = Decoder::new().decode(head).ok()??;
        let namespace = namespace_of(&request, &self.shared.node)?.0.to_le_bytes();
        // A retry may go to another node.
        let lines = head.split(|it| *it == b'\n').filter(|it| !it.starts_with(b"host:"));
        self.idempotency_tag(
            parts,
            &[b"key", &namespace, &request.key],
            &Vec::from_iter(lines.chain([body])),
        )
    }
}
