//! Network state: the links between hosts and the connections over them. [`crate::world`] delivers
//! the data.
//!
//! A *link* is directed. It delays each frame by a random time and can be slowed down or *cut*. A
//! cut link delivers nothing; blocking both directions takes two cuts. Cuts are counted, because
//! two faults may cut the same link.
//!
//! A *connection* has two ends and one FIFO *lane* per direction. While the link is cut or the
//! target host is down, data waits in the lane, which models TCP retransmission. It arrives at most
//! [`RETRANSMIT_MAX`] plus one delay after the link heals. A sender that gets no acknowledgment for
//! [`NetworkProfile::stall_max`] aborts the connection and notifies its process. The other end
//! stays half-open until it sends data and gets a reset in return. A one-way cut also blocks
//! acknowledgments, so the side whose frames do arrive times out too.
//!
//! A *firewall* refuses the connections that one host opens to another. It discards what either end
//! sends on an open one, and resets that end.
//!
//! A host can always reach itself.

use std::collections::{BTreeSet, VecDeque};

use ringhold_types::prng::Prng;
use ringhold_types::time::Duration;

use crate::machine::{ConnId, Framing, HostId};
use crate::time::{MILLISECOND, Moment, nanos};

/// Maximum time from the healing of a link until waiting data is retransmitted.
pub(crate) const RETRANSMIT_MAX: Duration = Duration::from_millis(200);
/// Maximum loopback delay, in nanoseconds.
const LOOPBACK_NANOS_MAX: u64 = MILLISECOND / 20;

/// Latency, timeouts and datagram error rates of the network.
#[derive(Clone, Copy, Debug)]
pub struct NetworkProfile {
    /// Minimum delay of a frame.
    pub delay_min: Duration,
    /// Maximum delay of a frame, apart from latency spikes.
    pub delay_max: Duration,
    /// Share of frames that hit a latency spike, per mille.
    pub spike_per_mille: u64,
    /// Maximum extra delay of a latency spike.
    pub spike_max: Duration,
    /// Timeout of a connection attempt.
    pub dial_timeout: Duration,
    /// Time without acknowledgments after which a connection is aborted.
    pub stall_max: Duration,
    /// Share of frames on stream ports that arrive in two pieces, per mille.
    pub split_per_mille: u64,
    /// Share of datagrams that are lost, per mille.
    pub loss_per_mille: u64,
    /// Share of datagrams that are duplicated, per mille.
    pub duplicate_per_mille: u64,
    /// Share of datagrams that may be reordered, per mille.
    pub reorder_per_mille: u64,
}

impl NetworkProfile {
    /// Returns the profile of a healthy local network.
    #[must_use]
    pub(crate) fn calm() -> Self {
        Self {
            delay_min: Duration::from_micros(50),
            delay_max: Duration::from_micros(500),
            spike_per_mille: 0,
            spike_max: Duration::ZERO,
            dial_timeout: Duration::from_millis(1000),
            stall_max: Duration::from_millis(5000),
            split_per_mille: 100,
            loss_per_mille: 0,
            duplicate_per_mille: 0,
            reorder_per_mille: 0,
        }
    }
}

/// A handle to a connection in the table. It becomes stale when the connection is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnHandle {
    pub(crate) idx: u32,
    serial: u32,
}

/// One of the two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Dialer,
    Acceptor,
}

impl Side {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Acceptor,
            Self::Acceptor => Self::Dialer,
        }
    }
}

/// A unit of traffic in a lane.
#[derive(Debug)]
pub(crate) enum Item {
    /// The connection attempt was accepted.
    Accepted,
    /// The connection attempt was refused.
    Refused,
    /// A frame, or part of one on a stream port.
    Bytes(Vec<u8>),
    /// The sender closed the connection.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Dialing,
    Open,
    Closed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) host: HostId,
    pub(crate) conn: ConnId,
    pub(crate) phase: Phase,
}

/// One direction of a connection.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    pub(crate) last_arrival: Moment,
    /// Items that could not be delivered yet, in order.
    pub(crate) waiting: VecDeque<Item>,
    /// Time since which the sender has received no acknowledgment.
    pub(crate) unacked_since: Option<Moment>,
    /// Whether the sender timed out and dropped data. Items still in flight lie behind that gap and
    /// are discarded.
    pub(crate) has_gap: bool,
}

#[derive(Debug)]
pub(crate) struct Connection {
    serial: u32,
    ends: [End; 2],
    lanes: [Lane; 2],
    pub(crate) framing: Framing,
}

impl Connection {
    pub(crate) fn end(&mut self, side: Side) -> &mut End {
        match side {
            Side::Dialer => &mut self.ends[0],
            Side::Acceptor => &mut self.ends[1],
        }
    }

    /// Returns the lane on which `side` sends.
    pub(crate) fn lane_from(&mut self, side: Side) -> &mut Lane {
        match side {
            Side::Dialer => &mut self.lanes[0],
            Side::Acceptor => &mut self.lanes[1],
        }
    }

    /// Returns the source and destination hosts of the lane on which `side` sends.
    pub(crate) fn hosts_from(&self, side: Side) -> (HostId, HostId) {
        match side {
            Side::Dialer => (self.ends[0].host, self.ends[1].host),
            Side::Acceptor => (self.ends[1].host, self.ends[0].host),
        }
    }
}

/// The active faults of a directed link.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    cuts: u32,
    slowed_by: Duration,
    distance: Duration,
    /// The length above which a frame is lost, with all that follows on its connection.
    frame_len_max: Option<usize>,
}

/// All links and connections.
#[derive(Debug)]
pub struct Network {
    /// Current latency, timeouts and error rates.
    pub profile: NetworkProfile,
    hosts: usize,
    links: Vec<Link>,
    connections: Vec<Connection>,
    free: Vec<u32>,
    /// The dialer and the target of the connections that a firewall rejects.
    pub(crate) firewalls: BTreeSet<(HostId, HostId)>,
    /// Whether a node can tell the orderly end of a peer's connection from a reset.
    pub(crate) reports_hang_ups: bool,
    pub(crate) prng: Prng,
}

impl Network {
    pub(crate) fn new(profile: NetworkProfile, prng: Prng) -> Self {
        Self {
            profile,
            hosts: 0,
            links: Vec::new(),
            connections: Vec::new(),
            free: Vec::new(),
            firewalls: BTreeSet::new(),
            reports_hang_ups: false,
            prng,
        }
    }

    pub(crate) fn host_added(&mut self) {
        let before = self.hosts;
        self.hosts += 1;
        let mut links = vec![Link::default(); self.hosts * self.hosts];
        for from in 0..before {
            for to in 0..before {
                links[from * self.hosts + to] = self.links[from * before + to];
            }
        }
        self.links = links;
    }

    fn link(&mut self, from: HostId, to: HostId) -> &mut Link {
        &mut self.links[from.idx() * self.hosts + to.idx()]
    }

    /// Returns whether the link from one host to another is cut.
    #[must_use]
    pub(crate) fn is_cut(&self, from: HostId, to: HostId) -> bool {
        from != to && self.links[from.idx() * self.hosts + to.idx()].cuts > 0
    }

    pub(crate) fn cut(&mut self, from: HostId, to: HostId) {
        self.link(from, to).cuts += 1;
    }

    pub(crate) fn heal(&mut self, from: HostId, to: HostId) {
        let link = self.link(from, to);
        link.cuts = link.cuts.checked_sub(1).expect("only a cut link can be healed");
    }

    pub(crate) fn slow(&mut self, from: HostId, to: HostId, by: Duration) {
        self.link(from, to).slowed_by = by;
    }

    pub(crate) fn set_distance(&mut self, from: HostId, to: HostId, delay: Duration) {
        self.link(from, to).distance = delay;
    }

    pub(crate) fn limit_frames(&mut self, from: HostId, to: HostId, len_max: Option<usize>) {
        self.link(from, to).frame_len_max = len_max;
    }

    /// Returns whether the link from one host to another loses `item` because of its length.
    pub(crate) fn is_too_long(&self, from: HostId, to: HostId, item: &Item) -> bool {
        let len_max = self.links[from.idx() * self.hosts + to.idx()].frame_len_max;
        matches!((item, len_max), (Item::Bytes(bytes), Some(len_max)) if bytes.len() > len_max)
    }

    /// Returns a random delay for the next frame on a link, in nanoseconds.
    pub(crate) fn delay(&mut self, from: HostId, to: HostId) -> u64 {
        if from == to {
            return 1 + self.prng.below(LOOPBACK_NANOS_MAX);
        }
        let profile = &self.profile;
        let shortest = nanos(profile.delay_min);
        let mut delay = shortest + self.prng.below(1 + nanos(profile.delay_max) - shortest);
        if profile.spike_per_mille > 0 && self.prng.chance(profile.spike_per_mille, 1000) {
            delay += self.prng.below(1 + nanos(profile.spike_max));
        }
        let link = self.links[from.idx() * self.hosts + to.idx()];
        delay + nanos(link.slowed_by + link.distance)
    }

    /// Adds a connection that has been initiated but not yet accepted.
    pub(crate) fn dial(&mut self, from: HostId, conn: ConnId, to: HostId) -> ConnHandle {
        let dialer = End { host: from, conn, phase: Phase::Dialing };
        let acceptor = End { host: to, conn: ConnId(ConnId::ACCEPTED_FROM), phase: Phase::Dialing };
        let ends = [dialer, acceptor];
        if let Some(idx) = self.free.pop() {
            let connection = &mut self.connections[idx as usize];
            connection.ends = ends;
            return ConnHandle { idx, serial: connection.serial };
        }
        let idx =
            u32::try_from(self.connections.len()).expect("the connection count fits in a u32");
        let lanes = [Lane::default(), Lane::default()];
        self.connections.push(Connection { serial: 0, ends, lanes, framing: Framing::Frames });
        ConnHandle { idx, serial: 0 }
    }

    /// Returns the connection, or `None` if the handle is stale.
    pub(crate) fn get(&mut self, handle: ConnHandle) -> Option<&mut Connection> {
        let connection = &mut self.connections[handle.idx as usize];
        (connection.serial == handle.serial).then_some(connection)
    }

    /// Closes one end. Once both ends are closed, removes the connection and its buffered data.
    pub(crate) fn close(&mut self, handle: ConnHandle, side: Side) {
        let Some(connection) = self.get(handle) else { return };
        connection.end(side).phase = Phase::Closed;
        if connection.ends.iter().all(|end| end.phase == Phase::Closed) {
            connection.serial = connection.serial.wrapping_add(1);
            connection.lanes = [Lane::default(), Lane::default()];
            self.free.push(handle.idx);
        }
    }

    /// Returns the live connections between two hosts, in table order.
    pub(crate) fn between(&self, one: HostId, other: HostId) -> Vec<ConnHandle> {
        self.live_connections(|ends| {
            let hosts = (ends[0].host, ends[1].host);
            hosts == (one, other) || hosts == (other, one)
        })
    }

    /// Returns the live connections of a host.
    pub(crate) fn of(&self, host: HostId) -> Vec<ConnHandle> {
        self.live_connections(|ends| ends.iter().any(|end| end.host == host))
    }

    fn live_connections(&self, is_selected: impl Fn(&[End; 2]) -> bool) -> Vec<ConnHandle> {
        let handles = self.connections.iter().zip(0..).filter(|(connection, _)| {
            connection.ends.iter().any(|end| end.phase != Phase::Closed)
                && is_selected(&connection.ends)
        });
        handles.map(|(connection, idx)| ConnHandle { idx, serial: connection.serial }).collect()
    }
}
