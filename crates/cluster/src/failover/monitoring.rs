//! Decides which peers get heartbeats, and when (docs/design/scaling.md).
//!
//! Permanent peers get every heartbeat. In a large cluster the other peers are *dormant*: they get
//! none, grant no lease and cannot be suspected. An idle node therefore sends the same number of
//! messages at any cluster size.
//!
//! ```text
//!           a `Reason` arises
//! dormant ───────────────────▶ watched
//!    ▲                            │ the reason has expired, and the peer has replied recently
//!    └────────────────────────────┘
//! ```
//!
//! A node replies to heartbeats from any member, so the two sides of a pair need not agree.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use super::detector::{HeartbeatMessage, Heartbeats, LocalStatus};
use crate::map::view::Leases;
use crate::testing::coverage::mark;
use crate::timing::HEARTBEAT_PERIOD;

/// Interval between heartbeats to a watched peer.
const WATCH_PERIOD: Duration = HEARTBEAT_PERIOD.saturating_mul(2);
/// Interval at which one dormant peer is checked, in rotation. This finds cut links that carry only
/// forwarded requests, and failures for which the leader sends no alert.
const SWEEP_PERIOD: Duration = HEARTBEAT_PERIOD.saturating_mul(2);
/// How long a lease is renewed after its last use.
const USE_TTL: Duration = Duration::from_secs(1);
/// How long a doubt lasts unless it is repeated.
const DOUBT_TTL: Duration = HEARTBEAT_PERIOD.saturating_mul(4);

/// A reason to watch a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// One round trip is needed.
    Check,
    /// A request has depended on the peer.
    Use,
    /// The peer may have failed.
    PeerInDoubt,
    /// The link may be cut. Deciding that takes every heartbeat.
    LinkInDoubt,
}

#[derive(Debug, Default)]
struct Watch {
    /// When the peer got its first heartbeat.
    since: Option<Instant>,
    until: Instant,
    /// The peer gets every heartbeat until this time.
    full_rate_until: Instant,
    /// The start of the round whose heartbeat the peer got last.
    sent_at: Option<Instant>,
}

/// One node's heartbeat schedule. It maintains the peers of a [`Heartbeats`].
#[derive(Debug, Default)]
pub struct Monitoring {
    permanent: BTreeSet<Member>,
    /// The peers that are dormant or watched.
    on_demand: BTreeSet<Member>,
    watches: BTreeMap<Member, Watch>,
    /// The start and the heartbeat of the current round.
    round: Option<(Instant, HeartbeatMessage)>,
    swept: Member,
    swept_at: Instant,
    was_low_on_memory: bool,
}

impl Monitoring {
    /// Sets `all` peers and the `permanent` ones among them.
    pub fn set_peers(
        &mut self,
        now: Instant,
        all: &BTreeSet<Member>,
        permanent: BTreeSet<Member>,
        heartbeats: &mut Heartbeats,
    ) {
        let on_demand = all - &permanent;
        self.watches.retain(|member, _| on_demand.contains(member));
        // Check each new peer. That opens a connection, whose reset will reveal the peer's exit.
        self.watches
            .extend(on_demand.difference(&self.on_demand).map(|it| (*it, Watch::default())));
        heartbeats.set_peers(now, &permanent.iter().chain(self.watches.keys()).copied().collect());
        (self.permanent, self.on_demand) = (permanent, on_demand);
    }

    /// Returns all peers, including the dormant ones.
    #[must_use]
    pub fn peers(&self) -> BTreeSet<Member> {
        &self.permanent | &self.on_demand
    }

    /// Returns the peers that get heartbeats only on demand.
    pub fn on_demand(&self) -> impl Iterator<Item = Member> {
        self.on_demand.iter().copied()
    }

    /// Returns when the current watch of `member` sent its first heartbeat, or time zero.
    #[must_use]
    pub fn watched_since(&self, member: Member) -> Instant {
        self.watches.get(&member).and_then(|watch| watch.since).unwrap_or_default()
    }

    /// Starts or prolongs the heartbeats to `member`, if it gets them on demand.
    pub fn watch(
        &mut self,
        now: Instant,
        member: Member,
        reason: Reason,
        heartbeats: &mut Heartbeats,
    ) {
        if !self.on_demand.contains(&member) {
            return;
        }
        heartbeats.add_peer(now, member);
        let watch = self.watches.entry(member).or_default();
        let until = now.after(match reason {
            Reason::Check => Duration::ZERO,
            Reason::Use => USE_TTL,
            Reason::PeerInDoubt | Reason::LinkInDoubt => DOUBT_TTL,
        });
        watch.until = watch.until.max(until);
        if reason == Reason::LinkInDoubt {
            watch.full_rate_until = until;
        }
    }

    /// Calls [`Heartbeats::tick`] and returns the heartbeats to send.
    pub fn tick(
        &mut self,
        now: Instant,
        status: LocalStatus,
        leases: &Leases,
        heartbeats: &mut Heartbeats,
    ) -> Vec<(Member, HeartbeatMessage)> {
        let mut due = Vec::new();
        if let Some(beat) = heartbeats.tick(now, status) {
            self.round = Some((now, beat));
            due.extend(self.permanent.iter().map(|member| (*member, beat)));
            self.start_round(now, status, heartbeats);
        }
        let Some((round_at, beat)) = self.round else {
            return due;
        };
        for member in leases.take_wanted() {
            self.watch(now, member, Reason::Use, heartbeats);
        }
        // A new watch gets the current round's heartbeat at once. Its lease counts from the start
        // of the round, which only makes it shorter.
        for (member, watch) in &mut self.watches {
            let period = if now < watch.full_rate_until { HEARTBEAT_PERIOD } else { WATCH_PERIOD };
            if watch.sent_at.is_none_or(|at| round_at.since(at) >= period) {
                (watch.since, watch.sent_at) = (watch.since.or(Some(now)), Some(round_at));
                due.push((*member, beat));
            }
        }
        due
    }

    fn start_round(&mut self, now: Instant, status: LocalStatus, heartbeats: &mut Heartbeats) {
        self.watches.retain(|&member, watch| {
            let is_over = now >= watch.until && heartbeats.is_responsive(now, member);
            if is_over {
                mark("peer.dormant");
                heartbeats.remove_peer(member);
            }
            !is_over
        });
        if self.was_low_on_memory != status.is_low_on_memory {
            // Only a heartbeat carries this flag to the primaries.
            self.was_low_on_memory = status.is_low_on_memory;
            for member in self.on_demand.clone() {
                self.watch(now, member, Reason::Use, heartbeats);
            }
        }
        let mut rotation =
            self.on_demand.range((Excluded(self.swept), Unbounded)).chain(&self.on_demand);
        if now.since(self.swept_at) >= SWEEP_PERIOD
            && let Some(&member) = rotation.next()
        {
            (self.swept, self.swept_at) = (member, now);
            self.watch(now, member, Reason::Check, heartbeats);
        }
    }
}
