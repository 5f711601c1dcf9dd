//! Runs many clusters under random faults: crashes during writes, restarts from disk, lossy and cut
//! links, leadership transfers and membership changes. Checks safety throughout and recovery at the
//! end.

use super::scenarios::three_voters;
use super::world::{World, connect_only, long_commands};
use crate::meta::Durability;
use crate::meta::check::Violation;
use crate::meta::membership::{Change, RaftId};

fn any(world: &mut World, ids: &[RaftId]) -> Option<RaftId> {
    let place = world.prng.below(ids.len().max(1) as u64);
    ids.get(usize::try_from(place).unwrap_or(0)).copied()
}

fn ids(world: &World, is_up: bool) -> Vec<RaftId> {
    world.hosts.keys().copied().filter(|&id| world.is_up(id) == is_up).collect()
}

/// Injects one random fault or administrative action.
fn inject_fault(world: &mut World, down_max: usize) {
    let (up, down) = (ids(world, true), ids(world, false));
    let Some(leader) = world.leader() else {
        // Without a leader, only waiting or restarting a node can help.
        if let Some(id) = any(world, &down) {
            world.restart(id);
        }
        return;
    };
    match world.prng.below(16) {
        0..=2 if down.len() < down_max => {
            let id = any(world, &up).expect("a node is up");
            world.crash(id);
        }
        3 if down.len() < down_max => world.crash(leader),
        4..=6 => {
            if let Some(id) = any(world, &down) {
                world.restart(id);
            }
        }
        7 => {
            let (one, other) = (any(world, &up), any(world, &up));
            if let (Some(one), Some(other)) = (one, other) {
                world.cut.insert((one, other));
                if world.prng.chance(1, 2) {
                    world.cut.insert((other, one));
                }
            }
        }
        8 | 9 => world.cut.clear(),
        10 => {
            let to = any(world, &up).expect("a node is up");
            world.with(leader, |log, out| log.transfer(to, out));
        }
        11 => {
            let id = any(world, &up).expect("a node is up");
            world.with(id, |log, out| log.campaign(out));
        }
        12 if down.len() < down_max => contested_election(world, leader),
        _ => change_members(world, leader),
    }
}

/// Restarts the leader and makes all other voters campaign at once. The old leader votes for one of
/// them and may crash again before the next request arrives.
fn contested_election(world: &mut World, leader: RaftId) {
    let voters = world.log(leader).membership().voters.clone();
    world.crash(leader);
    world.restart(leader);
    for id in voters.into_iter().filter(|&id| id != leader) {
        world.with(id, |log, out| log.campaign(out));
    }
    let pause = world.prng.below(30_000);
    world.run(pause);
    world.crash(leader);
    let pause = world.prng.below(3_000);
    world.run(pause);
    world.restart(leader);
}

/// Swaps a voter with a learner, which keeps three voters.
fn change_members(world: &mut World, leader: RaftId) {
    let membership = world.log(leader).membership().clone();
    let others: Vec<RaftId> =
        membership.voters.iter().copied().filter(|&id| id != leader).collect();
    let Some(old) = any(world, &others) else { return };
    let Some(new) = any(world, &membership.learners) else { return };
    let demoted = Change::AddLearner { id: old };
    let changes = [demoted, Change::AddVoter { id: new }];
    world.with(leader, |log, out| log.propose_members(&changes, out));
}

fn run(seed: u64) -> World {
    let mut world = World::new(seed);
    let durability = Durability::Disk;
    world.bootstrap(1, durability);
    world.add_voters(&[2, 3], durability);
    for id in [4, 5] {
        let id = world.join(id, durability);
        world.change_members(&[Change::AddLearner { id }]);
    }
    world.loss = world.prng.below(3) * 20;
    world.delay_max = [500, 5_000, 40_000][usize::try_from(world.prng.below(3)).unwrap_or(0)];
    world.disk_max = [100, 3_000, 30_000][usize::try_from(world.prng.below(3)).unwrap_or(0)];
    let down_max = usize::try_from(world.prng.below(4)).unwrap_or(0);
    for number in 0..150u64 {
        let pause = 2_000 + world.prng.below(30_000);
        world.run(pause);
        if world.prng.chance(1, 3) {
            inject_fault(&mut world, down_max);
        }
        for id in ids(&world, true) {
            // Also propose on followers and deposed leaders, which must be harmless.
            if world.prng.chance(1, 2) {
                world.propose(id, number);
            }
            if world.prng.chance(1, 10) {
                world.with(id, |log, out| log.read_index(number, out));
            }
        }
        if number % 10 == 0 {
            world.check_logs();
            let id = any(&mut world, &[1, 2, 3, 4, 5].map(RaftId)).expect("five");
            if world.is_up(id)
                && world.observer.as_ref().is_none_or(|map| map.idx <= world.log(id).map().idx)
            {
                world.pull(id);
            }
        }
    }
    heal(&mut world, seed);
    world
}

/// Runs one seed in which only two of three voters are connected at a time, until shortly after one
/// of them is elected. Proposals are large, so the next leader has only some of them.
pub(super) fn leader_changes_mid_replication(seed: u64) {
    let mut world = three_voters(seed, Durability::Memory);
    let all = [1, 2, 3].map(RaftId);
    let long = long_commands();
    for _ in 0..20 {
        let apart = any(&mut world, &all).expect("three");
        let pair = all.into_iter().filter(|&id| id != apart).collect::<Vec<_>>();
        connect_only(&mut world, [pair[0], pair[1]]);
        world.until(1_000_000, |world| pair.iter().any(|&id| world.log(id).is_leader()));
        let pause = [2_000, 20_000, 200_000][usize::try_from(world.prng.below(3)).unwrap_or(0)];
        let pause = world.prng.below(pause);
        world.run(pause);
        connect_only(&mut world, [apart, apart]);
        for id in all {
            let waits = world.log(id).last_idx() - world.log(id).commit_idx();
            if waits < 4 && world.prng.chance(1, 2) {
                world.with(id, |log, out| log.propose(&long, out).is_ok());
            }
        }
    }
    heal(&mut world, seed);
}

#[test]
fn committed_entries_survive_leader_changes_mid_replication() {
    (0..30).for_each(leader_changes_mid_replication);
}

fn heal(world: &mut World, seed: u64) {
    world.cut.clear();
    (world.loss, world.delay_max, world.disk_max) = (0, 500, 1_000);
    ids(world, false).into_iter().for_each(|id| world.restart(id));
    let took = world.until(10_000_000, |world| world.established().is_some());
    assert!(took.is_some(), "seed {seed}: no leader after the faults ended");
    let is_equal = |world: &mut World| {
        let Some(leader) = world.established() else { return false };
        let log = world.log(leader);
        let is_done = log.commit_idx() == log.last_idx() && !log.membership().is_joint();
        is_done && world.hosts.keys().all(|&id| world.log(id).map().idx == log.map().idx)
    };
    let took = world.until(10_000_000, is_equal);
    assert!(
        took.is_some(),
        "seed {seed}: maps did not converge after the faults ended: {world:#?}"
    );
    let leader = world.established().expect("a leader exists");
    let before = world.log(leader).map().idx;
    let is_accepted =
        |world: &mut World| world.established().is_some_and(|leader| world.propose(leader, 1));
    world.until(3_000_000, is_accepted).expect("the proposal is accepted");
    let took = world.until(3_000_000, |world| world.log(leader).map().idx > before);
    assert!(took.is_some(), "seed {seed}: the log made no progress");
    world.check();
    let violations = &world.violations;
    assert!(
        violations.iter().all(|one| matches!(one, Violation::NotMember { .. })),
        "{violations:?}"
    );
}

fn sweep(seeds: std::ops::Range<u64>) {
    let committed: usize = seeds.clone().map(|seed| run(seed).committed.len()).sum();
    let count = usize::try_from(seeds.end - seeds.start).unwrap_or(1);
    assert!(committed > 20 * count, "too little progress: {committed} entries committed");
}

#[test]
fn raft_is_safe_under_random_faults_1() {
    sweep(0..150);
}

#[test]
fn raft_is_safe_under_random_faults_2() {
    sweep(150..300);
}

#[test]
fn raft_is_safe_under_random_faults_3() {
    sweep(300..450);
}

#[test]
fn raft_is_safe_under_random_faults_4() {
    sweep(450..600);
}

/// Runs one seed, for [`crate::testing::mutants`].
#[cfg(ringhold_mutants)]
pub(super) fn random_faults(seed: u64) {
    drop(run(seed));
}
