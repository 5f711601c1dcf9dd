//! Turns an `Idempotency-Key` into a [request id](ringhold_request::client_request). That happens
//! on the client's node, because only it knows the user.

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
const KEY_LEN_MAX: usize = 255;

/// The idempotency key of a request that it protects, kept in the request's extensions.
#[derive(Clone, Debug)]
pub(super) struct IdempotencyKey(Vec<u8>);

/// Whether a response has to say that its request's key had no effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyStatus {
    is_ignored: bool,
}

impl KeyStatus {
    pub(super) fn mark(self, mut reply: Reply) -> Reply {
        if self.is_ignored {
            reply.headers_mut().insert("ringhold-idempotency", HeaderValue::from_static("ignored"));
        }
        reply
    }
}

impl State {
    /// Adds the [`IdempotencyKey`] to a request that has one.
    ///
    /// # Errors
    ///
    /// The explanation of an invalid header.
    pub(super) fn accept_idempotency_key(
        &self,
        parts: &mut Parts,
    ) -> Result<KeyStatus, &'static str> {
        if parts.headers.get(HEADER).is_some_and(|it| RequestTag::parse(it.as_bytes()).is_none()) {
            return Err("a request id is NAME.NUMBER, both in hexadecimal");
        }
        let mut values = parts.headers.get_all(KEY).into_iter().map(HeaderValue::as_bytes);
        let Some(value) = values.next().filter(|_| !parts.method.is_safe()) else {
            return Ok(KeyStatus { is_ignored: false });
        };
        // Earlier releases ignore the header, so it must not fail requests during an upgrade.
        let is_enabled = !self.shared.shards.is_routed()
            || self.shared.status.view().is_none_or(|it| it.map.has_records());
        if !is_enabled
            || !matches!(
                resource(long_uri::path(parts)),
                Some(Resource::Key { .. } | Resource::Batch | Resource::Commands { .. })
            )
        {
            return Ok(KeyStatus { is_ignored: true });
        }
        let key = if let [b'"', inner @ .., b'"'] = value { inner } else { value };
        if values.next().is_some()
            || parts.headers.contains_key(HEADER)
            || !(1..=KEY_LEN_MAX).contains(&key.len())
        {
            return Err(
                "send one Idempotency-Key of 1 to 255 bytes, such as a UUID, and no Ringhold-Request",
            );
        }
        parts.extensions.insert(IdempotencyKey(key.to_vec()));
        Ok(KeyStatus { is_ignored: false })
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
