//! Two schedules on one map, with lost, repeated and delayed proposals.

use std::sync::Arc;

use ringhold_cluster::map::command::{Batch, Command};
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::{BootstrapParams, ClusterId, FIRST_MEMBER, Map, Settings};
use ringhold_types::id::MapIdx;
use ringhold_types::prng::Prng;

use super::JobOutcome::{Declined, Done, Failed, Unreadable};
use super::*;

const INTERVAL_S: u64 = 300;

struct World {
    map: Map,
    nodes: [(Member, Schedule, Directory); 2],
    seconds: u64,
    prng: Prng,
    sent: Vec<Command>,
}

impl World {
    fn new(seed: u64) -> Self {
        let settings = Settings { replicas: 1, ..Settings::DEFAULT };
        let params = BootstrapParams { cluster: ClusterId(1), hash_seed: 1, settings, slots: 4 };
        let map =
            Map::bootstrap(params, NodeName::new("0").unwrap(), Registration::of(1, 1, "a:1"));
        let directory = Directory {
            interval_ms: INTERVAL_S * 1000,
            is_restoring: true,
            newest_ms: 0,
            predates_loss: false,
            node_count: 2,
        };
        let nodes =
            [(); 2].map(|()| (FIRST_MEMBER, Schedule::new(Instant(0), RETRY_DELAY), directory));
        let mut world = Self { map, nodes, seconds: 0, prng: Prng::new(seed), sent: Vec::new() };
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
            announced: Box::new(Registration::of((self.map.idx.0 + 1).into(), 0, "a:1")),
        });
        let to = self.map.members().nth(idx).unwrap();
        self.apply(Command::Reset {
            batch: Batch { slots: self.map.slots().collect(), as_of: self.map.idx },
            to,
            term: 1,
        });
        (self.nodes[idx].0, self.nodes[idx].1) =
            (to, Schedule::new(self.now().instant, RETRY_DELAY));
    }

    fn view(&self, idx: usize) -> View {
        View { map: Arc::new(self.map.clone()), me: self.nodes[idx].0, leases: Arc::default() }
    }

    /// Runs until a node does a job, and returns the node, the job and the seconds until then.
    fn next_job(&mut self, outcome: JobOutcome) -> (usize, JobKind, u64) {
        for elapsed in 0..2 * INTERVAL_S {
            self.seconds += 1;
            for idx in [0, 1, 0, 1] {
                let (view, now) = (self.view(idx), self.now());
                let (by, schedule, directory) = &mut self.nodes[idx];
                match schedule.poll(&view, *directory, now) {
                    ScheduleStep::Wait => {}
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
                    ScheduleStep::Run(Job { kind, .. }) => {
                        schedule.finished(outcome);
                        match (kind, outcome) {
                            (JobKind::Backup, Done) => directory.newest_ms = now.unix().0,
                            (_, Unreadable) => directory.newest_ms = 0,
                            _ => {}
                        }
                        return (idx, kind, elapsed);
                    }
                }
            }
        }
        panic!("no job: {:?}", self.map.backups());
    }

    fn job(&self) -> Job {
        self.map.backups().job.unwrap()
    }

    /// Writes a backup on each node, and crashes both.
    fn after_total_loss(seed: u64) -> Self {
        let mut world = Self::new(seed);
        assert_eq!([(); 2].map(|()| world.next_job(Done).0), [0, 1]);
        [0, 1].into_iter().for_each(|idx| world.restart(idx));
        world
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
        assert!(matches!(world.next_job(Done), (0, JobKind::Backup, 59..80)));
        assert!(matches!(world.next_job(Failed), (1, JobKind::Backup, 300..320)));
        assert!(matches!(world.next_job(Done), (0, JobKind::Backup, 60..80)));
        world.apply(Command::Backup { by: FIRST_MEMBER, change: BackupChange::Request { id: 1 } });
        assert!(matches!(world.next_job(Done), (1, JobKind::Backup, ..20)));
        world.restart(1);
        assert!(matches!(world.next_job(Done), (0, JobKind::Backup, ..20)));
    }
}

#[test]
fn silent_node_loses_its_turn() {
    let mut world = World::new(0);
    assert_eq!(world.next_job(Done).0, 0);
    let silent = world.nodes[1].0;
    world.nodes[1].1.skip([silent].into());
    world.nodes[0].1.skip([silent].into());
    assert!(matches!(world.next_job(Done), (0, JobKind::Backup, 300..320)));
}

#[test]
fn backup_of_a_node_that_falls_silent_is_replaced() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.apply(Command::EnableVersion5);
        assert_eq!([(); 2].map(|()| world.next_job(Done).0), [0, 1]);
        let (silent, _, directory) = world.nodes[1];
        world.nodes[0].1.skip([silent].into());
        let (view, now) = (world.view(0), world.now());
        let after = view.map.backups().begun_count;
        let step = world.nodes[0].1.poll(&view, world.nodes[0].2, now);
        assert_eq!(step, ScheduleStep::Propose(BackupChange::Replace { after }));
        let change = BackupChange::Replace { after };
        world.apply(Command::Backup { by: FIRST_MEMBER, change });
        let view = world.view(1);
        let late = world.nodes[1].1.poll(&view, directory, now);
        assert!(!matches!(late, ScheduleStep::Propose(BackupChange::End { .. })));
        assert!(matches!(world.next_job(Done), (0, JobKind::Backup, 0)));
    }
}

#[test]
fn newest_backup_is_restored_after_a_total_loss_even_if_that_is_interrupted() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        assert_eq!([(); 2].map(|()| world.next_job(Done).0), [0, 1]);
        assert!(!world.may_restore());
        [0, 1].into_iter().for_each(|idx| world.restart(idx));
        assert!(matches!(world.next_job(Done), (1, JobKind::Restore, ..20)), "seed {seed}");
        world.restart(1);
        assert!(world.may_restore());
        assert!(matches!(world.next_job(Done), (1, JobKind::Restore, ..20)), "seed {seed}");
        assert!(world.next_job(Done).1 == JobKind::Backup && !world.may_restore());
    }
}

#[test]
fn cluster_with_entries_goes_on_without_a_restore() {
    let mut world = World::new(0);
    world.nodes[0].2.newest_ms = 1;
    assert!(world.may_restore());
    assert_eq!(world.next_job(Declined).1, JobKind::Restore);
    assert!(world.next_job(Done).1 == JobKind::Backup && !world.may_restore());
    assert_eq!(world.map.backups().recovery, Recovery::Unrestored);
}

#[test]
fn backup_during_which_the_slots_are_reset_does_not_cancel_the_restore() {
    let mut world = World::new(0);
    assert_eq!([(); 2].map(|()| world.next_job(Done).0), [0, 1]);
    world.restart(0);
    assert_eq!(world.next_job(Done).1, JobKind::Restore);
    assert!(world.map.backups().has_failed());
}

#[test]
fn damaged_file_passes_the_turn_and_a_failure_lasts_until_a_backup_is_requested() {
    for seed in 0..20 {
        let mut world = World::after_total_loss(seed);
        assert!(matches!(world.next_job(Unreadable), (1, JobKind::Restore, ..20)));
        assert!(matches!(world.next_job(Failed), (0, JobKind::Restore, ..20)));
        assert_eq!([(); 2].map(|()| world.next_job(Done).1), [JobKind::Backup; 2]);
        assert!(world.map.backups().has_restore_failed);
        world.apply(Command::Backup {
            by: world.nodes[0].0,
            change: BackupChange::Request { id: 1 },
        });
        assert!(!world.map.backups().has_restore_failed);
    }
}

#[test]
fn interrupted_restore_is_cleared_for_another_file_or_counts_as_failed() {
    for has_other_file in [true, false] {
        let mut world = World::after_total_loss(0);
        assert_eq!(world.next_job(Done).0, 1);
        assert!(!world.job().is_continued);
        world.nodes[1].2.newest_ms = 0;
        world.nodes[0].2.newest_ms *= u64::from(has_other_file);
        world.restart(1);
        let (_, kind, _) = world.next_job(Done);
        assert_eq!([kind == JobKind::Restore, world.job().has_leftovers], [has_other_file; 2]);
        assert_eq!(world.map.backups().has_restore_failed, !has_other_file);
    }
}

#[test]
fn file_that_turns_up_before_the_first_backup_is_restored() {
    let mut world = World::new(0);
    let change = BackupChange::SkipRestore { after: 0 };
    world.apply(Command::Backup { by: FIRST_MEMBER, change });
    (world.nodes[1].2.newest_ms, world.nodes[1].2.predates_loss) = (1, true);
    assert!(matches!(world.next_job(Done), (1, JobKind::Restore, ..20)));
    assert_eq!(world.next_job(Done).1, JobKind::Backup);
}

#[test]
fn interrupted_restore_is_given_up_once_no_node_blocks_the_clients() {
    let mut world = World::after_total_loss(0);
    assert!(matches!(world.next_job(Done), (1, JobKind::Restore, _)));
    let (by, directory) = (world.nodes[0].0, Directory { is_restoring: false, ..world.nodes[0].2 });
    world.apply(Command::Backup { by, change: BackupChange::Announce { directory } });
    assert!(!world.map.backups().has_restore_failed);
    world.restart(1);
    assert!(world.map.backups().has_restore_failed);
    // The next attempt must check again that the cluster is empty.
    assert!(world.next_job(Declined).1 == JobKind::Restore && !world.job().is_continued);
}

#[test]
fn flush_on_all_nodes_causes_one_backup_that_is_repeated_if_it_fails() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.next_job(Done);
        let now = world.now().instant;
        world.nodes.iter_mut().for_each(|it| it.1.save_early(world.map.backups(), now));
        assert!(matches!(world.next_job(Failed), (_, JobKind::Backup, ..20)));
        assert!(matches!(world.next_job(Done), (_, JobKind::Backup, 59..80)));
        assert!(matches!(world.next_job(Done), (_, JobKind::Backup, 300..)));
    }
}

#[test]
fn writes_are_saved_at_the_end_of_their_minute() {
    let mut schedule = Schedule::new(Instant(0), RETRY_DELAY);
    for (seconds, count, is_due) in [(60, 0, false), (119, 1, false), (120, 1, true)] {
        schedule.save_writes(&Backups::default(), Instant(seconds * 1_000_000_000), || count);
        assert_eq!(schedule.is_early(), is_due);
    }
}
