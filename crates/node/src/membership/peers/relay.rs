//! Ways around a cut link: two members that do not hear each other, while a third hears both, talk through it.
//!
//! Whom a member has not heard on connections of its own for [`SILENT`] may be dead, slow, or behind a cut link. Heartbeats and
//! all else that concerns the nodes then go through a third member *as well*, in [`Lane::Detour`], and the other one does the
//! same when it gets them. What a live member says comes both ways, so who is heard through others for [`SETTLED`] and not once
//! on a connection of its own is behind a cut link ([`Hearing::Cut`]); a node that is dead or slow is not heard through others
//! either. From then on, by the word of either end, all that concerns slots and clients takes the same way, until both ends have
//! heard each other for [`SILENT`].
//!
//! Requests and answers of clients are numbered on a detour, kept until they have arrived, and sent again: none is lost, done
//! twice, or overtaken when the detour begins or ends. Only those that were on the cut link are in doubt.
//!
//! One member in between at most. The metadata log takes no detour: whoever is cut off from its leader has the map of others.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringhold_cluster::codec::{Decode, Encode, Malformed, Reader, encoded_enum, encoded_struct};
use ringhold_cluster::failover::detector::{DETECT, LEASE};
use ringhold_cluster::map::Map;
use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::timing::HEARTBEAT_PERIOD;
use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::hello::Lane;
use super::{Accepted, PeerOut, Peers, QUEUE_LEN_MAX, Target, on_frame};
use crate::forward_frame::ticket_of;
use crate::membership::controller::Sender;

/// Who was not heard for so long may be behind a cut link: by then its read lease is over, and it is not suspected yet.
const SILENT: Duration = LEASE;
/// Who is heard through others for so long, and not directly, is behind a cut link: two heartbeats in a row were lost.
const SETTLED: Duration = HEARTBEAT_PERIOD.saturating_mul(2);
/// A detour on which nothing came for so long leads nowhere.
const DEAD_END: Duration = DETECT;
/// Requests of which none arrived for so long are sent again.
const REPEAT: Duration = HEARTBEAT_PERIOD.saturating_mul(4);
/// After a tick that is later than this nobody was silent: what waits in the sockets was not heard yet.
const LATE: Duration = DETECT.checked_div(4).expect("not by zero");

/// How a member is heard on connections of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Hearing {
    #[default]
    Clear,
    /// Not for [`SILENT`].
    Doubtful,
    /// Not at all, while it speaks through others.
    Cut,
}

encoded_enum!(Hearing, "hearing" { 0 => Clear, 1 => Doubtful, 2 => Cut });

/// What a frame on the lane for detours begins with; the frame for the other lane follows, or nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Head {
    from: Member,
    to: Member,
    lane: Lane,
    /// How `from` hears `to`.
    hearing: Hearing,
    /// The last request of `to` that has arrived.
    arrived: u64,
    place: Place,
}

encoded_struct!(Head { from, to, lane, hearing, arrived, place });

/// The place of a request, or an answer to one, among those that `from` sends `to` around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Place {
    /// 0: it is none.
    number: u64,
    /// The number of the one before it; 0: all before it have arrived.
    before: u64,
}

encoded_struct!(Place { number, before });

/// How the members are reached that this one exchanges heartbeats with.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    members: BTreeMap<Member, Contact>,
    /// The last request of each member that came around: no other is taken twice.
    arrived: BTreeMap<Member, u64>,
    /// The last number that was given to a request.
    number: u64,
    ticked_at: Instant,
}

#[derive(Debug, Default)]
struct Contact {
    /// When a connection of its own brought something, and since when without a pause of [`SILENT`].
    heard_at: Instant,
    heard_since: Instant,
    hearing: Hearing,
    /// How it hears this member, as it said through another one, and when.
    claim: (Hearing, Instant),
    way: Option<Way>,
    /// Whether it is told everything through another member.
    is_around: bool,
    /// Requests that were sent around and may not have arrived.
    sent: VecDeque<(u64, Vec<u8>)>,
    /// Requests that wait: for the next tick, or until those in `sent` have arrived when the detour is over.
    held: Vec<Vec<u8>>,
    /// The bytes of both.
    kept_len: usize,
    /// When one arrived, or all were sent again.
    moved_at: Instant,
    /// Whether its connections may be used directly, as was last said.
    has_channels: bool,
    /// What it was last told of its own requests, and of how it is heard.
    told: (u64, Hearing),
}

/// Through whom a member was heard.
#[derive(Clone, Copy, Debug)]
struct Way {
    via: Member,
    /// The first time since it was heard directly.
    first: Option<Instant>,
    last: Instant,
}

/// What a tick brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    None,
    /// The detour begins.
    Around,
    /// What was sent on it may be lost.
    DeadEnd,
}

impl Contact {
    fn new(now: Instant) -> Self {
        Self { heard_at: now, heard_since: now, ..Self::default() }
    }

    /// One of its own connections has brought something.
    fn heard(&mut self, now: Instant) {
        if now.since(self.heard_at) >= SILENT {
            self.heard_since = now;
        }
        self.heard_at = now;
        if let Some(way) = &mut self.way {
            way.first = None;
        }
    }

    /// `via` has brought something of it.
    fn heard_around(&mut self, now: Instant, via: Member) {
        // After a pause it begins anew: what a node has to say that stood still comes both ways, not at the same moment.
        let is_steady = |way: &Way| now.since(way.last) < SETTLED;
        let first = self.way.filter(is_steady).and_then(|way| way.first).unwrap_or(now);
        self.way = Some(Way { via, first: Some(first), last: now });
    }

    /// Whether all that it is told takes its own connections.
    fn is_direct(&self) -> bool {
        !self.is_around && self.kept_len == 0
    }

    /// Whether it is told what concerns the nodes through another member as well.
    fn is_apart(&self) -> bool {
        self.hearing != Hearing::Clear || self.claim.0 != Hearing::Clear
    }

    /// Does what time brings; `is_late`: nothing was heard since the last time.
    fn tick(&mut self, now: Instant, is_late: bool) -> Turn {
        if is_late && self.hearing != Hearing::Cut {
            self.heard(now);
        }
        if now.since(self.claim.1) >= DEAD_END {
            self.claim.0 = Hearing::Clear;
        }
        let is_dead_end = self.way.take_if(|way| now.since(way.last) >= DEAD_END).is_some();
        let is_heard = now.since(self.heard_at) < SILENT;
        self.hearing = match (self.hearing, self.way) {
            (Hearing::Cut, _) if !is_heard || now.since(self.heard_since) < SILENT => Hearing::Cut,
            _ if is_heard => Hearing::Clear,
            (_, Some(Way { first: Some(first), last, .. })) if last.since(first) >= SETTLED => {
                Hearing::Cut
            }
            _ => Hearing::Doubtful,
        };
        let was_around = self.is_around;
        self.is_around = self.hearing == Hearing::Cut || self.claim.0 == Hearing::Cut;
        match () {
            () if self.is_around && !was_around => Turn::Around,
            () if is_dead_end && (was_around || !self.sent.is_empty()) => Turn::DeadEnd,
            () => Turn::None,
        }
    }

    /// Its requests up to `number` have arrived.
    fn arrived(&mut self, now: Instant, number: u64) {
        while let Some((_, frame)) = self.sent.pop_front_if(|(sent, _)| *sent <= number) {
            self.kept_len -= frame.len();
            self.moved_at = now;
        }
    }

    /// What was sent to it may be lost. Requests that were not are to be sent anew; answers still wait.
    fn end_requests(&mut self, to: Member, out: &mut Vec<PeerOut>) {
        let is_request = |frame: &mut Vec<u8>| ticket_of(frame).is_some();
        let frames: Vec<Vec<u8>> = self.held.extract_if(.., is_request).collect();
        self.kept_len -= frames.iter().map(Vec::len).sum::<usize>();
        if !frames.is_empty() {
            out.push(PeerOut::Unsent { to, frames });
        }
        out.push(PeerOut::Lost { to });
    }

    /// Keeps a request for later; it comes back when there is no room for it.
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
    /// Whether all that `member` is told takes its own connections.
    pub(super) fn is_direct(&self, member: Member) -> bool {
        self.members.get(&member).is_none_or(Contact::is_direct)
    }

    /// Notes that a connection of `member` brought something.
    pub(super) fn heard(&mut self, now: Instant, member: Member) {
        if let Some(contact) = self.members.get_mut(&member) {
            contact.heard(now);
        }
    }

    /// Whether a request that came around is the next one of `from`; it has arrived then.
    fn admits(&mut self, from: Member, place: Place) -> bool {
        let last = self.arrived.entry(from).or_default();
        let is_next = place.number > *last && place.before <= *last;
        if is_next {
            *last = place.number;
        }
        is_next
    }

    /// Through whom `member` is reached: whoever brought something of it, or one of the others after the other.
    fn way_to(&self, member: Member) -> Option<Member> {
        let contact = self.members.get(&member)?;
        let is_there = |via: &Member| self.members.get(via).is_some_and(|it| !it.is_apart());
        if let Some(via) = contact.way.map(|way| way.via).filter(is_there) {
            return Some(via);
        }
        let others = self.members.keys().filter(|other| **other != member && is_there(other));
        let others: Vec<Member> = others.copied().collect();
        let turn = self.ticked_at.since(contact.heard_at).as_nanos() / SETTLED.as_nanos();
        let turn = usize::try_from(turn).unwrap_or(0).checked_rem(others.len())?;
        others.get(turn).copied()
    }
}

impl Peers {
    /// Says with whom heartbeats are exchanged: to those there are ways around a cut link.
    pub fn set_contacts(
        &mut self,
        now: Instant,
        (members, map): (&BTreeSet<Member>, &Map),
        out: &mut Vec<PeerOut>,
    ) {
        let contacts = &mut self.contacts.members;
        for (to, mut contact) in contacts.extract_if(.., |member, _| !members.contains(member)) {
            if contact.is_around || contact.kept_len > 0 {
                contact.end_requests(to, out);
            }
        }
        for &member in members {
            contacts.entry(member).or_insert_with(|| Contact::new(now));
        }
        self.contacts.arrived.retain(|member, _| map.is_alive(*member));
    }

    /// Whether all with whom heartbeats are exchanged are heard directly, and hear this member so.
    #[must_use]
    pub fn are_all_heard(&self) -> bool {
        self.contacts.members.values().all(|it| !it.is_around && !it.is_apart())
    }

    /// The members that are told everything through a third.
    pub fn around(&self) -> impl Iterator<Item = Member> + '_ {
        self.contacts.members.iter().filter(|(_, contact)| contact.is_around).map(|(it, _)| *it)
    }

    /// Sends a frame to a member, around a link that is cut; it comes back when that cannot be.
    pub(super) fn tell(
        &mut self,
        now: Instant,
        (to, lane): (Member, Lane),
        map: &Map,
        frame: Vec<u8>,
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Vec<u8>> {
        let contact = self.contacts.members.get_mut(&to);
        match contact.filter(|contact| contact.is_around || contact.kept_len > 0) {
            // Nobody who could pass it on is known.
            Some(Contact { is_around: true, way: None, .. }) if lane == Lane::Requests => {
                Err(frame)
            }
            Some(contact) if lane == Lane::Requests => {
                contact.hold(frame)?;
                self.release(now, to, map, out);
                Ok(())
            }
            Some(contact) if contact.is_around => {
                self.say_around(now, (to, lane, Place::default()), &frame, map, out);
                Ok(())
            }
            Some(_) | None => self.send(now, Target::Member(to, lane), map, frame, out),
        }
    }

    /// Sends what concerns the nodes around as well, to a member that may be behind a cut link.
    pub(super) fn scout(
        &mut self,
        now: Instant,
        to: Member,
        frame: &[u8],
        map: &Map,
        out: &mut Vec<PeerOut>,
    ) {
        if self.contacts.members.get(&to).is_some_and(Contact::is_apart) {
            self.say_around(now, (to, Lane::Control, Place::default()), frame, map, out);
        }
    }

    fn say_around(
        &mut self,
        now: Instant,
        (to, lane, place): (Member, Lane, Place),
        frame: &[u8],
        map: &Map,
        out: &mut Vec<PeerOut>,
    ) {
        let (from, via) = (self.me.unwrap_or_default(), self.contacts.way_to(to));
        let arrived = self.contacts.arrived.get(&to).copied().unwrap_or(0);
        let (Some(via), Some(contact)) = (via, self.contacts.members.get_mut(&to)) else { return };
        contact.told = (arrived, contact.hearing);
        let head = Head { from, to, lane, hearing: contact.hearing, arrived, place };
        let whole = [&head.to_bytes(), frame].concat();
        self.say(now, Target::Member(via, Lane::Detour), map, whole, out);
    }

    /// Sends the requests that wait: around, or directly when those that were sent around have arrived.
    fn release(&mut self, now: Instant, to: Member, map: &Map, out: &mut Vec<PeerOut>) {
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        if !contact.is_around && !contact.sent.is_empty() {
            return;
        }
        let is_around = contact.is_around;
        for frame in std::mem::take(&mut contact.held) {
            if is_around {
                self.send_around(now, to, frame, map, out);
                continue;
            }
            if let Some(contact) = self.contacts.members.get_mut(&to) {
                contact.kept_len -= frame.len();
            }
            if let Err(frame) = self.send(now, Target::Member(to, Lane::Requests), map, frame, out)
            {
                out.push(PeerOut::Unsent { to, frames: vec![frame] });
            }
        }
    }

    fn send_around(
        &mut self,
        now: Instant,
        to: Member,
        frame: Vec<u8>,
        map: &Map,
        out: &mut Vec<PeerOut>,
    ) {
        self.contacts.number += 1;
        let number = self.contacts.number;
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        if contact.sent.is_empty() {
            contact.moved_at = now;
        }
        let before = contact.sent.back().map_or(0, |(number, _)| *number);
        let place = Place { number, before };
        self.say_around(now, (to, Lane::Requests, place), &frame, map, out);
        if let Some(contact) = self.contacts.members.get_mut(&to) {
            contact.sent.push_back((number, frame));
        }
    }

    /// Sends again what has not arrived.
    fn repeat(&mut self, now: Instant, to: Member, map: &Map, out: &mut Vec<PeerOut>) {
        let Some(contact) = self.contacts.members.get_mut(&to) else { return };
        if contact.sent.is_empty() || now.since(contact.moved_at) < REPEAT {
            return;
        }
        mark("detour.repeated");
        contact.moved_at = now;
        let sent = std::mem::take(&mut contact.sent);
        let mut before = 0;
        for (number, frame) in &sent {
            let place = Place { number: *number, before };
            self.say_around(now, (to, Lane::Requests, place), frame, map, out);
            before = *number;
        }
        if let Some(contact) = self.contacts.members.get_mut(&to) {
            contact.sent = sent;
        }
    }

    /// Looks for cut links, and does what time brings on detours.
    pub(super) fn tick_detours(&mut self, now: Instant, map: &Map, out: &mut Vec<PeerOut>) {
        let is_late = now.since(self.contacts.ticked_at) > LATE;
        self.contacts.ticked_at = now;
        let mut members = Vec::new();
        for (&member, contact) in &mut self.contacts.members {
            let turn = contact.tick(now, is_late);
            let is_news = contact.told.1 != contact.hearing;
            let is_changed = contact.has_channels != contact.is_direct();
            if turn != Turn::None
                || is_news
                || is_changed
                || contact.kept_len > 0
                || contact.way.is_some()
            {
                members.push((member, turn));
            }
        }
        for (member, turn) in members {
            match turn {
                Turn::None => {}
                Turn::Around => self.go_around(member, out),
                Turn::DeadEnd => self.give_up(member, out),
            }
            self.repeat(now, member, map, out);
            self.release(now, member, map, out);
            self.open_channels(member, out);
            let arrived = self.contacts.arrived.get(&member).copied().unwrap_or(0);
            let contact = self.contacts.members.get(&member);
            if contact.is_some_and(|contact| contact.told != (arrived, contact.hearing)) {
                self.say_around(now, (member, Lane::Control, Place::default()), &[], map, out);
            }
        }
    }

    /// Says that the connections of a member may be used directly again, once nothing has to go before.
    fn open_channels(&mut self, to: Member, out: &mut Vec<PeerOut>) {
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
                out.push(PeerOut::ChannelOpen { to, lane, connection });
            }
        }
    }

    /// All that `member` is told takes a detour from now on: what was on its way may be lost.
    fn go_around(&mut self, member: Member, out: &mut Vec<PeerOut>) {
        mark("detour.taken");
        let lanes = [Lane::Data, Lane::Transfers, Lane::Requests];
        // What its own connections still bring once the link is mended is out of date, and so is the news of their end.
        let is_old = |it: &Accepted| it.from == Sender::Member(member) && lanes.contains(&it.lane);
        let old = self.accepted.extract_if(.., |_, accepted| accepted.as_ref().is_some_and(is_old));
        out.extend(old.map(|(connection, _)| PeerOut::Close { connection }));
        for lane in lanes {
            let Some(mut link) = self.links.remove(&Target::Member(member, lane)) else { continue };
            if let Some(connection) = link.connection {
                self.dialled.remove(&connection);
                out.push(PeerOut::Close { connection });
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
        out.push(PeerOut::Reopened { member });
    }

    /// Nothing came around for long: whether what was sent has arrived will not be told.
    fn give_up(&mut self, member: Member, out: &mut Vec<PeerOut>) {
        mark("detour.dead-end");
        if let Some(contact) = self.contacts.members.get_mut(&member) {
            contact.kept_len -= contact.sent.drain(..).map(|(_, frame)| frame.len()).sum::<usize>();
            contact.end_requests(member, out);
        }
    }

    /// Hands a member what another one has sent for it.
    pub fn pass_on(
        &mut self,
        now: Instant,
        (to, frame): (Member, Vec<u8>),
        map: &Map,
        out: &mut Vec<PeerOut>,
    ) {
        let contact = self.contacts.members.get(&to);
        if map.is_alive(to) && contact.is_none_or(|contact| contact.hearing == Hearing::Clear) {
            self.say(now, Target::Member(to, Lane::Detour), map, frame, out);
        }
    }

    /// A frame that `via` passes on, or that is to be passed on for it.
    pub(super) fn on_detour(
        &mut self,
        now: Instant,
        via: Member,
        frame: &[u8],
        out: &mut Vec<PeerOut>,
    ) -> Result<(), Malformed> {
        let mut reader = Reader::new(frame);
        let head = Head::decode(&mut reader)?;
        let Head { from, to, lane, .. } = head;
        if !matches!(lane, Lane::Control | Lane::Data | Lane::Transfers | Lane::Requests) {
            return Err(Malformed::OutOfRange { what: "detour" });
        }
        if from == via && Some(to) != self.me {
            out.push(PeerOut::PassOn { to, frame: frame.to_vec() });
            return Ok(());
        }
        if from == via {
            return Err(Malformed::OutOfRange { what: "detour" });
        }
        let contact = self.contacts.members.get_mut(&from);
        // Who is no contact yet, or no longer, says it again.
        let Some(contact) = contact.filter(|_| Some(to) == self.me) else { return Ok(()) };
        contact.heard_around(now, via);
        contact.claim = (head.hearing, now);
        contact.arrived(now, head.arrived);
        if head.hearing == Hearing::Cut && !contact.is_around {
            // At once: an answer to what follows has to take the same way.
            contact.is_around = true;
            self.go_around(from, out);
        }
        let is_request = lane == Lane::Requests;
        if reader.is_empty() || is_request && !self.contacts.admits(from, head.place) {
            return Ok(());
        }
        let rest = reader.take(reader.len())?;
        on_frame(Accepted { from: Sender::Member(from), lane }, (rest, &mut self.buffer), out)
    }
}
