//! The client side of TLS: trusted authorities, the client certificate and the server's name.

use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use super::Transport;
use super::channel::Channel;
use super::error::invalid;
use super::pem::PemFile;
use super::verifier::{Pinning, Unverified};
use crate::tls::TlsOptions;

/// The system's trusted authorities on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Starts TLS on connections to nodes.
#[derive(Clone, Debug)]
pub struct Connector {
    config: Arc<ClientConfig>,
    server_name: Option<Arc<str>>,
}

// The only mutable state is the session cache of rustls, which has its own lock.
impl UnwindSafe for Connector {}
impl RefUnwindSafe for Connector {}

impl Connector {
    /// Reads the files that `options` names.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid.
    pub fn new(options: &TlsOptions) -> io::Result<Self> {
        let builder = ClientConfig::builder_with_provider(super::provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier(options)?);
        let config = match &options.identity {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let (chain, key) = (PemFile::read(chain)?, PemFile::read(key)?);
                builder
                    .with_client_auth_cert(chain.certificates()?, key.key()?)
                    .map_err(|error| chain.pair_error(&key, &error))?
            }
        };
        let server_name = options.server_name.as_deref().map(Arc::from);
        Ok(Self { config: Arc::new(config), server_name })
    }

    /// Wraps a connection to `authority` (`HOST:PORT`). The caller performs the handshake.
    ///
    /// # Errors
    ///
    /// Fails if the host is neither a DNS name nor an IP address.
    pub fn wrap<S>(&self, socket: S, authority: &str) -> io::Result<Transport<S>> {
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        let host = self.server_name.as_deref().unwrap_or(host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| invalid(format!("invalid TLS server name `{host}`")))?;
        let connection =
            ClientConnection::new(Arc::clone(&self.config), name).map_err(io::Error::other)?;
        Ok(Transport { socket, channel: Some(Box::new(Channel::new(connection.into(), None))) })
    }
}

fn verifier(options: &TlsOptions) -> io::Result<Arc<dyn ServerCertVerifier>> {
    if options.is_unverified {
        return Ok(Arc::new(Unverified));
    }
    let path = options.ca_file.clone().or_else(system_bundle);
    let path = path.ok_or_else(|| invalid("the system has no CA certificates: set a CA file"))?;
    let file = PemFile::read(&path)?;
    let verifier =
        WebPkiServerVerifier::builder_with_provider(file.authorities()?.into(), super::provider())
            .build()
            .map_err(|error| file.error(&error.to_string()))?;
    Ok(Arc::new(Pinning { pinned: file.certificates()?, verifier }))
}

fn system_bundle() -> Option<PathBuf> {
    let installed = || SYSTEM_BUNDLES.iter().find(|it| Path::new(it).exists()).map(PathBuf::from);
    std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(installed)
}
