//! Nodes and workers that stall after they have read the clock.

use ringhold_sim::cluster::GROUPS;
use ringhold_sim::machine::HostId;
use ringhold_sim::scenario::{Scenario, Stall, TTL_MS};

const LONG_REQUEST: Stall = Stall::LongRequest { shard_mask: u64::MAX };

#[test]
fn bystanders_wait_a_minute_for_a_busy_node_without_retransmissions() {
    let mut scenario = Scenario::of_three();
    let before = scenario.map(0);
    scenario.stall(1, LONG_REQUEST);
    scenario.send_each(0, "INCR KEY:n");
    scenario.run(60_000);
    let unread = scenario.unread_count(1);
    assert!((1..2 * GROUPS as usize).contains(&unread), "{unread} messages");
    let after = scenario.map(0);
    assert!(before.slots().all(|slot| before.slot(slot).isr == after.slot(slot).isr));
    scenario.resume(1);
    assert_eq!(scenario.replies("INCR"), [":1"; GROUPS as usize]);
}

#[test]
fn last_replica_survives_on_a_busy_or_stuck_node() {
    for stall in [LONG_REQUEST, Stall::Preempted, Stall::Stuck] {
        let mut scenario = Scenario::of_three();
        scenario.stall(1, stall);
        scenario.world.kill(HostId(2));
        scenario.run(2000);
        scenario.world.start(HostId(2));
        scenario.run(40_000);
        scenario.resume(1);
        scenario.run(5000);
        scenario.check(0, 0);
    }
}

#[test]
fn slots_of_a_stuck_worker_fail_over_and_get_new_replicas() {
    // Host 0 is the metadata leader.
    for host in [0, 1] {
        let mut scenario = Scenario::of_three();
        scenario.stall(host, Stall::Stuck);
        scenario.run(3500);
        assert_eq!(scenario.primary_count(host), 0);
        scenario.run(4000);
        let map = scenario.map(2);
        assert!(map.slots().all(|slot| map.slot(slot).isr.len() == 2));
        scenario.check(2, 0);
    }
}

#[test]
fn ttl_counts_from_the_end_of_a_stall_that_delayed_its_write() {
    for mut scenario in [Scenario::start(&[0]), Scenario::of_three()] {
        scenario.stall_next_batch(0, LONG_REQUEST);
        scenario.send_each(0, &format!("SET KEY v PX {TTL_MS}"));
        scenario.run(10_000);
        scenario.deadline_ms = scenario.true_ms() + TTL_MS;
        scenario.resume(0);
        assert_eq!(scenario.replies("SET"), ["+OK"; GROUPS as usize]);
        scenario.check(0, 0);
    }
}

#[test]
fn node_that_is_paused_within_a_step_shortens_no_ttl() {
    let mut scenario = Scenario::of_three();
    for (host, millis) in [(0, 450), (1, 3000), (2, 450), (0, 3000)] {
        scenario.pause_within_step(host, millis);
        scenario.run(4000);
        scenario.check(host, 0);
    }
}
