//! TLS between clients and nodes, with rustls.
//!
//! One type, `Channel`, encrypts a connection on either side and over any kind of socket, so a
//! connection can move from a worker to the control plane in any state.
//!
//! The public items exist for the `ringhold` command. They are not part of the library's API.

mod channel;
mod connector;
mod error;
mod pem;
mod remedy;
#[cfg(feature = "node")]
pub(crate) mod server;
mod stream;
#[cfg(test)]
mod tests;
mod verifier;

#[cfg(feature = "node")]
pub(crate) use channel::{Channel, SEALED_LEN_MAX};
pub use connector::Connector;
#[cfg(feature = "node")]
pub(crate) use pem::without_byte_order_marks;
pub use stream::Transport;

/// Returns the cryptography of `ring`.
#[expect(deprecated, reason = "the provider with post-quantum algorithms is a large C build")]
fn provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
