//! Tests of the memory use of the commands that patch strings.

use ringhold_store::entry::Eviction;

use super::World;
use super::collection_limits::{check_memory, kilobyte, small_node};
use super::commands::{OK, check_in};

#[test]
fn small_write_copies_no_large_value_and_keeps_the_ttl() {
    let world = &mut World::resp();
    world.fill("PFADD h", "#", 0..3000);
    check_in(world, &[("SETBIT k 8000000 1", ":0"), ("EXPIRE k 9", ":1"), ("STRLEN h", ":12304")]);
    for step in [
        ("SETBIT k 7 1", ":0"),
        ("BITFIELD k SET u8 524284 255", "*1 :0"),
        ("SETRANGE k 9 a", ":1000001"),
        ("APPEND k a", ":1000002"),
        ("PFADD h a b c", ":1"),
    ] {
        let made = allocation_counter::measure(|| check_in(world, &[step]));
        assert!(made.bytes_total < 10_000, "{step:?}: {made:?}");
    }
    check_in(world, &[("BITCOUNT k", ":16"), ("TTL k", ":9")]);
    check_memory(world);
}

#[test]
fn reply_keeps_the_value_that_it_read() {
    let world = &mut World::resp();
    check_in(world, &[("SETRANGE k 200000 a", ":200001")]);
    world.run_batch(b"GET k\r\nSETRANGE k 0 b\r\nGET k\r\n");
    let inserts = &world.batch.output().inserts;
    assert!(inserts.iter().map(|it| it.value.chunk_at(0)[0]).eq([0, b'b']));
}

#[test]
fn growth_is_refused_beyond_the_limits() {
    let world = &mut small_node(None, Eviction::Off);
    let too_long = "-ERR string exceeds maximum allowed size (--max-value)";
    check_in(world, &[("SETBIT k 4294967295 1", too_long), ("SETBIT k 800000 1", ":0")]);
    assert!(
        (0..200).any(|idx| world.lines(&format!("SETBIT {idx} 800000 1"))[0].starts_with("-OOM"))
    );
    assert!(world.lines("SETBIT k 8000000 1")[0].starts_with("-OOM"));
    check_in(world, &[("SETBIT k 0 1", ":0"), ("STRLEN k", ":100001")]);
    check_memory(world);
}

#[test]
fn busy_bitmap_survives_a_flood_of_strings() {
    let world = &mut small_node(None, Eviction::All);
    check_in(world, &[("SETBIT k 14000000 1", ":0")]);
    let value = kilobyte().repeat(3);
    for number in 0..12_000 {
        assert_eq!(world.lines(&format!("SET k{number} {value}")), [OK]);
        if number % 100 == 0 {
            check_in(world, &[(&format!("SETBIT k {number} 1"), ":0")]);
        }
    }
    check_in(world, &[("BITCOUNT k", ":121")]);
    check_memory(world);
}
