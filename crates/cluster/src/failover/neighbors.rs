//! Selects a member's heartbeat peers: the members with which it shares a slot, and its neighbors
//! in node order. The neighbors ensure that every member has observers (docs/design/replication.md,
//! section 6.5).

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ringhold_types::id::Member;
use ringhold_types::time::{Duration, Instant};

use crate::map::view::View;
use crate::map::{Map, SlotConfig};

/// A member is silent if its last read lease ended this long ago.
const SILENCE_TIME: Duration = Duration::from_millis(300);
/// Number of neighbors on each side. With four, all members of a cluster of up to nine monitor each
/// other, including those in the same zone, which share no slots.
const NEIGHBORS: usize = 4;
/// Up to this many members, all peers are permanent, so no read has to wait for a lease.
const ALL_PERMANENT_MEMBERS_MAX: usize = 16;
/// Number of neighbors on each side that a member of a larger cluster monitors at all times. Fewer
/// suffice there, because a suspicion makes the leader alert the suspect's other peers.
const NEIGHBORS_PERMANENT: usize = 2;

/// Returns the [`peers`] that `member` monitors even when it is idle: all of them, or only its
/// closest neighbors above [`ALL_PERMANENT_MEMBERS_MAX`] members.
#[must_use]
pub fn permanent_peers(map: &Map, member: Member) -> BTreeSet<Member> {
    if map.members().count() <= ALL_PERMANENT_MEMBERS_MAX {
        return peers(map, member);
    }
    let members: Vec<Member> = map.members().collect();
    let Ok(own) = members.binary_search(&member) else { return BTreeSet::new() };
    let offsets = (1..=NEIGHBORS_PERMANENT).flat_map(|it| [it, members.len() - it]);
    offsets.map(|offset| members[(own + offset) % members.len()]).collect()
}

/// Returns whether a round of [colocation](crate::map::colocation) would wait for one of this
/// member's [permanent peers](permanent_peers) that has stopped replying.
#[must_use]
pub fn would_stall_round(view: &View, now: Instant) -> bool {
    let may_be_excused = |peer| view.map.has_version_6() && is_failed_over(view, peer, now);
    !silent_peers(view, now, SILENCE_TIME).into_iter().all(may_be_excused)
}

/// Returns whether `peer` has stopped replying and holds no slots. Nothing should wait for such a
/// member, because it may never be declared dead. Only [permanent peers](permanent_peers) count.
#[must_use]
pub fn is_failed_over(view: &View, peer: Member, now: Instant) -> bool {
    peer != view.me
        && now.since(view.leases.peek_held_until(peer)) > SILENCE_TIME
        && view.map.holds_no_slots(peer)
        && permanent_peers(&view.map, view.me).contains(&peer)
}

/// Returns those of this member's [permanent peers](permanent_peers) whose last read lease ended
/// more than `time` ago.
#[must_use]
pub fn silent_peers(view: &View, now: Instant, time: Duration) -> BTreeSet<Member> {
    let mut peers = permanent_peers(&view.map, view.me);
    peers.retain(|it| now.since(view.leases.peek_held_until(*it)) > time);
    peers
}

/// Returns the heartbeat peers of `member`, or an empty set if it is not alive. Visits each
/// distinct slot configuration at most once, and stops early when all members are peers.
#[must_use]
pub fn peers(map: &Map, member: Member) -> BTreeSet<Member> {
    let members: Vec<Member> = map.members().collect();
    let mut are_peers = vec![false; members.len()];
    let Ok(own) = members.binary_search(&member) else { return BTreeSet::new() };
    for distance in 0..members.len().min(NEIGHBORS + 1) {
        are_peers[(own + distance) % members.len()] = true;
        are_peers[(own + members.len() - distance) % members.len()] = true;
    }
    for (config, _) in map.configs() {
        if !holders(config).any(|it| it == member) {
            continue;
        }
        if are_peers.iter().all(|is_peer| *is_peer) {
            break;
        }
        for at in holders(config).filter_map(|other| members.binary_search(&other).ok()) {
            are_peers[at] = true;
        }
    }
    are_peers[own] = false;
    members.into_iter().zip(are_peers).filter(|(_, is_peer)| *is_peer).map(|(it, _)| it).collect()
}

/// Returns a slot's in-sync members and transfer targets.
fn holders(config: &SlotConfig) -> impl Iterator<Item = Member> {
    config.isr.iter().copied().chain(config.transfer_targets.iter().map(|target| target.member))
}
