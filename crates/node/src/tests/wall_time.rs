//! Absolute times after the wall clock was corrected.

use super::World;

const HOUR_MS: i64 = 3_600_000;

#[test]
fn absolute_times_use_the_corrected_clock_and_read_back_exactly() {
    let mut world = World::resp();
    world.check("SET old v EX 100\r\n", "+OK\r\n");
    world.node.clock.set_wall_offset_ms(-HOUR_MS);
    world.check("TIME\r\n", "*2\r\n$10\r\n1799996400\r\n$1\r\n0\r\n");
    world.check("TTL old\r\nEXPIRETIME old\r\n", ":100\r\n:1799996500\r\n");
    for command in ["SET k v PXAT", "GETEX k PXAT", "PEXPIREAT k"] {
        world.run_batch(format!("SET k v\r\n{command} 1799996460123\r\n").as_bytes());
        world.check("PTTL k\r\nPEXPIRETIME k\r\n", ":60123\r\n:1799996460123\r\n");
    }
    world.check("EXPIREAT k 1799996461 GT\r\nEXPIREAT k 1799996462 LT\r\n", ":1\r\n:0\r\n");
    world.check("PEXPIREAT k 9223372036854775807\r\nEXISTS k\r\n", ":1\r\n:1\r\n");
    world.node.clock.set_wall_offset_ms(HOUR_MS);
    world.check("SET k v EXAT 1800003599\r\nEXISTS k\r\n", "+OK\r\n:0\r\n");
    world.check("SET k v PXAT 1\r\nEXISTS k\r\n", "+OK\r\n:0\r\n");
}

#[test]
fn http_date_uses_the_corrected_clock() {
    let mut world = World::http();
    world.node.clock.set_wall_offset_ms(-HOUR_MS);
    world.run_batch(b"GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let response = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
    assert!(response.contains("Fri, 15 Jan 2027 07:00:00 GMT"), "{response}");
}
