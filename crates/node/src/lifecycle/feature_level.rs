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

/// The snapshots and backups of a node. They are all that it needs a version for while it is alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedFiles {
    /// It writes none.
    None,
    /// It has started without any state of an earlier release.
    New,
    /// An earlier release may have to read them after a rollback.
    Inherited,
}

/// Each version has its own wait, so that a member that lacks one does not delay the earlier ones.
#[derive(Debug)]
pub(super) struct FeatureLevel([Wait; 3]);

#[derive(Debug)]
struct Wait {
    version: u16,
    /// Whether this process began as the only member or in a new cluster, and has seen no member
    /// that lacks the version.
    is_new_cluster: bool,
    files: SavedFiles,
    /// Since when the version could have been enabled.
    since: Option<Instant>,
    resend_at: Instant,
}

impl FeatureLevel {
    pub(super) fn new(is_alone: bool) -> Self {
        Self([3, 4, VERSION].map(|version| Wait {
            version,
            is_new_cluster: is_alone,
            files: SavedFiles::None,
            since: None,
            resend_at: Instant::default(),
        }))
    }

    pub(super) fn set_files(&mut self, files: SavedFiles) {
        let [.., newest] = &mut self.0;
        newest.files = files;
    }

    /// Returns whether version 3 is enabled without a wait.
    pub(super) fn is_new_cluster(&self) -> bool {
        self.0[0].is_new_cluster
    }

    pub(super) fn poll(&mut self, map: &Map, now: Instant) -> Option<Command> {
        let disabled = self.0.iter_mut().filter(|it| it.version > map.feature_version());
        disabled.filter_map(|it| it.poll(map, now)).max().map(Command::enabling)
    }
}

impl Wait {
    /// Returns the version if it is time to propose it.
    fn poll(&mut self, map: &Map, now: Instant) -> Option<u16> {
        let is_blocked = map.node_below(self.version).is_some();
        self.is_new_cluster =
            (self.is_new_cluster || map.is_new_cluster(self.version)) && !is_blocked;
        let is_alone = map.members().nth(1).is_none();
        // A lone node may yet be joined by an older one.
        if is_blocked || is_alone && self.files == SavedFiles::None {
            self.since = None;
            return None;
        }
        let is_new = self.is_new_cluster && !(is_alone && self.files == SavedFiles::Inherited);
        let has_waited = now.since(*self.since.get_or_insert(now)) >= ROLLBACK_TIME;
        ((is_new || has_waited) && now >= self.resend_at).then(|| {
            self.resend_at = now.after(RESEND_INTERVAL);
            self.version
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
    fn lone_node_enables_the_version_for_its_files_and_waits_if_it_may_roll_back() {
        let (map, start) = (with_newcomer().0, Instant(1));
        for (files, expected) in [
            (SavedFiles::None, [false, false]),
            (SavedFiles::New, [true, true]),
            (SavedFiles::Inherited, [false, true]),
        ] {
            let mut level = FeatureLevel::new(true);
            level.set_files(files);
            let found = [start, start.after(ROLLBACK_TIME)].map(|now| level.poll(&map, now));
            assert_eq!(found, expected.map(|it| it.then_some(Command::EnableVersion5)));
        }
    }

    #[test]
    fn new_cluster_with_an_older_member_enables_its_version_and_can_roll_back_to_it() {
        for (version, is_alone) in [(3, true), (4, true), (4, false)] {
            let (mut map, mut level) = (with_newcomer().1, FeatureLevel::new(is_alone));
            register(&mut map, 0, version);
            assert_eq!(level.poll(&map, Instant(1)), Some(Command::enabling(version)));
            map.apply(MapIdx(map.idx.0 + 1), 1, &[Command::enabling(version)]);
            assert_eq!(map.feature_version(), version);
            register(&mut map, 1, VERSION);
            assert_eq!(level.poll(&map, Instant(1).after(RESEND_INTERVAL)), None);
        }
    }

    #[test]
    fn each_version_waits_an_hour_from_the_last_member_that_lacked_it() {
        let (mut map, mut level) = (with_newcomer().1, FeatureLevel::new(false));
        let at = |half_hours| Instant(1).after(ROLLBACK_TIME / 2 * half_hours);
        register(&mut map, 0, 3);
        register(&mut map, 1, 4);
        assert_eq!(level.poll(&map, at(0)), None);
        register(&mut map, 2, 5);
        assert_eq!(level.poll(&map, at(1)), None);
        assert_eq!(level.poll(&map, at(2)), Some(Command::EnableVersion4));
        assert_eq!(level.poll(&map, at(3)), Some(Command::EnableVersion5));
    }

    #[test]
    fn new_cluster_enables_the_version_at_once_and_an_upgraded_one_after_an_hour() {
        let (mut map, start) = (with_newcomer().1, Instant(1));
        assert_eq!(FeatureLevel::new(true).poll(&map, start), Some(Command::EnableVersion5));
        assert_eq!(FeatureLevel::new(false).poll(&map, start), Some(Command::EnableVersion5));

        let (mut level, upgraded) = (FeatureLevel::new(true), start.after(2 * ROLLBACK_TIME));
        register(&mut map, 0, 2);
        assert_eq!((level.poll(&map, start), level.poll(&map, upgraded)), (None, None));
        register(&mut map, 1, VERSION);
        assert_eq!(level.poll(&map, upgraded), None);
        assert_eq!(FeatureLevel::new(false).poll(&map, start), None);
        assert_eq!(level.poll(&map, upgraded.after(ROLLBACK_TIME)), Some(Command::EnableVersion5));
    }
}
