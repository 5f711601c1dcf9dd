//! Bounds the migration work that the leader starts at once (docs/design/scaling.md).

use std::collections::BTreeMap;

use ringhold_types::id::{Member, NodeId};
use ringhold_types::time::{Duration, Instant};

use super::Groups;
use crate::map::Map;
use crate::map::slot_set::SlotSet;

/// Up to this many nodes, every join is planned at once.
const UNBATCHED_NODES_MAX: usize = 8;
/// A batch of joins ends when no node has joined for this long.
const JOIN_GAP: Duration = Duration::from_millis(500);
/// Maximum time for which a batch of joins delays placement.
const JOIN_BATCH_MAX: Duration = Duration::from_secs(10);
/// Maximum number of streams that one member sends or receives. Further ones wait.
const STREAMS_MAX: usize = 16;
/// Interval at which waiting streams are considered while the map does not change.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Age from which a stream no longer counts, so that stuck streams cannot block the others.
const STREAM_AGE_MAX: Duration = Duration::from_secs(5);

/// Collects nodes that join in quick succession, so that one placement covers them all.
#[derive(Debug, Default)]
pub(super) struct JoinBatch {
    node_next: Option<NodeId>,
    /// The times of the batch's first and latest join.
    open: Option<(Instant, Instant)>,
}

impl JoinBatch {
    /// Returns whether placement should wait for more nodes. A restart does not count as a join.
    pub(super) fn poll(&mut self, now: Instant, map: &Map, slack: Duration) -> bool {
        let has_joined =
            self.node_next.replace(map.node_next()).is_some_and(|it| it != map.node_next());
        if has_joined && map.members().count() > UNBATCHED_NODES_MAX {
            self.open = Some((self.open.map_or(now, |(first, _)| first), now));
        }
        self.open = self.open.filter(|&(first, latest)| {
            now.since(latest) < JOIN_GAP + slack / 4 && now.since(first) < JOIN_BATCH_MAX
        });
        self.open.is_some()
    }
}

/// Limits concurrent *streams*. A stream is all the transfers from one primary to one target, and
/// needs its own connections.
#[derive(Debug, Default)]
pub(super) struct Streams {
    started_at: BTreeMap<(Member, Member), Instant>,
    counts: BTreeMap<Member, usize>,
    has_waiting: bool,
    updated_at: Instant,
}

impl Streams {
    /// Replaces the known streams with those that are `running`, each as its source and target.
    pub(super) fn update(&mut self, now: Instant, running: impl Iterator<Item = (Member, Member)>) {
        let with_start = |it| (it, self.started_at.get(&it).copied().unwrap_or(now));
        self.started_at = running.map(with_start).collect();
        self.counts.clear();
        (self.has_waiting, self.updated_at) = (false, now);
        let young = self.started_at.iter().filter(|(_, at)| now.since(**at) < STREAM_AGE_MAX);
        for member in young.flat_map(|(stream, _)| <[Member; 2]>::from(*stream)) {
            *self.counts.entry(member).or_default() += 1;
        }
    }

    /// Returns whether `source` may send slots to `target`, and counts the stream if it is new.
    fn admit(&mut self, now: Instant, source: Member, target: Member) -> bool {
        if self.started_at.contains_key(&(source, target)) {
            return true;
        }
        if [source, target].iter().any(|it| self.counts.get(it) >= Some(&STREAMS_MAX)) {
            self.has_waiting = true;
            return false;
        }
        self.started_at.insert((source, target), now);
        [source, target].into_iter().for_each(|it| *self.counts.entry(it).or_default() += 1);
        true
    }

    /// Groups `slots` by those of `targets` that they may be sent to now. Leaves out the slots for
    /// which that changes nothing.
    pub(super) fn limit(
        &mut self,
        now: Instant,
        map: &Map,
        slots: &SlotSet,
        targets: &[Member],
    ) -> Groups<Vec<Member>> {
        let (mut groups, mut by_source) = (Groups::new(), BTreeMap::new());
        for slot in slots.iter() {
            let config = map.slot(slot);
            let admitted: &Vec<Member> = by_source.entry(config.primary).or_insert_with(|| {
                let may_send =
                    |to: &Member| config.primary.is_none_or(|it| self.admit(now, it, *to));
                targets.iter().copied().filter(may_send).collect()
            });
            let is_set = admitted.len() == config.transfer_targets.len()
                && admitted.iter().all(|it| config.transfer_id_of(*it).is_some());
            if !is_set {
                groups.entry(admitted.clone()).or_default().insert(slot);
            }
        }
        groups
    }

    /// Returns whether a stream was held back at the last update, and should be considered again.
    pub(super) fn is_review_due(&self, now: Instant) -> bool {
        self.has_waiting && now.since(self.updated_at) >= REVIEW_INTERVAL
    }
}
