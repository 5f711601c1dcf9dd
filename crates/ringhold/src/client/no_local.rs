//! Replaces `local` in a build without the `node` feature, where no client has an in-process node.

use std::time::Duration;

use bytes::Bytes;

use super::oneshot::ResponseReceiver;
use super::request::Request;

/// Has no values, so none of the functions below can be called.
pub(super) enum LocalNode {}

pub(super) fn read_now(node: &LocalNode, _: &[u8]) -> Option<Option<Bytes>> {
    match *node {}
}

pub(super) fn locate(node: &LocalNode, _: &str, _: &[u8]) -> Vec<String> {
    match *node {}
}

pub(super) fn is_stopped(node: &LocalNode) -> bool {
    match *node {}
}

pub(super) fn why_down(node: &LocalNode) -> Option<&'static str> {
    match *node {}
}

pub(super) fn send(
    node: &LocalNode,
    _: &Request<'_>,
    _: &[u8],
    _: Duration,
) -> Result<ResponseReceiver, &'static str> {
    match *node {}
}
