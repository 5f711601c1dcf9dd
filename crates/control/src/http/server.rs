//! HTTP transport of the control thread: message framing, request bodies and timeouts.

pub(crate) mod body;
pub(crate) mod body_budget;
pub(crate) mod framing;
pub(crate) mod handover;
pub(crate) mod idle_timeout;
pub(crate) mod long_uri;
pub(crate) mod read_body;
pub(crate) mod unauthenticated;
pub(crate) mod upload;
