//! The cluster state that a node's shards see: the map, and the leases that replies depend on.
//!
//! `Controller` owns the view and publishes a new one whenever the map changes. Lease deadlines are
//! shared between versions and are extended in place. All times are on this node's clock.
//!
//! The protocol depends on this ordering (section 6.5): granting a lease raises `granted_until`
//! before it reads the applied index, and applying a map publishes the index before it reads
//! `granted_until`. Both run on the `Controller` thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use crate::busy_periods::BusyPeriods;
use crate::map::Map;
use crate::timing::META_LEASE;
use crate::transfer_queues::TransferQueues;

/// Time without a reply from the metadata leader after which a node considers itself leaderless.
/// Nodes send the leader a heartbeat every 50 ms, or every 500 ms in a cluster of a thousand nodes.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The cluster state that a shard acts on.
#[derive(Clone, Debug)]
pub struct View {
    pub map: Arc<Map>,
    /// This node's member identity.
    pub me: Member,
    pub leases: Arc<Leases>,
}

impl View {
    /// Creates the view of a process that is not a member, in which no slot has a primary.
    #[must_use]
    pub fn of_non_member() -> Arc<Self> {
        Arc::new(Self {
            map: Arc::new(Map::unknown()),
            me: Member::default(),
            leases: Arc::default(),
        })
    }

    /// Returns the periods in which members were busy, which all views of a member share.
    #[inline]
    #[must_use]
    pub fn busy(&self) -> &BusyPeriods {
        &self.leases.busy
    }

    /// Returns the send queues of this member's transfers, which all its views share.
    #[must_use]
    pub fn transfer_queues(&self) -> &TransferQueues {
        &self.leases.transfer_queues
    }

    /// Returns whether this node holds a metadata lease at `now`, meaning that a leader backed by a
    /// quorum replied to it recently. If auto-reset is disabled, it needs only a trusted clock.
    #[inline]
    #[must_use]
    pub fn has_meta_lease(&self, now: Instant) -> bool {
        now < self.leases.meta_until()
            || !self.map.settings.is_auto_reset && !self.leases.may_clock_have_jumped(now)
    }

    /// Returns whether a leader backed by a quorum replied to this node within [`LEADER_TIMEOUT`],
    /// so that map changes can be committed.
    #[must_use]
    pub fn has_leader(&self, now: Instant) -> bool {
        now.after(META_LEASE - LEADER_TIMEOUT) < self.leases.meta_until()
    }

    /// Returns whether this node reaches a quorum of voters, as operators are shown. The only node
    /// of a cluster always does, even before its first heartbeat.
    #[must_use]
    pub fn has_quorum(&self, now: Instant) -> bool {
        self.has_leader(now) || self.map.nodes().all(|(id, _)| id == self.me.node)
    }

    /// Returns whether this node is standalone: no other node holds or may receive a replica, and
    /// writes need no backup.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        let is_other = |member| member != self.me;
        let mut nodes = self.map.nodes();
        self.map.settings.insync_min <= 1
            && !nodes.any(|(id, record)| is_other(record.member(id)) && record.is_live_data_node())
            && self.map.configs().all(|(config, _)| {
                config.transfer_targets.is_empty() && !config.isr.iter().copied().any(is_other)
            })
    }
}

/// The leases that this node holds from, and has granted to, other nodes.
#[derive(Debug, Default)]
pub struct Leases {
    /// Whether this node's clock has misbehaved. No lease can be acquired until [`Leases::trust`]
    /// is called.
    is_distrusted: Arc<AtomicBool>,
    /// Number of times that the clock has misbehaved.
    clock_faults: Arc<AtomicU64>,
    meta_until: Deadline,
    is_meta_withheld: Arc<AtomicBool>,
    /// When that was last decided, or zero.
    clock_checked_at: Deadline,
    /// Whether any peer's `is_wanted` may be set.
    is_any_wanted: Arc<AtomicBool>,
    peers: BTreeMap<NodeId, Peer>,
    busy: Arc<BusyPeriods>,
    transfer_queues: Arc<TransferQueues>,
}

/// The times of an operation that a peer has acknowledged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ack {
    /// A lower bound on when the operation was sent.
    pub(crate) sent_at: Instant,
    pub(crate) received_at: Instant,
}

/// A deadline that only moves forward, unless it is cleared.
#[derive(Clone, Debug, Default)]
struct Deadline(Arc<AtomicU64>);

impl Deadline {
    fn get(&self) -> Instant {
        Instant(self.0.load(Ordering::SeqCst))
    }

    fn extend(&self, until: Instant) {
        self.0.fetch_max(until.0, Ordering::SeqCst);
    }

    fn end(&self) {
        self.0.store(0, Ordering::SeqCst);
    }
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// The incarnation that granted the lease in `held_until`.
    member: Member,
    held_until: Deadline,
    /// The end of that lease without the extension for a slow link.
    unextended_until: Deadline,
    /// Whether this node has depended on the peer since [`Leases::take_wanted`].
    is_wanted: Arc<AtomicBool>,
    /// End of the last lease granted to any incarnation of the node. An older incarnation may still
    /// rely on its lease.
    granted_until: Deadline,
    /// Whether the peer is nearly out of memory for replicas.
    is_low_on_memory: Arc<AtomicBool>,
    /// The newest map index that the peer is known to have applied.
    applied: Arc<AtomicU64>,
    /// Microseconds that replication messages currently wait in the send queue to the peer.
    send_delay_us: Arc<AtomicU64>,
    /// The fields of the peer's latest [`Ack`].
    ack_sent_at: Deadline,
    ack_received_at: Deadline,
    /// The send time of the latest probe that the peer has acknowledged.
    probe_acked: Deadline,
}

impl Leases {
    /// Returns these leases updated for the members of `map`. A lease held from a replaced
    /// incarnation is dropped, and a lease granted to its node is kept.
    #[must_use]
    pub fn for_map(&self, map: &Map) -> Self {
        let mut peers = self.peers.clone();
        for member in map.members() {
            match peers.get_mut(&member.node) {
                Some(peer) if peer.member == member => {}
                Some(peer) => {
                    peer.member = member;
                    (peer.held_until, peer.applied, peer.send_delay_us) = Default::default();
                    peer.unextended_until = Deadline::default();
                }
                None => {
                    peers.insert(member.node, Peer { member, ..Peer::default() });
                }
            }
        }
        Self {
            is_distrusted: Arc::clone(&self.is_distrusted),
            clock_faults: Arc::clone(&self.clock_faults),
            meta_until: self.meta_until.clone(),
            is_meta_withheld: Arc::clone(&self.is_meta_withheld),
            clock_checked_at: self.clock_checked_at.clone(),
            is_any_wanted: Arc::clone(&self.is_any_wanted),
            peers,
            busy: Arc::clone(&self.busy),
            transfer_queues: Arc::clone(&self.transfer_queues),
        }
    }

    /// Returns the expiry time of the read lease held from `member`, and requests its renewal.
    #[inline]
    #[must_use]
    pub fn held_until(&self, member: Member) -> Instant {
        let peer = self.peer(member);
        peer.inspect(|peer| self.mark_wanted(peer)).map_or(Instant(0), |peer| peer.held_until.get())
    }

    /// Like [`Self::held_until`], for periodic checks: a request would keep an idle node busy.
    #[must_use]
    pub(crate) fn peek_held_until(&self, member: Member) -> Instant {
        self.peer(member).map_or(Instant(0), |peer| peer.held_until.get())
    }

    /// Like [`Self::held_until`], but leaves out any extension for a slow link.
    #[must_use]
    pub(crate) fn unextended_until(&self, member: Member) -> Instant {
        let peer = self.peer(member).inspect(|peer| self.mark_wanted(peer));
        peer.map_or(Instant(0), |peer| peer.unextended_until.get())
    }

    /// Records that `member` has acknowledged an operation.
    pub(crate) fn note_ack(&self, member: Member, ack: Ack) {
        if let Some(peer) = self.peer(member) {
            peer.ack_sent_at.extend(ack.sent_at);
            peer.ack_received_at.extend(ack.received_at);
        }
    }

    /// Returns the latest times that [`Self::note_ack`] has recorded for `member`.
    pub(crate) fn last_ack(&self, member: Member) -> Ack {
        let ack = |it: &Peer| Ack {
            sent_at: it.ack_sent_at.get(),
            received_at: it.ack_received_at.get(),
        };
        self.peer(member).map(ack).unwrap_or_default()
    }

    /// Records that `member` has acknowledged the probe that was sent at `sent_at`.
    pub fn note_probe(&self, member: Member, sent_at: Instant) {
        self.peer(member).into_iter().for_each(|peer| peer.probe_acked.extend(sent_at));
    }

    /// Returns the send time of the latest probe that `member` has acknowledged.
    pub(crate) fn probe_acked(&self, member: Member) -> Instant {
        self.peer(member).map_or(Instant(0), |peer| peer.probe_acked.get())
    }

    #[inline]
    fn peer(&self, member: Member) -> Option<&Peer> {
        self.peers.get(&member.node).filter(|peer| peer.member == member)
    }

    /// Requests heartbeats to `member`, which a large cluster sends only on demand.
    pub fn want(&self, member: Member) {
        if let Some(peer) = self.peers.get(&member.node) {
            self.mark_wanted(peer);
        }
    }

    #[inline]
    fn mark_wanted(&self, peer: &Peer) {
        // Every read passes here, so avoid writing to a cache line that all workers share.
        if !peer.is_wanted.load(Ordering::Relaxed) {
            peer.is_wanted.store(true, Ordering::SeqCst);
            self.is_any_wanted.store(true, Ordering::SeqCst);
        }
    }

    /// Returns whether a request has depended on a peer since the last tick.
    #[must_use]
    pub fn is_any_wanted(&self) -> bool {
        self.is_any_wanted.load(Ordering::Relaxed)
    }

    /// Returns the members to which heartbeats have been requested since the last call.
    pub(crate) fn take_wanted(&self) -> Vec<Member> {
        if !self.is_any_wanted.swap(false, Ordering::SeqCst) {
            return Vec::new();
        }
        let wanted = self.peers.values().filter(|it| it.is_wanted.swap(false, Ordering::SeqCst));
        wanted.map(|peer| peer.member).collect()
    }

    /// Returns the expiry time of the last read lease granted to `node`.
    #[must_use]
    pub fn granted_until(&self, node: NodeId) -> Instant {
        self.peers.get(&node).map_or(Instant(0), |peer| peer.granted_until.get())
    }

    /// Returns the latest expiry time of any read lease that this node has granted.
    #[must_use]
    pub(crate) fn granted_until_max(&self) -> Instant {
        let all = self.peers.values().map(|peer| peer.granted_until.get());
        all.max().unwrap_or_default()
    }

    /// Returns whether `member` has reported that it is nearly out of memory for replicas.
    #[must_use]
    pub(crate) fn is_low_on_memory(&self, member: Member) -> bool {
        let peer = self.peer(member);
        peer.is_some_and(|peer| peer.is_low_on_memory.load(Ordering::Relaxed))
    }

    /// Records whether `member` is nearly out of memory for replicas.
    pub fn set_low_on_memory(&self, member: Member, is_low_on_memory: bool) {
        if let Some(peer) = self.peer(member) {
            peer.is_low_on_memory.store(is_low_on_memory, Ordering::Relaxed);
        }
    }

    /// Returns how long replication messages currently wait in the send queue to `member`.
    #[must_use]
    pub(crate) fn send_delay(&self, member: Member) -> Duration {
        let peer = self.peer(member);
        Duration::from_micros(peer.map_or(0, |peer| peer.send_delay_us.load(Ordering::Relaxed)))
    }

    /// Records how long replication messages currently wait in the send queue to `member`.
    pub fn set_send_delay(&self, member: Member, delay: Duration) {
        if let Some(peer) = self.peer(member) {
            let micros = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
            peer.send_delay_us.store(micros, Ordering::Relaxed);
        }
    }

    /// Returns whether `member` has reported that it applied at least this map index. If not,
    /// requests a heartbeat to find out.
    #[must_use]
    pub fn has_applied(&self, member: Member, MapIdx(idx): MapIdx) -> bool {
        let peer = self.peer(member);
        let has_applied = peer.is_some_and(|peer| peer.applied.load(Ordering::Relaxed) >= idx);
        if !has_applied {
            self.want(member);
        }
        has_applied
    }

    /// Records that `member` has applied this map index.
    pub(crate) fn note_applied(&self, member: Member, MapIdx(idx): MapIdx) {
        if let Some(peer) = self.peer(member) {
            peer.applied.fetch_max(idx, Ordering::Relaxed);
        }
    }

    /// Makes [`Self::has_applied`] false for `member` until its next heartbeat.
    pub fn forget_applied(&self, member: Member) {
        if let Some(peer) = self.peer(member) {
            peer.applied.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the expiry time of the metadata lease.
    #[inline]
    #[must_use]
    pub(crate) fn meta_until(&self) -> Instant {
        self.meta_until.get()
    }

    /// Extends the read lease held from `member` to `until`.
    pub fn hold(&self, member: Member, until: Instant) {
        if let Some(peer) = self.peer(member) {
            self.acquire(&peer.held_until, until);
            self.acquire(&peer.unextended_until, until);
        }
    }

    /// Like [`Self::hold`], for the extension that `member` has granted on a slow link.
    pub(crate) fn hold_extended(&self, member: Member, until: Instant) {
        self.peer(member).into_iter().for_each(|peer| self.acquire(&peer.held_until, until));
    }

    /// Extends `lease` unless the clock is distrusted. A concurrent `distrust` sets the flag before
    /// it clears the leases, so at least one side sees the other's write.
    fn acquire(&self, lease: &Deadline, until: Instant) {
        lease.extend(until);
        if self.is_distrusted() {
            lease.end();
        }
    }

    /// Records a read lease granted to `member` up to `until`. Returns false, and grants nothing,
    /// if the member is not in the map.
    #[must_use]
    pub(crate) fn grant(&self, member: Member, until: Instant) -> bool {
        let peer = self.peer(member);
        peer.inspect(|peer| peer.granted_until.extend(until)).is_some()
    }

    /// Extends the metadata lease to `until`.
    pub fn hold_meta(&self, until: Instant) {
        if !self.is_meta_withheld.load(Ordering::Relaxed) {
            self.acquire(&self.meta_until, until);
        }
    }

    /// Sets whether [`Self::hold_meta`] has no effect, because the node's clock is in doubt.
    pub fn withhold_meta(&self, is_withheld: bool, now: Instant) {
        self.is_meta_withheld.store(is_withheld, Ordering::SeqCst);
        self.clock_checked_at.extend(now);
    }

    /// Returns whether the clock is in doubt, or has a gap that nobody has looked at yet.
    fn may_clock_have_jumped(&self, now: Instant) -> bool {
        let checked_at = self.clock_checked_at.get();
        checked_at > Instant(0) && now.since(checked_at) > META_LEASE
            || self.is_meta_withheld.load(Ordering::SeqCst)
    }

    /// Marks the clock as unreliable: ends all held leases and prevents new ones from being
    /// acquired.
    pub fn distrust(&self) {
        self.is_distrusted.store(true, Ordering::SeqCst);
        self.clock_faults.fetch_add(1, Ordering::SeqCst);
        self.meta_until.end();
        for peer in self.peers.values() {
            peer.held_until.end();
            peer.unextended_until.end();
        }
    }

    /// Returns the number of calls to [`Leases::distrust`]. Time measured before the latest call is
    /// invalid.
    #[must_use]
    pub fn clock_faults(&self) -> u64 {
        self.clock_faults.load(Ordering::SeqCst)
    }

    /// Returns whether the clock is currently distrusted.
    #[must_use]
    pub fn is_distrusted(&self) -> bool {
        self.is_distrusted.load(Ordering::SeqCst)
    }

    /// Allows leases to be acquired again. The caller must have discarded its earlier lease
    /// requests.
    pub fn trust(&self) {
        self.is_distrusted.store(false, Ordering::SeqCst);
    }
}
