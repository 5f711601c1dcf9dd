//! Cluster membership of this process: the `cluster` thread, which owns the peer sockets and drives
//! the state machine in [`ringhold_node::membership`].
//!
//! A process without `--join` bootstraps its own cluster and is ready immediately. A joining
//! process first fetches the map, because its hash tables need the cluster's seed, and starts
//! serving once the map lists it.
//!
//! The peer listener is never shared between processes, so the process that holds the port is the
//! node.

mod bootstrap;
mod decisions;
mod describe;
mod disk;
mod events;
mod leave;
mod load_reporter;
mod member_loop;
mod notice;
mod shards;
mod status;
mod transfer_throttle;

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use mio::Waker;
use ringhold_cluster::map::node::{Addresses, Announcement, NodeName, NodeRecord};
use ringhold_cluster::map::{BootstrapParams, ClusterId, Settings as ClusterSettings};
use ringhold_cluster::meta::Durability;
use ringhold_cluster::meta::disk::Recovered;
use ringhold_node::membership::controller::Identity;
use ringhold_node::membership::handshake::{Secret, TooShort};
use ringhold_node::membership::{MemberMachine, Origin};
use ringhold_types::node::Weight;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Instant;

pub(crate) use crate::peer::replication_reader::{Flow, PeerReader, ReadBuffer, ReplicationReader};
pub(crate) use crate::peer::request_reader::RequestReader;
pub(crate) use crate::peer::writer::PeerWriter;
pub use bootstrap::join::Unreachable;
pub(crate) use decisions::{
    decision_json, describe_decision, describe_level, number as level_number,
};
pub use describe::{ClusterSnapshot, NodeSnapshot};
pub(crate) use describe::{MemberSlotCounts, settings_json, state_name};
pub use disk::DataDirError;
pub(crate) use events::{EventChunk, map_event};
pub(crate) use leave::{announce_departure, hand_over};
pub use notice::Notice;
pub(crate) use shards::{MemberShards, Stepper};
pub(crate) use status::{MemberStatus, VoterStatus};
pub use status::{Membership, MembershipEnd, OtherVersion};

use crate::clock::Clock;
use crate::node::ListenAddresses;
use crate::peer::connections::DIALED_FROM;
use crate::random::{random_u64, random_u128};
use crate::settings::{BrokenLog, Duty, ListenAddress, Settings};
use crate::shared::Shared;
use bootstrap::join::FoundCluster;
use bootstrap::listener::StartupResponder;
use bootstrap::{Discovered, Discovery, has_fixed_peer_port};
use disk::{DataDir, Log};
use member_loop::{MemberLoop, MemberLoopInit};

/// Maximum time from startup until the node is a member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a node could not join or bootstrap a cluster.
#[derive(Debug)]
pub enum ClusterError {
    /// The data directory cannot be used.
    DataDir(DataDirError),
    /// The cluster's secret file cannot be read.
    SecretFile {
        /// The path of the secret file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The secret file does not contain a valid secret.
    Secret {
        /// The path of the secret file.
        path: PathBuf,
        /// The reason why the contents were rejected.
        source: TooShort,
    },
    /// No member of a cluster could be reached.
    Unreachable(Unreachable),
    /// This node is the sole voter according to its log, and its peers do not respond. They may
    /// have continued without it.
    CutOff {
        /// The last known addresses of the peers.
        peers: Vec<String>,
    },
    /// A configured setting conflicts with the cluster's value.
    Differs {
        /// The name of the setting.
        setting: &'static str,
        /// The value configured on this node.
        told: u8,
        /// The cluster's value.
        has: u8,
    },
    /// The data directory belongs to a different cluster than the nodes to join.
    OtherCluster,
    /// The data directory belongs to another node of the cluster.
    OtherNode {
        /// The name of that node.
        name: String,
    },
    /// The metadata log was to be discarded, but no cluster to rejoin was found.
    NobodyToRejoin,
    /// Other nodes cannot reach the address that this node would announce.
    NotReachable {
        /// The address that would be announced.
        peer: SocketAddr,
    },
    /// The metadata log was never initialized, and no node to join was given.
    Unknown,
    /// The node listens on a wildcard address, and the machine has no routable address to announce.
    NoAddress(io::Error),
    /// The cluster was found but did not admit this node in time.
    NotAdmitted {
        /// The timeout that expired.
        within: Duration,
    },
    /// The membership ended during startup.
    Ended(Arc<MembershipEnd>),
    /// The operating system could not provide a thread, an event queue or random bytes.
    System(io::Error),
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DataDir(error) => error.fmt(f),
            Self::SecretFile { path, source } => {
                write!(f, "secret-file: cannot read {}: {source}", path.display())
            }
            Self::Secret { path, source } => {
                write!(
                    f,
                    "secret-file: {} does not contain a valid secret: {source}",
                    path.display()
                )
            }
            Self::Unreachable(error) => error.fmt(f),
            Self::CutOff { peers } => write!(
                f,
                "data-dir: this node was the sole voter and its peers ({}) do not respond, so \
                 they may have continued without it: fix the network or, if they are gone, start \
                 it once with --force-alone",
                peers.join(", ")
            ),
            Self::Differs { setting, told, has } => write!(
                f,
                "{setting}: configured as {told}, but the cluster uses {has}: omit --{setting}"
            ),
            Self::Unknown => f.write_str(
                "data-dir: the metadata log was never initialized: pass a running node of the \
                 cluster to --join, or use another directory",
            ),
            Self::OtherCluster => f.write_str(
                "data-dir: the directory belongs to another cluster than the nodes given with \
                 --join: use another directory, omit --join, or discard its log with \
                 --rejoin-empty; if one of those nodes bootstrapped a cluster by mistake \
                 (--bootstrap while no other node was up), stop it and restart it after this \
                 node, with --rejoin-empty if it has a --data-dir",
            ),
            Self::OtherNode { name } => write!(
                f,
                "data-dir: the directory belongs to node {name}: start with --node {name}, use \
                 another directory, or discard its log with --rejoin-empty"
            ),
            Self::NobodyToRejoin => f.write_str(
                "rejoin-empty: no cluster recalled this node, so its log was left unchanged: pass \
                 a running node of the cluster to --join",
            ),
            Self::NotReachable { peer } => write!(
                f,
                "peer: nodes on other machines cannot reach {peer}: set --peer to an address that \
                 they can reach, or announce one with --announce-peer HOST:PORT"
            ),
            Self::NoAddress(error) => write!(
                f,
                "announce-peer: found no address at which other nodes can reach this machine \
                 ({error}): set one with --announce-peer HOST:PORT"
            ),
            Self::NotAdmitted { within } => write!(
                f,
                "join: timed out after {} s waiting for the cluster to admit this node: check \
                 that a quorum of voters is running and can reach this node's --peer address",
                within.as_secs()
            ),
            Self::Ended(why) => why.fmt(f),
            Self::System(error) => {
                write!(f, "cannot allocate system resources for the node: {error}")
            }
        }
    }
}

impl std::error::Error for ClusterError {}

/// Checks that the node's configured settings do not conflict with the cluster's.
fn check_settings_match(settings: &Settings, has: ClusterSettings) -> Result<(), ClusterError> {
    for (setting, told, has) in [
        ("replicas", settings.replicas, has.replicas),
        ("min-insync", settings.insync_min, has.insync_min),
    ] {
        if let Some(told) = told.filter(|&told| told != has) {
            return Err(ClusterError::Differs { setting, told, has });
        }
    }
    Ok(())
}

/// The result of cluster discovery, which runs before the rest of the node is created.
#[derive(Debug)]
pub(crate) struct Startup {
    listener: TcpListener,
    secret: Secret,
    /// The bound address of the peer listener.
    pub(crate) peer: SocketAddr,
    data: Option<DataDir>,
    recovered: Option<Recovered>,
    found: Option<FoundCluster>,
    /// The seed of the cluster's key hash tables.
    pub(crate) hash_seed: u64,
    deadline: Instant,
    responder: Option<StartupResponder>,
    /// Whether the node may still obey a recall after it has bootstrapped its own cluster.
    may_be_recalled: bool,
}

impl Startup {
    /// Opens the data directory and looks for an existing cluster.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the secret or the data directory is unusable, or the cluster is
    /// unreachable or conflicts with the settings.
    pub(crate) fn prepare(
        settings: &Settings,
        listener: TcpListener,
        peer: SocketAddr,
    ) -> Result<Self, ClusterError> {
        let deadline = Clock::start().now().instant.after(JOIN_TIMEOUT);
        let secret = read_secret(settings.secret_file.as_deref())?;
        let opened = settings.data_dir.as_deref().map(DataDir::open).transpose();
        let (data, log) = opened.map_err(ClusterError::DataDir)?.unzip();
        let (discards_log, mut is_new) = (settings.broken_log == BrokenLog::SetAside, false);
        let mut recovered = match log {
            None | Some(Log::None) => None,
            Some(Log::Broken(why)) if !discards_log => return Err(ClusterError::DataDir(why)),
            Some(Log::Intact(recovered)) if !discards_log || recovered.map.is_some() => {
                Some(*recovered)
            }
            Some(Log::Broken(_) | Log::Intact(_)) => {
                is_new = true;
                None
            }
        };
        let discovery = Discovery { listener: &listener, peer, secret: &secret, deadline };
        let Discovered { found, responder, is_recalled: is_called } =
            discovery.discover(settings, recovered.as_ref())?;
        if let Some(name) = recovered.as_ref().and_then(|it| other_owner(it, &settings.node)) {
            if !discards_log {
                return Err(ClusterError::OtherNode { name });
            }
            is_new = true;
        }
        let own = recovered.as_ref().and_then(|recovered| recovered.map.as_ref());
        if let Some((found, own)) = found.as_ref().map(|found| &found.map).zip(own) {
            let is_other = found.cluster != own.cluster;
            if is_other && !discards_log {
                return Err(ClusterError::OtherCluster);
            }
            // A higher cluster incarnation means that another node has started a new log, which
            // supersedes this one.
            is_new |= is_other || found.cluster_incarnation > own.cluster_incarnation;
        }
        recovered = recovered.filter(|_| !is_new);
        if is_new {
            if found.is_none() {
                return Err(ClusterError::NobodyToRejoin);
            }
            data.iter().try_for_each(DataDir::set_aside).map_err(ClusterError::DataDir)?;
        }
        let own = recovered.as_ref().and_then(|recovered| recovered.map.as_ref());
        let map = found.as_ref().map(|found| &found.map).or(own);
        // A recalled node's settings were those used to bootstrap the cluster, and may have been
        // changed since.
        if let Some(map) = map.filter(|_| !is_called) {
            check_settings_match(settings, map.settings)?;
        }
        let hash_seed = match (map, &recovered) {
            (Some(map), _) => map.hash_seed,
            (None, Some(_)) => return Err(ClusterError::Unknown),
            (None, None) => random_u64().map_err(ClusterError::System)?,
        };
        // With a log on disk, a bootstrapping node is committed to its own cluster as a voter.
        let may_be_recalled = map.is_none() && data.is_none() && has_fixed_peer_port(settings);
        let startup = Self {
            listener,
            secret,
            peer,
            data,
            recovered,
            found,
            hash_seed,
            deadline,
            responder,
            may_be_recalled,
        };
        Ok(startup)
    }

    /// Builds the identity that this process announces to its peers.
    fn identity(
        &self,
        settings: &Settings,
        listen_addresses: &ListenAddresses,
    ) -> Result<Identity, ClusterError> {
        let random = || random_u64().map_err(ClusterError::System);
        let nonce = random_u128().map_err(ClusterError::System)?;
        // Raft id 0 is reserved for "no voter".
        let raft_id =
            self.recovered.as_ref().map_or(random()? | 1, |recovered| recovered.header.raft_id.0);
        let seed = self.found.as_ref().and_then(|found| found.seeds.first().copied());
        let reachable = |address: SocketAddr| match address.ip().is_unspecified() {
            false => Ok(address.to_string()),
            true => bootstrap::join::own_address(seed)
                .map(|ip| SocketAddr::new(ip, address.port()).to_string())
                .map_err(ClusterError::NoAddress),
        };
        let all = |addresses: &[ListenAddress]| -> Result<Addresses, ClusterError> {
            let tcp = addresses.iter().filter_map(|address| match address {
                ListenAddress::Tcp(address) => Some(*address),
                ListenAddress::Unix(_) => None,
            });
            let tcp = tcp.take(ringhold_cluster::map::node::ADDRESSES_MAX);
            tcp.map(|address| reachable(address).map(Arc::from))
                .collect::<Result<_, _>>()
                .map(Addresses)
        };
        let peer = match &settings.announce_peer {
            Some(announced) => announced.clone(),
            None if self.peer.ip().is_loopback()
                && seed.is_some_and(|it| !it.ip().is_loopback()) =>
            {
                return Err(ClusterError::NotReachable { peer: self.peer });
            }
            None => reachable(self.peer)?,
        };
        let announced = Announcement {
            http: all(&listen_addresses.http)?,
            resp: all(&listen_addresses.resp)?,
            resp_cluster: all(&listen_addresses.resp_cluster)?,
            weight: Weight::from_f64(settings.weight).unwrap_or_default(),
            zone: Arc::from(settings.zone.as_str()),
            memory: settings.memory,
            // A bootstrapping node is the cluster's only member, so it cannot be a standby.
            is_standby: settings.is_standby
                && !settings.join.is_empty()
                && !self.is_bootstrapping(),
            is_witness: settings.duty == Duty::Witness,
            ..Announcement::of(nonce, raft_id, &peer)
        };
        let durability = if self.data.is_some() { Durability::Disk } else { Durability::Memory };
        let name = NodeName::new(&settings.node).expect("the settings were validated");
        Ok(Identity { name, announced, seed: random()?, durability })
    }

    /// Returns whether this node bootstraps a new cluster.
    fn is_bootstrapping(&self) -> bool {
        self.recovered.is_none() && self.found.is_none()
    }

    /// Creates the shard adapter for the cluster thread. Call this before serving clients: a
    /// joining node must not answer for slots that it has not been assigned.
    pub(crate) fn shards(&self, shared: &Arc<Shared>) -> MemberShards {
        if self.is_bootstrapping() {
            return MemberShards::standalone(Arc::clone(shared));
        }
        MemberShards::joining(Arc::clone(shared))
    }

    /// Starts the cluster thread and waits until this node is a member.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the node did not become a member. The thread has been stopped in that
    /// case.
    pub(crate) fn enter(
        self,
        settings: &Settings,
        listen_addresses: &ListenAddresses,
        shared: &Arc<Shared>,
        shards: MemberShards,
    ) -> Result<Cluster, ClusterError> {
        let identity = self.identity(settings, listen_addresses)?;
        let replicas = settings.replicas.unwrap_or(ClusterSettings::DEFAULT.replicas);
        let insync_min = settings.insync_min.unwrap_or(ClusterSettings::DEFAULT.insync_min);
        let bootstrap = BootstrapParams {
            cluster: ClusterId(identity.announced.nonce),
            hash_seed: self.hash_seed,
            settings: ClusterSettings { replicas, insync_min, ..ClusterSettings::DEFAULT },
            slots: SLOTS,
        };
        let origin = match (&self.recovered, &self.found) {
            (Some(recovered), _) => Origin::Recover(recovered),
            (None, Some(_)) => Origin::Join,
            (None, None) => Origin::Bootstrap(bootstrap),
        };
        let seeds = self.found.iter().flat_map(|found| &found.seeds);
        let seeds = seeds.map(|seed| Arc::from(seed.to_string())).collect();
        let now = Clock::start().now();
        let machine = MemberMachine::new(now, identity, &origin, seeds, DIALED_FROM);
        let is_ended = Arc::new(AtomicBool::new(false));
        let begin = MemberLoopInit {
            shared: Arc::clone(shared),
            machine,
            shards,
            listener: self.listener,
            secret: self.secret,
            data: self.data,
            may_accept_recall: self.may_be_recalled,
            is_ended: Arc::clone(&is_ended),
        };
        // From now on, incoming connections wait for the cluster thread.
        drop(self.responder);
        let (member, waker) = MemberLoop::new(begin).map_err(ClusterError::System)?;
        let thread = std::thread::Builder::new().name("cluster".to_owned());
        let thread = thread.spawn(move || member.run()).map_err(ClusterError::System)?;
        let cluster = Cluster { thread: Some(thread), waker, is_ended };
        match shared.status.await_member(self.deadline.since(now.instant)) {
            Ok(true) => Ok(cluster),
            Ok(false) => Err(ClusterError::NotAdmitted { within: JOIN_TIMEOUT }),
            Err(why) => Err(ClusterError::Ended(why)),
        }
    }
}

/// Returns the name of the node that wrote the log, unless that node was ever called `name` or is
/// unknown. Two processes that shared one log could vote twice in a term.
fn other_owner(recovered: &Recovered, name: &str) -> Option<String> {
    let raft_id = recovered.header.raft_id;
    let nodes = recovered.map.as_ref()?.nodes();
    let is_it = |record: &NodeRecord| record.announced.raft_id == raft_id.0;
    let mut names = nodes.filter(|(_, record)| is_it(record)).map(|(_, record)| &record.name);
    let first = names.next()?;
    let is_own = std::iter::once(first).chain(names).any(|it| it.as_str() == name);
    (!is_own).then(|| first.to_string())
}

fn read_secret(path: Option<&Path>) -> Result<Secret, ClusterError> {
    let Some(path) = path else { return Ok(Secret::default()) };
    let text = std::fs::read_to_string(path)
        .map_err(|source| ClusterError::SecretFile { path: path.to_owned(), source })?;
    Secret::parse(&text).map_err(|source| ClusterError::Secret { path: path.to_owned(), source })
}

/// A handle to the cluster thread of a running node. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct Cluster {
    thread: Option<JoinHandle<()>>,
    waker: Arc<Waker>,
    is_ended: Arc<AtomicBool>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.is_ended.store(true, Ordering::Release);
        // If the wake fails, the thread still stops on its next tick.
        drop(self.waker.wake());
        if let Some(thread) = self.thread.take() {
            let is_clean_exit = thread.join().is_ok();
            assert!(is_clean_exit || std::thread::panicking(), "the cluster thread panicked");
        }
    }
}
