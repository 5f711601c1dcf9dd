//! Turns an `Idempotency-Key` into a [request id](ringhold_request::client_request). That happens
//! on the client's node, because only it knows the user.

pub(super) mod claim;

use hyper::Method;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use ringhold_node::authorize::http::namespace_of;
use ringhold_node::commands::http::idempotency::request_id_of;
use ringhold_request::client_request::{HEADER, SentId};
use ringhold_wire::http::decode::Decoder;
use tokio::sync::watch;

use super::access::principal;
use super::routes::{Reply, State};
use super::server::handover::CloseWatch;
use super::server::long_uri;
use super::table::{Class, class_of};

const KEY: &str = "idempotency-key";

/// The idempotency key of a request that it protects, kept in the request's extensions.
#[derive(Clone, Debug)]
pub(super) struct IdempotencyKey(Vec<u8>);

/// Shows a request that runs in a task of its own whether its client still waits.
#[derive(Clone, Debug)]
pub(super) struct Presence(pub(super) watch::Receiver<()>);

/// Completes when the client of a request has closed its connection or reset its stream.
pub(super) async fn client_gone(parts: &Parts) {
    let reset = async {
        match parts.extensions.get().cloned() {
            Some(Presence(mut receiver)) => while receiver.changed().await.is_ok() {},
            // Such a request is dropped with its stream.
            None => std::future::pending().await,
        }
    };
    let connection: &CloseWatch = parts.extensions.get().expect("a request has a connection");
    crate::local_dispatch::until(std::pin::pin!(connection.closed()), reset).await;
}

/// Returns whether a request has an idempotency key that it must [claim] before it runs. The other
/// routes record their responses together with their writes, if they can.
pub(super) fn needs_claim(parts: &Parts) -> bool {
    parts.extensions.get::<IdempotencyKey>().is_some()
        && (is_fill_lease(parts)
            || !matches!(class_of(parts), Class::Key | Class::Batch | Class::Commands))
}

fn is_fill_lease(parts: &Parts) -> bool {
    let path = long_uri::path(parts);
    parts.method == Method::POST && path.ends_with(":fill-lease") && class_of(parts) == Class::Key
}

/// Tells the client that its idempotency key or request id has not protected the request.
pub(super) fn mark_ignored(mut reply: Reply) -> Reply {
    reply.headers_mut().insert("ringhold-idempotency", HeaderValue::from_static("ignored"));
    reply
}

/// Adds the [`IdempotencyKey`] to a request that has one. Returns whether a key or an id is
/// ignored.
///
/// # Errors
///
/// The explanation of an invalid header.
pub(super) fn accept_idempotency_key(parts: &mut Parts) -> Result<bool, &'static str> {
    if parts.headers.get(HEADER).is_some_and(|it| SentId::parse(it.as_bytes()).is_none()) {
        return Err("a request id is NAME.NUMBER, both in hexadecimal");
    }
    let (class, has_id) = (class_of(parts), parts.headers.contains_key(HEADER));
    let mut values = parts.headers.get_all(KEY).into_iter().map(HeaderValue::as_bytes);
    let Some(value) = values.next().filter(|_| !parts.method.is_safe()) else {
        return Ok(has_id && !matches!(class, Class::Key | Class::Commands));
    };
    if class == Class::Emergency {
        return Ok(true);
    }
    let key = if let [b'"', inner @ .., b'"'] = value { inner } else { value };
    if values.next().is_some() || has_id || key.is_empty() {
        return Err("send one Idempotency-Key with a unique text, and no Ringhold-Request");
    }
    parts.extensions.insert(IdempotencyKey(key.to_vec()));
    Ok(false)
}

impl State {
    /// Returns the tag for the idempotency key of a `request`. A key is unique within its `scope`.
    pub(super) fn idempotency_tag(
        &self,
        parts: &Parts,
        scope: &[&[u8]],
        request: &[&[u8]],
    ) -> Option<SentId> {
        let IdempotencyKey(key) = parts.extensions.get()?;
        let scope = [&[principal(parts).user.name().as_bytes(), key], scope].concat();
        Some(request_id_of(&scope, request, &self.shared.node))
    }

    /// Like [`Self::idempotency_tag`], for a key request in its plain form.
    pub(super) fn key_request_tag(
        &self,
        parts: &Parts,
        head: &[u8],
        body: &[u8],
    ) -> Option<SentId> {
        parts.extensions.get::<IdempotencyKey>().filter(|_| !is_fill_lease(parts))?;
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
