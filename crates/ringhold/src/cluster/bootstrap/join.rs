//! Fetches a cluster's map before this process is a member.
//!
//! This runs first and blocks, because the hash tables need the cluster's seed and the address to
//! announce depends on the route to the other nodes.

use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::codec::Decode;
use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::Map;
use ringhold_node::membership::handshake::{Handshake, HandshakeError, Secret, Step};
use ringhold_node::membership::peers::{map_request, parse_version_mismatch};
use ringhold_types::id::MapIdx;
use ringhold_types::time::Instant;

use super::election::{ElectionStep, Presence, next};
use super::listener::StartupResponder;
use crate::clock::Clock;
use crate::cluster::status::OtherVersion;
use crate::peer::connection::next_frame;
use crate::random::random_bytes;

/// Timeout for connecting to one address, and for each read and write.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between two rounds over all addresses.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a node that may bootstrap waits for unresponsive peers before it ignores them.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// An off-host address (TEST-NET-3) used only to look up the local address of the default route.
/// Nothing is sent to it.
const ROUTE_PROBE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), 9);

/// This node's peer address and the cluster secret, with which it queries other nodes.
#[derive(Clone, Copy)]
pub(crate) struct LocalPeer<'a> {
    pub(crate) address: SocketAddr,
    pub(crate) secret: &'a Secret,
}

/// An existing cluster that discovery found.
#[derive(Debug)]
pub(crate) struct FoundCluster {
    /// The cluster's map.
    pub(crate) map: Arc<Map>,
    /// All addresses to which the seed names resolved.
    pub(crate) seeds: Vec<SocketAddr>,
}

/// The error returned when no node supplied the cluster map in time.
#[derive(Debug)]
pub struct Unreachable {
    /// Each address that was tried, with its last error.
    pub tried: Vec<(String, io::Error)>,
}

impl Unreachable {
    /// Returns whether retrying cannot help.
    pub(crate) fn is_final(&self) -> bool {
        self.tried.iter().any(|(_, error)| is_final(error))
    }
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("join: cannot reach any cluster member (")?;
        for (idx, (address, error)) in self.tried.iter().enumerate() {
            let separator = if idx == 0 { "" } else { "; " };
            write!(f, "{separator}{address}: {error}")?;
        }
        f.write_str(
            "): pass the --peer address of a running node; start the first node of a cluster \
             without --join, or with --bootstrap",
        )
    }
}

/// Requests the map from the nodes at `join`, authenticating with `secret` and retrying until
/// `deadline`. This node's own peer address is skipped.
///
/// # Errors
///
/// [`Unreachable`] if no node returned the map.
pub(crate) fn find(
    join: &[String],
    local: LocalPeer<'_>,
    deadline: Instant,
) -> Result<FoundCluster, Unreachable> {
    let mut clock = Clock::start();
    loop {
        let round = QueryRound::query(join, local);
        if let Some(map) = round.map {
            return Ok(FoundCluster { map, seeds: round.seeds });
        }
        let unreachable = Unreachable { tried: round.tried };
        if unreachable.is_final() || clock.now().instant >= deadline {
            return Err(unreachable);
        }
        std::thread::park_timeout(RETRY_DELAY);
    }
}

/// Like [`find`], for a node that is the sole voter according to its log. Returns `None` if every
/// address in `others` refuses connections or belongs to a starting process, so that no peer can
/// have continued without this node.
///
/// # Errors
///
/// [`Unreachable`] if a peer stayed unresponsive until `deadline`.
pub(crate) fn find_unless_gone(
    others: &[String],
    local: LocalPeer<'_>,
    deadline: Instant,
) -> Result<Option<FoundCluster>, Unreachable> {
    let mut clock = Clock::start();
    loop {
        let round = QueryRound::query(others, local);
        if let Some(map) = round.map {
            return Ok(Some(FoundCluster { map, seeds: round.seeds }));
        }
        let errors = round.tried.iter().map(|(_, error)| error.kind());
        let refused = errors.filter(|kind| *kind == io::ErrorKind::ConnectionRefused);
        let starting = round.others.iter().filter(|it| matches!(it, Presence::Starting { .. }));
        if refused.count() + starting.count() == round.tried.len() {
            return Ok(None);
        }
        let unreachable = Unreachable { tried: round.tried };
        if unreachable.is_final() || clock.now().instant >= deadline {
            return Err(unreachable);
        }
        std::thread::park_timeout(RETRY_DELAY);
    }
}

/// Like [`find`], for a node that may bootstrap if no node at `join` has a cluster. Returns `None`
/// if it won the election and must bootstrap. `responder` reports its candidacy to the other nodes
/// meanwhile.
///
/// # Errors
///
/// [`Unreachable`] if another node should bootstrap but has not done so by `deadline`.
pub(crate) fn find_or_bootstrap(
    join: &[String],
    local: LocalPeer<'_>,
    responder: &StartupResponder,
    deadline: Instant,
) -> Result<Option<FoundCluster>, Unreachable> {
    let mut clock = Clock::start();
    let wait_until = clock.now().instant.after(UNRESPONSIVE_TIMEOUT);
    let mut is_candidate = false;
    loop {
        let mut round = QueryRound::query(join, local);
        if let Some(map) = round.map {
            return Ok(Some(FoundCluster { map, seeds: round.seeds }));
        }
        let (unreachable, now) = (Unreachable { tried: round.tried }, clock.now().instant);
        if unreachable.is_final() || now >= deadline {
            return Err(unreachable);
        }
        if now >= wait_until {
            round.others.retain(|other| *other != Presence::Unresponsive);
        }
        let next = next(responder.rank, is_candidate, &round.others);
        if next == ElectionStep::Bootstrap {
            return Ok(None);
        }
        let was_candidate = std::mem::replace(&mut is_candidate, next == ElectionStep::Campaign);
        responder.set_candidate(is_candidate);
        if was_candidate || !is_candidate {
            std::thread::park_timeout(RETRY_DELAY);
        }
    }
}

/// The result of querying every address once.
#[derive(Default)]
struct QueryRound {
    /// The map, if a node returned it. The remaining addresses were then not queried.
    map: Option<Arc<Map>>,
    /// All addresses to which the seed names resolved.
    seeds: Vec<SocketAddr>,
    tried: Vec<(String, io::Error)>,
    /// The states of the nodes that did not return a map.
    others: Vec<Presence>,
}

impl QueryRound {
    fn query(join: &[String], local: LocalPeer<'_>) -> Self {
        let LocalPeer { address: own, secret } = local;
        let mut round = Self::default();
        for name in join {
            let addresses: Vec<SocketAddr> = match name.to_socket_addrs() {
                // A DNS name may resolve to all nodes, including this one.
                Ok(addresses) => addresses.filter(|address| *address != own).collect(),
                Err(error) => {
                    round.tried.push((name.clone(), error));
                    continue;
                }
            };
            for &address in &addresses {
                if round.map.is_none() {
                    match query(address, secret) {
                        Ok(map) => round.map = Some(map),
                        Err((presence, error)) => {
                            round.tried.push((address.to_string(), error));
                            round.others.push(presence);
                        }
                    }
                }
            }
            round.seeds.extend(addresses);
        }
        round
    }
}

/// Requests the map from one node. On failure, returns that node's state and the error.
fn query(address: SocketAddr, secret: &Secret) -> Result<Arc<Map>, (Presence, io::Error)> {
    let mut stream = TcpStream::connect_timeout(&address, REPLY_TIMEOUT).map_err(|error| {
        // After a timeout, the node may be part of a cluster behind a network partition.
        let is_gone = error.kind() != io::ErrorKind::TimedOut;
        (if is_gone { Presence::Absent } else { Presence::Unresponsive }, error)
    })?;
    let control =
        request_map(&mut stream, secret).map_err(|error| (Presence::Unresponsive, error))?;
    if let Control::Starting { rank, is_candidate } = control {
        let presence = Presence::Starting { rank, is_candidate };
        return Err((
            presence,
            io::Error::other("the node is still starting and is not a cluster member yet"),
        ));
    }
    if let Control::MapSnapshot { map } = control
        && map.idx > MapIdx(0)
    {
        return Ok(map);
    }
    Err((Presence::Unresponsive, io::Error::other("unexpected reply to the map request")))
}

/// Authenticates, requests the map and returns the reply.
fn request_map(stream: &mut TcpStream, secret: &Secret) -> io::Result<Control> {
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    let mut input = Vec::new();
    let mut handshake = Handshake::dialer(secret.clone(), random_bytes()?);
    loop {
        match handshake.step(&mut input) {
            Ok(Step::Wait) => {
                read(
                    stream,
                    &mut input,
                    "timed out waiting for the handshake; the node may still be starting",
                )?;
            }
            Ok(Step::Send(bytes)) => stream.write_all(&bytes)?,
            Ok(Step::Done(bytes)) => break stream.write_all(&bytes)?,
            Err((unproven, _)) => return Err(io::Error::other(unproven)),
        }
    }
    for frame in map_request() {
        let len = u32::try_from(frame.len()).map_err(io::Error::other)?;
        stream.write_all(&[&len.to_le_bytes(), &frame[..]].concat())?;
    }
    loop {
        let whole =
            next_frame(&input).map_err(|_| io::Error::other("invalid frame in the reply"))?;
        match whole {
            Some((frame, _)) => {
                if let Some(theirs) = parse_version_mismatch(frame) {
                    return Err(io::Error::other(OtherVersion { theirs }));
                }
                let control = Control::from_bytes(frame);
                return control
                    .map_err(|_| io::Error::other("the reply is not a Ringhold peer message"));
            }
            None => read(
                stream,
                &mut input,
                "timed out waiting for the map; the node is not a cluster member yet",
            )?,
        }
    }
}

/// Appends the next bytes from `stream` to `input`. `timeout_message` is the error message for a
/// timeout.
fn read(
    stream: &mut TcpStream,
    input: &mut Vec<u8>,
    timeout_message: &'static str,
) -> io::Result<()> {
    let mut scratch = [0; 4000];
    match stream.read(&mut scratch) {
        Ok(0) => Err(io::Error::other("connection closed by peer")),
        Ok(len) => {
            input.extend_from_slice(&scratch[..len]);
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(io::Error::other(timeout_message))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether the error is a mismatch of secret or protocol version, which retrying cannot
/// fix.
fn is_final(error: &io::Error) -> bool {
    let Some(cause) = error.get_ref() else { return false };
    cause.downcast_ref() == Some(&HandshakeError::WrongSecret) || cause.is::<OtherVersion>()
}

/// Returns the local address that routes to `target`, or that of the default route if there is no
/// target.
///
/// # Errors
///
/// Fails if there is no such route.
pub(crate) fn own_address(target: Option<SocketAddr>) -> io::Result<IpAddr> {
    let target = target.unwrap_or(ROUTE_PROBE);
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    // Connecting a UDP socket sends nothing; the kernel only selects the route.
    socket.connect(target)?;
    socket.local_addr().map(|address| address.ip())
}
