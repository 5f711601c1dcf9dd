//! A virtual network with one host per node, whose links can be cut in one or both directions.
//!
//! Each host is a network namespace attached to a shared bridge. The bridge has its own namespace,
//! so the machine's packet filters do not interfere. Clients stay outside and can reach every node
//! while traffic between nodes is filtered. Requires root, `ip` and `nft`.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, ensure};

/// The nftables rules of each host: drop all packets from the addresses in the set `unheard`.
const FILTER: &str = "add table ip cut; add set ip cut unheard { type ipv4_addr; }; \
    add chain ip cut input { type filter hook input priority 0; }; add rule ip cut input ip saddr @unheard drop";

/// A set of virtual hosts. Dropping it deletes them.
#[derive(Debug)]
pub struct Network {
    /// Name of the bridge's namespace and of the clients' link to it. Also the prefix of the host
    /// namespaces.
    name: String,
    hosts: Vec<Ipv4Addr>,
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.hosts.len() {
            drop(run("ip", &["netns", "del", &self.namespace(host)]));
        }
        // Deleting the namespace also deletes its links.
        drop(run("ip", &["netns", "del", &self.name]));
    }
}

impl Network {
    /// Creates a network of `count` hosts.
    ///
    /// # Errors
    ///
    /// Fails without the required privileges or programs.
    pub fn start(count: u8) -> anyhow::Result<Self> {
        // Derive names and addresses from the process id, so that concurrent runs do not collide.
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let name = format!("rh{}", std::process::id());
        let address = |host| Ipv4Addr::new(10, 64 | (high & 63), low, host);
        let mut network = Self { name: name.clone(), hosts: Vec::new() };
        run("ip", &["netns", "add", &name])?;
        run("ip", &["-n", &name, "link", "add", "bridge", "type", "bridge"])?;
        run("ip", &["-n", &name, "link", "set", "bridge", "up"])?;
        let peer = ["type", "veth", "peer", "name", "clients", "netns", &name];
        run("ip", &[&["link", "add", &name][..], &peer].concat())?;
        run("ip", &["-n", &name, "link", "set", "clients", "master", "bridge", "up"])?;
        run("ip", &["addr", "add", &format!("{}/24", address(254)), "dev", &name])?;
        run("ip", &["link", "set", &name, "up"])?;
        for host in 1..=count {
            network.hosts.push(address(host));
            network.attach_host(usize::from(host - 1), &format!("{}/24", address(host)))?;
        }
        Ok(network)
    }

    fn attach_host(&self, host: usize, address: &str) -> anyhow::Result<()> {
        let (namespace, link) = (self.namespace(host), Self::link(host));
        run("ip", &["netns", "add", &namespace])?;
        let peer = ["type", "veth", "peer", "name", "eth0", "netns", &namespace];
        run("ip", &[&["-n", &self.name, "link", "add", &link][..], &peer].concat())?;
        run("ip", &["-n", &self.name, "link", "set", &link, "master", "bridge", "up"])?;
        run("ip", &["-n", &namespace, "addr", "add", address, "dev", "eth0"])?;
        for device in ["lo", "eth0"] {
            run("ip", &["-n", &namespace, "link", "set", device, "up"])?;
        }
        run("ip", &["netns", "exec", &namespace, "nft", FILTER])
    }

    /// Returns the name of a host's network namespace.
    fn namespace(&self, host: usize) -> String {
        format!("{}n{host}", self.name)
    }

    /// Returns the name of the bridge-side end of a host's veth pair.
    fn link(host: usize) -> String {
        format!("host{host}")
    }

    /// Returns a host's IP address.
    #[must_use]
    pub(crate) fn address(&self, host: usize) -> Ipv4Addr {
        self.hosts[host]
    }

    /// Returns a command that runs `program` on a host. The spawned process becomes `program`
    /// itself, so signals reach it.
    #[must_use]
    pub fn command(&self, host: usize, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(host), program]);
        command
    }

    /// Drops all packets from host `source` to host `target`.
    ///
    /// # Errors
    ///
    /// Fails if the packet filter cannot be changed.
    pub(crate) fn block_traffic(&self, target: usize, source: usize) -> anyhow::Result<()> {
        let element = format!("add element ip cut unheard {{ {} }}", self.hosts[source]);
        run("ip", &["netns", "exec", &self.namespace(target), "nft", &element])
    }

    /// Takes a host's link down or brings it up.
    ///
    /// # Errors
    ///
    /// Fails if the link cannot be changed.
    pub(crate) fn set_link(&self, host: usize, state: Link) -> anyhow::Result<()> {
        let state = if state == Link::Up { "up" } else { "down" };
        run("ip", &["-n", &self.name, "link", "set", &Self::link(host), state])
    }

    /// Clears all packet filters and brings every link up.
    ///
    /// # Errors
    ///
    /// Fails if a filter or link cannot be changed.
    pub(crate) fn heal(&self) -> anyhow::Result<()> {
        for host in 0..self.hosts.len() {
            run(
                "ip",
                &["netns", "exec", &self.namespace(host), "nft", "flush set ip cut unheard"],
            )?;
            self.set_link(host, Link::Up)?;
        }
        Ok(())
    }
}

/// The state of a host's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// The link carries traffic.
    Up,
    /// The link carries no traffic.
    Down,
}

fn run(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program).args(args).output().with_context(|| program.to_owned())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {stderr}", args.join(" "));
    Ok(())
}
