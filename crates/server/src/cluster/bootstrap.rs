//! Drives [`Discovery`] on the thread that starts the node.
//!
//! This runs before the rest of the node exists, because the hash tables need the cluster's seed
//! and the address to announce depends on the route to the other nodes.

mod listener;
mod waiting_room;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use listener::BootstrapListener;
use ringhold_membership::discovery::{Discovery, DiscoveryParams, Obstacle, Outcome, Step};
use ringhold_membership::survey::Finding;
pub use waiting_room::{Start, WaitingRoom};

use super::surveyor::{Report, Surveyor};
use super::{ClusterError, Patience, StartContext};
use crate::peer::rejection::Rejection;
use crate::status::MembershipEnd;
use crate::status::OtherVersion;
use ringhold_host::clock::boot_time;

/// Interval between polls.
const POLL_PERIOD: Duration = Duration::from_millis(5);
/// Interval between polls while a survey runs. Its end wakes the thread.
const POLL_PERIOD_SURVEYING: Duration = Duration::from_millis(50);

/// The error returned when no node supplied the cluster map in time.
#[derive(Debug)]
pub struct Unreachable {
    /// Each address that was tried, with its last error.
    pub tried: Vec<(String, io::Error)>,
}

impl Unreachable {
    /// Describes why each address of a survey gave no map. The process with `own_nonce` is left
    /// out.
    fn of(reports: Vec<Report>, own_nonce: u128) -> Self {
        let is_other = |(finding, _): &Report| {
            finding.reply.status().is_none_or(|status| status.nonce != own_nonce)
        };
        let describe = |(finding, error): Report| {
            let reason = match finding.reply.map() {
                Some(_) => "the node is in a cluster that this one has not joined yet",
                None => "the node is still starting and is not a cluster member yet",
            };
            (finding.address.to_string(), error.unwrap_or_else(|| io::Error::other(reason)))
        };
        Self { tried: reports.into_iter().filter(is_other).map(describe).collect() }
    }

    /// Lists the addresses with their errors.
    fn list(&self) -> String {
        let all = self.tried.iter().map(|(address, error)| format!("{address}: {error}"));
        let list = all.collect::<Vec<_>>().join("; ");
        if list.is_empty() { "--join leads only to this node".to_owned() } else { list }
    }
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "join: cannot reach any cluster member ({}): pass the --peer address of a running \
             node; start the first node of a cluster without --join, or with --bootstrap",
            self.list()
        )
    }
}

/// Looks for the process's cluster, and answers other nodes on `listener` meanwhile.
///
/// # Errors
///
/// [`ClusterError`] if the wait was given up, a seed has another secret or protocol version, a
/// member is too old, or a system call failed.
pub(super) fn discover(
    params: DiscoveryParams,
    listener: Option<&TcpListener>,
    context: &StartContext<'_>,
    patience: &mut Patience<'_>,
    mut waiting_room: WaitingRoom<'_>,
) -> Result<Outcome, ClusterError> {
    let (nonce, seeds, has_log) = (params.nonce, params.seeds.clone(), params.log.is_some());
    let is_used = params.joined.is_some();
    let mut listener =
        BootstrapListener::open(listener, context.security).map_err(ClusterError::System)?;
    let surveyor = Surveyor::new(Arc::clone(context.security), listener.waker());
    let mut discovery = Discovery::new(boot_time(), params);
    let (mut unreachable, mut poll_period) = (None, POLL_PERIOD);
    loop {
        match discovery.poll(boot_time()) {
            Step::Wait => {}
            Step::Survey(survey) => {
                surveyor.start(survey);
                poll_period = POLL_PERIOD_SURVEYING;
            }
            Step::Done(outcome) => {
                if matches!(outcome, Outcome::Alone) && unreachable.is_some() && !has_log {
                    tracing::info!("all expected nodes are up and unused: bootstrapping a cluster");
                }
                return Ok(outcome);
            }
        }
        let on_frame = |frame: &[u8]| discovery.on_frame(boot_time(), frame);
        listener.poll_once(poll_period, on_frame).map_err(ClusterError::System)?;
        waiting_room.serve();
        if let Some(reports) = surveyor.take() {
            poll_period = POLL_PERIOD;
            let findings: Vec<Finding> = reports.iter().map(|it| it.0.clone()).collect();
            discovery.on_findings(boot_time(), &findings);
            let is_misconfigured = context.rejoin.is_none() && is_misconfigured(&reports, &seeds);
            let tried = Unreachable::of(reports, nonce);
            if is_misconfigured {
                return Err(ClusterError::Unreachable(tried));
            }
            unreachable = Some(tried);
        }
        let reason = || describe(discovery.obstacle(), unreachable.as_ref(), is_used);
        let is_final = matches!(discovery.obstacle(), Obstacle::Outdated { .. });
        if is_final || !patience.keeps_waiting(reason) {
            return Err(match discovery.obstacle() {
                Obstacle::SilentPeers { addresses } => cut_off(addresses),
                Obstacle::Outdated { node } => {
                    ClusterError::Ended(MembershipEnd::outdated(node).into())
                }
                Obstacle::OtherCluster => ClusterError::OtherCluster,
                Obstacle::NoCluster
                | Obstacle::TooFewNodes { .. }
                | Obstacle::SilentSeed { .. }
                | Obstacle::UsedNode { .. }
                | Obstacle::NoSeeds => ClusterError::Unreachable(
                    unreachable.unwrap_or(Unreachable { tried: Vec::new() }),
                ),
            });
        }
    }
}

fn cut_off(addresses: &[Arc<str>]) -> ClusterError {
    ClusterError::CutOff { peers: addresses.iter().map(ToString::to_string).collect() }
}

/// Describes what the node waits for. Returns `None` while its first survey runs.
fn describe(obstacle: &Obstacle, tried: Option<&Unreachable>, is_used: bool) -> Option<String> {
    Some(match obstacle {
        Obstacle::NoCluster if is_used => format!(
            "cannot reach any cluster member ({}): start the other nodes or, if that cluster is \
             gone for good, start this node once with --fresh",
            tried?.list()
        ),
        Obstacle::NoCluster => tried?.to_string(),
        Obstacle::SilentPeers { addresses } => cut_off(addresses).to_string(),
        Obstacle::Outdated { node } => MembershipEnd::outdated(node).to_string(),
        Obstacle::OtherCluster => ClusterError::OtherCluster.to_string(),
        Obstacle::TooFewNodes { present, expected } => format!(
            "bootstrap-expect: {present} of {expected} nodes are up ({}): start the others, or \
             check that --join leads to them",
            tried?.list()
        ),
        Obstacle::SilentSeed { seed } => format!(
            "join: a new cluster needs every node, and none answers at {seed} ({}): start that \
             node, or correct --join",
            tried?.list()
        ),
        Obstacle::UsedNode { name } => format!(
            "node {name} has been in a cluster, so no new one is created: start that cluster's \
             other nodes or, if it is gone for good, start {name} once with --fresh"
        ),
        Obstacle::NoSeeds => "this node has been in a cluster, and waits for a member to contact \
             it: pass one to --join or, if that cluster is gone for good, start once with --fresh"
            .to_owned(),
    })
}

/// Returns whether no seed has a cluster and one has another secret or protocol version, which
/// retrying cannot fix.
fn is_misconfigured(reports: &[Report], seeds: &[Arc<str>]) -> bool {
    let is_mismatch = |(finding, error): &Report| {
        let cause = error.as_ref().and_then(io::Error::get_ref);
        seeds.contains(&finding.target)
            && cause.is_some_and(|cause| {
                cause.downcast_ref().is_some_and(Rejection::is_mismatch)
                    || cause.is::<OtherVersion>()
            })
    };
    reports.iter().any(is_mismatch) && reports.iter().all(|it| it.0.reply.map().is_none())
}

/// Returns whether the kernel still has connections of an earlier process on the peer port. That
/// process had peers, which will recall this one. Call this before binding.
pub(crate) fn has_lingering_connections(peer: SocketAddr) -> bool {
    use socket2::{Domain, Socket, Type};

    // Without `SO_REUSEADDR`, connections that are closing block the port.
    let bound = Socket::new(Domain::for_address(peer), Type::STREAM, None)
        .and_then(|socket| socket.bind(&peer.into()));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}
