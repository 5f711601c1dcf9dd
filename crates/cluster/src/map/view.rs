//! What a node's shards are given of the cluster: the map, and the leases that answers depend on.
//!
//! `Controller` owns it and publishes a new one whole when the map changes; the deadlines of leases are shared between
//! versions and move on by themselves. All times are of this node's own clock.
//!
//! Order that the protocol rests on (section 6.5): whoever grants a lease first raises `granted_until` and then reads the
//! index it has applied; whoever applies a map first publishes the index and then reads `granted_until`. One thread does
//! both here: `Controller`'s.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use crate::map::Map;
use crate::timing::META_LEASE;

/// Who has had no answer of a metadata leader for so long is not led: each asks it every 50 ms, of a thousand nodes every 500.
pub const LEADERLESS: Duration = Duration::from_secs(1);

/// What a shard acts on.
#[derive(Clone, Debug)]
pub struct View {
    /// The map.
    pub map: Arc<Map>,
    /// Whose view it is.
    pub me: Member,
    /// The leases.
    pub leases: Arc<Leases>,
}

impl View {
    /// Whether this node may answer at `now` as far as the metadata goes: a leader whom a majority of the voters follows was in touch
    /// with it lately. Where slots that are lost wait for an operator that is not needed.
    #[inline]
    #[must_use]
    pub fn has_meta_lease(&self, now: Instant) -> bool {
        !self.map.settings.is_auto_reset || now < self.leases.meta_until()
    }

    /// Whether a leader whom a majority of the voters follows has answered this node lately: changes of the map can be decided on.
    #[must_use]
    pub fn is_led(&self, now: Instant) -> bool {
        now.after(META_LEASE - LEADERLESS) < self.leases.meta_until()
    }

    /// Whether nobody but this node has, or may get, a copy of any slot, and no write needs one.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        let is_other = |member| member != self.me;
        let mut nodes = self.map.nodes();
        self.map.settings.insync_min <= 1
            && !nodes.any(|(id, record)| is_other(record.member(id)) && record.takes_data())
            && self.map.configs().all(|(config, _)| {
                config.filling.is_empty() && !config.isr.iter().copied().any(is_other)
            })
    }
}

/// The leases between this node and the others.
#[derive(Debug, Default)]
pub struct Leases {
    /// Whether this node's clock went wrong since the leases were earned: until [`Leases::trust`] none is.
    is_distrusted: Arc<AtomicBool>,
    /// How often it did.
    distrusts: Arc<AtomicU64>,
    meta_until: Deadline,
    peers: BTreeMap<NodeId, Peer>,
}

/// A deadline that moves only forward.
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

#[derive(Clone, Debug)]
struct Peer {
    /// Whose answers `held_until` is of.
    member: Member,
    held_until: Deadline,
    /// Of the node, whichever its incarnation: an older one may still act on what it was granted.
    granted_until: Deadline,
    /// Whether it has hardly any room left for copies.
    is_short: Arc<AtomicBool>,
    /// The newest map that it is known to act on.
    applied: Arc<AtomicU64>,
}

impl Leases {
    /// These leases among the members of `map`: what is held of a member that is gone is dropped, what was granted to
    /// its node is kept.
    #[must_use]
    pub fn among(&self, map: &Map) -> Self {
        let mut peers = self.peers.clone();
        for member in map.members() {
            match peers.get_mut(&member.node) {
                Some(peer) if peer.member == member => {}
                Some(peer) => {
                    peer.member = member;
                    (peer.held_until, peer.applied) = Default::default();
                }
                None => {
                    let (held_until, granted_until, is_short, applied) = Default::default();
                    let peer = Peer { member, held_until, granted_until, is_short, applied };
                    peers.insert(member.node, peer);
                }
            }
        }
        Self {
            is_distrusted: Arc::clone(&self.is_distrusted),
            distrusts: Arc::clone(&self.distrusts),
            meta_until: self.meta_until.clone(),
            peers,
        }
    }

    /// The read lease held from `member` ends at this time.
    #[inline]
    #[must_use]
    pub fn held_until(&self, member: Member) -> Instant {
        let peer = self.peers.get(&member.node).filter(|peer| peer.member == member);
        peer.map_or(Instant(0), |peer| peer.held_until.get())
    }

    /// The last read lease granted to `node` ends at this time.
    #[must_use]
    pub fn granted_until(&self, node: NodeId) -> Instant {
        self.peers.get(&node).map_or(Instant(0), |peer| peer.granted_until.get())
    }

    /// The last read lease granted to anybody ends at this time.
    #[must_use]
    pub fn granted_until_max(&self) -> Instant {
        let all = self.peers.values().map(|peer| peer.granted_until.get());
        all.max().unwrap_or_default()
    }

    /// Whether `member` has said that it has hardly any room left for copies.
    #[must_use]
    pub fn is_short(&self, member: Member) -> bool {
        let peer = self.peers.get(&member.node).filter(|peer| peer.member == member);
        peer.is_some_and(|peer| peer.is_short.load(Ordering::Relaxed))
    }

    /// Notes what `member` says of its room.
    pub fn note_short(&self, member: Member, is_short: bool) {
        if let Some(peer) = self.peers.get(&member.node).filter(|peer| peer.member == member) {
            peer.is_short.store(is_short, Ordering::Relaxed);
        }
    }

    /// Whether `member` has said that it acts on the map of this index, or on a newer one.
    #[must_use]
    pub fn has_applied(&self, member: Member, MapIdx(idx): MapIdx) -> bool {
        let peer = self.peers.get(&member.node).filter(|peer| peer.member == member);
        peer.is_some_and(|peer| peer.applied.load(Ordering::Relaxed) >= idx)
    }

    /// Notes that `member` says so.
    pub fn note_applied(&self, member: Member, MapIdx(idx): MapIdx) {
        if let Some(peer) = self.peers.get(&member.node).filter(|peer| peer.member == member) {
            peer.applied.fetch_max(idx, Ordering::Relaxed);
        }
    }

    /// The metadata lease ends at this time.
    #[inline]
    #[must_use]
    pub fn meta_until(&self) -> Instant {
        self.meta_until.get()
    }

    /// A read lease of `member` is held until then.
    pub fn hold(&self, member: Member, until: Instant) {
        if let Some(peer) = self.peers.get(&member.node).filter(|peer| peer.member == member) {
            self.earn(&peer.held_until, until);
        }
    }

    /// Who distrusts the clock meanwhile says so first, and then ends all leases: one of both sees the other.
    fn earn(&self, lease: &Deadline, until: Instant) {
        lease.extend(until);
        if self.is_distrusted() {
            lease.end();
        }
    }

    /// A read lease is granted to `member` until then; false, and nothing is granted, when the map does not know it.
    #[must_use]
    pub fn grant(&self, member: Member, until: Instant) -> bool {
        let peer = self.peers.get(&member.node).filter(|peer| peer.member == member);
        peer.inspect(|peer| peer.granted_until.extend(until)).is_some()
    }

    /// The metadata lease is held until then.
    pub fn hold_meta(&self, until: Instant) {
        self.earn(&self.meta_until, until);
    }

    /// Ends every lease that is held, and has none earned: the clock cannot be trusted.
    pub fn distrust(&self) {
        self.is_distrusted.store(true, Ordering::SeqCst);
        self.distrusts.fetch_add(1, Ordering::SeqCst);
        self.meta_until.end();
        self.peers.values().for_each(|peer| peer.held_until.end());
    }

    /// How often that was done: what was counted by the clock before does not count.
    #[must_use]
    pub fn distrusts(&self) -> u64 {
        self.distrusts.load(Ordering::SeqCst)
    }

    /// Whether that was done.
    #[must_use]
    pub fn is_distrusted(&self) -> bool {
        self.is_distrusted.load(Ordering::SeqCst)
    }

    /// Leases may be earned again: what was asked for before is forgotten.
    pub fn trust(&self) {
        self.is_distrusted.store(false, Ordering::SeqCst);
    }
}
