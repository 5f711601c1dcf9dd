//! Scripted histories that depend on Raft's safety rules: leaders are replaced at the worst moment.

use super::scenarios::three_voters;
use super::world::{World, connect_only, long_commands};
use crate::meta::Durability;
use crate::meta::membership::RaftId;

/// A timeout far longer than an election, in microseconds.
const TIMEOUT: u64 = 10_000_000;

/// Returns the leader and the other voters.
fn leader_and_others(world: &World) -> (RaftId, Vec<RaftId>) {
    let leader = world.established().expect("a leader exists");
    (leader, world.hosts.keys().copied().filter(|&id| id != leader).collect())
}

/// Waits until one of the two nodes is elected, then isolates it before it replicates anything.
/// Returns the pair, leader first.
fn elect_and_isolate(world: &mut World, [one, other]: [RaftId; 2]) -> [RaftId; 2] {
    connect_only(world, [one, other]);
    let leads = |world: &World, id| world.log(id).is_leader();
    let took = world.until(TIMEOUT, |world| leads(world, one) || leads(world, other));
    assert!(took.is_some(), "two of three voters should elect a leader");
    connect_only(world, [one, one]);
    if leads(world, one) { [one, other] } else { [other, one] }
}

/// Figure 8 of Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014.
#[test]
fn entry_of_an_earlier_term_is_not_committed_by_counting() {
    let mut world = three_voters(5, Durability::Memory);
    let (first, others) = leader_and_others(&world);
    connect_only(&mut world, [first, first]);
    // Propose two entries that do not fit in one message and that reach no other node.
    let long = long_commands();
    for _ in 0..2 {
        let proposed = world.with(first, |log, out| log.propose(&long, out));
        assert!(proposed.is_some_and(|outcome| outcome.is_ok()));
    }
    let idx = world.log(first).last_idx() - 1;
    let [second, third] = elect_and_isolate(&mut world, [others[0], others[1]]);
    // The first leader returns and replicates its older entry to a majority.
    connect_only(&mut world, [first, third]);
    let took = world.until(TIMEOUT, |world| world.log(third).last_idx() == idx);
    assert!(took.is_some(), "the first leader should be elected again");
    world.cut.insert((first, third));
    world.run(20_000);
    // The second leader has an entry from a later term, so it wins the election.
    world.crash(first);
    connect_only(&mut world, [second, third]);
    let took = world.until(TIMEOUT, |world| world.established() == Some(second));
    assert!(took.is_some(), "the second leader should be elected, with all committed entries");
}

#[test]
fn restarted_voter_does_not_vote_twice_in_a_term() {
    let mut world = three_voters(6, Durability::Disk);
    let (old, others) = leader_and_others(&world);
    let [_, voter] = elect_and_isolate(&mut world, [others[0], others[1]]);
    world
        .until(TIMEOUT, |world| !world.log(old).is_leader())
        .expect("the isolated leader steps down");
    world.crash(voter);
    world.restart(voter);
    // The old leader campaigns for a term that already has a leader.
    connect_only(&mut world, [old, voter]);
    world.campaign_at(world.now + 1_000, old);
    let took = world
        .until(TIMEOUT, |world| [old, voter].into_iter().any(|id| world.log(id).is_established()));
    assert!(took.is_some(), "a later term should have a leader");
}

/// Checks that each test fails when its rule is disabled.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_has_its_history() {
    use super::random::{leader_changes_mid_replication, random_faults};
    use crate::testing::mutants::{Rule, fails_within, fails_without};

    for rule in [Rule::CommitQuorum, Rule::VoteOnDisk] {
        fails_within(1000, rule, random_faults);
    }
    fails_within(1000, Rule::CommitOfTerm, leader_changes_mid_replication);
    fails_without(Rule::CommitOfTerm, entry_of_an_earlier_term_is_not_committed_by_counting);
    fails_without(Rule::VoteOnDisk, restarted_voter_does_not_vote_twice_in_a_term);
}
