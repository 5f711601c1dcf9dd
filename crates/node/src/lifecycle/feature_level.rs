//! Decides when a cluster enables its newest [feature version](ringhold_cluster::map::features).
//!
//! That ends the possibility of a rollback, so an upgraded cluster waits. A new one does not.

use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::features::VERSION;
use ringhold_types::time::Instant;

/// How long an upgraded cluster can roll back, unless an operator ends that sooner.
const ROLLBACK_TIME: Duration = Duration::from_secs(3600);
/// Interval at which the command is proposed until the map has it.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct FeatureLevel {
    /// Whether this process began as the only member or in a new cluster, and has seen no member of
    /// an older release.
    pub(super) is_new_cluster: bool,
    /// When the command is next proposed. `None` while it cannot be.
    due_at: Option<Instant>,
}

impl FeatureLevel {
    pub(super) const fn new(is_alone: bool) -> Self {
        Self { is_new_cluster: is_alone, due_at: None }
    }

    pub(super) fn poll(&mut self, map: &Map, now: Instant) -> Option<Command> {
        if map.feature_version() == VERSION {
            return None;
        }
        // With a member of version 3, a new cluster must not wait for atomic transactions.
        let (version, command) = match map.node_below(VERSION) {
            None => (VERSION, Command::EnableVersion4),
            Some(_) => (3, Command::EnableVersion3),
        };
        let is_blocked = map.node_below(version).is_some() || map.feature_version() >= version;
        self.is_new_cluster = (self.is_new_cluster || map.is_new_cluster()) && !is_blocked;
        // A lone node needs no records, and may yet be joined by an older one.
        if is_blocked || map.members().nth(1).is_none() {
            self.due_at = None;
            return None;
        }
        let delay = if self.is_new_cluster { Duration::ZERO } else { ROLLBACK_TIME };
        let due_at = self.due_at.get_or_insert_with(|| now.after(delay));
        (now >= *due_at).then(|| {
            *due_at = now.after(RESEND_INTERVAL);
            command
        })
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::node::{NodeName, Registration};
    use ringhold_shard::testing::with_newcomer;
    use ringhold_types::id::{Incarnation, MapIdx};

    use super::*;

    fn register(map: &mut Map, after: u32, version: u16) {
        let mut announced = Box::new(Registration::of(9 + u128::from(after), 9, "c:1"));
        announced.versions.max = version;
        let (name, after) = (NodeName::new("c").unwrap(), Incarnation(after));
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::Register { name, after, announced }]);
    }

    #[test]
    fn new_cluster_with_a_member_of_version_3_enables_that_and_can_roll_back_to_it() {
        let (mut map, mut level, now) = (with_newcomer().1, FeatureLevel::new(true), Instant(1));
        register(&mut map, 0, 3);
        assert_eq!(level.poll(&map, now), Some(Command::EnableVersion3));
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::EnableVersion3]);
        assert_eq!(level.poll(&map, now), None);
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, now.after(RESEND_INTERVAL)), None);
    }

    #[test]
    fn new_cluster_enables_the_version_at_once_and_an_upgraded_one_after_an_hour() {
        let (mut map, start) = (with_newcomer().1, Instant(1));
        assert_eq!(FeatureLevel::new(true).poll(&map, start), Some(Command::EnableVersion4));
        assert_eq!(FeatureLevel::new(false).poll(&map, start), Some(Command::EnableVersion4));

        let (mut level, upgraded) = (FeatureLevel::new(true), start.after(2 * ROLLBACK_TIME));
        register(&mut map, 0, 2);
        assert_eq!((level.poll(&map, start), level.poll(&map, upgraded)), (None, None));
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, upgraded), None);
        assert_eq!(FeatureLevel::new(false).poll(&map, start), None);
        assert_eq!(level.poll(&map, upgraded.after(ROLLBACK_TIME)), Some(Command::EnableVersion4));
    }
}
