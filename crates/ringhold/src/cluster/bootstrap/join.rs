//! Finding a cluster before there is anything of a node: its map, asked for as a stranger.
//!
//! The tables of keys need the cluster's seed, and the node's address depends on the way to the others, so this comes
//! first, and blocks.

use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ringhold_cluster::codec::Decode;
use ringhold_cluster::control_message::Control;
use ringhold_cluster::map::Map;
use ringhold_node::membership::handshake::{Handshake, Secret, Step, Unproven};
use ringhold_node::membership::peers::{map_question, refused_by};
use ringhold_types::id::MapIdx;
use ringhold_types::time::Instant;

use super::election::{Next, Presence, next};
use super::listener::Doorkeeper;
use crate::clock::Clock;
use crate::cluster::status::OtherVersion;
use crate::peer::connection::next_frame;
use crate::random::random_bytes;

/// How long one address has to be reached, and to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two rounds over all addresses.
const PAUSE: Duration = Duration::from_millis(100);
/// Who may found the cluster waits so long for somebody who is there and says nothing.
const PATIENCE: Duration = Duration::from_secs(10);
/// An address beyond this machine, for finding out which of its own addresses leads there; nothing is sent to it.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), 9);

/// A cluster that was found.
#[derive(Debug)]
pub(crate) struct Found {
    /// Its map.
    pub(crate) map: Arc<Map>,
    /// Every address of those that were named.
    pub(crate) seeds: Vec<SocketAddr>,
}

/// Nobody told the map in time: each address that was tried, and why not.
#[derive(Debug)]
pub struct Unreachable {
    /// The addresses and the last error of each.
    pub tried: Vec<(String, io::Error)>,
}

impl Unreachable {
    /// Whether asking again does not help.
    pub(crate) fn is_final(&self) -> bool {
        self.tried.iter().any(|(_, error)| is_final(error))
    }
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("join: no node of a cluster was found (")?;
        for (idx, (address, error)) in self.tried.iter().enumerate() {
            let between = if idx == 0 { "" } else { "; " };
            write!(f, "{between}{address}: {error}")?;
        }
        f.write_str(
            "): name the --peer address of a running node; the first node of a cluster is started without --join, or with \
             --bootstrap",
        )
    }
}

/// Asks the nodes at `join` for the cluster's map, again and again until `deadline`, and proves to them that it knows the
/// `secret`. `own` is where this node listens.
///
/// # Errors
///
/// [`Unreachable`]: nobody told it.
pub(crate) fn find(
    join: &[String],
    (own, secret): (SocketAddr, &Secret),
    deadline: Instant,
) -> Result<Found, Unreachable> {
    let mut clock = Clock::start();
    loop {
        let round = Round::ask(join, (own, secret));
        if let Some(map) = round.map {
            return Ok(Found { map, seeds: round.seeds });
        }
        let unreachable = Unreachable { tried: round.tried };
        if unreachable.is_final() || clock.now().instant >= deadline {
            return Err(unreachable);
        }
        std::thread::park_timeout(PAUSE);
    }
}

/// As [`find`], of a node that decides alone by its log; `None`: none of the `others` can have gone on without it, since at their
/// addresses nothing listens, or a process is starting.
///
/// # Errors
///
/// [`Unreachable`]: until `deadline` somebody has said nothing.
pub(crate) fn find_unless_gone(
    others: &[String],
    (own, secret): (SocketAddr, &Secret),
    deadline: Instant,
) -> Result<Option<Found>, Unreachable> {
    let mut clock = Clock::start();
    loop {
        let round = Round::ask(others, (own, secret));
        if let Some(map) = round.map {
            return Ok(Some(Found { map, seeds: round.seeds }));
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
        std::thread::park_timeout(PAUSE);
    }
}

/// As [`find`], of a node that may found the cluster when none of those at `join` has one; `None`: it is to do so. What it
/// is about to do is said by the `doorkeeper` until it has.
///
/// # Errors
///
/// [`Unreachable`]: somebody else is to found it, and has not until `deadline`.
pub(crate) fn find_or_found(
    join: &[String],
    (own, secret): (SocketAddr, &Secret),
    doorkeeper: &Doorkeeper,
    deadline: Instant,
) -> Result<Option<Found>, Unreachable> {
    let mut clock = Clock::start();
    let patient_until = clock.now().instant.after(PATIENCE);
    let mut is_candidate = false;
    loop {
        let mut round = Round::ask(join, (own, secret));
        if let Some(map) = round.map {
            return Ok(Some(Found { map, seeds: round.seeds }));
        }
        let (unreachable, now) = (Unreachable { tried: round.tried }, clock.now().instant);
        if unreachable.is_final() || now >= deadline {
            return Err(unreachable);
        }
        if now >= patient_until {
            round.others.retain(|other| *other != Presence::Silent);
        }
        let next = next(doorkeeper.rank, is_candidate, &round.others);
        if next == Next::Found {
            return Ok(None);
        }
        let was_candidate = std::mem::replace(&mut is_candidate, next == Next::Stand);
        doorkeeper.set_candidate(is_candidate);
        if was_candidate || !is_candidate {
            std::thread::park_timeout(PAUSE);
        }
    }
}

/// What came of asking every address once.
#[derive(Default)]
struct Round {
    /// The map, if somebody told it: nobody was asked after that.
    map: Option<Arc<Map>>,
    /// Every address of those that were named.
    seeds: Vec<SocketAddr>,
    tried: Vec<(String, io::Error)>,
    /// What those are that were asked in vain.
    others: Vec<Presence>,
}

impl Round {
    fn ask(join: &[String], (own, secret): (SocketAddr, &Secret)) -> Self {
        let mut round = Self::default();
        for name in join {
            let addresses: Vec<SocketAddr> = match name.to_socket_addrs() {
                // One name may stand for all nodes, this one included.
                Ok(addresses) => addresses.filter(|address| *address != own).collect(),
                Err(error) => {
                    round.tried.push((name.clone(), error));
                    continue;
                }
            };
            for &address in &addresses {
                if round.map.is_none() {
                    match ask(address, secret) {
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

/// Asks one node; what it is, and why it did not tell the map.
fn ask(address: SocketAddr, secret: &Secret) -> Result<Arc<Map>, (Presence, io::Error)> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_TIMEOUT).map_err(|error| {
        // Who says nothing at all may be cut off from here, with a cluster around it.
        let is_gone = error.kind() != io::ErrorKind::TimedOut;
        (if is_gone { Presence::Absent } else { Presence::Silent }, error)
    })?;
    let control = converse(&mut stream, secret).map_err(|error| (Presence::Silent, error))?;
    if let Control::Starting { rank, is_candidate } = control {
        let presence = Presence::Starting { rank, is_candidate };
        return Err((
            presence,
            io::Error::other("it is starting too, and no member of a cluster yet"),
        ));
    }
    if let Control::MapWhole { map } = control
        && map.idx > MapIdx(0)
    {
        return Ok(map);
    }
    Err((Presence::Silent, io::Error::other("it answered with something else than the map")))
}

/// Proves the secret, asks for the map, and takes the answer.
fn converse(stream: &mut TcpStream, secret: &Secret) -> io::Result<Control> {
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    let mut input = Vec::new();
    let mut handshake = Handshake::dialled(secret.clone(), random_bytes()?);
    loop {
        match handshake.step(&mut input) {
            Ok(Step::Wait) => {
                read(stream, &mut input, "it does not greet: is it starting too?")?;
            }
            Ok(Step::Send(bytes)) => stream.write_all(&bytes)?,
            Ok(Step::Done(bytes)) => break stream.write_all(&bytes)?,
            Err((unproven, _)) => return Err(io::Error::other(unproven)),
        }
    }
    for frame in map_question() {
        let len = u32::try_from(frame.len()).map_err(io::Error::other)?;
        stream.write_all(&[&len.to_le_bytes(), &frame[..]].concat())?;
    }
    loop {
        let whole = next_frame(&input).map_err(|_| io::Error::other("it sends no frames"))?;
        match whole {
            Some((frame, _)) => {
                if let Some(theirs) = refused_by(frame) {
                    return Err(io::Error::other(OtherVersion { theirs }));
                }
                let control = Control::from_bytes(frame);
                return control.map_err(|_| io::Error::other("it does not answer as a node does"));
            }
            None => read(stream, &mut input, "it is no member of a cluster yet")?,
        }
    }
}

/// Reads some more; `silence`: what it means when nothing comes.
fn read(stream: &mut TcpStream, input: &mut Vec<u8>, silence: &'static str) -> io::Result<()> {
    let mut scratch = [0; 4000];
    match stream.read(&mut scratch) {
        Ok(0) => Err(io::Error::other("it closed the connection")),
        Ok(len) => {
            input.extend_from_slice(&scratch[..len]);
            Ok(())
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(io::Error::other(silence)),
        Err(error) => Err(error),
    }
}

/// Whether a node has another secret, or speaks another version: asking again does not help.
fn is_final(error: &io::Error) -> bool {
    let Some(cause) = error.get_ref() else { return false };
    cause.downcast_ref() == Some(&Unproven::WrongSecret) || cause.is::<OtherVersion>()
}

/// The address of this machine from which `target` is reached; without one, that which leads to others at all.
///
/// # Errors
///
/// The machine has no way there.
pub(crate) fn own_address(target: Option<SocketAddr>) -> io::Result<IpAddr> {
    let target = target.unwrap_or(ELSEWHERE);
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    // A UDP socket that is connected sends nothing; the system only chooses the way.
    socket.connect(target)?;
    socket.local_addr().map(|address| address.ip())
}
