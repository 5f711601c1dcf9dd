//! HTTP/1.1 codecs (RFC 9110, 9112): key requests, which the workers serve directly, and responses
//! as read by clients.

pub mod decode;
pub mod encode;
pub mod path;
pub mod prefix_cache;
pub mod response;
mod target;

#[cfg(test)]
mod tests;
