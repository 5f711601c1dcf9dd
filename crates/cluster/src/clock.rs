//! Keeps the members' deadline clocks together and agrees on the wall time
//! (docs/design/replication.md, section 13).
//!
//! **Deadline clock.** A node starts a *timeline* when it first becomes a primary. A member adopts
//! the [oldest timeline](timelines) that it hears of, so the wall clock of a joining node does not
//! matter. On one timeline, a member that lags catches up. Only a [majority] moves a clock far, or
//! back.
//!
//! **Wall time.** Each member reports how far its system's wall clock is from the deadline clock.
//! The median of these offsets applies, so wrong clocks in a minority have no effect.

mod majority;
#[cfg(test)]
mod tests;
mod timelines;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ringhold_types::clock::NodeClock;
use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::time::{Duration, Instant, Now};

use self::majority::Standing;
use crate::control_message::Control;
use crate::failover::detector::{ClockReading, Echo, HeartbeatMessage};
use crate::failover::neighbors;
use crate::map::node::{NodeRecord, NodeState};
use crate::map::view::View;
use crate::replication::message::{Body, Message};
use crate::timing::STAMP_DELAY_MAX_US;

/// Interval between two messages to a peer.
const SEND_INTERVAL: Duration = Duration::from_millis(500);
/// The first readings for a peer follow each other quickly, because it lags until one is prompt.
const EARLY_READINGS: u8 = 20;
const SEND_INTERVAL_EARLY: Duration = Duration::from_millis(50);
/// How long an adopted clock may still lag by the delay of its readings.
const SETTLE_TIME: Duration = Duration::from_secs(30);
/// The peers that get heartbeats only on demand get one message per this interval between them.
const SEND_INTERVAL_SHARED: Duration = Duration::from_millis(250);
/// Clocks that differ by at most this many milliseconds count as equal. Clocks that NTP keeps in
/// sync are therefore never adjusted, and a deadline reads back exactly as it was set.
const TOLERANCE_MS: u64 = 50;
/// A clock that was set from a message catches up to within this, in microseconds.
const LAG_MAX_US: u64 = 500;
/// The longest delay of a link that is told apart from an error of a clock. It is below a second.
const LINK_DELAY_MAX: Duration = Duration::from_millis(600);
/// A change of the wall time by at most this many milliseconds may be caused by a delayed reading.
/// In a cluster, it applies only after it has lasted for [`SMALL_CHANGE_DELAY`].
const SMALL_CHANGE_MS: u64 = 1000;
const SMALL_CHANGE_DELAY: Duration = Duration::from_secs(2);
/// How long the offset of a peer that has left still counts in a cluster of fewer than three
/// clocks. Otherwise, restarting the good node of a pair would make the wrong clock the cluster's.
const ABSENCE_MAX: Duration = Duration::from_secs(600);
/// The clock values that are accepted from peers, in Unix microseconds: 2025 to 2200.
const VALID_MICROS: RangeInclusive<u64> = 1_735_689_600_000_000..=7_258_118_400_000_000;

/// Notifies a peer that this node accepts [`HeartbeatMessage::Clock`]. A node of 0.4.0 sends no
/// readings until it has received this or a reading.
const OFFER: HeartbeatMessage = HeartbeatMessage::Reply { id: u64::MAX, idx: MapIdx(0) };

/// One member's side of the clock agreement, which sets its [`NodeClock`].
#[derive(Debug, Default)]
pub struct ClockSync {
    clock: Arc<NodeClock>,
    /// The last reading of the system's clocks.
    system: Now,
    /// The origin of this node's timeline, or `None` until it starts or adopts one.
    origin_us: Option<u64>,
    /// How much more the clock may catch up on the delay of the message that set it. Without a
    /// bound, members whose system clocks differ would push each other ahead for good.
    correction_left_us: u64,
    /// The end of the [`SETTLE_TIME`].
    settled_at: Instant,
    peers: BTreeMap<Member, Peer>,
    /// The peers that get heartbeats only on demand.
    on_demand: BTreeSet<Member>,
    /// The members that hold replicas, and whether this is one of them.
    holders: BTreeSet<Member>,
    is_holder: bool,
    /// The last offset of each former peer, and when it left.
    absent: BTreeMap<NodeId, (i64, Instant)>,
    /// Since when the median has differed from the wall time.
    differs_since: Option<Instant>,
    /// The offset of the system's wall clock in the last readings that were sent.
    sent_offset_ms: i64,
    /// The nodes that have not been removed, running or not, once this one is a member.
    node_count: Option<usize>,
    /// Since when a snapshot has been due to be loaded.
    loads_since: Option<Instant>,
    /// The end of the last long gap between two readings of the system's clocks.
    gap_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    accepts_readings: bool,
    /// The timeline of its last reading.
    origin_us: Option<u64>,
    /// The peer's system wall clock minus the deadline clock, if known for this timeline.
    offset_ms: Option<i64>,
    send_at: Instant,
    reading_count: u8,
    standing: Option<Standing>,
    round_trip_min: Option<Duration>,
}

impl ClockSync {
    /// Creates the state of a member whose threads read `clock`.
    #[must_use]
    pub fn new(clock: Arc<NodeClock>) -> Self {
        clock.set_doubt(None);
        Self { clock, ..Self::default() }
    }

    /// Returns whether this node has started or adopted a timeline.
    #[must_use]
    pub fn has_timeline(&self) -> bool {
        self.origin_us.is_some()
    }

    /// Records a reading of the system's clocks and returns the time on the deadline clock. The
    /// other methods act at the time of the last such reading, so it must be taken after the
    /// message that they handle was received. A stall in between would put the clock ahead.
    pub fn read(&mut self, system: Now) -> Now {
        self.check_gap(system.instant);
        self.system = system;
        self.clock.start(system);
        self.now()
    }

    /// Lets the threads that a long request holds up [catch up](NodeClock::catch_up).
    pub fn note_busy(&self) {
        self.clock.note_busy(self.system.instant);
    }

    /// Applies a newer view, in which this node exchanges heartbeats with `peers`.
    pub fn set_view(&mut self, view: &View, peers: &BTreeSet<Member>) {
        self.set_peers(peers);
        self.on_demand = peers - &neighbors::permanent_peers(&view.map, view.me);
        let is_removed = |node: &NodeRecord| !node.is_alive && node.state == NodeState::Leaving;
        let node_count = view.map.nodes().filter(|(_, node)| !is_removed(node)).count();
        self.node_count = view.map.is_alive(view.me).then_some(node_count);
        self.holders = timelines::holders(&view.map);
        self.is_holder = self.holders.contains(&view.me);
        let has_loads = view.map.retention_to_load(view.me).is_some()
            || view.map.configs().any(|it| view.map.next_snapshot_of(it.0).is_some());
        self.loads_since = has_loads.then(|| self.loads_since.unwrap_or(self.system.instant));
        let mut primaries = view.map.configs().map(|(config, _)| config.primary);
        if self.origin_us.is_none() && primaries.any(|primary| primary == Some(view.me)) {
            self.start_timeline();
        }
    }

    /// Starts a timeline if snapshots wait for one. Only the metadata leader calls this, because
    /// neither of two timelines of the same age would replace the other.
    pub fn lead(&mut self) {
        if self.loads_since.is_some() && !self.has_timeline() {
            self.start_timeline();
        }
    }

    /// Handles `control` if it belongs to the clock agreement, and returns whether it does.
    pub fn receive(&mut self, from: Member, control: &Control, echo: Option<Echo>) -> bool {
        let Control::Beat { beat } = *control else { return false };
        let reading = match beat {
            HeartbeatMessage::Clock { reading } => Some(reading),
            OFFER => None,
            HeartbeatMessage::Request { .. }
            | HeartbeatMessage::Reply { .. }
            | HeartbeatMessage::ExtendedReply { .. }
            | HeartbeatMessage::Doubt => return false,
        };
        let Some(peer) = self.peers.get_mut(&from) else { return true };
        if !peer.accepts_readings {
            *peer = Peer { accepts_readings: true, ..Peer::default() };
        }
        peer.round_trip_min =
            echo.map(|it| it.round_trip).into_iter().chain(peer.round_trip_min).min();
        if let Some(reading) = reading.filter(ClockReading::is_valid) {
            self.on_reading(from, reading, echo);
        }
        true
    }

    /// Takes the time from the state transfers that `messages` complete. A node receives a slot
    /// before it serves the slot, so it has the cluster's time even if no reading has arrived.
    pub fn observe(&mut self, from: Member, messages: &[Message]) {
        for message in messages {
            if let Body::TransferDone { stamp, .. } = message.body
                && VALID_MICROS.contains(&stamp.clock_us)
            {
                self.on_stamp(from, stamp.clock_us);
            }
        }
    }

    /// Updates the wall time and returns the messages that are due.
    pub fn tick(&mut self) -> Vec<(Member, Control)> {
        let medians = self.median_offsets_ms();
        self.update_wall_time(medians);
        self.publish_doubt((self.clock.wall_offset_ms() - medians[0]).try_into().unwrap_or(0));
        let (now, offset_ms) = (self.now(), self.system_offset_ms());
        if offset_ms.abs_diff(self.sent_offset_ms) > TOLERANCE_MS {
            self.sent_offset_ms = offset_ms;
            self.send_soon();
        }
        let reading = self.origin_us.map(|origin_us| ClockReading {
            origin_us,
            clock_us: now.unix_micros,
            wall_us: self.clock.wall(now).unix_micros,
            system_us: self.reported_system_us().min(*VALID_MICROS.end()),
        });
        let due = self.peers.iter_mut().filter(|(_, peer)| peer.send_at <= now.instant);
        let send = |(member, peer): (&Member, &mut Peer)| {
            let reading = reading.filter(|_| peer.accepts_readings);
            peer.reading_count = peer.reading_count.saturating_add(reading.is_some().into());
            let interval = match u32::try_from(self.on_demand.len()) {
                Ok(count) if self.on_demand.contains(member) => SEND_INTERVAL_SHARED * count,
                _ if (1..=EARLY_READINGS).contains(&peer.reading_count) => SEND_INTERVAL_EARLY,
                Ok(_) | Err(_) => SEND_INTERVAL,
            };
            peer.send_at = now.instant.after(interval);
            let beat = reading.map_or(OFFER, |reading| HeartbeatMessage::Clock { reading });
            (*member, Control::Beat { beat })
        };
        due.map(send).collect()
    }

    fn now(&self) -> Now {
        self.clock.at(self.system.instant)
    }

    fn system_offset_ms(&self) -> i64 {
        millis_between(self.now().unix_micros, self.reported_system_us())
    }

    /// Returns this node's vote on the wall time: its system's clock, unless a lag could explain
    /// why that is ahead. Otherwise two nodes that have joined slowly would move everyone's time.
    fn reported_system_us(&self) -> u64 {
        let (wall_us, system_us) =
            (self.clock.wall(self.now()).unix_micros, self.system.unix_micros);
        let may_be_lag = self.system.instant < self.settled_at
            && (1000 * TOLERANCE_MS..=STAMP_DELAY_MAX_US)
                .contains(&system_us.saturating_sub(wall_us));
        if may_be_lag { wall_us } else { system_us }
    }

    fn set_peers(&mut self, members: &BTreeSet<Member>) {
        let former = self.peers.extract_if(.., |member, _| !members.contains(member));
        let now = self.system.instant;
        self.absent.extend(former.filter_map(|(it, peer)| Some((it.node, (peer.offset_ms?, now)))));
        for &member in members {
            self.peers.entry(member).or_default();
        }
    }

    fn start_timeline(&mut self) {
        self.origin_us = Some(self.now().unix_micros);
        self.send_soon();
    }

    fn send_soon(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.send_at = Instant(0));
    }

    /// Takes the time of another timeline.
    fn adopt(&mut self, unix_micros: u64) {
        self.step_to(unix_micros);
        self.correction_left_us = 2 * 1000 * TOLERANCE_MS;
        self.settled_at = self.system.instant.after(SETTLE_TIME);
    }

    fn step_to(&self, unix_micros: u64) {
        self.clock.set(Now { unix_micros, ..self.system });
    }

    fn on_reading(&mut self, from: Member, reading: ClockReading, echo: Option<Echo>) {
        let ClockReading { origin_us, clock_us, wall_us, system_us } = reading;
        let own_us = self.now().unix_micros;
        let is_apart = millis_between(own_us, clock_us).unsigned_abs() > TOLERANCE_MS;
        self.peers.entry(from).and_modify(|it| it.origin_us = Some(origin_us));
        if self.origin_us == Some(origin_us) {
            self.follow(from, clock_us, echo);
        } else {
            if !self.prefers(reading) {
                return;
            }
            self.origin_us = Some(origin_us);
            if is_apart {
                self.adopt(clock_us);
            }
            self.clock.set_wall_offset_ms(millis_between(clock_us, wall_us));
            self.peers.values_mut().for_each(|peer| peer.offset_ms = None);
            self.absent.clear();
            self.send_soon();
        }
        // If the system clocks agree, their difference is the reading's delay.
        let delay_us = self.system.unix_micros.wrapping_sub(system_us).cast_signed();
        let sender_us = clock_us.saturating_add_signed(delay_us);
        let lag_us = sender_us.saturating_sub(self.now().unix_micros);
        let round_trip = self.peers.get(&from).and_then(|it| it.round_trip_min).unwrap_or_default();
        let link_us = round_trip.min(LINK_DELAY_MAX).subsec_micros();
        let tolerance_us = 1000 * TOLERANCE_MS.cast_signed();
        if (-tolerance_us..=tolerance_us.max(link_us.into())).contains(&delay_us)
            && self.correction_left_us > 0
            && (LAG_MAX_US..=self.correction_left_us.max(link_us.into())).contains(&lag_us)
        {
            self.correction_left_us = self.correction_left_us.saturating_sub(lag_us);
            self.step_to(sender_us);
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.offset_ms = Some(millis_between(clock_us, system_us));
            self.absent.remove(&from.node);
        }
    }

    fn on_stamp(&mut self, from: Member, clock_us: u64) {
        if self.has_timeline() {
            return;
        }
        // Before the peer's offer, no reading may follow soon to correct the delay of this stamp.
        let has_offered = self.peers.get(&from).is_some_and(|peer| peer.accepts_readings);
        let tolerance = if has_offered { 1000 * TOLERANCE_MS } else { STAMP_DELAY_MAX_US };
        if clock_us.abs_diff(self.now().unix_micros) > tolerance {
            self.adopt(clock_us);
            self.clock.set_wall_offset_ms(0);
        }
        self.start_timeline();
    }

    /// Returns the lower and the upper median of the members' offsets.
    fn median_offsets_ms(&mut self) -> [i64; 2] {
        let known = self.peers.values().filter_map(|peer| peer.offset_ms);
        let mut offsets: Vec<i64> = known.chain([self.system_offset_ms()]).collect();
        self.absent.retain(|_, (_, since)| self.system.instant.since(*since) < ABSENCE_MAX);
        let missing_count = 3_usize.saturating_sub(offsets.len());
        offsets.extend(self.absent.values().map(|(offset_ms, _)| *offset_ms).take(missing_count));
        offsets.sort_unstable();
        [offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2]]
    }

    fn update_wall_time(&mut self, [lower, upper]: [i64; 2]) {
        let current = self.clock.wall_offset_ms();
        // In a tie, every value between the two middle ones is a median. Keeping the current one
        // means that only a majority changes the time.
        let median = current.clamp(lower, upper);
        let change_ms = median.abs_diff(current);
        if change_ms <= TOLERANCE_MS {
            self.differs_since = None;
            return;
        }
        let lasted =
            self.system.instant.since(*self.differs_since.get_or_insert(self.system.instant));
        if self.peers.is_empty() || change_ms > SMALL_CHANGE_MS || lasted >= SMALL_CHANGE_DELAY {
            self.differs_since = None;
            self.clock.set_wall_offset_ms(if median.unsigned_abs() > TOLERANCE_MS {
                median
            } else {
                0
            });
        }
    }
}

impl ClockReading {
    fn is_valid(&self) -> bool {
        VALID_MICROS.contains(&self.clock_us)
            && self.origin_us <= self.clock_us
            && self.wall_us.max(self.system_us) <= *VALID_MICROS.end()
    }
}

/// Returns `to_us - from_us` in milliseconds.
fn millis_between(from_us: u64, to_us: u64) -> i64 {
    to_us.wrapping_sub(from_us).cast_signed() / 1000
}
