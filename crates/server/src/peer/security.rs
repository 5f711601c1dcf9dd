//! The credentials that protect peer connections, and the thread that reloads their files.
//!
//! A node has its cluster secret, optionally a second one from `FILE.next` during a rotation, and
//! optionally a certificate. The second secret has its own file because any text is already a valid
//! single secret. [`PeerSecurity`] outlives a rejoin.
//!
//! A lone node with a password and no secret is *sealed*: it demands a random secret that no other
//! process knows. Unlike a closed port, that tells a joining node what it lacks, and it can begin
//! and end while the node runs.

mod configs;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
pub(super) use configs::{Configs, derive};
use ringhold_cluster::map::Map;
use ringhold_membership::handshake::{Protection, Secret, Terms, TooShort};

use crate::settings::{Safeguard, Settings, SettingsError};
use ringhold_host::random::random_u128;
use ringhold_host::text::read_with_comments;

/// Interval between two reads of the files. A change applies once two reads agree, so that a file
/// that is being written is not used.
const RELOAD_PERIOD: Duration = Duration::from_millis(250);
const CERT_SETTING: &str = "peer-tls-cert-file";
const KEY_SETTING: &str = "peer-tls-key-file";
const CA_SETTING: &str = "peer-tls-ca-file";

/// The current secret and the next one. They are equal except during a rotation.
pub(super) type Secrets = [Secret; 2];

/// A node's credentials at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Credentials {
    pub(super) secrets: Secrets,
    /// The configuration for mutual TLS, if the node has a certificate.
    pub(super) certified: Option<Configs>,
}

/// A node's current credentials and its policy on plain text. The default has no secret.
#[derive(Debug, Default)]
pub struct PeerSecurity {
    credentials: ArcSwap<Credentials>,
    /// Whether the secret is enough for a peer that offers less protection than this node.
    allow_plain_peers: bool,
    /// Whether nodes without a secret or a certificate are accepted too.
    accepts_unsecured: bool,
    /// The secret while the node is sealed.
    seal: Secret,
    is_sealed: AtomicBool,
    /// Dropping the sender stops the reloading thread.
    _stop: Option<SyncSender<()>>,
}

/// The reason why the credentials for peers cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error("cannot read {}: {cause}", .path.display())]
    SecretFile { path: PathBuf, cause: io::Error },
    #[error("{} does not contain a valid secret: {cause}", .path.display())]
    Secret { path: PathBuf, cause: TooShort },
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    System(#[from] io::Error),
}

impl PeerSecurity {
    /// Loads the credentials, and keeps reloading them until the result is dropped.
    ///
    /// # Errors
    ///
    /// [`SecurityError`] if a file is unreadable or invalid, or the thread cannot be started.
    pub fn start(config: &Settings) -> Result<Arc<Self>, SecurityError> {
        let given = config.secret.clone().and_then(Result::ok);
        let secret_file = config.secret_file.clone().filter(|_| given.is_none());
        let secrets = match &secret_file {
            Some(path) => read_secrets(path)?,
            None => [(); 2].map(|()| given.clone().unwrap_or_default()),
        };
        if secrets.iter().any(Secret::is_weak) {
            tracing::warn!(
                "the cluster secret can be guessed from recorded traffic: rotate it to the output \
                 of `openssl rand -hex 32`"
            );
        }
        let files = CertificateFiles::of(config)?;
        let pems = files.as_ref().map(CertificateFiles::read).transpose()?;
        let certified = pems.as_ref().map(Configs::of_certificate).transpose()?;
        // A pipe can be read only once.
        let reloader = Reloader {
            secrets: secret_file.filter(|it| it.is_file()).zip(Some(Watch::new(secrets.clone()))),
            certificate: files.filter(CertificateFiles::are_regular).zip(pems.map(Watch::new)),
        };
        let seal = format!("{:032x}", random_u128()?);
        let (stop, stopped) = sync_channel(0);
        let security = Arc::new(Self {
            credentials: ArcSwap::from_pointee(Credentials { secrets, certified }),
            allow_plain_peers: config.allow_plain_peers.unwrap_or(false),
            accepts_unsecured: config.allow_without.contains(&Safeguard::Secret),
            seal: Secret::parse(&seal).expect("32 digits are enough"),
            is_sealed: AtomicBool::new(false),
            _stop: Some(stop),
        });
        if reloader.secrets.is_some() || reloader.certificate.is_some() {
            let (weak, span) = (Arc::downgrade(&security), tracing::Span::current());
            let run = move || span.in_scope(|| reloader.run(&weak, &stopped));
            let thread = std::thread::Builder::new().name("peer-keys".to_owned());
            thread.spawn(run)?;
        }
        Ok(security)
    }

    /// Seals or unseals the node for the users in `map`.
    ///
    /// A cluster is never sealed, because its nodes would lose each other. It gets a password only
    /// through a node of release 0.4.0, and its nodes then do not start again without a secret.
    pub fn follow(&self, config: &Settings, map: Option<&Map>) {
        let is_sealed = (self.is_sealed() || !config.peer_proof().admits_strangers(map))
            && config.must_refuse_peers(map);
        if is_sealed != self.is_sealed.swap(is_sealed, Relaxed) {
            let secret = if is_sealed { self.seal.clone() } else { Secret::default() };
            self.update(|credentials| credentials.secrets = [secret.clone(), secret]);
        }
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.is_sealed.load(Relaxed)
    }

    /// Returns when the certificate in use expires.
    pub fn expiry(&self) -> Option<rustls::pki_types::UnixTime> {
        self.credentials.load().certified.as_ref()?.expiry
    }

    pub(super) fn credentials(&self) -> Arc<Credentials> {
        self.credentials.load_full()
    }

    /// Returns the terms on which a node with `credentials` accepts a connection now.
    pub(super) fn terms(&self, credentials: &Credentials) -> Terms {
        let has_secret = !credentials.secrets[0].key().is_empty();
        let offered = match (&credentials.certified, has_secret) {
            (Some(_), _) => Protection::Certificate,
            (None, true) => Protection::Secret,
            (None, false) => Protection::Plain,
        };
        // Without a secret, nothing would authenticate a peer that has no certificate.
        let is_lenient = has_secret && self.allow_plain_peers;
        let required = if is_lenient { Protection::Plain } else { offered };
        let (secrets, accepts_unsecured) = (credentials.secrets.clone(), self.accepts_unsecured);
        Terms { secrets, offered, required, accepts_unsecured }
    }

    fn update(&self, change: impl FnOnce(&mut Credentials)) {
        let mut credentials = Credentials::clone(&self.credentials());
        change(&mut credentials);
        self.credentials.store(Arc::new(credentials));
    }
}

fn read_secrets(path: &Path) -> Result<Secrets, SecurityError> {
    let mut next = path.as_os_str().to_owned();
    next.push(".next");
    // In this order, the next secret is seen even if it is renamed between the two reads.
    let next = read_secret(Path::new(&next));
    let current = read_secret(path)?;
    match next {
        Err(SecurityError::SecretFile { cause, .. }) if cause.kind() == io::ErrorKind::NotFound => {
            Ok([current.clone(), current])
        }
        next => Ok([current, next?]),
    }
}

fn read_secret(path: &Path) -> Result<Secret, SecurityError> {
    let text = read_with_comments(path, Secret::is_comment)
        .map_err(|cause| SecurityError::SecretFile { path: path.to_owned(), cause })?;
    Secret::parse(&text).map_err(|cause| SecurityError::Secret { path: path.to_owned(), cause })
}

fn invalid(setting: &'static str, reason: String) -> SettingsError {
    SettingsError { setting, reason }
}

/// The files for mutual TLS.
struct CertificateFiles {
    cert: PathBuf,
    key: PathBuf,
    ca: PathBuf,
}

/// The contents of [`CertificateFiles`].
#[derive(Clone, PartialEq)]
struct Pems {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

impl CertificateFiles {
    fn of(config: &Settings) -> Result<Option<Self>, SettingsError> {
        let paths =
            [&config.peer_tls_cert_file, &config.peer_tls_key_file, &config.peer_tls_ca_file];
        let missing = match paths.map(Clone::clone) {
            [None, None, None] => return Ok(None),
            [Some(cert), Some(key), Some(ca)] => return Ok(Some(Self { cert, key, ca })),
            [None, _, _] => CERT_SETTING,
            [_, None, _] => KEY_SETTING,
            [_, _, None] => CA_SETTING,
        };
        let problem =
            format!("is missing: set all of --{CERT_SETTING}, --{KEY_SETTING} and --{CA_SETTING}");
        Err(invalid(missing, problem))
    }

    fn are_regular(&self) -> bool {
        [&self.cert, &self.key, &self.ca].iter().all(|path| path.is_file())
    }

    fn read(&self) -> Result<Pems, SettingsError> {
        let read = |setting, path: &Path| {
            ringhold_host::tls::read_pem(path).map_err(|error| {
                invalid(setting, format!("cannot read {}: {error}", path.display()))
            })
        };
        Ok(Pems {
            cert: read(CERT_SETTING, &self.cert)?,
            key: read(KEY_SETTING, &self.key)?,
            ca: read(CA_SETTING, &self.ca)?,
        })
    }
}

/// Tracks the contents of files across reads.
struct Watch<T> {
    applied: T,
    last: Result<T, String>,
    /// Whether a problem with `last` has been logged.
    is_reported: bool,
}

impl<T: Clone + PartialEq> Watch<T> {
    fn new(applied: T) -> Self {
        Self { last: Ok(applied.clone()), applied, is_reported: false }
    }

    /// Calls `apply` if `read` is new and equals the previous read. A failure is logged once but
    /// retried, because a certificate can become valid without changing.
    fn observe(&mut self, read: Result<T, String>, apply: impl FnOnce(&T) -> Result<(), String>) {
        if read != self.last {
            (self.last, self.is_reported) = (read, false);
        } else if read.as_ref() != Ok(&self.applied) {
            match read.and_then(|contents| apply(&contents).map(|()| contents)) {
                Ok(contents) => self.applied = contents,
                Err(_) if self.is_reported => {}
                Err(error) => {
                    self.is_reported = true;
                    tracing::warn!("keeping the previous peer credentials: {error}");
                }
            }
        }
    }
}

/// The state of the reloading thread. A slow file system must not block the cluster thread.
struct Reloader {
    secrets: Option<(PathBuf, Watch<Secrets>)>,
    certificate: Option<(CertificateFiles, Watch<Pems>)>,
}

impl Reloader {
    fn run(mut self, security: &Weak<PeerSecurity>, stopped: &Receiver<()>) {
        while stopped.recv_timeout(RELOAD_PERIOD) == Err(RecvTimeoutError::Timeout)
            && let Some(security) = security.upgrade()
        {
            self.reload(&security);
        }
    }

    fn reload(&mut self, security: &PeerSecurity) {
        if let Some((path, watch)) = &mut self.secrets {
            watch.observe(read_secrets(path).map_err(|it| it.to_string()), |secrets| {
                security.update(|credentials| credentials.secrets.clone_from(secrets));
                let accepted = if secrets[0] == secrets[1] { "one secret" } else { "two secrets" };
                tracing::info!("reloaded the cluster secret: accepting {accepted}");
                Ok(())
            });
        }
        if let Some((files, watch)) = &mut self.certificate {
            watch.observe(files.read().map_err(|it| it.to_string()), |pems| {
                let configs = Configs::of_certificate(pems).map_err(|it| it.to_string())?;
                security.update(|credentials| credentials.certified = Some(configs));
                tracing::info!("reloaded the peer certificate and its authorities");
                Ok(())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stable_and_valid_contents_are_applied() {
        let (mut watch, mut tried) = (Watch::new("old"), Vec::new());
        for read in ["old", "ne", "", "", "bad", "bad", "bad", "old", "old", "new", "new", "new"] {
            let read = if read.is_empty() { Err("unreadable".to_owned()) } else { Ok(read) };
            watch.observe(read, |&contents| {
                tried.push(contents);
                if contents == "bad" { Err("invalid".to_owned()) } else { Ok(()) }
            });
        }
        assert_eq!((tried, watch.applied), (vec!["bad", "bad", "new"], "new"));
    }
}
