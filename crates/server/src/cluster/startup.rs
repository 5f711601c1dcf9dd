//! Enters a cluster: opens the data directory, runs discovery, starts the cluster thread and waits
//! until the node is a member.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ringhold_cluster::map::node::{NodeName, NodeRecord, NodeState, Registration};
use ringhold_cluster::map::{BootstrapParams, ClusterId, Map, Settings as ClusterSettings};
use ringhold_cluster::meta::Durability;
use ringhold_cluster::meta::disk::Recovered;
use ringhold_membership::controller::Identity;
use ringhold_membership::discovery::{
    DiscoveryParams, FoundCluster, Joined, LoggedCluster, Outcome, Policy, RECALL_WAIT,
};
use ringhold_membership::{MemberMachine, Origin, Rejoin, Seeds};
use ringhold_node::lifecycle::Start;
use ringhold_types::node::Weight;
use ringhold_types::slot::SLOTS;
use ringhold_types::time::Instant;

use super::bootstrap::{self, WaitingRoom};
use super::disk::{self, DataDir, Log};
use super::member_loop::{MemberLoop, MemberLoopInit};
use super::{Cluster, ClusterError, ShardDriver, announce};
use crate::listen::ListenAddresses;
use crate::listen::{ListenError, bind_peer};
use crate::peer::connections::DIALED_FROM;
use crate::peer::security::PeerSecurity;
use crate::settings::{BootstrapPolicy, DamagedLogPolicy, ListenAddress, NodeRole, Settings};
use crate::shared::Shared;
use crate::status::Admission;
use crate::tls::Acceptor;
use ringhold_host::clock::{Clock, boot_time};
use ringhold_host::random::{random_u64, random_u128};

/// Time until a waiting node first logs the reason, and the interval after that.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a node that waits for admission checks whether to give up.
const ADMISSION_POLL_PERIOD: Duration = Duration::from_millis(20);

/// The circumstances of a start, as opposed to the configuration.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it holds closures")]
pub struct StartContext<'a> {
    pub security: &'a Arc<PeerSecurity>,
    /// The certificate for clients, if they must use TLS.
    pub tls: Option<&'a Arc<Acceptor>>,
    /// The peers in the node's snapshot, if it has one.
    pub former_peers: &'a dyn Fn() -> Vec<Arc<str>>,
    /// Why the node enters a cluster again, or `None` on its first start.
    pub rejoin: Option<Rejoin>,
    /// Returns whether the node is being stopped.
    pub is_canceled: &'a dyn Fn() -> bool,
}

/// Decides how long a node waits for its cluster, and logs why it is waiting.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Patience<'a> {
    started_at: Instant,
    timeout: Option<Duration>,
    explain_at: Instant,
    is_canceled: &'a dyn Fn() -> bool,
}

impl<'a> Patience<'a> {
    pub fn new(timeout: Option<Duration>, is_canceled: &'a dyn Fn() -> bool) -> Self {
        let started_at = boot_time();
        Self { started_at, timeout, explain_at: started_at.after(EXPLAIN_AFTER), is_canceled }
    }

    /// Returns whether to keep waiting. Calls `reason` only when a log line is due.
    pub(super) fn keeps_waiting(&mut self, reason: impl FnOnce() -> Option<String>) -> bool {
        let now = boot_time();
        if now >= self.explain_at
            && let Some(reason) = reason()
        {
            self.explain_at = now.after(EXPLAIN_INTERVAL);
            tracing::warn!("still trying to join a cluster: {reason}");
        }
        !(self.is_canceled)() && self.timeout.is_none_or(|it| now.since(self.started_at) < it)
    }
}

/// The bound peer listener.
#[derive(Debug)]
pub struct PeerListener {
    /// `None` if the port is closed. The port of `address` is then 0.
    socket: Option<TcpListener>,
    pub address: SocketAddr,
    /// Whether the port was configured. No cluster can know one that the system chose.
    is_fixed: bool,
    /// Whether an earlier process had peers on this port, which will recall a node without seeds.
    had_peers: bool,
}

impl PeerListener {
    /// Binds the peer port.
    ///
    /// # Errors
    ///
    /// The address cannot be bound.
    pub fn bind(address: &ListenAddress) -> Result<Self, ListenError> {
        let fixed = match address {
            ListenAddress::Tcp(at) => Some(*at).filter(|at| at.port() != 0),
            ListenAddress::Unix(_) => None,
        };
        let had_peers = fixed.is_some_and(bootstrap::has_lingering_connections);
        let (socket, address) = bind_peer(address)?;
        Ok(Self { socket: Some(socket), address, is_fixed: fixed.is_some(), had_peers })
    }

    pub fn closed() -> Self {
        let address = ([127, 0, 0, 1], 0).into();
        Self { socket: None, address, is_fixed: false, had_peers: false }
    }
}

/// How an attempt to enter a cluster ended.
#[derive(Debug)]
pub enum Entered {
    Member(Cluster),
    /// The attempt must be repeated from discovery on.
    Again(Rejoin),
}

/// The result of cluster discovery, which runs before the rest of the node is created.
#[derive(Debug)]
pub struct Startup {
    pub listener: PeerListener,
    security: Arc<PeerSecurity>,
    nonce: u128,
    data: Option<DataDir>,
    recovered: Option<Recovered>,
    found: Option<FoundCluster>,
    /// Whether the node has a data directory that has never been in a cluster.
    is_new: bool,
    /// See [`Seeds::is_forced`]. It does not outlast a rejoin.
    is_forced: bool,
    /// The seed of the cluster's key hash tables.
    pub hash_seed: u64,
}

impl Startup {
    /// Opens the data directory and looks for an existing cluster.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the data directory is unusable, or the cluster is unreachable or
    /// conflicts with the settings.
    pub fn prepare(
        settings: &Settings,
        mut listener: PeerListener,
        context: &StartContext<'_>,
        patience: &mut Patience<'_>,
        waiting_room: WaitingRoom<'_>,
    ) -> Result<Self, ClusterError> {
        let abandoned = context.rejoin.as_ref().and_then(Rejoin::abandoned);
        let (data, log) = open_data_dir(settings, abandoned)?;
        let discards_log = settings.broken_log == DamagedLogPolicy::SetAside;
        let has_log = !matches!(log, Log::None);
        let (mut recovered, mut is_log_obsolete) = match log {
            Log::None => (None, false),
            Log::Broken(why) if !discards_log => return Err(ClusterError::DataDir(why)),
            Log::Intact(recovered) if !discards_log || recovered.map.is_some() => {
                (Some(*recovered), false)
            }
            Log::Broken(_) | Log::Intact(_) => (None, true),
        };
        if let Some(name) = recovered.as_ref().and_then(|it| other_owner(it, &settings.node)) {
            if !discards_log {
                return Err(ClusterError::OtherNode { name });
            }
            is_log_obsolete = true;
        }
        let logged = recovered.as_ref().and_then(LoggedCluster::of);
        if listener.socket.is_none() && logged.is_some_and(|it| !it.is_single_node()) {
            let bound = PeerListener::bind(&settings.peer).map_err(std::io::Error::other);
            listener = bound.map_err(ClusterError::System)?;
        }
        let nonce = random_u128().map_err(ClusterError::System)?;
        let mut params = discovery_params(settings, nonce, recovered.as_ref(), &listener);
        if params.log.is_none() && abandoned.is_none() {
            params.joined = data.as_ref().and_then(DataDir::joined);
            seek_former_peers(context, &mut params);
        }
        if let Some(joined) = params.joined.as_mut().filter(|_| discards_log) {
            joined.cluster = None;
        }
        let is_new = data.is_some() && !has_log && params.joined.is_none();
        context.rejoin.iter().for_each(|rejoin| rejoin.adjust(&mut params));
        let is_forced = params.policy == Policy::ForceStart;
        let outcome =
            bootstrap::discover(params, listener.socket.as_ref(), context, patience, waiting_room)?;
        let found = if let Outcome::Found(found) = outcome { Some(found) } else { None };
        let own = recovered.as_ref().and_then(|recovered| recovered.map.as_ref());
        if let Some((found, own)) = found.as_ref().zip(own) {
            let is_other = found.map.cluster != own.cluster;
            if is_other && !discards_log {
                return Err(ClusterError::OtherCluster);
            }
            is_log_obsolete |=
                is_other || recovered.as_ref().is_some_and(|it| found.supersedes(it));
        }
        if is_log_obsolete {
            let Some(found) = &found else { return Err(ClusterError::NobodyToRejoin) };
            mark_joined(settings, Some(found.map.cluster));
            tracing::warn!("the log in --data-dir is outdated or unusable: joining without it");
            recovered = None;
            data.iter().try_for_each(DataDir::set_aside).map_err(ClusterError::DataDir)?;
        }
        let own = recovered.as_ref().and_then(|recovered| recovered.map.as_ref());
        let map = found.as_ref().map(|found| &found.map).or(own);
        map.inspect(|map| log_overridden_flags(settings, map));
        map.inspect(|map| log_outdated_members(settings, map));
        let hash_seed = match (map, &recovered) {
            (Some(map), _) => map.hash_seed,
            (None, Some(_)) => return Err(ClusterError::Unknown),
            (None, None) => random_u64().map_err(ClusterError::System)?,
        };
        let security = Arc::clone(context.security);
        Ok(Self { listener, security, nonce, data, recovered, found, is_new, is_forced, hash_seed })
    }

    /// Returns the latest map that the node knows, unless it bootstraps a cluster.
    pub fn map(&self) -> Option<Arc<Map>> {
        let logged = || Some(Arc::clone(LoggedCluster::of(self.recovered.as_ref()?)?.map()));
        self.found.as_ref().map(|found| Arc::clone(&found.map)).or_else(logged)
    }

    /// Builds the identity that this process announces to its peers.
    fn identity(
        &self,
        settings: &Settings,
        listen_addresses: &ListenAddresses,
    ) -> Result<Identity, ClusterError> {
        let random = || random_u64().map_err(ClusterError::System);
        // Raft id 0 is reserved for "no voter".
        let raft_id =
            self.recovered.as_ref().map_or(random()? | 1, |recovered| recovered.header.raft_id.0);
        let found = self.found.as_ref();
        let addresses =
            announce::addresses(settings, listen_addresses, self.listener.address, found)?;
        let announced = Registration {
            http: addresses.http,
            resp: addresses.resp,
            resp_cluster: addresses.resp_cluster,
            weight: Weight::from_f64(settings.weight).unwrap_or_default(),
            zone: Arc::from(settings.zone.as_str()),
            memory: settings.memory,
            // A bootstrapping node is the cluster's only member, so it cannot be a standby.
            is_standby: settings.is_standby
                && !settings.join.is_empty()
                && !self.is_bootstrapping(),
            is_witness: settings.duty == NodeRole::Witness,
            ..Registration::of(self.nonce, raft_id, &addresses.peer)
        };
        let durability = if self.data.is_some() { Durability::Disk } else { Durability::Memory };
        let name = name_of(settings);
        let (rebuild_delay, stall_allowance) = (settings.rebuild_delay, settings.stall_allowance);
        Ok(Identity {
            name,
            announced,
            seed: random()?,
            durability,
            rebuild_delay,
            stall_allowance,
        })
    }

    /// Returns whether this node bootstraps a new cluster.
    fn is_bootstrapping(&self) -> bool {
        self.recovered.is_none() && self.found.is_none()
    }

    /// See [`Seeds::replaces_removed`]. Without a directory, a new node looks like the removed one.
    fn replaces_removed(&self, settings: &Settings) -> bool {
        let known = self.found.as_ref().and_then(|it| it.map.node_by_name(&name_of(settings)));
        self.is_new
            && !settings.join.is_empty()
            && !settings.is_standby
            && known.is_some_and(|(_, it)| !it.is_alive && it.state == NodeState::Leaving)
    }

    /// Creates the shard adapter for the cluster thread. Call this before serving clients: a
    /// joining node must not answer for slots that it has not been assigned.
    pub fn shards(&self, shared: &Arc<Shared>, settings: &Settings) -> ShardDriver {
        let logged = self.recovered.as_ref().and_then(LoggedCluster::of);
        let start = match logged {
            _ if self.is_bootstrapping() => Start::Bootstrap,
            Some(logged) if logged.is_single_node() => Start::Restart,
            _ => Start::Join,
        };
        ShardDriver::new(Arc::clone(shared), start, settings.layout_preset())
    }

    /// Starts the cluster thread and waits until this node is a member.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the node did not become a member. The thread has been stopped in that
    /// case.
    pub fn enter(
        self,
        settings: &Settings,
        listen_addresses: &ListenAddresses,
        shared: &Arc<Shared>,
        shards: ShardDriver,
        patience: &mut Patience<'_>,
    ) -> Result<Entered, ClusterError> {
        let machine = self.machine(settings, listen_addresses)?;
        let reason = admission_obstacle(machine.controller().map(), settings);
        let found_cluster = self.found.as_ref().map(|found| found.map.cluster);
        if self.replaces_removed(settings) {
            // If this process is removed before it is admitted, the next must not count as new.
            mark_joined(settings, found_cluster);
        }
        let is_ended = Arc::new(AtomicBool::new(false));
        let init = MemberLoopInit {
            shared: Arc::clone(shared),
            machine,
            shards,
            listener: self.listener.socket,
            security: self.security,
            data: self.data,
            is_ended: Arc::clone(&is_ended),
        };
        let (member, waker) = MemberLoop::new(init).map_err(ClusterError::System)?;
        let thread = std::thread::Builder::new().name("cluster".to_owned());
        let thread = thread.spawn(move || member.run()).map_err(ClusterError::System)?;
        let cluster = Cluster { thread: Some(thread), waker, is_ended };
        loop {
            match shared.status.await_admission(ADMISSION_POLL_PERIOD) {
                Admission::Member => {
                    mark_joined(settings, found_cluster);
                    return Ok(Entered::Member(cluster));
                }
                Admission::Again(rejoin) => return Ok(Entered::Again(rejoin)),
                Admission::Ended(why) => return Err(ClusterError::Ended(why)),
                Admission::Pending if patience.keeps_waiting(|| Some(reason.clone())) => {}
                Admission::Pending => {
                    let within = patience.timeout.unwrap_or_default();
                    return Err(ClusterError::NotAdmitted { within });
                }
            }
        }
    }

    fn machine(
        &self,
        settings: &Settings,
        listen_addresses: &ListenAddresses,
    ) -> Result<MemberMachine, ClusterError> {
        let identity = self.identity(settings, listen_addresses)?;
        let now = Clock::start().now();
        let replicas = settings.replicas.unwrap_or(ClusterSettings::DEFAULT.replicas);
        let insync_min = settings.insync_min.unwrap_or(ClusterSettings::DEFAULT.insync_min);
        let origin = match (&self.recovered, &self.found) {
            (Some(recovered), _) => Origin::Recover(recovered),
            (None, Some(found)) => Origin::JoinWith(Arc::clone(&found.map)),
            (None, None) => Origin::Bootstrap(BootstrapParams {
                cluster: ClusterId::new(now, self.nonce),
                hash_seed: self.hash_seed,
                settings: ClusterSettings { replicas, insync_min, ..ClusterSettings::DEFAULT },
                slots: SLOTS,
            }),
        };
        let seeds = Seeds {
            found: self.found.iter().flat_map(|found| found.addresses.clone()).collect(),
            configured: seeds_of(settings),
            may_bootstrap: settings.founder_count().is_some(),
            ignores_recalls: !self.listener.is_fixed,
            replaces_removed: self.replaces_removed(settings),
            is_forced: self.is_forced,
        };
        Ok(MemberMachine::new(now, identity, &origin, seeds, DIALED_FROM))
    }
}

/// Describes what a node that has `map` but is not a member yet is waiting for.
fn admission_obstacle(map: &Map, settings: &Settings) -> String {
    let members = map.nodes().filter(|(_, it)| it.is_alive && it.name.as_str() != settings.node);
    let names: Vec<&str> = members.map(|(_, record)| record.name.as_str()).collect();
    format!(
        "the cluster has not admitted this node yet: check that a quorum of its voters is running \
         and can reach this node's --peer address (last known members: {}); if that cluster is \
         gone for good, start this node once with --fresh",
        names.join(", ")
    )
}

fn name_of(settings: &Settings) -> NodeName {
    NodeName::new(&settings.node).expect("the settings were validated")
}

fn seeds_of(settings: &Settings) -> Vec<Arc<str>> {
    settings.join.iter().map(|seed| Arc::from(seed.as_str())).collect()
}

/// Opens the data directory, if there is one, and sets a log of the cluster `abandoned` aside.
fn open_data_dir(
    settings: &Settings,
    abandoned: Option<ClusterId>,
) -> Result<(Option<DataDir>, Log), ClusterError> {
    let Some(path) = &settings.data_dir else { return Ok((None, Log::None)) };
    let (data, log) = DataDir::open(path).map_err(ClusterError::DataDir)?;
    if matches!(&log, Log::Intact(recovered) if Some(recovered.header.cluster) == abandoned) {
        data.set_aside().map_err(ClusterError::DataDir)?;
        return Ok((Some(data), Log::None));
    }
    Ok((Some(data), log))
}

/// Ties the data directory, if there is one, to the cluster that discovery has found.
fn mark_joined(settings: &Settings, found: Option<ClusterId>) {
    if let Some((path, cluster)) = settings.data_dir.as_deref().zip(found) {
        disk::mark_joined(path, cluster);
    }
}

/// Makes a node wait for the cluster that its snapshot is from, if that had other nodes.
fn seek_former_peers(context: &StartContext<'_>, params: &mut DiscoveryParams) {
    let peers = (context.former_peers)();
    if peers.is_empty() {
        return;
    }
    params.joined.get_or_insert(Joined { cluster: None });
    if params.seeds.is_empty() {
        params.seeds = peers;
        tracing::info!(
            "this node waits for the cluster that its snapshot is from: if that cluster is gone \
             for good, start it once with --fresh"
        );
    }
}

fn discovery_params(
    settings: &Settings,
    nonce: u128,
    recovered: Option<&Recovered>,
    listener: &PeerListener,
) -> DiscoveryParams {
    let log = recovered.and_then(LoggedCluster::of);
    // An empty log shows that the node was joining, and a node that discards its log must join too.
    let must_join = settings.duty == NodeRole::Witness
        || recovered.is_some()
            && (log.is_none() || settings.broken_log == DamagedLogPolicy::SetAside);
    let policy = match settings.founder_count() {
        _ if settings.alone == BootstrapPolicy::ForceStart => Policy::ForceStart,
        Some(expected) if !must_join => Policy::Bootstrap { expected },
        Some(_) | None => Policy::Join,
    };
    // Behind address translation, a node may be unable to reach its own address.
    let mut expected_seeds = seeds_of(settings);
    expected_seeds.retain(|seed| settings.announce_peer.as_deref() != Some(&**seed));
    DiscoveryParams {
        name: name_of(settings),
        nonce,
        seeds: seeds_of(settings),
        expected_seeds,
        policy,
        log,
        joined: None,
        recall_wait: if listener.had_peers { RECALL_WAIT } else { Duration::ZERO },
    }
}

/// Tells the operator which settings of the cluster take precedence over this node's flags.
fn log_overridden_flags(settings: &Settings, map: &Map) {
    for (setting, told, has) in [
        ("replicas", settings.replicas, map.settings.replicas),
        ("min-insync", settings.insync_min, map.settings.insync_min),
    ] {
        if let Some(told) = told.filter(|&told| told != has) {
            tracing::warn!(
                "--{setting} {told} applies only to a new cluster, and this one has {has}: omit \
                 the flag, or use `ringhold cluster set`"
            );
        }
    }
    for (name, value) in &map.config().values {
        tracing::info!("the cluster has stored {name}={value}, which takes precedence over flags");
    }
}

/// Names the members that keep the cluster below the oldest feature version of this release.
fn log_outdated_members(settings: &Settings, map: &Map) {
    let others = map.nodes().filter(|(_, it)| it.is_alive && it.name.as_str() != settings.node);
    for (_, NodeRecord { name, .. }) in others.filter(|(_, it)| it.announced.is_outdated()) {
        tracing::warn!(
            "node {name} last ran a release before 0.4.0, so no key is served until it has \
             restarted with this release or is declared dead: start it, or remove it"
        );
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
