//! Compares the failover of an idle cluster, which skips ticks, with that of a busy one.

use ringhold_cluster::failover::neighbors::would_stall_round;

use super::World;

const SEEDS: u64 = 24;

/// Runs for 5 ms. The shards of a busy cluster keep it from skipping ticks.
fn advance(world: &mut World, is_busy: bool) {
    for host in world.hosts.iter_mut().filter(|_| is_busy) {
        host.controller.note_shard_work(world.now);
    }
    world.run(5);
}

/// An even seed kills a process, and an odd one its host.
fn failover_ms(seed: u64, is_busy: bool) -> u64 {
    let mut world = World::new(seed, 3);
    (0..1000 + seed).for_each(|_| advance(&mut world, is_busy));
    assert!(world.hosts.iter().all(|it| it.controller.idle_until().is_none() == is_busy));
    let victim = usize::try_from(seed % 3).expect("the value is small");
    let dead = world.hosts[victim].controller.me().expect("the host is registered");
    world.kill(victim, seed.is_multiple_of(2));
    let has_failed_over = |_: &u64| {
        advance(&mut world, is_busy);
        world.map().slots().all(|slot| !world.map().slot(slot).isr.contains(&dead))
    };
    5 * (1..400).find(has_failed_over).expect("the slots fail over within two seconds")
}

#[test]
fn periodic_check_for_silent_peers_leaves_a_cluster_idle() {
    let mut world = World::new(0, 3);
    world.run(5000);
    for _ in 0..20 {
        assert!(world.hosts.iter().all(|it| !would_stall_round(it.controller.view(), world.now)));
        world.run(100);
        assert!(world.hosts.iter().all(|it| it.controller.idle_until().is_some()));
    }
}

#[test]
fn requests_leave_a_cluster_idle_and_find_their_leases() {
    let mut world = World::new(0, 3);
    world.run(5000);
    for _ in 0..400 {
        for host in &world.hosts {
            let view = host.controller.view();
            for member in view.map.members().filter(|member| *member != view.me) {
                assert!(view.leases.held_until(member).since(world.now).as_millis() >= 175);
                view.leases.want(member);
            }
            assert!(host.controller.idle_until().is_some());
        }
        world.run(5);
    }
}

#[test]
fn idle_cluster_fails_over_within_a_tick_of_a_busy_one() {
    for parity in [0, 1] {
        let [idle, busy] = [false, true].map(|is_busy| {
            (0..SEEDS).map(|seed| failover_ms(2 * seed + parity, is_busy)).sum::<u64>() / SEEDS
        });
        assert!(idle <= busy + 10, "{idle} ms against {busy} ms on average");
    }
}
