//! Decides when a cluster enables its newest [feature version](ringhold_cluster::map::features).
//!
//! That ends the possibility of a rollback, so an upgraded cluster waits. A new one starts there.
//! A map below [`VERSION_MIN`] is raised to that at once, which the previous release supports.

use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::features::{VERSION, VERSION_MIN};
use ringhold_types::time::Instant;

/// How long an upgraded cluster can roll back, unless an operator ends that sooner.
const ROLLBACK_TIME: Duration = Duration::from_secs(3600);
/// Interval at which the command is proposed until the map has it.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct FeatureLevel {
    /// Since when the newest version could have been enabled.
    since: Option<Instant>,
    resend_at: Instant,
}

impl FeatureLevel {
    pub(super) fn poll(&mut self, map: &Map, now: Instant) -> Option<Command> {
        if map.feature_version() == VERSION {
            return None;
        }
        let version = if self.is_newest_due(map, now) { VERSION } else { VERSION_MIN };
        let is_possible = map.feature_version() < version && map.node_below(version).is_none();
        (is_possible && now >= self.resend_at).then(|| {
            self.resend_at = now.after(RESEND_INTERVAL);
            Command::enabling(version)
        })
    }

    fn is_newest_due(&mut self, map: &Map, now: Instant) -> bool {
        if map.node_below(VERSION).is_some() {
            self.since = None;
            return false;
        }
        now.since(*self.since.get_or_insert(now)) >= ROLLBACK_TIME
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::node::{NodeName, Registration};
    use ringhold_shard::testing::map_of_release;
    use ringhold_types::id::{Incarnation, MapIdx};

    use super::*;

    fn register(map: &mut Map, after: u32, version: u16) {
        let mut announced = Box::new(Registration::of(9 + u128::from(after), 9, "c:1"));
        announced.versions.max = version;
        let (name, after) = (NodeName::new("c").unwrap(), Incarnation(after));
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::Register { name, after, announced }]);
    }

    #[test]
    fn old_map_is_raised_once_no_member_is_outdated_and_can_still_roll_back() {
        let (mut map, mut level) = (map_of_release("c", 3), FeatureLevel::default());
        let at = |hours| Instant(1).after(ROLLBACK_TIME * hours);
        assert_eq!([0, 1].map(|hours| level.poll(&map, at(hours))), [None, None]);
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, at(2)), Some(Command::EnableVersion5));
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::EnableVersion5]);
        assert_eq!(level.poll(&map, at(2).after(RESEND_INTERVAL)), None);
        assert_eq!(level.poll(&map, at(3)), Some(Command::EnableVersion6));
    }

    #[test]
    fn upgraded_cluster_enables_the_version_an_hour_after_its_last_old_node() {
        let (mut map, mut level) = (map_of_release("c", VERSION_MIN), FeatureLevel::default());
        let upgraded = Instant(1).after(2 * ROLLBACK_TIME);
        assert_eq!([Instant(1), upgraded].map(|now| level.poll(&map, now)), [None, None]);
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, upgraded), None);
        assert_eq!(level.poll(&map, upgraded.after(ROLLBACK_TIME)), Some(Command::EnableVersion6));
    }
}
