//! TLS between clients and nodes, with rustls.
//!
//! One type, `Channel`, encrypts a connection on either side and over any kind of socket, so a
//! connection can move from a worker to the control plane in any state.

mod channel;
mod connector;
mod error;
mod options;
mod pem;
mod remedy;
mod stream;
#[cfg(test)]
mod tests;
mod verifier;

pub use channel::{Channel, PlainText, SEALED_LEN_MAX};
pub use connector::Connector;
pub use error::describe;
pub use options::TlsOptions;
pub use pem::{PemFile, read_pem};
pub use stream::Transport;
pub use verifier::Pinning;

/// Returns the cryptography of `ring`.
#[expect(deprecated, reason = "the provider with post-quantum algorithms is a large C build")]
#[must_use]
pub fn provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
