//! The credentials and TLS flags of all subcommands that connect to a node.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use parking_lot::Mutex;
use ringhold::client::{TlsOptions, Url};
use ringhold_host::text::read_text;
use ringhold_host::tls::{Connector, Transport};
use ringhold_types::text::content_lines;

/// Reads a password file. A command may create several clients, and a pipe can be read only once.
fn read_once(path: &Path) -> anyhow::Result<String> {
    static TEXTS: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());
    let mut texts = TEXTS.lock();
    if !texts.contains_key(path) {
        let text = read_text(path)
            .with_context(|| format!("cannot read the password file {}", path.display()))?;
        texts.insert(path.to_owned(), text);
    }
    Ok(texts[path].clone())
}

/// Flags for authentication and TLS.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct AccessArgs {
    /// Take the endpoint, user and TLS settings from this table of --profiles-file
    #[arg(long, env = "RINGHOLD_PROFILE", value_name = "NAME")]
    pub(crate) profile: Option<String>,
    /// TOML file with profiles [default: ~/.config/ringhold/profiles.toml]
    #[arg(long, env = "RINGHOLD_PROFILES_FILE", value_name = "FILE")]
    pub(crate) profiles_file: Option<PathBuf>,
    /// User name [default: the default user]
    #[arg(long, env = "RINGHOLD_USER", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// File with the password; blank lines and # comments are skipped
    #[arg(long, env = "RINGHOLD_PASSWORD_FILE", value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Use TLS and trust the authorities in this PEM file [default: those of the system]
    #[arg(long, env = "RINGHOLD_TLS_CA_FILE", value_name = "FILE")]
    pub(crate) tls_ca_file: Option<PathBuf>,
    /// PEM client certificate, for nodes that require one
    #[arg(long, env = "RINGHOLD_CERT_FILE", value_name = "FILE", requires = "key_file")]
    pub(crate) cert_file: Option<PathBuf>,
    /// PEM private key of the client certificate
    #[arg(long, env = "RINGHOLD_KEY_FILE", value_name = "FILE", requires = "cert_file")]
    pub(crate) key_file: Option<PathBuf>,
    /// Name to expect in the node's certificate [default: the host of --endpoint]
    #[arg(long, env = "RINGHOLD_TLS_SERVER_NAME", value_name = "NAME")]
    pub(crate) tls_server_name: Option<String>,
}

/// A password with an optional user name.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Login {
    /// Returns the value of the `Authorization` header.
    pub(crate) fn authorization(&self) -> String {
        let Self { user, password } = self;
        match user {
            Some(user) => format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))),
            None => format!("Bearer {password}"),
        }
    }
}

/// Returns the password that a command takes from a file with this `text`.
pub(crate) fn first_password(text: &str) -> Option<&str> {
    content_lines(text).next().map(|(_, line)| line)
}

impl AccessArgs {
    /// Returns the credentials, if there are any. Those of `url` override the flags, and `password`
    /// overrides the password file.
    pub(crate) fn login(&self, url: &Url, password: Option<&str>) -> anyhow::Result<Option<Login>> {
        let mut password = match (password, &self.password_file) {
            (Some(password), _) => Some(password.to_owned()),
            (None, Some(path)) => {
                Some(first_password(&read_once(path)?).unwrap_or_default().to_owned())
            }
            (None, None) => None,
        };
        let mut user = self.user.clone();
        url.apply_login(&mut user, &mut password);
        if user.is_none() && password.is_none() {
            return Ok(None);
        }
        let password = password.unwrap_or_default();
        ensure!(!password.contains(['\r', '\n', '\0']), "the password has a control character");
        Ok(Some(Login { user, password }))
    }

    /// Returns the TLS settings if the scheme or any flag selects TLS.
    pub(crate) fn tls(&self, url: &Url) -> Option<TlsOptions> {
        let mut tls = url.is_tls.then(TlsOptions::default);
        if let Some(path) = &self.tls_ca_file {
            tls = Some(tls.unwrap_or_default().ca_file(path));
        }
        if let (Some(cert), Some(key)) = (&self.cert_file, &self.key_file) {
            tls = Some(tls.unwrap_or_default().identity(cert, key));
        }
        if let Some(name) = &self.tls_server_name {
            tls = Some(tls.unwrap_or_default().server_name(name));
        }
        tls
    }
}

/// Parses the value of `--endpoint`.
pub(crate) fn parse_endpoint(text: &str) -> anyhow::Result<Url> {
    Url::parse(text.trim()).map_err(|it| anyhow!("invalid endpoint {}: {}", it.node, it.why))
}

/// Tries each endpoint of a comma-separated `list`. If all fail, returns the first error.
pub(crate) fn first_usable<'a, T>(
    list: &'a str,
    attempt: impl FnMut(&'a str) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let endpoints = list.split(',').map(str::trim);
    endpoints.clone().try_for_each(|it| parse_endpoint(it).map(drop))?;
    let mut results = endpoints.map(attempt);
    let first = results.next().expect("a split has at least one part");
    first.or_else(|error| results.find_map(Result::ok).ok_or(error))
}

/// Performs the TLS handshake with `authority` on a blocking socket, if `tls` is set and the socket
/// is not a Unix socket.
pub(crate) fn secure<S: Read + Write>(
    socket: S,
    authority: &str,
    tls: Option<&Connector>,
) -> anyhow::Result<Transport<S>> {
    let tls = tls.filter(|_| !authority.starts_with(crate::dial::UNIX));
    let Some(tls) = tls else { return Ok(Transport::plain(socket)) };
    let mut stream = tls.wrap(socket, authority)?;
    stream.handshake().context("the TLS handshake failed")?;
    Ok(stream)
}
