//! Listen addresses, such as `127.0.0.1:7380`, `[::1]:7380`, `localhost:7380` or `unix:PATH`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// An IPv4 or IPv6 address and port. Port 0 picks a free port.
    Tcp(SocketAddr),
    /// The path of a Unix socket, which is created at startup and removed at shutdown. Restricting
    /// access, for example with mode 0700 on its directory, is up to the user.
    Unix(PathBuf),
}

impl ListenAddress {
    /// Returns the IPv4 loopback address with `port`.
    #[must_use]
    pub fn loopback(port: u16) -> Self {
        Self::Tcp(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port))
    }

    /// Returns whether the port is 0, so that the system picks one.
    #[must_use]
    pub fn is_any_port(&self) -> bool {
        matches!(self, Self::Tcp(address) if address.port() == 0)
    }

    /// Returns whether the address is reachable only from this machine.
    #[must_use]
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().is_loopback(),
            Self::Unix(_) => true,
        }
    }
}

impl FromStr for ListenAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(path) = text.strip_prefix("unix:") {
            if path.is_empty() {
                return Err("`unix:` requires a path, such as unix:/run/ringhold.sock".to_owned());
            }
            return Ok(Self::Unix(PathBuf::from(path)));
        }
        let valid = "expected ADDRESS:PORT, such as 127.0.0.1:7380, [::1]:7380 or 0.0.0.0:7380, or \
             unix:PATH";
        let mut found = text
            .to_socket_addrs()
            .map_err(|error| format!("invalid address `{text}` ({error}): {valid}"))?;
        found
            .next()
            .map(Self::Tcp)
            .ok_or_else(|| format!("`{text}` does not resolve to any address: {valid}"))
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}
