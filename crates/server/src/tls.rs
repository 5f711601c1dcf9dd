//! A node's certificate for clients, and its reloading.
//!
//! A thread compares the contents of the files with those in use. Unlike modification times or
//! `inotify`, this detects every kind of replacement, including a swap of symbolic links.

use std::net::SocketAddr;
use std::panic::RefUnwindSafe;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::client::verify_server_cert_signed_by_trust_anchor as verify;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, Error, NamedGroup, RootCertStore, ServerConfig, ServerConnection,
    SupportedCipherSuite,
};

use crate::settings::{Safeguard, Settings};
use ringhold_host::tls::PemFile;
use ringhold_host::tls::Pinning;
use ringhold_host::tls::describe;
use ringhold_host::tls::{Channel, PlainText};

/// Interval between checks of the files.
const WATCH_PERIOD: Duration = Duration::from_secs(1);
/// One client without TLS is logged per period, so that an operator can find the last ones.
const PLAIN_TEXT_LOG_PERIOD: Duration = Duration::from_secs(10);

const RESP_NEEDS_TLS: &str = "-ERR this port requires TLS: use rediss:// or --tls\r\n";
const HTTP_NEEDS_TLS: &str = "HTTP/1.1 400 Bad Request\r\n\
    content-type: application/problem+json\r\nconnection: close\r\n\r\n\
    {\"title\":\"Bad Request\",\"status\":400,\"code\":\"tls-required\",\
    \"detail\":\"this port requires TLS: use https://\"}\n";

/// The protocol inside a TLS connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Application {
    /// HTTP/2 or HTTP/1.1.
    Http,
    Http1,
    Resp,
}

/// Starts TLS on client connections, with the most recent valid certificate.
pub struct Acceptor {
    paths: Files<PathBuf>,
    /// The files that `configs` was built from. The lock also serializes reloads.
    contents: Mutex<Files<PemFile>>,
    configs: ArcSwap<Configs>,
    /// False if a file is a pipe, which would block when it is opened again.
    is_reloadable: bool,
    /// Present if TLS is optional.
    plain_text: Option<Arc<PlainTextUse>>,
}

/// The traffic of the clients that do not use TLS yet.
#[derive(Default)]
struct PlainTextUse {
    received_len: AtomicU64,
    /// The number of the [`PLAIN_TEXT_LOG_PERIOD`] in which a client was last logged.
    logged_period: AtomicU64,
}

impl PlainTextUse {
    fn record(&self, len: usize, client: Option<SocketAddr>) {
        self.received_len.fetch_add(len as u64, Relaxed);
        let period = UnixTime::now().as_secs() / PLAIN_TEXT_LOG_PERIOD.as_secs();
        if let Some(client) = client
            && self.logged_period.swap(period, Relaxed) != period
        {
            tracing::info!(%client, "a client does not use TLS");
        }
    }
}

// A reload replaces whole values, so a panic cannot leave a partial change behind.
impl RefUnwindSafe for Acceptor {}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("paths", &self.paths).finish_non_exhaustive()
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Files<T> {
    chain: T,
    key: T,
    client_ca: Option<T>,
}

/// The configuration for each [`Application`].
struct Configs {
    http: Offers,
    http1: Offers,
    resp: Offers,
    expiry: Option<UnixTime>,
}

/// One configuration with two sets of key exchanges. rustls picks P-384 whenever both sides have
/// it, which takes more CPU time, and a round trip for the key share that most clients omit.
struct Offers {
    all: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl Acceptor {
    /// Loads the files and watches them until the acceptor is dropped. Returns `None` without TLS.
    ///
    /// # Errors
    ///
    /// A file is unreadable or invalid.
    pub fn start(config: &Settings) -> io::Result<Option<Arc<Self>>> {
        let Some((chain, key)) = config.tls_cert_file.clone().zip(config.tls_key_file.clone())
        else {
            return Ok(None);
        };
        let paths = Files { chain, key, client_ca: config.tls_client_ca_file.clone() };
        let is_reloadable =
            [&paths.chain, &paths.key].into_iter().chain(&paths.client_ca).all(|it| it.is_file());
        let contents = paths.read()?;
        let configs = ArcSwap::from_pointee(contents.configs()?);
        let plain_text = config.allow_without.contains(&Safeguard::Tls).then(Arc::default);
        let contents = Mutex::new(contents);
        let acceptor = Arc::new(Self { paths, contents, configs, is_reloadable, plain_text });
        let (watched, span) = (Arc::downgrade(&acceptor), tracing::Span::current());
        let thread = std::thread::Builder::new().name("certificates".to_owned());
        thread.spawn(move || span.in_scope(|| watch(&watched)))?;
        Ok(Some(acceptor))
    }

    /// Applies the files to new connections. After an error, the previous ones stay in effect.
    ///
    /// # Errors
    ///
    /// A file is unreadable or invalid.
    pub fn reload(&self) -> io::Result<()> {
        if !self.is_reloadable {
            return Ok(());
        }
        let mut current = self.contents.lock();
        let contents = self.paths.read()?;
        if contents != *current {
            self.configs.store(Arc::new(contents.configs()?));
            *current = contents;
            tracing::info!("reloaded the TLS certificate from {}", self.paths.chain.display());
        }
        Ok(())
    }

    /// Returns when the certificate in use expires.
    pub fn expiry(&self) -> Option<UnixTime> {
        self.configs.load().expiry
    }

    /// Returns the number of bytes that clients have sent without TLS.
    pub fn plain_text_len(&self) -> u64 {
        self.plain_text.as_ref().map_or(0, |it| it.received_len.load(Relaxed))
    }

    /// Creates the server's end of a new connection. `client` returns the address for the log.
    pub(crate) fn accept(
        &self,
        application: Application,
        client: impl FnOnce() -> Option<SocketAddr>,
    ) -> Box<Channel> {
        let configs = self.configs.load();
        let (offers, reply) = match application {
            Application::Http => (&configs.http, HTTP_NEEDS_TLS),
            Application::Http1 => (&configs.http1, HTTP_NEEDS_TLS),
            Application::Resp => (&configs.resp, RESP_NEEDS_TLS),
        };
        let connect = |config| {
            ServerConnection::new(config).expect("the default fragment size is valid").into()
        };
        let on_plain_text = self.plain_text.clone().map_or(PlainText::Refuse(reply), |usage| {
            let client = client();
            PlainText::Accept(Box::new(move |len| usage.record(len, client)))
        });
        let mut channel = Channel::new(connect(Arc::clone(&offers.all)), Some(on_plain_text));
        let cheaper = Arc::clone(&offers.without_p384);
        channel.selector =
            Some(Box::new(move |hello| shares_group(hello, &cheaper).then(|| connect(cheaper))));
        Box::new(channel)
    }
}

impl Files<PathBuf> {
    fn read(&self) -> io::Result<Files<PemFile>> {
        Ok(Files {
            chain: PemFile::read(&self.chain)?,
            key: PemFile::read(&self.key)?,
            client_ca: self.client_ca.as_deref().map(PemFile::read).transpose()?,
        })
    }
}

impl Files<PemFile> {
    fn configs(&self) -> io::Result<Configs> {
        let provider = provider();
        let verifier = match &self.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(file) => {
                let roots = Arc::new(file.authorities()?);
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
                        .build()
                        .map_err(|error| file.error(&error.to_string()))?;
                Arc::new(Pinning { pinned: file.certificates()?, verifier })
            }
        };
        let chain = self.chain.certificates()?;
        check_validity(&chain[0]).map_err(|error| self.chain.error(&describe(&error)))?;
        let expiry = expiry_of(&chain);
        let build = |provider| {
            ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(io::Error::other)?
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_single_cert(chain.clone(), self.key.key()?)
                .map_err(|error| self.chain.pair_error(&self.key, &error))
        };
        let mut cheaper = CryptoProvider::clone(&provider);
        cheaper.kx_groups.retain(|it| it.name() != NamedGroup::secp384r1);
        let configs = [build(provider)?, build(cheaper.into())?];
        let offering = |protocols: &[&str]| {
            let [all, without_p384] = configs.clone().map(|mut config| {
                config.ignore_client_order = true;
                config.alpn_protocols = protocols.iter().map(|it| it.as_bytes().to_vec()).collect();
                Arc::new(config)
            });
            Offers { all, without_p384 }
        };
        Ok(Configs {
            // The workers serve HTTP/1.1 for a quarter of the CPU time of HTTP/2.
            http: offering(&["http/1.1", "h2", "http/1.0"]),
            http1: offering(&["http/1.1", "http/1.0"]),
            resp: offering(&[]),
            expiry,
        })
    }
}

/// Returns whether `bytes` has a complete `ClientHello` that lists a key exchange of `config`.
fn shares_group(mut bytes: &[u8], config: &ServerConfig) -> bool {
    let mut acceptor = rustls::server::Acceptor::default();
    let accepted = acceptor.read_tls(&mut bytes).ok().and_then(|_| acceptor.accept().ok()?);
    accepted.is_some_and(|accepted| {
        let listed = accepted.client_hello().named_groups().unwrap_or_default();
        config.crypto_provider().kx_groups.iter().any(|it| listed.contains(&it.name()))
    })
}

/// Returns the cryptography with the server's order of cipher suites. TLS 1.2 cannot renew its
/// keys, so rustls closes a connection with AES-GCM after 2²⁴ records. `ChaCha20` has no such
/// limit.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(ringhold_host::tls::provider());
    provider.cipher_suites.sort_by_key(|suite| match suite {
        SupportedCipherSuite::Tls13(_) => 0,
        SupportedCipherSuite::Tls12(suite) => u64::MAX - suite.common.confidentiality_limit,
    });
    provider.into()
}

/// Checks that a certificate is well-formed and valid now. Verification checks the dates before the
/// issuer, so it needs no authority for that.
fn check_validity(certificate: &CertificateDer<'_>) -> Result<(), Error> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    match verify(&parsed, &RootCertStore::empty(), &[], UnixTime::now(), &[]) {
        Err(
            error @ Error::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYetContext { .. },
            ),
        ) => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns when the first certificate of `chain` to expire does so. `webpki` reveals the date only
/// in the error for a later time.
pub(crate) fn expiry_of(chain: &[CertificateDer<'_>]) -> Option<UnixTime> {
    let end_of_time = UnixTime::since_unix_epoch(Duration::from_secs(1 << 40));
    let not_after = |certificate| {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        match verify(&parsed, &RootCertStore::empty(), &[], end_of_time, &[]) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after, ..
            })) => Some(not_after),
            Ok(()) | Err(_) => None,
        }
    };
    chain.iter().filter_map(not_after).min()
}

fn watch(acceptor: &Weak<Acceptor>) {
    let (mut previous, mut repeats) = (None, 0_u64);
    loop {
        std::thread::park_timeout(WATCH_PERIOD);
        let Some(acceptor) = acceptor.upgrade() else { return };
        let failure = acceptor.reload().err().map(|error| error.to_string());
        repeats = if failure == previous { repeats + 1 } else { 0 };
        // A single failure is normal while the certificate and the key are replaced one by one.
        if let (Some(failure), 1) = (&failure, repeats) {
            tracing::error!("{failure}; keeping the previous TLS certificate");
        }
        previous = failure;
    }
}

/// Logs `error` if it is a TLS failure, at most once per second, because anyone can cause one.
pub fn log_failure(error: &io::Error, client: impl FnOnce() -> io::Result<SocketAddr>) {
    static LOGGED_SECS: AtomicU64 = AtomicU64::new(0);
    if error.kind() != io::ErrorKind::InvalidData {
        return;
    }
    let now_secs = UnixTime::now().as_secs();
    if LOGGED_SECS.swap(now_secs, Relaxed) != now_secs {
        let client = client().ok().map(tracing::field::display);
        tracing::warn!(client, "closed a TLS connection: {error}");
    }
}
