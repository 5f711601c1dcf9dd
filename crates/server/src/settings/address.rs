//! Listen addresses, such as `127.0.0.1:7380`, `[::1]:7380`, `localhost:7380` or `unix:PATH`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs, UdpSocket};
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

    /// Parses the addresses of a client listener. A host name stands for all of its addresses that
    /// belong to this machine, or for one of them if the port is 0.
    ///
    /// # Errors
    ///
    /// Returns a message if an address is invalid or a name does not resolve.
    pub fn parse_list(texts: &[String]) -> Result<Vec<Self>, String> {
        Ok(merge(&texts.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?))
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

    /// Parses one address. Of a host name's addresses, it prefers one that belongs to this
    /// machine.
    fn from_str(text: &str) -> Result<Self, String> {
        parse(text).map(|mut addresses| addresses.swap_remove(0))
    }
}

/// Returns the addresses that `text` stands for, best first. There is at least one.
fn parse(text: &str) -> Result<Vec<ListenAddress>, String> {
    let text = text.trim();
    if let Some(port) = text.strip_prefix(':').and_then(|port| port.parse().ok()) {
        return Ok(vec![ListenAddress::Tcp(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port))]);
    }
    if let Some(path) = text.strip_prefix("unix:") {
        if path.is_empty() {
            return Err("`unix:` requires a path, such as unix:/run/ringhold.sock".to_owned());
        }
        return Ok(vec![ListenAddress::Unix(PathBuf::from(path))]);
    }
    let valid =
        "expected ADDRESS:PORT, such as 127.0.0.1:7380, [::1]:7380 or 0.0.0.0:7380, or unix:PATH";
    let found: Vec<SocketAddr> = text
        .to_socket_addrs()
        .map_err(|error| format!("invalid address `{text}` ({error}): {valid}"))?
        .collect();
    if found.is_empty() {
        return Err(format!("`{text}` does not resolve to any address: {valid}"));
    }
    Ok(select(&found, |ip| UdpSocket::bind((ip, 0)).is_ok()))
}

/// Selects the addresses of a name to listen on. If none is this machine's, it returns the first,
/// so that binding reports the error.
fn select(found: &[SocketAddr], is_own: impl Fn(IpAddr) -> bool) -> Vec<ListenAddress> {
    let mut own = found.to_vec();
    own.retain(|address| found.len() > 1 && is_own(address.ip()));
    // A name that means loopback first must not expose the node to other machines.
    if found.first().is_some_and(|first| first.ip().is_loopback()) {
        own.retain(|address| address.ip().is_loopback());
    }
    own.sort_by_key(|address| address.ip().is_loopback());
    if own.is_empty() {
        own.extend(found.first());
    }
    if own.iter().any(|address| address.port() == 0) {
        own.truncate(1);
    }
    own.into_iter().map(ListenAddress::Tcp).collect()
}

/// Joins the addresses of several texts. A name's further addresses are left out if the list has
/// them anyway, so only an address that the user repeats is reported as a duplicate.
fn merge(lists: &[Vec<ListenAddress>]) -> Vec<ListenAddress> {
    let mut all = Vec::new();
    for list in lists {
        all.extend(list.first().cloned());
        for address in list.iter().skip(1) {
            if !all.contains(address) && !lists.iter().any(|it| it.first() == Some(address)) {
                all.push(address.clone());
            }
        }
    }
    all
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Selects from each name's addresses on a machine that has all but 10.0.0.2.
    fn check(names: &[&str], expected: &str) {
        let select = |name: &&str| {
            let found: Vec<_> = name.split(' ').map(|it| it.parse().expect("an address")).collect();
            select(&found, |ip| ip != Ipv4Addr::new(10, 0, 0, 2))
        };
        let all = merge(&names.iter().map(select).collect::<Vec<_>>());
        assert_eq!(all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), expected);
    }

    #[test]
    fn name_stands_for_all_of_its_local_addresses() {
        check(&["[::1]:1 127.0.0.1:1 127.0.0.1:1"], "[::1]:1 127.0.0.1:1");
        check(&["[::1]:1 127.0.0.1:1", "127.0.0.1:1"], "[::1]:1 127.0.0.1:1");
        check(&["10.0.0.2:1 127.0.1.1:1 10.0.0.1:1"], "10.0.0.1:1 127.0.1.1:1");
        check(&["127.0.1.1:1 10.0.0.1:1"], "127.0.1.1:1");
        check(&["[::1]:0 127.0.0.1:0"], "[::1]:0");
        check(&["10.0.0.2:1 10.0.0.2:1"], "10.0.0.2:1");
    }
}
