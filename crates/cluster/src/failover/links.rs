//! Judges the links to peers that send heartbeats (docs/design/partial-failures.md).
//!
//! A link is *late* if its round trips are long, and *stalled* if data makes no progress on it.
//! Heartbeats cannot show a stall, because they are small and have a connection and a thread of
//! their own. While a node serves requests, it therefore sends probes that fill a packet, along the
//! path of its operations. The leader decides which end of a link is [at
//! fault](super::slow_members).

use std::collections::BTreeMap;

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::{Duration, Instant};

use super::detector::{Contact, LEASE};
use crate::codec::encoded_struct;
use crate::map::view::View;
use crate::replication::message::{Body, Message};

/// A link becomes late if its round trips exceed this for [`LATE_AFTER`].
const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);
const LATE_AFTER: Duration = Duration::from_millis(500);
/// A late link recovers below this round trip, so that one near the limit does not flap.
const ROUND_TRIP_RECOVERED: Duration = Duration::from_millis(150);
/// A link is in doubt once a probe has waited this long, and is then probed at this interval.
const DOUBT_AFTER: Duration = Duration::from_millis(250);
/// A link is stalled once a probe has waited this long while no earlier operation was acknowledged.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Interval between probes of a link that is not in doubt, in a small and in a large cluster.
const PROBE_PERIOD: Duration = Duration::from_millis(500);
const PROBE_PERIOD_LARGE: Duration = Duration::from_secs(2);
/// Bytes of padding in a probe, which fill an Ethernet frame.
const PADDING_LEN: usize = 1500;
/// Bytes of padding while a link is in doubt, which fill a jumbo frame.
const PADDING_LEN_IN_DOUBT: usize = 9000;

/// The peers to which one member has a faulty link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkReport {
    pub late: Vec<Member>,
    pub stalled: Vec<Member>,
}

encoded_struct!(LinkReport { late, stalled });

/// A probe to send.
#[derive(Debug)]
pub struct Probe {
    pub to: Member,
    pub message: Message,
    /// Whether to tell the peer, among the heartbeats, that earlier probes have no reply.
    pub is_in_doubt: bool,
}

/// The links of one node.
#[derive(Debug, Default)]
pub struct Links {
    links: BTreeMap<Member, Link>,
    /// When there was last a reason to probe all links.
    used_at: Option<Instant>,
    /// When there was last a sign that some link of this node loses data.
    doubted_at: Option<Instant>,
    ticked_at: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    probed_at: Instant,
    /// The send time of the probe that is being timed.
    awaited_at: Instant,
    /// Since when that probe has waited without any progress.
    waiting_since: Option<Instant>,
    stalled_at: Option<Instant>,
    /// Since when every round trip has been too long.
    late_since: Option<Instant>,
    /// Whether the peer is silent or a probe is overdue. `None` for a witness, which gets no
    /// probes.
    is_failing: Option<bool>,
}

impl Links {
    /// Makes the next ticks probe all links, because requests depend on them.
    pub fn note_use(&mut self, now: Instant) {
        self.used_at = Some(now);
    }

    /// Like [`Links::note_use`], but with large probes, because data may have been lost.
    pub fn note_doubt(&mut self, now: Instant) {
        (self.used_at, self.doubted_at) = (Some(now), Some(now));
    }

    /// Updates the links to `contacts`, and returns the probes that are due. `slack` is added to
    /// all timeouts.
    pub fn tick(
        &mut self,
        now: Instant,
        view: &View,
        contacts: impl Iterator<Item = Contact>,
        slack: Duration,
    ) -> Vec<Probe> {
        let elapsed = now.since(std::mem::replace(&mut self.ticked_at, now));
        let period = if view.map.is_large() { PROBE_PERIOD_LARGE } else { PROBE_PERIOD };
        let is_used = self.used_at.is_some_and(|at| now.since(at) <= period);
        let has_shards =
            |it: Member| view.map.node(it.node).is_some_and(|it| !it.announced.is_witness);
        let (before, mut probes) = (std::mem::take(&mut self.links), Vec::new());
        for Contact { member, heard_at, replied_at } in contacts {
            let link = self
                .links
                .entry(member)
                .or_insert_with(|| before.get(&member).copied().unwrap_or_default());
            let is_busy = now < view.busy().until(member).max(view.busy().until(view.me));
            let is_silent = now.since(heard_at) > LEASE;
            let is_unanswered = view.leases.probe_acked(member) < link.awaited_at
                && now.since(link.awaited_at) >= DOUBT_AFTER + slack;
            link.is_failing = has_shards(member).then_some(is_silent || is_unanswered && !is_busy);
            // Silence is left to the failure detector, and does not count toward a stall.
            if elapsed > LEASE || is_busy || is_silent {
                link.waiting_since = link.waiting_since.map(|it| it.after(elapsed));
                link.late_since = None;
                continue;
            }
            link.judge_round_trip(now, now.since(replied_at).saturating_sub(slack));
            link.judge_progress(now, member, view, slack);
            let is_in_doubt =
                link.stalled_at.is_some() || link.has_waited(now, DOUBT_AFTER + slack);
            let is_due = match is_in_doubt {
                true => now.since(link.probed_at) >= DOUBT_AFTER,
                false => is_used && now.since(link.probed_at) >= period,
            };
            if is_due && has_shards(member) && has_shards(view.me) {
                let is_suspicious =
                    is_in_doubt || self.doubted_at.is_some_and(|at| now.since(at) <= period);
                let padding_len = if is_suspicious { PADDING_LEN_IN_DOUBT } else { PADDING_LEN };
                probes.push(Probe {
                    to: member,
                    message: link.probe(now, padding_len),
                    is_in_doubt,
                });
            }
        }
        probes
    }

    #[must_use]
    pub fn is_stalled(&self, member: Member) -> bool {
        self.links.get(&member).is_some_and(|link| link.stalled_at.is_some())
    }

    /// Returns whether this node has several links for data and none works, so that it is probably
    /// the faulty one.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        let are_failing = || self.links.values().filter_map(|link| link.is_failing);
        are_failing().count() > 1 && are_failing().all(|is_failing| is_failing)
    }

    /// Returns the faulty links as of the last tick.
    #[must_use]
    pub fn report(&self) -> LinkReport {
        let links = || self.links.iter();
        LinkReport {
            late: links().filter(|it| it.1.is_late(self.ticked_at)).map(|it| *it.0).collect(),
            stalled: links().filter(|it| it.1.stalled_at.is_some()).map(|it| *it.0).collect(),
        }
    }
}

impl Link {
    fn is_late(&self, now: Instant) -> bool {
        self.late_since.is_some_and(|since| now.since(since) >= LATE_AFTER)
    }

    fn has_waited(&self, now: Instant, timeout: Duration) -> bool {
        self.waiting_since.is_some_and(|since| now.since(since) >= timeout)
    }

    fn judge_round_trip(&mut self, now: Instant, round_trip: Duration) {
        let limit = if self.is_late(now) { ROUND_TRIP_RECOVERED } else { ROUND_TRIP_MAX };
        self.late_since = (round_trip > limit).then(|| self.late_since.unwrap_or(now));
    }

    fn judge_progress(&mut self, now: Instant, member: Member, view: &View, slack: Duration) {
        let acked = view.leases.probe_acked(member);
        self.waiting_since.take_if(|_| acked >= self.awaited_at);
        // The probe may be in a long queue, unless a later operation has overtaken it.
        let ack = view.leases.last_ack(member);
        if ack.sent_at <= self.awaited_at {
            self.waiting_since = self.waiting_since.map(|it| it.max(ack.received_at));
        }
        // A new connection lets small operations through, so only a probe ends a stall.
        self.stalled_at.take_if(|at| acked >= *at);
        if self.has_waited(now, STALLED_AFTER + slack) {
            self.stalled_at.get_or_insert(now);
        }
    }

    fn probe(&mut self, now: Instant, padding_len: usize) -> Message {
        self.probed_at = now;
        if self.waiting_since.is_none() {
            (self.awaited_at, self.waiting_since) = (now, Some(now));
        }
        Message {
            sync_point: 0,
            slot: Slot::MIN,
            body: Body::Probe { sent_at: now.0, padding: vec![0; padding_len].into() },
        }
    }
}
