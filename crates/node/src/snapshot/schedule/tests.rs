//! Two schedules on one map, with lost, repeated and delayed proposals.

use std::sync::Arc;

use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::node::{Announcement, NodeName};
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_types::id::MapIdx;
use ringhold_types::prng::Prng;

use super::*;

const INTERVAL_S: u64 = 300;

struct World {
    map: Map,
    nodes: [(Member, Schedule, Directory); 2],
    seconds: u64,
    prng: Prng,
    sent: Vec<Command>,
    is_empty: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let settings = Settings { replicas: 1, ..Settings::DEFAULT };
        let params = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: 4 };
        let map =
            Map::bootstrap(params, NodeName::new("0").unwrap(), Announcement::of(1, 1, "a:1"));
        let directory = Directory {
            interval_ms: INTERVAL_S * 1000,
            is_restoring: true,
            newest_ms: 0,
            node_count: 2,
        };
        let nodes =
            [(); 2].map(|()| (FIRST_MEMBER, Schedule::new(Instant(0), RETRY_DELAY), directory));
        let mut world = Self {
            map,
            nodes,
            seconds: 0,
            prng: Prng::new(seed),
            sent: Vec::new(),
            is_empty: false,
        };
        world.restart(1);
        world
    }

    fn now(&self) -> Now {
        Now {
            instant: Instant(self.seconds * 1_000_000_000),
            unix_micros: (1_800_000_000 + self.seconds) * 1_000_000,
        }
    }

    fn apply(&mut self, command: Command) {
        self.map.apply(MapIdx(self.map.idx.0 + 1), 1, &[command]);
    }

    /// Crashes a node. The first one has the only replica of every slot.
    fn restart(&mut self, idx: usize) {
        let name = NodeName::new(&idx.to_string()).unwrap();
        let after = self.map.node_by_name(&name).map(|it| it.1.incarnation).unwrap_or_default();
        self.apply(Command::Register {
            name,
            after,
            announced: Box::new(Announcement::of((self.map.idx.0 + 1).into(), 0, "a:1")),
        });
        let to = self.map.members().nth(idx).unwrap();
        self.apply(Command::Reset {
            batch: Batch { slots: self.map.slots().collect(), as_of: self.map.idx },
            to,
            term: 1,
        });
        (self.nodes[idx].0, self.nodes[idx].1) =
            (to, Schedule::new(self.now().instant, RETRY_DELAY));
        self.is_empty |= idx == 0;
    }

    fn view(&self, idx: usize) -> View {
        View { map: Arc::new(self.map.clone()), me: self.nodes[idx].0, leases: Arc::default() }
    }

    /// Runs until a node does a job, and returns the node, the job and the seconds until then.
    fn next_job(&mut self, is_ok: bool) -> (usize, JobKind, u64) {
        for elapsed in 0..2 * INTERVAL_S {
            self.seconds += 1;
            for idx in [0, 1, 0, 1] {
                let (view, now) = (self.view(idx), self.now());
                let (by, schedule, directory) = &mut self.nodes[idx];
                match schedule.poll(&view, *directory, now) {
                    ScheduleStep::Wait => {}
                    ScheduleStep::Inspect => schedule.inspected(self.is_empty),
                    ScheduleStep::Propose(change) => {
                        self.sent.push(Command::Backup { by: *by, change });
                        let is_repeatable = |it: &&Command| {
                            !matches!(
                                it,
                                Command::Backup { change: BackupChange::Announce { .. }, .. }
                            )
                        };
                        let old = self
                            .sent
                            .iter()
                            .filter(is_repeatable)
                            .nth(usize::try_from(self.prng.below(20)).unwrap());
                        let arrived = if self.prng.chance(1, 3) { old } else { self.sent.last() };
                        if let Some(command) = arrived.cloned() {
                            self.apply(command);
                        }
                    }
                    ScheduleStep::Run(kind) => {
                        schedule.finished(is_ok);
                        self.is_empty = false;
                        if is_ok && kind == JobKind::Backup {
                            directory.newest_ms = now.unix().0;
                        }
                        return (idx, kind, elapsed);
                    }
                }
            }
        }
        panic!("no job: {:?}", self.map.backups());
    }

    fn may_restore(&mut self) -> bool {
        let view = self.view(0);
        self.nodes[0].1.may_restore(&view)
    }
}

#[test]
fn nodes_take_turns_and_a_failed_or_interrupted_backup_is_soon_repeated() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        assert!(matches!(world.next_job(true), (0, JobKind::Backup, 59..80)));
        assert!(matches!(world.next_job(false), (1, JobKind::Backup, 300..320)));
        assert!(matches!(world.next_job(true), (0, JobKind::Backup, 60..80)));
        world.apply(Command::Backup { by: FIRST_MEMBER, change: BackupChange::Request { id: 1 } });
        assert!(matches!(world.next_job(true), (1, JobKind::Backup, ..20)));
        world.restart(1);
        assert!(matches!(world.next_job(true), (0, JobKind::Backup, ..20)));
    }
}

#[test]
fn newest_backup_is_restored_after_a_total_loss_even_if_that_is_interrupted() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        assert_eq!([(); 2].map(|()| world.next_job(true).0), [0, 1]);
        assert!(!world.may_restore());
        [0, 1].into_iter().for_each(|idx| world.restart(idx));
        assert!(matches!(world.next_job(true), (1, JobKind::Restore, ..20)), "seed {seed}");
        world.restart(1);
        assert!(world.may_restore());
        assert!(matches!(world.next_job(true), (1, JobKind::Restore, ..20)), "seed {seed}");
        assert!(world.next_job(true).1 == JobKind::Backup && !world.may_restore());
    }
}

#[test]
fn cluster_with_entries_is_not_restored() {
    let mut world = World::new(0);
    world.nodes[0].2.newest_ms = 1;
    assert!(world.may_restore());
    assert!(world.next_job(true).1 == JobKind::Backup && !world.may_restore());
}
