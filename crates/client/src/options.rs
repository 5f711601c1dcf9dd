//! How a client connects to nodes.

use std::sync::Arc;

use ringhold_host::tls::Connector;

/// The loaded [`TlsOptions`](crate::TlsOptions), or the reason why every connection fails.
pub(super) type Tls = Result<Connector, Arc<str>>;

/// The protocol that a [`Client`](crate::Client) uses for key operations. Results and errors are
/// the same with either.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Transport {
    /// HTTP/1.1.
    #[default]
    Http,
    /// RESP, the Redis protocol, which uses less CPU time on both client and server.
    ///
    /// Keys in the default namespace are read and written through the nodes' `--resp` addresses.
    /// The HTTP addresses must also be reachable, because everything else uses HTTP: the cluster
    /// map, other namespaces, key listing, events, near cache invalidations and the fill leases of
    /// [`get_or_load`](crate::Client::get_or_load).
    Resp,
}

/// The credentials and protocol used to connect to nodes.
#[derive(Clone, Default)]
pub(super) struct ConnectionOptions {
    pub(super) user: Option<String>,
    pub(super) tls: Option<Tls>,
    pub(super) password: Option<String>,
    pub(super) transport: Transport,
}
