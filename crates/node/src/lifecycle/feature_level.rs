//! Decides when a cluster enables its newest [feature version](ringhold_cluster::map::features).
//!
//! That ends the possibility of a rollback, so an upgraded cluster waits. A new one does not.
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

/// The snapshots and backups of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedFiles {
    /// It writes none.
    None,
    /// It has started without any state of an earlier release.
    New,
    /// An earlier release may have to read them after a rollback.
    Inherited,
}

#[derive(Debug)]
pub(super) struct FeatureLevel {
    /// Whether this process began as the only member or in a new cluster, and has seen no member
    /// that lacks the newest version.
    is_new_cluster: bool,
    pub(super) files: SavedFiles,
    /// Since when that version could have been enabled.
    since: Option<Instant>,
    resend_at: Instant,
}

impl FeatureLevel {
    pub(super) fn new(is_alone: bool) -> Self {
        let (files, resend_at) = (SavedFiles::None, Instant::default());
        Self { is_new_cluster: is_alone, files, since: None, resend_at }
    }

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
            (self.is_new_cluster, self.since) = (false, None);
            return false;
        }
        self.is_new_cluster |= map.is_new_cluster(VERSION);
        // A lone node may yet be joined or recalled by an older one.
        let is_needed = map.members().nth(1).is_some() || self.files == SavedFiles::New;
        let has_waited = now.since(*self.since.get_or_insert(now)) >= ROLLBACK_TIME;
        self.is_new_cluster && is_needed || has_waited
    }
}

#[cfg(test)]
mod tests {
    use ringhold_cluster::map::node::{NodeName, Registration};
    use ringhold_shard::testing::{map_of_release, with_newcomer};
    use ringhold_types::id::{Incarnation, MapIdx};

    use super::*;

    fn register(map: &mut Map, after: u32, version: u16) {
        let mut announced = Box::new(Registration::of(9 + u128::from(after), 9, "c:1"));
        announced.versions.max = version;
        let (name, after) = (NodeName::new("c").unwrap(), Incarnation(after));
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::Register { name, after, announced }]);
    }

    #[test]
    fn lone_node_enables_the_version_for_its_files_and_waits_if_it_may_roll_back() {
        let (map, start) = (with_newcomer().0, Instant(1));
        for (files, expected) in [
            (SavedFiles::None, [false, true]),
            (SavedFiles::New, [true, true]),
            (SavedFiles::Inherited, [false, true]),
        ] {
            let mut level = FeatureLevel::new(true);
            level.files = files;
            let found = [start, start.after(ROLLBACK_TIME)].map(|now| level.poll(&map, now));
            assert_eq!(found, expected.map(|it| it.then_some(Command::EnableVersion5)));
        }
    }

    #[test]
    fn old_map_is_raised_once_no_member_is_outdated_and_can_still_roll_back() {
        let (mut map, mut level) = (map_of_release("c", 3), FeatureLevel::new(false));
        let at = |hours| Instant(1).after(ROLLBACK_TIME * hours);
        assert_eq!([0, 1].map(|hours| level.poll(&map, at(hours))), [None, None]);
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, at(2)), Some(Command::EnableVersion4));
        map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::EnableVersion4]);
        assert_eq!(level.poll(&map, at(2).after(RESEND_INTERVAL)), None);
        assert_eq!(level.poll(&map, at(3)), Some(Command::EnableVersion5));
    }

    #[test]
    fn new_cluster_enables_the_version_at_once_and_an_upgraded_one_after_an_hour() {
        let (mut map, start) = (with_newcomer().1, Instant(1));
        assert_eq!(FeatureLevel::new(true).poll(&map, start), Some(Command::EnableVersion5));
        assert_eq!(FeatureLevel::new(false).poll(&map, start), Some(Command::EnableVersion5));

        let (mut level, upgraded) = (FeatureLevel::new(true), start.after(2 * ROLLBACK_TIME));
        register(&mut map, 0, VERSION_MIN);
        assert_eq!((level.poll(&map, start), level.poll(&map, upgraded)), (None, None));
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, upgraded), None);
        assert_eq!(FeatureLevel::new(false).poll(&map, start), None);
        assert_eq!(level.poll(&map, upgraded.after(ROLLBACK_TIME)), Some(Command::EnableVersion5));
    }
}
