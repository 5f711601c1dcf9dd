//! The TLS settings of a client.

use std::path::PathBuf;

/// TLS settings for `ClientBuilder::tls`. By default, the client trusts the system's authorities
/// and has no certificate.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TlsOptions {
    pub(crate) ca_file: Option<PathBuf>,
    /// The certificate file and the key file.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) server_name: Option<String>,
    pub(crate) is_unverified: bool,
}

impl TlsOptions {
    /// Accepts any certificate, for the source of an import and for a local health check.
    #[doc(hidden)]
    pub const fn unverified(mut self) -> Self {
        self.is_unverified = true;
        self
    }

    /// Trusts only the authorities and the servers' certificates in this PEM file.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_file = Some(path.into());
        self
    }

    /// Sets the client's PEM certificate chain and key, for nodes with `--tls-client-ca-file`.
    pub fn identity(mut self, cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        self.identity = Some((cert_file.into(), key_file.into()));
        self
    }

    /// Expects this name in the certificate of every node, instead of the host of its address. Use
    /// it if the nodes share a certificate and announce IP addresses.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }
}
