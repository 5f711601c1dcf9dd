//! How the nodes of a run are configured and addressed.
//!
//! A peer address is a number, which is the host's own until the host moves. The name [`SERVICE`]
//! resolves to every node, and `host-N` to host N.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringhold_cluster::map::ClusterId;
use ringhold_membership::Rejoin;
use ringhold_membership::discovery::Policy;

use crate::machine::HostId;

/// The name that resolves to the addresses of all nodes.
const SERVICE: &str = "service";

/// The `--join` flags of a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinStyle {
    /// Host 0 has no seeds, and the others join it.
    FirstNode,
    /// Every node joins the list of all hosts, and may bootstrap.
    List,
    /// Every node joins [`SERVICE`], and may bootstrap once all nodes are up.
    Service,
}

/// The hosts that have a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disks {
    All,
    FirstOnly,
    None,
}

/// A deployment whose nodes run the shipped discovery.
#[derive(Debug)]
pub struct Deployment {
    pub(super) hosts: u32,
    pub(super) style: JoinStyle,
    pub(super) disks: Disks,
    /// Whether no name resolves.
    pub(super) is_dns_down: Cell<bool>,
    /// The address of each host that has moved.
    pub(super) moved: RefCell<BTreeMap<HostId, u32>>,
    /// The host that vacated addresses lead to. It either is down or refuses connections.
    pub(super) nowhere: Cell<HostId>,
    /// The cluster that each host's data directory names.
    pub(super) joined: RefCell<BTreeMap<HostId, ClusterId>>,
    /// Why each host's next process starts. A simulated node rejoins as a new process.
    pub(super) rejoins: RefCell<BTreeMap<HostId, Rejoin>>,
    /// The hosts whose process has reported that the quorum is permanently lost.
    pub(super) stranded: RefCell<BTreeSet<HostId>>,
    /// The hosts whose member gets `force-takeover`, or whose next process gets `--force-alone`.
    pub(super) forced: RefCell<BTreeSet<HostId>>,
}

impl Deployment {
    pub(super) fn new(hosts: u32, style: JoinStyle, disks: Disks) -> Self {
        let (is_dns_down, moved, joined, rejoins) = Default::default();
        Self {
            hosts,
            style,
            disks,
            is_dns_down,
            moved,
            nowhere: Cell::new(HostId(0)),
            joined,
            rejoins,
            stranded: RefCell::default(),
            forced: RefCell::default(),
        }
    }

    pub(super) fn has_disk(&self, host: HostId) -> bool {
        self.disks == Disks::All || self.disks == Disks::FirstOnly && host.0 == 0
    }

    /// Returns the seeds and the bootstrap policy of a host's node.
    pub(super) fn flags(&self, host: HostId) -> (Vec<Arc<str>>, Policy) {
        let bootstrap = Policy::Bootstrap { expected: self.hosts as usize };
        match self.style {
            JoinStyle::FirstNode if host.0 == 0 => (Vec::new(), Policy::Join),
            JoinStyle::FirstNode => (vec![Arc::from("host-0")], Policy::Join),
            JoinStyle::List => {
                ((0..self.hosts).map(|host| Arc::from(format!("host-{host}"))).collect(), bootstrap)
            }
            JoinStyle::Service => (vec![Arc::from(SERVICE)], bootstrap),
        }
    }

    pub(super) fn address_of(&self, host: HostId) -> u32 {
        self.moved.borrow().get(&host).copied().unwrap_or(host.0)
    }

    /// Returns the host that a connection to `address` reaches.
    pub(super) fn host_at(&self, address: u32) -> HostId {
        let mut hosts = (0..self.hosts).map(HostId);
        hosts.find(|host| self.address_of(*host) == address).unwrap_or_else(|| self.nowhere.get())
    }

    /// Returns the addresses of a name, which are none if it does not resolve.
    pub(super) fn resolve(&self, name: &str) -> Vec<u32> {
        let is_named = |host: &u32| name == SERVICE || name == format!("host-{host}");
        let hosts = (0..self.hosts).filter(|host| !self.is_dns_down.get() && is_named(host));
        hosts.map(|host| self.address_of(HostId(host))).collect()
    }
}
