//! Delays the planned removal of a replica until its holder has the leader's current map.
//!
//! That map shows the slot with more replicas than it needs. A node of 0.4.0 that survives a
//! quorum loss relies on it to tell which of its replicas may have been removed unseen.

use std::collections::BTreeMap;

use ringhold_cluster::failover::detector::DETECT;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::{Duration, Instant};

/// The leader's delayed removals.
#[derive(Debug, Default)]
pub(super) struct DelayedRemovals {
    /// The index of each member's map, from its last heartbeat.
    confirmed: BTreeMap<Member, MapIdx>,
    /// One removal for each primary and victim. A primary repeats any others.
    delayed: BTreeMap<(Member, Member), Delayed>,
}

#[derive(Debug)]
struct Delayed {
    command: Command,
    /// The index that the victim must confirm.
    idx: MapIdx,
    since: Instant,
}

impl DelayedRemovals {
    /// Returns `command` unless it is a planned removal that must wait.
    pub(super) fn admit(&mut self, now: Instant, map: &Map, command: Command) -> Option<Command> {
        let &Command::RemoveReplica { by, victim, is_planned: true, .. } = &command else {
            return Some(command);
        };
        if !map.is_alive(victim) || self.confirmed.get(&victim) >= Some(&map.idx) {
            return Some(command);
        }
        self.delayed.entry((by, victim)).or_insert(Delayed { command, idx: map.idx, since: now });
        None
    }

    /// Records the index of a member's map.
    pub(super) fn confirm(&mut self, member: Member, idx: MapIdx) {
        self.confirmed.insert(member, idx);
    }

    /// Takes the removals whose victim has the map, or has been out of contact for so long that it
    /// will not rely on its replicas.
    pub(super) fn take_due(&mut self, now: Instant, map: &Map, slack: Duration) -> Vec<Command> {
        self.confirmed.retain(|member, _| map.is_alive(*member));
        let is_due = |(_, victim): &(Member, Member), delayed: &mut Delayed| {
            self.confirmed.get(victim) >= Some(&delayed.idx)
                || now.since(delayed.since) > DETECT + slack
        };
        self.delayed.extract_if(.., is_due).map(|(_, delayed)| delayed.command).collect()
    }
}
