//! Queries the machine's resolver, routes and interfaces. Nothing is sent to any address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::peer::dns::addresses_of;

/// The flags in `/proc/net/if_inet6` of an address that is temporary, a duplicate or deprecated.
const UNSTABLE_FLAGS: u32 = 0x01 | 0x08 | 0x20;

/// The network configuration of a machine.
pub(super) trait Host {
    /// Returns the addresses of `HOST:PORT`, or none if the lookup fails.
    fn resolve(&self, name: &str) -> Vec<IpAddr>;

    /// Returns the local address that routes to `target`, if there is a route.
    fn source_for(&self, target: IpAddr) -> Option<IpAddr>;

    /// Returns the addresses of the interfaces.
    fn addresses(&self) -> Vec<IpAddr>;
}

/// The machine that this process runs on.
pub(super) struct System;

impl Host for System {
    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        addresses_of(name).iter().map(|address| address.ip().to_canonical()).collect()
    }

    fn source_for(&self, target: IpAddr) -> Option<IpAddr> {
        let any: IpAddr = match target {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // Connecting a UDP socket sends nothing; the kernel only selects the route.
        socket.connect(SocketAddr::new(target, 9)).ok()?;
        socket.local_addr().ok().map(|address| address.ip())
    }

    fn addresses(&self) -> Vec<IpAddr> {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        parse_addresses(&read("/proc/net/fib_trie"), &read("/proc/net/if_inet6"))
    }
}

/// Extracts the local addresses from the kernel's IPv4 routing trie and its IPv6 address list.
///
/// `getifaddrs` needs a netlink socket, which the systemd unit forbids, and it does not say which
/// addresses are temporary.
pub(super) fn parse_addresses(fib_trie: &str, if_inet6: &str) -> Vec<IpAddr> {
    let (mut addresses, mut leaf) = (Vec::new(), None);
    for line in fib_trie.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            leaf = address.parse::<IpAddr>().ok();
        } else if line == "/32 host LOCAL" {
            addresses.extend(leaf.filter(|leaf| !addresses.contains(leaf)));
        }
    }
    addresses.extend(if_inet6.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok()?;
        let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
        (flags & UNSTABLE_FLAGS == 0).then(|| IpAddr::V6(address.into()))
    }));
    addresses
}
