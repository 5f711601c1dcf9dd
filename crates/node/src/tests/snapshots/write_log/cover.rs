//! The brake of a primary whose own disk is full, beside a backup with a working one.

use ringhold_cluster::map::command::Batch;
use ringhold_cluster::map::node::{NodeName, Registration};
use ringhold_cluster::map::write_logs::{LogChange, LogStatus};
use ringhold_types::id::{Incarnation, Member};

use super::*;

struct Pair {
    log: Logged,
    map: Map,
    backup: Member,
    /// The reports of the primary.
    report_count: u32,
}

impl Pair {
    fn new() -> Self {
        let mut map = map();
        let by = view_of(&map).me;
        let name = NodeName::new("b").unwrap();
        let mut announced = Box::new(Registration::of(2, 1, "b"));
        announced.versions.max = 6;
        commit(&mut map, Command::Register { name, after: Incarnation::default(), announced });
        let backup = map.members().last().unwrap();
        let batch = |map: &Map| Batch { slots: map.slots().collect(), as_of: map.idx };
        let sync =
            Command::SetTransferTargets { batch: batch(&map), members: vec![backup], term: 1 };
        commit(&mut map, sync);
        let transfer_id = map.idx;
        let add = Command::AddReplica { batch: batch(&map), by, target: backup, transfer_id };
        commit(&mut map, add);

        let mut log = Logged::protecting();
        log.write("SET a 1");
        log.world.node.write_log.lock().error = Some("the disk is full".to_owned());
        let mut pair = Self { log, map, backup, report_count: 0 };
        pair.confirm();
        pair
    }

    /// Lets the backup sync and report the wanted point.
    fn confirm(&mut self) {
        let synced = self.map.wanted_sync_point();
        let change = LogChange::Report { status: LogStatus::Current, synced, joined: 0, wanted: 0 };
        commit(&mut self.map, Command::WriteLog { by: self.backup, change });
    }

    fn brake(&self) -> Brake {
        self.log.world.node.write_log.state.brake()
    }

    /// Lets 100 ms pass.
    fn tick(&mut self) {
        let World { node, now, .. } = &mut self.log.world;
        now.instant = now.instant.after(Duration::from_millis(100));
        let view = view_of(&self.map);
        if let Some(report) = node.write_log.review(&view, node.budget.limit(), now.instant) {
            commit(&mut self.map, report);
            self.report_count += 1;
        }
    }

    fn write_and_tick(&mut self) {
        if self.brake() == Brake::Off {
            self.log.world.replies("INCR a");
        }
        self.tick();
    }

    /// Returns a pair whose primary has relied on the backup for a while.
    fn relying() -> Self {
        let mut pair = Self::new();
        for _ in 0..30 {
            pair.write_and_tick();
            pair.confirm();
        }
        assert_eq!(pair.brake(), Brake::Off);
        pair
    }
}

#[test]
fn writes_wait_once_the_backup_confirms_nothing_although_the_map_shows_no_stall() {
    let mut pair = Pair::relying();
    (0..10).for_each(|_| pair.write_and_tick());
    assert_eq!(pair.brake(), Brake::Wait);

    (0..50).for_each(|_| pair.write_and_tick());
    pair.confirm();
    pair.tick();
    assert_eq!(pair.brake(), Brake::Off, "one confirmation ends a pause of any length");
}

#[test]
fn idle_primary_with_a_full_disk_reports_nothing() {
    let mut pair = Pair::relying();
    (0..4).for_each(|_| pair.tick());
    pair.confirm();
    pair.report_count = 0;
    (0..50).for_each(|_| pair.tick());
    assert_eq!((pair.report_count, pair.brake()), (0, Brake::Off));
}

#[test]
fn reserve_stops_the_writes_before_the_shards_get_its_map() {
    let mut pair = Pair::relying();
    let before = view_of(&pair.map);
    let batch = Batch { slots: pair.map.slots().collect(), as_of: pair.map.idx };
    let victim = pair.backup;
    commit(
        &mut pair.map,
        Command::RemoveReplica { batch, by: before.me, victim, is_planned: false },
    );
    let World { node, now, .. } = &pair.log.world;
    node.write_log.announce(&view_of(&pair.map));
    assert_eq!(pair.brake(), Brake::Wait);
    assert!(node.write_log.state.holds_every_write.load(Relaxed), "it may leave a snapshot");

    node.write_log.review(&before, node.budget.limit(), now.instant);
    assert_eq!(pair.brake(), Brake::Wait, "the writer's thread may still have the earlier view");
}

#[test]
fn files_of_an_older_process_are_tried_when_a_later_one_has_left_none() {
    let Pair { mut map, backup: first, .. } = Pair::new();
    let (by, name) = (view_of(&map).me, NodeName::new("b").unwrap());
    let batch = |map: &Map| Batch { slots: map.slots().collect(), as_of: map.idx };
    let report = |by, status| {
        let change = LogChange::Report { status, synced: 9, joined: 0, wanted: 0 };
        Command::WriteLog { by, change }
    };
    let restart = |map: &mut Map, after: Member| {
        let mut announced = Box::new(Registration::of(map.idx.0.into(), 1, "b"));
        announced.versions.max = 6;
        commit(map, Command::Register { name: name.clone(), after: after.incarnation, announced });
        map.members().last().unwrap()
    };
    commit(&mut map, report(by, LogStatus::Behind));
    let second = restart(&mut map, first);
    let removal =
        Command::RemoveReplica { batch: batch(&map), by, victim: first, is_planned: false };
    commit(&mut map, removal);
    commit(&mut map, report(second, LogStatus::Behind));
    let sync = Command::SetTransferTargets { batch: batch(&map), members: vec![second], term: 1 };
    commit(&mut map, sync);
    let add = Command::AddReplica { batch: batch(&map), by, target: second, transfer_id: map.idx };
    commit(&mut map, add);
    commit(&mut map, Command::DeclareDead { member: by, term: None });
    restart(&mut map, second);

    let node = World::resp().node;
    let mut warm_restart = WarmRestart::new(true);
    let mut tried = Vec::new();
    loop {
        match warm_restart.poll(&view_of(&map), &node) {
            RestartStep::Propose(command) => commit(&mut map, command),
            RestartStep::Load(request) => tried.push(request.saved),
            RestartStep::Wait | RestartStep::Done => break,
        }
    }
    assert_eq!(tried, [second, first]);
}
