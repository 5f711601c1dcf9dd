//! Recognizes addresses that work only on the machine that they name.

use std::net::{Ipv4Addr, SocketAddr};

/// Returns the address that `HOST:PORT` stands for if it means loopback on every machine.
pub fn loopback_of(address: &str) -> Option<SocketAddr> {
    match address.rsplit_once(':')? {
        (host, port) if host.eq_ignore_ascii_case("localhost") => {
            Some((Ipv4Addr::LOCALHOST, port.parse().ok()?).into())
        }
        _ => address.parse().ok().filter(|it: &SocketAddr| it.ip().to_canonical().is_loopback()),
    }
}
