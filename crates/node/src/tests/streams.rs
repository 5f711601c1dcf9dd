//! Tests of streams where a comparison with Valkey cannot reach: time, memory and limits.

use ringhold_store::entry::Eviction;

use super::World;
use super::collection_limits::{check_memory, kilobyte, small_node};
use super::commands::{OK, check, check_in};

#[test]
fn automatic_ids_follow_the_clock_and_never_decrease() {
    let world = &mut World::resp();
    assert_eq!(world.lines("XADD s * f v"), ["1800000000000-0"]);
    assert_eq!(world.lines("XADD s * f v"), ["1800000000000-1"]);
    world.now.unix_micros += 5000;
    assert_eq!(world.lines("XADD s * f v"), ["1800000000005-0"]);
    check_in(world, &[("XSETID s 1900000000000-18446744073709551615", OK)]);
    assert_eq!(world.lines("XADD s * f v"), ["1900000000001-0"]);
}

#[test]
fn empty_stream_is_a_key_until_it_expires() {
    let world = &mut World::resp();
    check_in(
        world,
        &[
            ("XADD s MAXLEN 0 5 f v", "$3 5-0"),
            ("PEXPIRE s 1", ":1"),
            ("XGROUP CREATE s g $", OK),
            ("TYPE s", "+stream"),
            ("OBJECT ENCODING s", "$6 stream"),
            ("SCAN 0 COUNT 99999 TYPE stream", "*2 $1 0 *1 $1 s"),
        ],
    );
    world.now.unix_micros += 1000;
    check_in(world, &[("XADD s 1 f v", "$3 1-0"), ("XINFO GROUPS s", "*0"), ("TTL s", ":-1")]);
}

#[test]
fn entry_is_claimed_once_it_has_been_idle_long_enough() {
    let world = &mut World::resp();
    world.lines("XADD s 1 f v\r\nXGROUP CREATE s g 0\r\nXREADGROUP GROUP g a STREAMS s >");
    world.now.unix_micros += 499_000;
    assert_eq!(world.lines("XAUTOCLAIM s g b 500 0"), ["0-0"]);
    assert_eq!(world.lines("XPENDING s g - + 1"), ["1-0", "a", ":499", ":1"]);
    world.now.unix_micros += 1000;
    assert_eq!(world.lines("XAUTOCLAIM s g b 500 0"), ["0-0", "1-0", "f", "v"]);
    check_in(world, &[("XREADGROUP GROUP g a STREAMS s >", "*-1")]);
    world.now.unix_micros += 7000;
    assert_eq!(
        world.lines("XINFO CONSUMERS s g").join(" "),
        "name a pending :0 idle :7 inactive :507 name b pending :1 idle :7 inactive :7"
    );
}

#[test]
fn read_options_are_validated_and_do_not_hide_keys() {
    check(&[
        ("XREAD BLOCK -1 STREAMS s $", "-ERR timeout is negative"),
        ("XREAD BLOCK 0.5 STREAMS s $", "-ERR timeout is not an integer or out of range"),
        ("COMMAND GETKEYS XREADGROUP NOACK GROUP streams streams STREAMS a b > >", "*2 $1 a $1 b"),
        ("MULTI", OK),
        ("XREAD BLOCK 0 STREAMS s $", "+QUEUED"),
        ("EXEC", "*1 *-1"),
    ]);
}

#[test]
fn long_stream_is_compact_and_is_delivered_and_trimmed_in_portions() {
    let world = &mut World::resp();
    (0..120).for_each(|_| drop(world.lines(&"XADD s * sensor 0123456789\r\n".repeat(100))));
    assert!(world.lines("MEMORY USAGE s")[0][1..].parse::<u64>().unwrap() < 20 * 12_000);
    check_in(world, &[("XGROUP CREATE s g 0", OK)]);
    for count in [10_000, 2000] {
        assert_eq!(world.lines("XREADGROUP GROUP g c NOACK STREAMS s >").len(), 1 + 3 * count);
    }
    check_in(world, &[("XGROUP CREATE s h 0", OK)]);
    assert_eq!(world.lines("XREADGROUP GROUP h c COUNT 11000 STREAMS s >").len(), 1 + 3 * 11_000);
    check_in(
        world,
        &[
            ("XTRIM s MAXLEN ~ 5", ":10000"),
            ("XTRIM s MAXLEN ~ 5 LIMIT 7", ":7"),
            ("XTRIM s MINID 1800000000000-11000", ":993"),
        ],
    );
    assert_eq!(world.lines("XRANGE s - + COUNT 1")[0], "1800000000000-11000");
    check_memory(world);
}

#[test]
fn consumer_drains_a_stream_that_has_filled_the_memory() {
    let world = &mut small_node(None, Eviction::Off);
    check_in(world, &[("XGROUP CREATE s g 0 MKSTREAM", OK)]);
    // With less memory, the spare buffers of the empty shards would take all the headroom.
    world.node.budget.set_limit(32 << 20).unwrap();
    (0..14).for_each(|idx| check_in(world, &[(&format!("SETBIT {{s}}{idx} 16000000 1"), ":0")]));
    let add = format!("XADD s 1-* f {}", kilobyte().repeat(8));
    for add in [&add, "XADD s 1-* f v"] {
        assert!((0..20_000).any(|_| world.lines(add)[0].starts_with("-OOM")));
    }
    assert_eq!(world.lines("XREADGROUP GROUP g c COUNT 100 STREAMS s >").len(), 301);
    check_in(world, &[("XACK s g 1-0", ":1"), ("XDEL s 1-0", ":1"), ("XTRIM s MINID 1-99", ":98")]);
    while world.tick_once() {}
    assert!(world.lines(&add)[0].starts_with("1-"));
}

#[test]
fn approximate_trim_of_a_long_stream_keeps_less_than_one_batch_more() {
    let mut world = World::resp();
    for added in 1..1400 {
        world.lines("XADD s MAXLEN ~ 1280 * f v");
        let len = if added < 1280 { added } else { 1280 + added % 10 };
        assert_eq!(world.lines("XLEN s"), [format!(":{len}")]);
    }
}
