//! Compares the failover of an idle cluster, which skips ticks, with that of a busy one.

use ringhold_cluster::failover::neighbors::would_stall_round;

use super::World;

const SEEDS: u64 = 24;

#[derive(Clone, Copy, PartialEq)]
enum Load {
    None,
    /// Requests want leases.
    Requests,
    /// The shards have work for every tick.
    Busy,
}

/// Runs for 5 ms.
fn advance(world: &mut World, load: Load) {
    for host in &mut world.hosts {
        let view = host.controller.view();
        match load {
            Load::None => {}
            Load::Requests => view.map.members().for_each(|member| view.leases.want(member)),
            Load::Busy => host.controller.note_shard_work(world.now),
        }
    }
    world.run(5);
}

/// An even seed kills a process, and an odd one its host.
fn failover_ms(seed: u64, load: Load) -> u64 {
    let mut world = World::new(seed, 3);
    (0..1000 + seed).for_each(|_| advance(&mut world, load));
    assert!(
        world.hosts.iter().all(|it| it.controller.idle_until().is_none() == (load == Load::Busy))
    );
    let victim = usize::try_from(seed % 3).expect("the value is small");
    let dead = world.hosts[victim].controller.me().expect("the host is registered");
    world.kill(victim, seed.is_multiple_of(2));
    let has_failed_over = |_: &u64| {
        advance(&mut world, load);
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
    (0..40).for_each(|_| advance(&mut world, Load::Requests));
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
        let [unused, idle, busy] = [Load::None, Load::Requests, Load::Busy].map(|load| {
            (0..SEEDS).map(|seed| failover_ms(2 * seed + parity, load)).sum::<u64>() / SEEDS
        });
        assert!(unused.max(idle) <= busy + 10, "{unused} and {idle} ms against {busy} on average");
    }
}

#[test]
fn unused_cluster_ticks_together_at_half_the_rate() {
    let mut world = World::new(0, 3);
    world.run(5000);
    let mut ticks = [(); 3].map(|()| std::collections::BTreeSet::new());
    for _ in 0..200 {
        world.run(10);
        for (host, ticks) in world.hosts.iter().zip(&mut ticks) {
            let due = host.controller.idle_until().expect("the cluster is idle");
            ticks.extend(Some(due).filter(|due| *due > world.now));
        }
    }
    assert!(ticks.iter().all(|ticks| (19..=22).contains(&ticks.len())), "{ticks:?}");
}
