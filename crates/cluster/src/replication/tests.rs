//! Randomized tests of the replication protocol. A few nodes run in virtual time with toy stores,
//! and a single infallible map service stands in for Raft.

mod busy_links;
mod counters;
mod degraded_backups;
mod fault_profiles;
mod histories;
mod hot_key_leases;
mod replies;
mod stage;
mod world;

use fault_profiles::Profile;
use world::World;

#[test]
fn no_acknowledged_write_is_lost_with_one_fault_at_a_time() {
    for seed in 0..16 {
        let mut world = World::new(seed, Profile::OneFault);
        world.run(20_000);
        world.heal(10_000);
        assert_eq!(world.resets(), 0, "seed {seed}: a slot was reset");
        assert!(world.replies() > 1000, "seed {seed}: clients made too little progress");
    }
}

#[test]
fn overlapping_faults_lose_data_only_through_resets() {
    let mut resets = 0;
    for seed in 1000..1016 {
        let mut world = World::new(seed, Profile::Chaos);
        world.run(20_000);
        world.heal(10_000);
        resets += world.resets();
    }
    assert!(resets > 0, "the faults are severe enough to cause a reset");
}

#[test]
fn same_seed_gives_the_same_run() {
    let digest = |seed| {
        let mut world = World::new(seed, Profile::Chaos);
        world.run(5_000);
        world.digest()
    };
    assert_eq!(digest(7), digest(7));
    assert_ne!(digest(7), digest(8));
}

/// Runs a world with faults for ten seconds, then heals and checks it.
fn healed(seed: u64, profile: Profile) -> World {
    let mut world = World::new(seed, profile);
    world.run(10_000);
    world.heal(10_000);
    world
}

fn storm(seed: u64) {
    healed(seed, Profile::Storm);
}

fn outage(seed: u64) {
    healed(seed, Profile::Outage);
}

#[test]
fn no_silent_data_loss_in_storms_and_outages() {
    (0..30).for_each(storm);
    (0..30).for_each(outage);
}

fn lag(seed: u64) {
    let world = healed(seed, Profile::Lag);
    assert_eq!(world.resets(), 0, "seed {seed}: a slot was reset");
}

#[test]
fn late_or_duplicate_commands_never_remove_the_last_replica() {
    (0..30).for_each(lag);
}

fn resets(seed: u64) {
    healed(seed, Profile::Resets);
}

fn refusals(seed: u64) {
    healed(seed, Profile::Refusals);
}

#[test]
fn no_silent_data_loss_when_links_fail_repeatedly() {
    (0..8).for_each(resets);
    (0..8).for_each(refusals);
}

fn reorder(seed: u64) {
    healed(seed, Profile::Reorder);
}

/// In the mutant build this runs as many seeds as each mutant gets.
#[test]
fn the_order_of_a_slots_messages_is_not_needed_for_safety() {
    (0..if cfg!(ringhold_mutants) { 1000 } else { 16 }).for_each(reorder);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_when_commands_are_late() {
    use crate::testing::mutants::{Rule, fails_within};

    fails_within(1000, Rule::SenderAlive, lag);
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_when_links_fail() {
    use crate::testing::mutants::{Rule, fails_within};

    fails_within(1000, Rule::TransferHole, resets);
    fails_within(1000, Rule::LeaseIdx, refusals);
    fails_within(1000, Rule::Fence, refusals);
}

/// Disabling any of these rules must fail at least one seed. [`histories`] has a directed test for
/// these rules and the others.
#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_in_a_storm() {
    use crate::testing::mutants::{Rule, fails_within};

    for rule in [
        Rule::ReadLease,
        Rule::PendingAdditions,
        Rule::OutputGate,
        Rule::SuspectCounts,
        Rule::InDoubt,
        Rule::LongestLog,
        Rule::Sealing,
        Rule::TransferTail,
        Rule::SessionIds,
        Rule::TransferIds,
        Rule::NewIncarnation,
    ] {
        fails_within(1000, rule, storm);
    }
}

#[cfg(ringhold_mutants)]
#[test]
fn each_rule_is_missed_in_an_outage() {
    use crate::testing::mutants::{Rule, fails_within};

    for rule in [Rule::MetaLease, Rule::EvictionPhase, Rule::RegisterAfter, Rule::TermOnDeath] {
        fails_within(1000, rule, outage);
    }
}
