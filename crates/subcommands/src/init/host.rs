//! The address or name of a machine.

use std::fmt;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The longest DNS name, in bytes (RFC 1035, section 2.3.4).
const NAME_LEN_MAX: usize = 253;

/// An IP address, or a DNS name in lower case. It is also the name of its node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Host(String);

impl Host {
    fn address(&self) -> Option<IpAddr> {
        self.0.parse().ok()
    }

    /// Returns `HOST:PORT`.
    pub(super) fn at(&self, port: u16) -> String {
        match self.address() {
            Some(IpAddr::V6(address)) => format!("[{address}]:{port}"),
            Some(IpAddr::V4(_)) | None => format!("{self}:{port}"),
        }
    }

    /// Returns whether it is a name, which its own machine may resolve to a loopback address.
    pub(super) fn is_name(&self) -> bool {
        self.address().is_none()
    }

    /// Returns whether it resolves here, and only to IPv6 addresses.
    pub(super) fn has_only_ipv6(&self) -> bool {
        (&*self.0, 0).to_socket_addrs().is_ok_and(|mut all| all.all(|address| address.is_ipv6()))
    }

    /// Returns the name of its folder. A colon would make `scp` take that for another machine.
    pub(super) fn folder(&self) -> PathBuf {
        self.0.replace(':', "_").into()
    }

    pub(super) fn of_folder(name: &str) -> Option<Self> {
        name.replace('_', ":").parse().ok()
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
            let is_usable = !address.is_unspecified() && !address.is_multicast();
            return is_usable.then(|| Self(address.to_string())).ok_or("give a machine's address");
        }
        let is_label = |label: &str| {
            (1..64).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
        };
        let is_numeric = text.rsplit('.').next().is_some_and(|it| it.parse::<u64>().is_ok());
        (text.len() <= NAME_LEN_MAX && text.split('.').all(is_label) && !is_numeric)
            .then(|| Self(text.to_ascii_lowercase()))
            .ok_or("give an IP address or a DNS name, without a port")
    }
}

impl TryFrom<String> for Host {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
