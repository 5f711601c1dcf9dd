//! Heartbeats between nodes, which renew read leases and detect failures
//! (docs/design/replication.md, sections 6.5 and 8.1).
//!
//! The reply to a heartbeat grants the lease. By replying, a node promises not to serve the
//! sender's slots for [`GRANT`] on its own clock, and it reports the index of its map. The sender
//! counts [`LEASE`] from the time at which it *sent* the heartbeat, and uses the lease only once
//! its own map has reached that index. It has therefore seen every change of primary that the
//! grantor had seen.
//!
//! On a slow link, a lease would end before its reply arrives. The grantor then extends both times
//! by the round trip that it has measured.
//!
//! Invariant: `GRANT ≥ LEASE × (1 + 2ρ)`, where ρ bounds the drift between two clocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use crate::map::view::Leases;
use crate::testing::mutants::{Rule, without};
use crate::timing::{DRIFT_THOUSANDTHS, HEARTBEAT_PERIOD};

/// Duration of a read lease on the holder's clock.
pub const LEASE: Duration = Duration::from_millis(250);
/// Duration of a read lease on the grantor's clock.
pub(crate) const GRANT: Duration = Duration::from_millis(275);
/// A peer from which nothing arrives for this long is suspected.
pub const DETECT: Duration = Duration::from_millis(500);
/// With longer round trips than this, a read lease would lapse between two replies.
const ROUND_TRIP_PROMPT_MAX: Duration = Duration::from_millis(150);
/// A reply that takes this much longer than the one before shows a stall, also on a slow link.
const ROUND_TRIP_STEP_MAX: Duration = Duration::from_secs(1);
/// The grantor adds an extension divided by this for the drift between the clocks.
const DRIFT_MARGIN_DIVISOR: u32 = 10;
/// Number of recent heartbeats whose send time is kept. Replies to older ones are ignored.
const SENT_MAX: usize = 64;
/// A longer gap between ticks means that this node stalled. It then suspects no peer of a timeout
/// for two heartbeat periods.
const TICK_DELAY_MAX: Duration = Duration::from_millis(125);

const _: () =
    assert!(GRANT.as_micros() * 1000 >= LEASE.as_micros() * (1000 + 2 * DRIFT_THOUSANDTHS));
const _: () = assert!(1000 / DRIFT_MARGIN_DIVISOR as u128 >= 2 * DRIFT_THOUSANDTHS);

/// A heartbeat request or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatMessage {
    /// A heartbeat request.
    Request {
        /// The heartbeat's sequence number.
        id: u64,
        /// The map index that the sender has applied.
        idx: MapIdx,
        /// Whether the sender is almost out of memory for backup data.
        is_low_on_memory: bool,
    },
    /// The reply to a heartbeat, which grants a read lease.
    Reply {
        /// The `id` of the request.
        id: u64,
        /// The map index that the sender has applied, read after it extended the grant.
        idx: MapIdx,
    },
    /// The sender's clocks, for the clock agreement (`clock::ClockSync`).
    Clock { reading: ClockReading },
    /// A `Reply` that grants a longer lease.
    ExtendedReply { id: u64, idx: MapIdx, extension_ms: u16 },
    /// Reports that the sender's probes get no reply, so that the receiver tests its own
    /// [links](super::links).
    Doubt,
}

crate::codec::encoded_enum!(HeartbeatMessage, "heartbeat" {
    0 => Request { id, idx, is_low_on_memory },
    1 => Reply { id, idx },
    2 => Clock { reading },
    3 => ExtendedReply { id, idx, extension_ms },
    4 => Doubt,
});

/// A reply counts as delayed if it takes this much longer than the peer's quickest.
pub const DELAY_MIN: Duration = Duration::from_millis(25);

/// The last answered heartbeat to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    pub arrived_at: Instant,
    pub round_trip: Duration,
    /// The number of replies so far that took [`DELAY_MIN`] longer than the quickest one.
    pub delayed_count: u32,
}

/// A member's clocks at one moment. All times are in Unix microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// The time on the deadline clock at which the timeline started, which identifies it.
    pub(crate) origin_us: u64,
    /// The deadline clock.
    pub(crate) clock_us: u64,
    /// The wall time that the member reports to clients.
    pub(crate) wall_us: u64,
    /// The wall clock of the member's system.
    pub(crate) system_us: u64,
}

crate::codec::encoded_struct!(ClockReading { origin_us, clock_us, wall_us, system_us });

/// The action that the caller must take after a heartbeat message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// Do nothing.
    None,
    /// Send this reply to the peer.
    Reply(HeartbeatMessage),
    /// Request the peer's map, which is newer.
    RequestMap,
}

/// One node's heartbeat and failure detection state.
#[derive(Debug)]
pub struct Heartbeats {
    peers: BTreeMap<NodeId, Peer>,
    /// The ids and send times of recent heartbeats.
    sent: VecDeque<(u64, Instant)>,
    id: u64,
    sent_at: Option<Instant>,
    /// Leases from peers with a newer map, which count once that map is applied.
    parked: Vec<Granted>,
    ticked_at: Instant,
    /// No peer is suspected of a timeout before this time.
    grace_until: Instant,
    /// The time that is added to the timeouts ([`super::overload`]).
    slack: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    member: Member,
    /// When any message last arrived from the peer.
    heard_at: Instant,
    /// The send time of the latest heartbeat to which the peer replied.
    replied_at: Instant,
    /// When the last reply arrived, and how long it took.
    last_reply: Option<(Instant, Duration)>,
    round_trip_min: Duration,
    delayed_count: u32,
    /// Since when no reply has been prompt.
    slow_since: Option<Instant>,
    /// Whether the peer's process is gone: a connection was reset and the reconnect was refused.
    is_refused: bool,
}

impl Peer {
    fn note_reply(&mut self, now: Instant, sent_at: Instant) {
        let round_trip = now.since(sent_at);
        self.replied_at = self.replied_at.max(sent_at);
        self.round_trip_min = self.round_trip_min.min(round_trip);
        if round_trip > self.round_trip_min + DELAY_MIN {
            self.delayed_count = self.delayed_count.wrapping_add(1);
        }
        let previous = self.last_reply.replace((now, round_trip));
        if previous.is_some_and(|(_, it)| round_trip > it + ROUND_TRIP_STEP_MAX) {
            self.slow_since = None;
        }
        self.slow_since =
            (round_trip > ROUND_TRIP_PROMPT_MAX).then(|| self.slow_since.unwrap_or(now));
    }

    /// Returns the extension of the leases that this peer is granted. The late replies after a
    /// stall arrive together, and cause none.
    fn extension_ms(&self) -> Option<u16> {
        let (arrived_at, round_trip) = self.last_reply?;
        let is_lasting = arrived_at.since(self.slow_since?) >= LEASE;
        is_lasting.then(|| u16::try_from(round_trip.as_millis()).ok())?
    }
}

/// A read lease that a reply has granted to this node.
#[derive(Clone, Copy, Debug)]
struct Granted {
    by: Member,
    sent_at: Instant,
    extension: Duration,
    /// The grantor's map index.
    idx: MapIdx,
}

impl Granted {
    fn hold(self, leases: &Leases) {
        leases.hold(self.by, self.sent_at.after(LEASE));
        leases.hold_extended(self.by, self.sent_at.after(LEASE + self.extension));
    }
}

/// How recently a peer has shown signs of life.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    pub member: Member,
    /// When any message last arrived from the peer.
    pub heard_at: Instant,
    /// The send time of the latest heartbeat to which the peer replied.
    pub replied_at: Instant,
}

/// The state of this node that its heartbeats report.
#[derive(Clone, Copy, Debug)]
pub struct LocalStatus {
    /// The index of the applied map.
    pub applied: MapIdx,
    /// Whether this node is almost out of memory for backup data.
    pub is_low_on_memory: bool,
}

impl Heartbeats {
    /// Creates the state of a node that starts at `now`.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            peers: BTreeMap::new(),
            sent: VecDeque::new(),
            id: 0,
            sent_at: None,
            parked: Vec::new(),
            ticked_at: now,
            grace_until: now.after(DETECT),
            slack: Duration::ZERO,
        }
    }

    /// Sets the members with which this node exchanges heartbeats. A new peer's timeouts start at
    /// `now`.
    pub fn set_peers(&mut self, now: Instant, members: &BTreeSet<Member>) {
        self.peers.retain(|_, peer| members.contains(&peer.member));
        let since = if without(Rule::TimerAtRegistration) { Instant(0) } else { now };
        for &member in members {
            self.add_peer(since, member);
        }
        self.parked.retain(|lease| members.contains(&lease.by));
    }

    pub(super) fn add_peer(&mut self, now: Instant, member: Member) {
        let new = Peer {
            member,
            heard_at: now,
            replied_at: now,
            last_reply: None,
            round_trip_min: Duration::MAX,
            delayed_count: 0,
            slow_since: None,
            is_refused: false,
        };
        self.peers.entry(member.node).or_insert(new);
    }

    pub(super) fn remove_peer(&mut self, member: Member) {
        self.peers.remove(&member.node);
    }

    /// Returns whether this node currently exchanges heartbeats with `member`.
    #[must_use]
    pub fn has_peer(&self, member: Member) -> bool {
        self.peers.get(&member.node).is_some_and(|peer| peer.member == member)
    }

    /// Returns whether `member` has replied to a recent heartbeat.
    pub(super) fn is_responsive(&self, now: Instant, member: Member) -> bool {
        self.peers.get(&member.node).is_some_and(|peer| {
            peer.last_reply.is_some()
                && !peer.is_refused
                && now.since(peer.replied_at) < LEASE + self.slack
        })
    }

    /// Returns the send time of heartbeat `id`, if it is recent.
    #[must_use]
    pub fn sent_at(&self, id: u64) -> Option<Instant> {
        self.sent.iter().rev().find(|(known, _)| *known == id).map(|(_, at)| *at)
    }

    /// Extends the timeouts of failure detection, but not the leases, by `slack`.
    pub fn set_slack(&mut self, slack: Duration) {
        self.slack = slack;
    }

    /// Returns the state of the contact with each peer.
    pub fn contacts(&self) -> impl Iterator<Item = Contact> {
        self.peers.values().map(|&Peer { member, heard_at, replied_at, .. }| Contact {
            member,
            heard_at,
            replied_at,
        })
    }

    /// Returns when the last reply of `member` arrived.
    #[must_use]
    pub fn last_reply_at(&self, member: Member) -> Option<Instant> {
        Some(self.peers.get(&member.node).filter(|peer| peer.member == member)?.last_reply?.0)
    }

    /// Returns the last heartbeat that `member` has answered.
    #[must_use]
    pub fn echo(&self, member: Member) -> Option<Echo> {
        let peer = self.peers.get(&member.node).filter(|it| it.member == member)?;
        let (arrived_at, round_trip) = peer.last_reply?;
        Some(Echo { arrived_at, round_trip, delayed_count: peer.delayed_count })
    }

    /// Returns the members with which this node exchanges heartbeats.
    pub fn peers(&self) -> impl Iterator<Item = Member> + '_ {
        self.peers.values().map(|peer| peer.member)
    }

    /// Returns the heartbeat to send to every peer, if one is due. Call this every 10 ms.
    pub fn tick(&mut self, now: Instant, status: LocalStatus) -> Option<HeartbeatMessage> {
        let LocalStatus { applied: idx, is_low_on_memory } = status;
        // With slack, ticks are further apart by design, and the timeouts cover a longer stall.
        if now.since(self.ticked_at) > TICK_DELAY_MAX + self.slack / 4 {
            // This node stalled, so messages from peers may still be unread in its sockets.
            self.grace_until = self.grace_until.max(now.after(2 * HEARTBEAT_PERIOD + self.slack));
        }
        self.ticked_at = now;
        if self.sent_at.is_some_and(|sent_at| now.since(sent_at) < HEARTBEAT_PERIOD) {
            return None;
        }
        self.sent_at = Some(now);
        self.id += 1;
        self.sent.push_back((self.id, now));
        if self.sent.len() > SENT_MAX {
            self.sent.pop_front();
        }
        Some(HeartbeatMessage::Request { id: self.id, idx, is_low_on_memory })
    }

    /// Forgets all outstanding heartbeats after this node's clock paused or jumped. A reply to one
    /// of them would grant a lease that is older than it appears.
    pub fn discard_outstanding(&mut self) {
        self.sent.clear();
        self.parked.clear();
        self.sent_at = None;
    }

    /// Records that a message arrived from `member`.
    pub fn heard(&mut self, now: Instant, member: Member) {
        if let Some(peer) = self.peers.get_mut(&member.node).filter(|peer| peer.member == member) {
            peer.heard_at = now;
            peer.is_refused = false;
        }
    }

    /// Records that the process of `member` is gone: its connection was reset and the reconnect was
    /// refused.
    pub fn refused(&mut self, member: Member) {
        if let Some(peer) = self.peers.get_mut(&member.node).filter(|peer| peer.member == member) {
            peer.is_refused = true;
        }
    }

    /// Handles a heartbeat request or reply from `from`. `applied` returns the map index that every
    /// shard of this node has applied.
    pub fn receive(
        &mut self,
        now: Instant,
        from: Member,
        heartbeat: HeartbeatMessage,
        leases: &Leases,
        applied: impl Fn() -> MapIdx,
    ) -> Reaction {
        self.heard(now, from);
        if let HeartbeatMessage::Request { idx, .. }
        | HeartbeatMessage::Reply { idx, .. }
        | HeartbeatMessage::ExtendedReply { idx, .. } = heartbeat
        {
            leases.note_applied(from, idx);
        }
        let (id, idx, extension_ms) = match heartbeat {
            HeartbeatMessage::Clock { .. } | HeartbeatMessage::Doubt => return Reaction::None,
            HeartbeatMessage::Request { id, idx, is_low_on_memory } => {
                leases.set_low_on_memory(from, is_low_on_memory);
                return match self.grant(now, from, id, leases, &applied) {
                    Some(reply) => Reaction::Reply(reply),
                    None if idx > applied() => Reaction::RequestMap,
                    None => Reaction::None,
                };
            }
            HeartbeatMessage::Reply { id, idx } => (id, idx, 0),
            HeartbeatMessage::ExtendedReply { id, idx, extension_ms } => (id, idx, extension_ms),
        };
        let Some(sent_at) = self.sent_at(id) else { return Reaction::None };
        let peer = self.peers.get_mut(&from.node).filter(|peer| peer.member == from);
        let Some(peer) = peer else { return Reaction::None };
        peer.note_reply(now, sent_at);
        let extension = Duration::from_millis(extension_ms.into());
        let lease = Granted { by: from, sent_at, extension, idx };
        if idx <= applied() || without(Rule::LeaseIdx) {
            lease.hold(leases);
            return Reaction::None;
        }
        self.parked.retain(|other| other.by != from);
        self.parked.push(lease);
        Reaction::RequestMap
    }

    /// Grants `to` a lease, and returns the reply to its heartbeat `id`. Returns `None` if the map
    /// does not list it.
    fn grant(
        &self,
        now: Instant,
        to: Member,
        id: u64,
        leases: &Leases,
        applied: impl Fn() -> MapIdx,
    ) -> Option<HeartbeatMessage> {
        // A longer lease would only delay the failover of a suspect.
        let peer = self.peers.get(&to.node).filter(|it| !self.has_failed(now, it));
        let extension_ms = peer.and_then(Peer::extension_ms);
        let extension = Duration::from_millis(extension_ms.unwrap_or(0).into());
        // Extend the grant before reading the index. A map applied in between then either includes
        // this grant in its fence or is reported to the sender.
        let until = now.after(GRANT + extension + extension / DRIFT_MARGIN_DIVISOR);
        leases.grant(to, until).then(|| match extension_ms {
            None => HeartbeatMessage::Reply { id, idx: applied() },
            Some(extension_ms) => {
                HeartbeatMessage::ExtendedReply { id, idx: applied(), extension_ms }
            }
        })
    }

    /// Activates the leases of waiting replies, now that every shard has applied the map up to
    /// `idx`.
    pub fn applied(&mut self, idx: MapIdx, leases: &Leases) {
        self.parked.extract_if(.., |lease| lease.idx <= idx).for_each(|lease| lease.hold(leases));
    }

    /// Returns whether `member` is suspected to be dead.
    #[must_use]
    pub fn is_suspect(&self, now: Instant, member: Member) -> bool {
        let peer = self.peers.get(&member.node).filter(|peer| peer.member == member);
        peer.is_some_and(|peer| self.has_failed(now, peer))
    }

    fn has_failed(&self, now: Instant, peer: &Peer) -> bool {
        let is_unresponsive = now > self.grace_until
            && (now.since(peer.heard_at) > DETECT + self.slack
                || now.since(peer.replied_at) > DETECT + self.slack + 2 * HEARTBEAT_PERIOD
                    && !without(Rule::RoundTrip));
        peer.is_refused || is_unresponsive
    }

    /// Returns the peers that have not answered any heartbeat sent within `age_max`.
    pub fn overdue(&self, now: Instant, age_max: Duration) -> impl Iterator<Item = Member> + '_ {
        let is_overdue = move |peer: &&Peer| now.since(peer.replied_at) > age_max;
        self.peers.values().filter(is_overdue).map(|peer| peer.member)
    }

    /// Returns the peers that are suspected to be dead.
    pub fn suspects(&self, now: Instant) -> impl Iterator<Item = Member> + '_ {
        self.peers.values().filter(move |peer| self.has_failed(now, peer)).map(|peer| peer.member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_on_a_slow_link_does_not_extend_a_lease() {
        let at = |ms| Instant(0).after(Duration::from_millis(ms));
        let mut peer = Peer {
            member: crate::map::FIRST_MEMBER,
            heard_at: at(0),
            replied_at: at(0),
            last_reply: None,
            round_trip_min: Duration::MAX,
            delayed_count: 0,
            slow_since: None,
            is_refused: false,
        };
        for (sent_ms, arrived_ms, expected) in
            [(0, 200, None), (300, 500, Some(200)), (350, 8000, None), (8100, 8300, Some(200))]
        {
            peer.note_reply(at(arrived_ms), at(sent_ms));
            assert_eq!(peer.extension_ms(), expected, "at {arrived_ms} ms");
        }
    }
}
