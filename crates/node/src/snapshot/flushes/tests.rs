//! Tests which nodes save a flush, and when, on a real map.

use ringhold_cluster::map::backups::{BackupChange, Directory, JobKind};
use ringhold_cluster::map::node::Registration;
use ringhold_cluster::map::{AckMode, FIRST_MEMBER, NamespaceRecord};
use ringhold_shard::testing::{view_of, with_newcomer};
use ringhold_types::id::{MapIdx, Member, NamespaceId};

use super::*;

const START: Instant = Instant(1);

/// Two nodes that restore backups, and the schedule of the first.
struct World {
    map: Map,
    second: Member,
    schedule: FlushSchedule,
    unsaved: Unsaved,
}

impl World {
    /// Takes the times of the nodes' newest backups.
    fn new(times_ms: [u64; 2]) -> Self {
        let (_, map, second) = with_newcomer();
        let (schedule, unsaved) = Default::default();
        let mut world = Self { map, second, schedule, unsaved };
        for (by, newest_ms) in [FIRST_MEMBER, second].into_iter().zip(times_ms) {
            let directory = Directory { is_restoring: true, newest_ms, ..Directory::default() };
            world.apply(Command::Backup { by, change: BackupChange::Announce { directory } });
        }
        world
    }

    fn serving(mut self) -> Self {
        let change = BackupChange::SkipRestore { after: 0 };
        self.apply(Command::Backup { by: FIRST_MEMBER, change });
        self
    }

    fn apply(&mut self, command: Command) {
        self.map.apply(MapIdx(self.map.idx.0 + 1), 1, &[command]);
    }

    fn restart_second(&mut self) {
        let name = self.map.node(self.second.node).unwrap().name.clone();
        let announced = Box::new(Registration::of(77, 2, "b:1"));
        self.apply(Command::Register { name, after: self.second.incarnation, announced });
    }

    fn request(&self, name: &str) -> Command {
        self.unsaved.request(vec![name.to_owned()]);
        let change = self.unsaved.requests_after(self.map.flushes().last_request(FIRST_MEMBER));
        Command::Flush { by: FIRST_MEMBER, change }
    }

    fn flush(&mut self, name: &str) {
        self.apply(self.request(name));
    }

    /// Returns the names that the first node is to save now.
    fn due(&mut self, now: Instant) -> String {
        loop {
            match self.schedule.poll(&view_of(&self.map, FIRST_MEMBER), &self.unsaved, now) {
                FlushStep::Wait => return String::new(),
                FlushStep::Propose(command) => self.apply(command),
                FlushStep::Write(names) => return Vec::from_iter(names).join(" "),
            }
        }
    }
}

#[test]
fn flush_during_a_file_gets_the_next_one_even_if_its_proposal_is_overtaken() {
    let mut world = World::new([2, 1]).serving();
    world.flush("a");
    assert_eq!(world.due(START), "a");
    let delayed = world.request("b");
    world.flush("c");
    world.apply(delayed);
    world.schedule.saved();
    assert_eq!((world.due(START).as_str(), world.map.flushes().count), ("b c", 2));
    assert_eq!(
        [1, 2].map(|it| durability(it, &world.map)),
        [Durability::Saved, Durability::Pending]
    );
}

#[test]
fn node_with_an_older_backup_saves_later_unless_it_is_writing_the_next() {
    let mut world = World::new([1, 2]).serving();
    world.flush("a");
    assert_eq!([START, START.after(2 * DELAY_PER_DIRECTORY)].map(|it| world.due(it)), ["", "a"]);
    world.schedule.saved();
    let change = BackupChange::Begin { after: 0, kind: JobKind::Backup };
    world.apply(Command::Backup { by: FIRST_MEMBER, change });
    world.flush("b");
    assert_eq!(world.due(START), "b");
}

#[test]
fn whole_backup_is_needed_if_the_node_with_the_newest_fails_or_is_gone() {
    let mut world = World::new([2, 1]).serving();
    world.flush("a");
    assert_eq!(world.due(START), "a");
    world.schedule.failed(START);
    assert_eq!([START, START.after(RETRY_DELAY)].map(|it| world.due(it)), ["", "a"]);
    assert_eq!(durability(1, &world.map), Durability::NeedsBackup);

    let mut world = World::new([1, 2]).serving();
    world.flush("a");
    assert_eq!(durability(1, &world.map), Durability::Pending);
    world.restart_second();
    assert_eq!(durability(1, &world.map), Durability::NeedsBackup);
}

#[test]
fn nothing_is_written_while_a_restore_is_due() {
    let mut world = World::new([2, 1]);
    world.flush("a");
    assert_eq!(world.due(START), "");
    assert_eq!(world.serving().due(START), "a");
}

#[test]
fn linked_databases_are_saved_together_even_if_a_flush_overtakes_the_link() {
    let mut world = World::new([2, 1]).serving();
    world.flush("db1");
    assert_eq!(world.due(START), "db1");
    world.schedule.saved();
    let links = Links::new([1, 2].map(NamespaceId), &world.map);
    world.apply(Command::Flush { by: world.second, change: FlushChange::Link { links } });
    assert_eq!(world.due(START), "db1 db2");
    for (name, expected) in [("db2", "db1 db2"), ("db3", "db3")] {
        world.schedule.saved();
        world.flush(name);
        assert_eq!(world.due(START), expected);
    }
}

#[test]
fn named_namespace_is_linked_even_after_its_deletion() {
    let (mut world, namespace) = (World::new([2, 1]).serving(), NamespaceId(DATABASES));
    let (name, ack) = ("x".into(), AckMode::Strict);
    let record =
        NamespaceRecord { name, ack, default_ttl_ms: None, quota: None, is_evictable: true };
    world.apply(Command::PutNamespace { record });
    world.unsaved.note_link([namespace, NamespaceId(1)], &world.map);
    for (name, expected) in [("x", "db1 x"), ("db1", "db1 x"), ("db2", "db2")] {
        world.flush(name);
        assert_eq!(world.due(START), expected);
        world.schedule.saved();
    }
    world.apply(Command::DropNamespace { namespace });
    world.flush("x");
    assert_eq!(world.due(START), "db1 x");
}
