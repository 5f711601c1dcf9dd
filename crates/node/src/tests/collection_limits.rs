//! Tests that collections stay within memory, quotas and the limits of a request.

use ringhold_shard::ShardState;
use ringhold_shard::access::with_eviction;
use ringhold_store::entry::Eviction;
use ringhold_store::large::Arrival;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use super::World;
use super::commands::{OK, check_in};

const LIMIT: u64 = 16 << 20;

/// Returns a node on which the shard of the key `k` has `quota` to itself.
pub(super) fn small_node(quota: Option<u64>, eviction: Eviction) -> World {
    let world = World::resp();
    world.node.budget.set_limit(LIMIT).unwrap();
    for idx in 0..world.shards.count() {
        let quota = quota.filter(|_| idx == world.shards.shard_of(Slot::of_key(b"k")));
        world
            .shards
            .write(idx)
            .configure(NamespaceId::DEFAULT, quota, eviction, world.now)
            .unwrap();
    }
    world
}

pub(super) fn check_memory(world: &World) {
    assert!(world.node.budget.used() <= LIMIT);
    (0..world.shards.count()).for_each(|idx| world.shards.read(idx).check_invariants());
}

pub(super) fn kilobyte() -> String {
    format!("#{}", "x".repeat(990))
}

#[test]
fn charge_matches_the_allocations() {
    for (command, pattern) in [("HSET k", "f# v"), ("ZADD k", "# m#"), ("LPUSH k", "element#")] {
        let world = &mut World::resp();
        world.fill(command, pattern, 20_000..22_000);
        let before = world.node.budget.used();
        let made = allocation_counter::measure(|| world.fill(command, pattern, 0..20_000));
        let allocated = u64::try_from(made.bytes_current).unwrap();
        assert!(
            (world.node.budget.used() - before).abs_diff(allocated) < allocated / 100,
            "{command}"
        );
    }
}

#[test]
fn removed_collection_is_freed_over_several_ticks() {
    for command in ["DEL k", "SET k v", "LTRIM k 0 0", "PEXPIRE k 1", "FLUSHDB"] {
        let world = &mut small_node(None, Eviction::All);
        let before = world.node.budget.used();
        world.fill("RPUSH k", &kilobyte(), 0..5000);
        world.lines(command);
        world.now.unix_micros += 60_000_000;
        world.tick_once();
        assert!(world.node.budget.used() > before + (2 << 20), "{command}");
        while world.tick_once() {}
        assert!(world.node.budget.used() < before + (100 << 10), "{command}");
        check_memory(world);
    }
}

#[test]
fn busy_queue_survives_a_flood_of_strings_and_an_idle_one_is_evicted_whole() {
    let world = &mut small_node(None, Eviction::All);
    world.fill("RPUSH queue", &kilobyte(), 0..7000);
    for number in 0..40_000 {
        world.now.unix_micros += 5000;
        assert_eq!(world.lines(&format!("SET k{number} {}", kilobyte())), [OK]);
        if number % 500 == 0 {
            world.tick_once();
            if number <= 20_000 {
                check_in(world, &[("LLEN queue", ":7000")]);
            }
        }
    }
    check_in(world, &[("EXISTS queue", ":0")]);
    check_memory(world);
}

#[test]
fn collection_that_would_outgrow_memory_or_its_quota_is_kept_and_stops_growing() {
    for quota in [None, Some(1 << 20)] {
        let world = &mut small_node(quota, Eviction::All);
        let push = format!("RPUSH k {}", kilobyte());
        let len = (0..20_000).position(|number| {
            assert_eq!(world.lines(&format!("SET {{k}}{number} v")), [OK]);
            world.lines(&push) != [format!(":{}", number + 1)]
        });
        assert!(1000 * len.unwrap() as u64 > quota.unwrap_or(LIMIT) / 4 * 3, "{len:?}");
        assert!(world.lines(&push)[0].starts_with("-OOM"));
        check_in(world, &[("LLEN k", &format!(":{}", len.unwrap()))]);
        assert!(
            world.lines("MEMORY USAGE k")[0][1..].parse::<u64>().unwrap() < quota.unwrap_or(LIMIT)
        );
        check_memory(world);
    }
}

#[test]
fn full_memory_without_eviction_refuses_growth_and_allows_removal() {
    for quota in [None, Some(1 << 20)] {
        let world = &mut small_node(quota, Eviction::Off);
        world.fill("RPUSH {k}small", "element#", 0..100);
        let push = format!("RPUSH k {0} {0}", kilobyte());
        let pushes = (0..20_000).position(|_| world.lines(&push)[0].starts_with("-OOM")).unwrap();
        assert!(2000 * pushes as u64 > quota.unwrap_or(LIMIT) / 3 * 2, "{pushes}");
        check_in(world, &[("LLEN k", &format!(":{}", 2 * pushes))]);
        assert!(
            (0..100).all(|number| world.lines("LPOP {k}small") == [format!("element{number}")])
        );
        check_in(world, &[("LTRIM k 0 9", OK), (&push, ":12")]);
        check_memory(world);
    }
}

#[test]
fn commands_process_whatever_the_node_can_store() {
    let world = &mut World::resp();
    world.fill("ZADD z", "# #", 0..300_000);
    check_in(
        world,
        &[
            ("COPY z y", ":1"),
            ("ZUNIONSTORE y 2 z y", ":300000"),
            ("SORT y DESC LIMIT 0 1", "*1 $6 299999"),
            ("ZREMRANGEBYRANK y 1 -1", ":299999"),
        ],
    );
    for (command, cause) in [
        ("ZRANDMEMBER z -9999999999".into(), "too many elements"),
        ("ZRANDMEMBER z -9999999".into(), "temporary memory"),
        (format!("ZUNIONSTORE y 20{}", " z".repeat(20)), "temporary memory"),
        (format!("ZUNIONSTORE y 500{}", " z".repeat(500)), "too many elements"),
    ] {
        assert!(world.lines(&command)[0].contains(cause), "{command}");
    }
    check_in(world, &[("ZCARD y", ":1")]);
}

#[cfg(feature = "scripts")]
#[test]
fn script_does_not_evict_the_keys_that_it_has_used() {
    let world = &mut small_node(Some(1 << 20), Eviction::All);
    let write = |world: &mut World, numbers: std::ops::Range<u32>| {
        numbers.for_each(|it| drop(world.lines(&format!("SET {{k}}{it} {}", kilobyte()))));
    };
    write(world, 0..2000);
    let script = "local function count() local sum = 0 \
        for n = 0, 1999, 7 do sum = sum + redis.call('exists', '{k}' .. n) end return sum end \
        local before = count() \
        for n = 1, 300 do redis.call('set', '{k}new' .. n, ('x'):rep(1000)) end \
        return before > 50 and before - count()";
    assert_eq!(world.lines(&format!("EVAL \"{script}\" 1 k")), [":0"]);
    write(world, 2000..4000);
    assert_eq!(world.lines("EXISTS {k}new300"), [":0"], "the pins end with the script");
}

#[cfg(feature = "scripts")]
#[test]
fn scripts_and_transactions_evict_from_all_shards_for_a_growing_collection() {
    let push = "return redis.call('rpush', KEYS[1], ('x'):rep(3000))";
    for request in [
        format!("EVAL \"{push}\" 1 q"),
        format!("EVAL \"redis.call('dbsize') {push}\" 1 q"),
        format!("MULTI\r\nDBSIZE\r\nRPUSH q {}\r\nEXEC", kilobyte().repeat(3)),
    ] {
        let world = &mut small_node(None, Eviction::All);
        (0..18_000).for_each(|it| drop(world.lines(&format!("SET k{it} {}", kilobyte()))));
        for len in 1..2000 {
            assert_eq!(world.lines(&request).pop(), Some(format!(":{len}")), "{request:.40}");
        }
    }
}

#[test]
fn scans_of_a_packed_collection_count_as_work() {
    let world = &mut World::resp();
    world.fill("SADD q", "#", 0..400);
    assert!(world.lines("SRANDMEMBER q -20000000")[0].contains("too many"));
}

#[test]
fn list_takes_its_quota_from_other_shards_even_if_they_are_busy() {
    let (world, quota) = (&mut World::resp(), 8 << 20);
    let mut namespace = world.node.namespaces.get("default").unwrap();
    namespace.policy.quota = Some(quota);
    namespace.policy.eviction = crate::namespaces::EvictionPolicy::ALL;
    crate::namespaces::configure(&world.shards, &namespace, world.now).unwrap();
    (0..10_000).for_each(|it| drop(world.lines(&format!("SET {{a}}{it} {}", kilobyte()))));
    world.fill("RPUSH k", &kilobyte(), 0..5000);
    check_in(world, &[("LLEN k", ":5000")]);

    let shard = |key: &[u8]| world.shards.write(world.shards.shard_of(Slot::of_key(key)));
    let busy = [shard(b"a"), shard(b"k")];
    let begin = |it: &mut ShardState| {
        it.begin_large(NamespaceId::DEFAULT, 100_000, Arrival::Whole, world.now)
    };
    assert!(with_eviction(&&world.shards, &mut shard(b"b"), world.now, begin).is_ok());
    drop(busy);
    while world.tick_once() {}
    let used = |idx| world.shards.read(idx).store().namespace_usage(NamespaceId::DEFAULT).1;
    assert!((0..world.shards.count()).map(used).sum::<u64>() <= quota);
}

#[test]
fn long_command_is_not_copied_for_every_read() {
    let (world, element) = (&mut World::resp(), kilobyte());
    let args =
        [&b"RPUSH"[..], b"k"].into_iter().chain(std::iter::repeat_n(element.as_bytes(), 4000));
    let command = crate::encoding::encode_args(&Vec::from_iter(args));
    let receive = || command[..command.len() - 1].chunks(16_000).for_each(|it| world.run_batch(it));
    assert!(allocation_counter::measure(receive).bytes_total < 8 * command.len() as u64);
    world.check("\n", ":4000\r\n");
}
