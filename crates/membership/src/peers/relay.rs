//! Relaying around a cut link: two members that cannot reach each other communicate through a third
//! that reaches both.
//!
//! A member that has sent nothing directly for [`DOUBT_AFTER`] may be dead, slow, or behind a cut
//! link. Heartbeats and other control messages to it are then *also* relayed through a third member
//! on [`Lane::Relay`], and the recipient does the same in return. A live member's messages normally
//! arrive on both paths, and a dead or slow member's on neither. If only relayed messages arrive
//! for [`CUT_AFTER`], the link is considered cut ([`LinkState::Cut`]). Once either end reports
//! this, replication and client traffic is relayed too, until both ends have received direct
//! traffic for [`DOUBT_AFTER`].
//!
//! Relayed client requests and replies are numbered, kept until acknowledged, and retransmitted.
//! None is lost, duplicated or reordered when relaying starts or stops. Only those that were in
//! flight on the cut link are in doubt.
//!
//! A frame passes through at most one relay. Raft traffic is never relayed: a node that is cut off
//! from the leader gets the map from other members.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};
use ringhold_cluster::failover::detector::{DETECT, LEASE};
use ringhold_cluster::map::Map;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::timing::HEARTBEAT_PERIOD;
use ringhold_request::forward_frame::ticket_of;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::hello::Lane;
use super::{Accepted, Channel, PeerOutput, Peers, QUEUE_LEN_MAX, Target, on_frame};
use crate::controller::Sender;

/// Time without direct traffic after which a link may be cut. By then the member's read lease has
/// expired, but the member is not suspected yet.
const DOUBT_AFTER: Duration = LEASE;
/// Time with only relayed traffic after which a link is considered cut: two consecutive heartbeats
/// were lost.
const CUT_AFTER: Duration = HEARTBEAT_PERIOD.saturating_mul(2);
/// Time without relayed traffic after which a relay path is considered dead.
const RELAY_TIMEOUT: Duration = DETECT;
/// Time without an acknowledgment after which relayed requests are retransmitted.
const RETRANSMIT_AFTER: Duration = HEARTBEAT_PERIOD.saturating_mul(4);
/// Tick delay above which missing traffic is not held against peers, since their frames may still
/// be unread in the sockets.
const TICK_DELAY_MAX: Duration = DETECT.checked_div(4).expect("the divisor is not zero");

/// The destination of a relayed frame, and its position among the relayed requests.
#[derive(Clone, Copy)]
struct Envelope {
    to: Member,
    lane: Lane,
    sequence: Sequence,
}

/// State of the direct link from a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LinkState {
    #[default]
    Up,
    /// No direct traffic for [`DOUBT_AFTER`].
    Doubtful,
    /// No direct traffic, although relayed traffic arrives.
    Cut,
}

encoded_enum!(LinkState, "link state" { 0 => Up, 1 => Doubtful, 2 => Cut });

/// Header of a frame on the relay lane. It is followed by the relayed frame, or by nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RelayHeader {
    from: Member,
    to: Member,
    lane: Lane,
    /// State of the direct link from `to`, as seen by `from`.
    link_state: LinkState,
    /// Cumulative acknowledgment: the number of the last request received from `to`.
    arrived: u64,
    sequence: Sequence,
}

encoded_struct!(RelayHeader { from, to, lane, link_state, arrived, sequence });

/// Position of a request or reply in the relayed stream from `from` to `to`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sequence {
    /// Sequence number, or 0 if the frame is neither a request nor a reply.
    number: u64,
    /// Sequence number of the previous frame, or 0 if all earlier frames are acknowledged.
    before: u64,
}

encoded_struct!(Sequence { number, before });

/// Link and relay state for all heartbeat peers.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    members: BTreeMap<Member, Contact>,
    /// Number of the last relayed request received from each member, used to drop duplicates.
    arrived: BTreeMap<Member, u64>,
    /// The last sequence number assigned.
    number: u64,
    ticked_at: Instant,
}

#[derive(Debug, Default)]
struct Contact {
    /// Time of the last direct traffic, and the time since which it has had no gap of
    /// [`DOUBT_AFTER`].
    heard_at: Instant,
    heard_since: Instant,
    link_state: LinkState,
    /// The link state that the member last reported through a relay, and the time of that report.
    reported_state: (LinkState, Instant),
    path: Option<RelayPath>,
    /// Whether all traffic to the member is relayed.
    is_relayed: bool,
    /// Relayed requests that are not acknowledged yet.
    sent: VecDeque<(u64, Vec<u8>)>,
    /// Requests waiting for the next tick or, after relaying has ended, for `sent` to be
    /// acknowledged.
    held: Vec<Vec<u8>>,
    /// Total bytes in `sent` and `held`.
    kept_len: usize,
    /// Time of the last acknowledgment or retransmission.
    progress_at: Instant,
    /// Whether the caller was last allowed to write to the member's connections directly.
    has_channels: bool,
    /// The acknowledgment and link state last sent to the member.
    last_sent: (u64, LinkState),
}

/// The relay through which a member's traffic last arrived.
#[derive(Clone, Copy, Debug)]
struct RelayPath {
    via: Member,
    /// Time of the first relayed frame since the last direct one.
    first: Option<Instant>,
    last: Instant,
}

/// A relay state transition caused by a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transition {
    None,
    /// Relaying starts.
    RelayStarted,
    /// The relay path timed out, so frames sent on it may be lost.
    RelayTimedOut,
}

impl Contact {
    fn new(now: Instant) -> Self {
        Self { heard_at: now, heard_since: now, ..Self::default() }
    }

    /// Records direct traffic from the member.
    fn heard(&mut self, now: Instant) {
        if now.since(self.heard_at) >= DOUBT_AFTER {
            self.heard_since = now;
        }
        self.heard_at = now;
        if let Some(path) = &mut self.path {
            path.first = None;
        }
    }

    /// Records traffic from the member that was relayed by `via`.
    fn heard_via_relay(&mut self, now: Instant, via: Member) {
        // Restart the count after a gap. When a paused node resumes, its messages arrive on both
        // paths, but not at the same time.
        let is_steady = |path: &RelayPath| now.since(path.last) < CUT_AFTER;
        let first = self.path.filter(is_steady).and_then(|path| path.first).unwrap_or(now);
        self.path = Some(RelayPath { via, first: Some(first), last: now });
    }

    /// Returns whether all traffic to the member uses the direct connections.
    fn is_direct(&self) -> bool {
        !self.is_relayed && self.kept_len == 0
    }

    /// Returns whether either end doubts the direct link, in which case control messages are also
    /// relayed.
    fn is_link_in_doubt(&self) -> bool {
        self.link_state != LinkState::Up || self.reported_state.0 != LinkState::Up
    }

    /// Updates the link state. `is_late` means that this tick was delayed, so incoming frames may
    /// be unread.
    fn tick(&mut self, now: Instant, is_late: bool) -> Transition {
        if is_late && self.link_state != LinkState::Cut {
            self.heard(now);
        }
        if now.since(self.reported_state.1) >= RELAY_TIMEOUT {
            self.reported_state.0 = LinkState::Up;
        }
        let is_timed_out =
            self.path.take_if(|path| now.since(path.last) >= RELAY_TIMEOUT).is_some();
        let is_heard = now.since(self.heard_at) < DOUBT_AFTER;
        self.link_state = match (self.link_state, self.path) {
            (LinkState::Cut, _) if !is_heard || now.since(self.heard_since) < DOUBT_AFTER => {
                LinkState::Cut
            }
            _ if is_heard => LinkState::Up,
            (_, Some(RelayPath { first: Some(first), last, .. }))
                if last.since(first) >= CUT_AFTER =>
            {
                LinkState::Cut
            }
            _ => LinkState::Doubtful,
        };
        let was_relayed = self.is_relayed;
        self.is_relayed =
            self.link_state == LinkState::Cut || self.reported_state.0 == LinkState::Cut;
        match () {
            () if self.is_relayed && !was_relayed => Transition::RelayStarted,
            () if is_timed_out && (was_relayed || !self.sent.is_empty()) => {
                Transition::RelayTimedOut
            }
            () => Transition::None,
        }
    }

    /// Drops the relayed requests that the member has acknowledged, up to `number`.
    fn on_ack(&mut self, now: Instant, number: u64) {
        while let Some((_, frame)) = self.sent.pop_front_if(|(sent, _)| *sent <= number) {
            self.kept_len -= frame.len();
            self.progress_at = now;
        }
    }

    /// Reports sent requests as in doubt and returns the unsent ones to the caller for a retry.
    /// Replies stay queued.
    fn end_requests(&mut self, to: Member, out: &mut Vec<PeerOutput>) {
        let is_request = |frame: &mut Vec<u8>| ticket_of(frame).is_some();
        let frames: Vec<Vec<u8>> = self.held.extract_if(.., is_request).collect();
        self.kept_len -= frames.iter().map(Vec::len).sum::<usize>();
        if !frames.is_empty() {
            out.push(PeerOutput::Unsent { to, frames });
        }
        out.push(PeerOutput::Lost { to });
    }

    /// Queues a request. Returns the frame if the queue is full.
    fn hold(&mut self, frame: Vec<u8>) -> Result<(), Vec<u8>> {
        let len = self.kept_len.saturating_add(frame.len());
        if len > QUEUE_LEN_MAX && self.kept_len > 0 {
            return Err(frame);
        }
        self.kept_len = len;
        self.held.push(frame);
        Ok(())
    }
}

impl Contacts {
    /// Returns whether all traffic to `member` uses the direct connections.
    pub(super) fn is_direct(&self, member: Member) -> bool {
        self.members.get(&member).is_none_or(Contact::is_direct)
    }

    /// Records direct traffic from `member`.
    pub(super) fn heard(&mut self, now: Instant, member: Member) {
        if let Some(contact) = self.members.get_mut(&member) {
            contact.heard(now);
        }
    }

    /// Returns whether a relayed request is the next one expected from `from`, and if so records it
    /// as received.
    fn admits(&mut self, from: Member, sequence: Sequence) -> bool {
        let last = self.arrived.entry(from).or_default();
        let is_next = sequence.number > *last && sequence.before <= *last;
        if is_next {
            *last = sequence.number;
        }
        is_next
    }

    /// Chooses the relay for `member`: the one that last delivered its traffic, or else each
    /// healthy peer in rotation.
    fn relay_for(&self, member: Member) -> Option<Member> {
        let contact = self.members.get(&member)?;
        let is_there =
            |via: &Member| self.members.get(via).is_some_and(|it| !it.is_link_in_doubt());
        if let Some(via) = contact.path.map(|path| path.via).filter(is_there) {
            return Some(via);
        }
        let others = self.members.keys().filter(|other| **other != member && is_there(other));
        let others: Vec<Member> = others.copied().collect();
        let attempt = self.ticked_at.since(contact.heard_at).as_nanos() / CUT_AFTER.as_nanos();
        let attempt = usize::try_from(attempt).unwrap_or(0).checked_rem(others.len())?;
        others.get(attempt).copied()
    }
}

impl Peers {
    /// Sets the heartbeat peers. Relaying is available only for these members.
    pub(crate) fn set_contacts(
        &mut self,
        now: Instant,
        members: &BTreeSet<Member>,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        let contacts = &mut self.contacts.members;
        for (to, mut contact) in contacts.extract_if(.., |member, _| !members.contains(member)) {
            if contact.is_relayed || contact.kept_len > 0 {
                contact.end_requests(to, out);
            }
        }
        for &member in members {
            contacts.entry(member).or_insert_with(|| Contact::new(now));
        }
        self.contacts.arrived.retain(|member, _| map.is_alive(*member));
    }

    /// Returns whether the direct links to all heartbeat peers work in both directions.
    #[must_use]
    pub(crate) fn are_all_links_direct(&self) -> bool {
        self.contacts.members.values().all(|it| !it.is_relayed && !it.is_link_in_doubt())
    }

    /// Resets the silence of the members from which no traffic `is_expected`, and returns the
    /// members whose link is in doubt.
    pub(crate) fn review_contacts(
        &mut self,
        now: Instant,
        is_expected: impl Fn(Member) -> bool,
    ) -> Vec<Member> {
        let mut doubted = Vec::new();
        for (&member, contact) in &mut self.contacts.members {
            if contact.is_link_in_doubt() {
                doubted.push(member);
            } else if !is_expected(member) {
                contact.heard(now);
            }
        }
        doubted
    }

    /// Returns the members whose traffic is entirely relayed.
    pub(crate) fn relayed_members(&self) -> impl Iterator<Item = Member> + '_ {
        self.contacts.members.iter().filter(|(_, contact)| contact.is_relayed).map(|(it, _)| *it)
    }

    /// Returns the open connection that carries the transfers to each member, which is that to
    /// the relay if the link is cut.
    pub(crate) fn transfer_connections(&self) -> impl Iterator<Item = (Member, u64)> {
        let direct = self.links.keys().filter_map(|&target| {
            let Target::Member(to, Lane::Transfers) = target else { return None };
            Some((to, target))
        });
        let relayed = self
            .relayed_members()
            .filter_map(|to| Some((to, Target::Member(self.contacts.relay_for(to)?, Lane::Relay))));
        direct.chain(relayed).filter_map(|(to, target)| {
            let link = self.links.get(&target).filter(|link| link.is_open)?;
            Some((to, link.connection?))
        })
    }

    /// Sends a frame to a member, through a relay if the link is cut. Returns the frame if it
    /// cannot be sent.
    pub(super) fn send_to_member(
        &mut self,
        now: Instant,
        Channel { to, lane }: Channel,
        map: &Map,
        frame: Vec<u8>,
        out: &mut Vec<PeerOutput>,
    ) -> Result<(), Vec<u8>> {
        let contact = self.contacts.members.get_mut(&to);
        match contact.filter(|contact| contact.is_relayed || contact.kept_len > 0) {
            // No working relay is known.
            Some(Contact { is_relayed: true, path: None, .. }) if lane == Lane::Requests => {
                Err(frame)
            }
            Some(contact) if lane == Lane::Requests => {
                contact.hold(frame)?;
                self.release(now, to, map, out);
                Ok(())
            }
            Some(contact) if contact.is_relayed => {
                let envelope =
                    Envelope { to, lane: lane.unstriped(), sequence: Sequence::default() };
                self.send_via_relay(now, envelope, &frame, map, out);
                Ok(())
            }
            Some(_) | None => self.send(now, Target::Member(to, lane), map, frame, out),
        }
    }

    /// Also sends a control frame through a relay if the link to `to` may be cut.
    pub(super) fn relay_control(
        &mut self,
        now: Instant,
        to: Member,
        frame: &[u8],
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        if self.contacts.members.get(&to).is_some_and(Contact::is_link_in_doubt) {
            let envelope = Envelope { to, lane: Lane::Control, sequence: Sequence::default() };
            self.send_via_relay(now, envelope, frame, map, out);
        }
    }

    fn send_via_relay(
        &mut self,
        now: Instant,
        Envelope { to, lane, sequence }: Envelope,
        frame: &[u8],
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        let (from, via) = (self.me.unwrap_or_default(), self.contacts.relay_for(to));
        let arrived = self.contacts.arrived.get(&to).copied().unwrap_or(0);
        let (Some(via), Some(contact)) = (via, self.contacts.members.get_mut(&to)) else { return };
        contact.last_sent = (arrived, contact.link_state);
        let header =
            RelayHeader { from, to, lane, link_state: contact.link_state, arrived, sequence };
        let whole = [&header.to_bytes(), frame].concat();
        self.send_best_effort(now, Target::Member(via, Lane::Relay), map, whole, out);
    }

    /// Sends the queued requests through the relay, or directly once all relayed requests are
    /// acknowledged.
    fn release(&mut self, now: Instant, to: Member, map: &Map, out: &mut Vec<PeerOutput>) {
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        if !contact.is_relayed && !contact.sent.is_empty() {
            return;
        }
        let is_relayed = contact.is_relayed;
        for frame in std::mem::take(&mut contact.held) {
            if is_relayed {
                self.relay_request(now, to, frame, map, out);
                continue;
            }
            if let Some(contact) = self.contacts.members.get_mut(&to) {
                contact.kept_len -= frame.len();
            }
            if let Err(frame) = self.send(now, Target::Member(to, Lane::Requests), map, frame, out)
            {
                out.push(PeerOutput::Unsent { to, frames: vec![frame] });
            }
        }
    }

    fn relay_request(
        &mut self,
        now: Instant,
        to: Member,
        frame: Vec<u8>,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        self.contacts.number += 1;
        let number = self.contacts.number;
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        if contact.sent.is_empty() {
            contact.progress_at = now;
        }
        let before = contact.sent.back().map_or(0, |(number, _)| *number);
        let sequence = Sequence { number, before };
        let envelope = Envelope { to, lane: Lane::Requests, sequence };
        self.send_via_relay(now, envelope, &frame, map, out);
        if let Some(contact) = self.contacts.members.get_mut(&to) {
            contact.sent.push_back((number, frame));
        }
    }

    /// Retransmits the unacknowledged requests if they have timed out.
    fn retransmit(&mut self, now: Instant, to: Member, map: &Map, out: &mut Vec<PeerOutput>) {
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        if contact.sent.is_empty() || now.since(contact.progress_at) < RETRANSMIT_AFTER {
            return;
        }
        mark("relay.retransmitted");
        contact.progress_at = now;
        let sent = std::mem::take(&mut contact.sent);
        let mut before = 0;
        for (number, frame) in &sent {
            let sequence = Sequence { number: *number, before };
            let envelope = Envelope { to, lane: Lane::Requests, sequence };
            self.send_via_relay(now, envelope, frame, map, out);
            before = *number;
        }
        if let Some(contact) = self.contacts.members.get_mut(&to) {
            contact.sent = sent;
        }
    }

    /// Detects cut links and runs the relay timers.
    pub(super) fn tick_relays(&mut self, now: Instant, map: &Map, out: &mut Vec<PeerOutput>) {
        let is_late = now.since(self.contacts.ticked_at) > TICK_DELAY_MAX;
        self.contacts.ticked_at = now;
        let mut members = Vec::new();
        for (&member, contact) in &mut self.contacts.members {
            let attempt = contact.tick(now, is_late);
            let is_unreported = contact.last_sent.1 != contact.link_state;
            let is_changed = contact.has_channels != contact.is_direct();
            if attempt != Transition::None
                || is_unreported
                || is_changed
                || contact.kept_len > 0
                || contact.path.is_some()
            {
                members.push((member, attempt));
            }
        }
        for (member, attempt) in members {
            match attempt {
                Transition::None => {}
                Transition::RelayStarted => self.start_relaying(member, out),
                Transition::RelayTimedOut => self.abandon_relay(member, out),
            }
            self.retransmit(now, member, map, out);
            self.release(now, member, map, out);
            self.open_channels(member, out);
            let arrived = self.contacts.arrived.get(&member).copied().unwrap_or(0);
            let contact = self.contacts.members.get(&member);
            if contact.is_some_and(|contact| contact.last_sent != (arrived, contact.link_state)) {
                let envelope =
                    Envelope { to: member, lane: Lane::Control, sequence: Sequence::default() };
                self.send_via_relay(now, envelope, &[], map, out);
            }
        }
    }

    /// Lets the caller write to a member's connections directly again, once no relayed frames are
    /// pending.
    fn open_channels(&mut self, to: Member, out: &mut Vec<PeerOutput>) {
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        let (had_channels, is_direct) = (contact.has_channels, contact.is_direct());
        contact.has_channels = is_direct;
        if had_channels || !is_direct {
            return;
        }
        for (target, link) in &self.links {
            if let (&Target::Member(member, lane), Some(connection)) = (target, link.connection)
                && member == to
                && link.is_open
            {
                out.push(PeerOutput::ChannelOpen { to, lane, connection });
            }
        }
    }

    /// Starts relaying all traffic to `member`. Frames in flight on the direct connections may be
    /// lost.
    fn start_relaying(&mut self, member: Member, out: &mut Vec<PeerOutput>) {
        mark("relay.started");
        let lanes = [Lane::Data, Lane::Transfers, Lane::Requests];
        // Close the inbound connections. When the link heals, they would deliver stale frames and
        // stale close events.
        let is_old = |it: &Accepted| it.from == Sender::Member(member) && lanes.contains(&it.lane);
        let old = self.accepted.extract_if(.., |_, accepted| accepted.as_ref().is_some_and(is_old));
        out.extend(old.map(|(connection, _)| PeerOutput::Close { connection }));
        for lane in lanes.into_iter().chain((1..super::STRIPES_MAX).map(Lane::of_stripe)) {
            let Some(mut link) = self.links.remove(&Target::Member(member, lane)) else { continue };
            if let Some(connection) = link.connection {
                self.outbound.remove(&connection);
                out.push(PeerOutput::Close { connection });
            }
            let contact = self.contacts.members.get_mut(&member);
            if let Some(contact) = contact.filter(|_| lane == Lane::Requests) {
                let frames = link.take_queue();
                contact.kept_len += frames.iter().map(Vec::len).sum::<usize>();
                contact.held.splice(..0, frames);
            }
        }
        if let Some(contact) = self.contacts.members.get_mut(&member) {
            contact.end_requests(member, out);
        }
        out.push(PeerOutput::Reopened { member });
    }

    /// Abandons a relay path that has timed out. Its unacknowledged requests are in doubt.
    fn abandon_relay(&mut self, member: Member, out: &mut Vec<PeerOutput>) {
        mark("relay.abandoned");
        if let Some(contact) = self.contacts.members.get_mut(&member) {
            contact.kept_len -= contact.sent.drain(..).map(|(_, frame)| frame.len()).sum::<usize>();
            contact.end_requests(member, out);
        }
    }

    /// Relays a frame from another member to `to`.
    pub(crate) fn relay(
        &mut self,
        now: Instant,
        to: Member,
        frame: Vec<u8>,
        map: &Map,
        out: &mut Vec<PeerOutput>,
    ) {
        let contact = self.contacts.members.get(&to);
        if map.is_alive(to) && contact.is_none_or(|contact| contact.link_state == LinkState::Up) {
            self.send_best_effort(now, Target::Member(to, Lane::Relay), map, frame, out);
        }
    }

    /// Handles a frame on the relay lane, which `via` either relayed to this node or wants relayed.
    pub(super) fn on_relay_frame(
        &mut self,
        now: Instant,
        via: Member,
        frame: &[u8],
        out: &mut Vec<PeerOutput>,
    ) -> Result<(), Malformed> {
        let mut reader = Reader::new(frame);
        let header = RelayHeader::decode(&mut reader)?;
        let RelayHeader { from, to, lane, .. } = header;
        if !matches!(lane, Lane::Control | Lane::Data | Lane::Transfers | Lane::Requests) {
            return Err(Malformed::OutOfRange { field: "relay frame" });
        }
        if from == via && Some(to) != self.me {
            out.push(PeerOutput::Relay { to, frame: frame.to_vec() });
            return Ok(());
        }
        if from == via {
            return Err(Malformed::OutOfRange { field: "relay frame" });
        }
        let contact = self.contacts.members.get_mut(&from);
        // Drop frames from members that are not currently heartbeat peers. The sender retransmits.
        let Some(contact) = contact.filter(|_| Some(to) == self.me) else { return Ok(()) };
        contact.heard_via_relay(now, via);
        contact.reported_state = (header.link_state, now);
        contact.on_ack(now, header.arrived);
        if header.link_state == LinkState::Cut && !contact.is_relayed {
            // Start relaying immediately, because the reply to this frame must take the same path.
            contact.is_relayed = true;
            self.start_relaying(from, out);
        }
        let is_request = lane == Lane::Requests;
        if reader.is_empty() || is_request && !self.contacts.admits(from, header.sequence) {
            return Ok(());
        }
        let rest = reader.take(reader.len())?;
        on_frame(
            Accepted { from: Sender::Member(from), lane, opened_at: now },
            rest,
            &mut self.buffer,
            out,
        )
    }
}
