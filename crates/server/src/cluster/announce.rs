//! Chooses the addresses that a node announces to its peers and to clients.
//!
//! A wildcard is replaced with an address of the same family: the one that routes to the other
//! nodes, else that of the default route, else that of any interface. Loopback is the last resort,
//! and is never the peer address in a cluster that spans machines. Another node would dial its own
//! machine there, and take the refusal as proof that this node is gone.

mod host;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use host::{Host, System};
use ringhold_cluster::map::node::{ADDRESSES_MAX, Addresses};
use ringhold_membership::discovery::FoundCluster;

use super::ClusterError;
use crate::listen::ListenAddresses;
use crate::settings::{ListenAddress, Settings};
use ringhold_host::loopback::loopback_of;

/// Addresses from the documentation ranges, used only to look up the default routes.
const ROUTE_PROBES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1)),
];
/// The address to which Debian and its derivatives map the machine's own name.
const OWN_NAME_LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
/// Maximum number of other nodes whose names are resolved. Each lookup can take seconds.
const LOOKUPS_MAX: usize = 4;

/// The addresses that a node announces.
#[derive(Debug)]
pub(super) struct Announced {
    pub(super) peer: String,
    pub(super) http: Addresses,
    pub(super) resp: Addresses,
    pub(super) resp_cluster: Addresses,
}

/// Returns the addresses to announce. `bound_peer` is the address of the peer listener.
///
/// # Errors
///
/// [`ClusterError::NotReachable`] or [`ClusterError::NoAddress`] if nodes on different machines
/// would have to reach each other at a loopback address.
pub(super) fn addresses(
    settings: &Settings,
    listen_addresses: &ListenAddresses,
    bound_peer: SocketAddr,
    found: Option<&FoundCluster>,
) -> Result<Announced, ClusterError> {
    let seeds = found.iter().flat_map(|found| &found.addresses);
    let seeds = seeds.filter_map(|seed| seed.parse().ok()).map(|it: SocketAddr| it.ip()).collect();
    let records = found.iter().flat_map(|found| found.map.nodes()).map(|(_, record)| record);
    let others = records.filter(|it| it.is_alive && it.name.as_str() != settings.node);
    let members = others.filter_map(|record| record.announced.peer.0.first()).map(|it| &**it);
    let surroundings = Surroundings::new(&System, settings, seeds, members.collect());
    surroundings.choose(listen_addresses, bound_peer)
}

/// This machine and the other nodes.
struct Surroundings<'a> {
    host: &'a dyn Host,
    settings: &'a Settings,
    /// The addresses through which the cluster was found. Empty if none was found.
    seeds: Vec<IpAddr>,
    /// The peer addresses of that cluster's other members.
    members: Vec<&'a str>,
    /// The result of [`Surroundings::others`].
    others: OnceCell<Vec<IpAddr>>,
}

impl<'a> Surroundings<'a> {
    fn new(
        host: &'a dyn Host,
        settings: &'a Settings,
        seeds: Vec<IpAddr>,
        members: Vec<&'a str>,
    ) -> Self {
        Self { host, settings, seeds, members, others: OnceCell::new() }
    }

    fn choose(
        &self,
        listen: &ListenAddresses,
        peer: SocketAddr,
    ) -> Result<Announced, ClusterError> {
        let settings = self.settings;
        let peer = match &settings.announce_peer {
            Some(announced) => self.check_announced(announced, peer).map(|()| announced.clone())?,
            None => self.peer_address(peer)?.to_string(),
        };
        self.check_members()?;
        let for_clients = |announced: &Option<String>, listened| match announced {
            Some(address) => Addresses(address.splitn(2, ',').map(Arc::from).collect()),
            None => self.client_addresses(listened),
        };
        Ok(Announced {
            http: for_clients(&settings.announce_http, &listen.http),
            resp: for_clients(&settings.announce_resp, &listen.resp),
            resp_cluster: for_clients(&settings.announce_resp_cluster, &listen.resp_cluster),
            peer,
        })
    }

    fn peer_address(&self, bound: SocketAddr) -> Result<SocketAddr, ClusterError> {
        let peer = self.concrete(bound);
        if !peer.ip().is_loopback() {
            return Ok(peer);
        }
        if bound.ip().is_unspecified() {
            let (family, other) =
                if bound.is_ipv4() { ("IPv4", "[::]") } else { ("IPv6", "0.0.0.0") };
            let reason = format!(
                "--peer {bound} accepts only {family}, and this machine has no {family} address \
                 other than loopback; try --peer {other}:{}",
                bound.port()
            );
            if self.spans_machines() {
                return Err(ClusterError::NoAddress(io::Error::other(reason)));
            }
            tracing::warn!("nodes on other machines cannot join: {reason}");
        } else if self.spans_machines() {
            return Err(ClusterError::NotReachable { peer });
        } else if peer.ip() == OWN_NAME_LOOPBACK {
            tracing::warn!(
                "nodes on other machines cannot join: --peer resolves to the loopback address \
                 {peer}; use 0.0.0.0 or an address of a network interface"
            );
        }
        Ok(peer)
    }

    /// Checks `--announce-peer`. A name that is loopback here may resolve differently on the other
    /// machines, which is enough if the listener is reachable.
    fn check_announced(&self, announced: &str, bound: SocketAddr) -> Result<(), ClusterError> {
        let is_loopback_here = || {
            let found = self.host.resolve(announced);
            !found.is_empty() && found.iter().all(IpAddr::is_loopback)
        };
        let unreachable = loopback_of(announced)
            .or_else(|| (bound.ip().is_loopback() && is_loopback_here()).then_some(bound));
        match unreachable {
            Some(peer) if self.spans_machines() => Err(ClusterError::NotReachable { peer }),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a cluster on other machines has no member at a loopback address.
    fn check_members(&self) -> Result<(), ClusterError> {
        let Some(peer) = self.members.iter().find_map(|member| loopback_of(member)) else {
            return Ok(());
        };
        let own = self.host.addresses();
        let is_remote = |seed: &IpAddr| !seed.is_loopback() && !own.contains(seed);
        if !self.seeds.is_empty() && self.seeds.iter().all(is_remote) {
            let reason = format!(
                "a member of the cluster announces {peer}, which only its own machine can reach: \
                 restart that member with another --peer or --announce-peer"
            );
            return Err(ClusterError::Unreachable(super::Unreachable {
                tried: vec![(peer.to_string(), io::Error::other(reason))],
            }));
        }
        Ok(())
    }

    /// Returns the TCP addresses of a client listener. Clients use the first, so loopback comes
    /// last.
    fn client_addresses(&self, listened: &[ListenAddress]) -> Addresses {
        let tcp = listened.iter().filter_map(|address| match address {
            ListenAddress::Tcp(address) => Some(self.concrete(*address)),
            ListenAddress::Unix(_) => None,
        });
        let mut addresses: Vec<SocketAddr> = tcp.collect();
        addresses.sort_by_key(|address| address.ip().is_loopback());
        Addresses(addresses.iter().take(ADDRESSES_MAX).map(|it| it.to_string().into()).collect())
    }

    /// Replaces a wildcard with the best address of this machine at which the listener accepts
    /// connections.
    fn concrete(&self, bound: SocketAddr) -> SocketAddr {
        if !bound.ip().is_unspecified() {
            return bound;
        }
        let is_usable = |ip: &IpAddr| match ip {
            IpAddr::V4(ip) => bound.is_ipv4() && !ip.is_loopback(),
            // A link-local address is useless without the reader's own interface name.
            IpAddr::V6(ip) => bound.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
        };
        let targets = self.others().iter().chain(&ROUTE_PROBES).filter(|ip| is_usable(ip));
        let routed = targets.filter_map(|target| self.host.source_for(*target)).find(is_usable);
        let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if ip.is_link_local());
        let any = || self.host.addresses().into_iter().filter(is_usable).min_by_key(is_link_local);
        let loopback =
            if bound.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        SocketAddr::new(routed.or_else(any).unwrap_or(loopback), bound.port())
    }

    /// Returns addresses of the other nodes, seeds first. Without a cluster, these are the nodes
    /// that are expected to join.
    fn others(&self) -> &[IpAddr] {
        self.others.get_or_init(|| {
            let expected = self.settings.join.iter().filter(|_| self.seeds.is_empty());
            let all = self.members.iter().copied().chain(expected.map(String::as_str));
            let is_literal = |address: &&str| address.parse::<SocketAddr>().is_ok();
            let names = all.clone().filter(|address| !is_literal(address)).take(LOOKUPS_MAX);
            let resolved = all.filter(is_literal).chain(names).flat_map(|it| self.host.resolve(it));
            self.seeds.iter().copied().chain(resolved).collect()
        })
    }

    /// Returns whether the cluster has, or is meant to have, a node on another machine.
    fn spans_machines(&self) -> bool {
        let outside = || self.others().iter().filter(|ip| !ip.is_loopback());
        outside().next().is_some() && {
            let own = self.host.addresses();
            outside().any(|ip| !own.contains(ip))
        }
    }
}
