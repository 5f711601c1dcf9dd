//! Tests of the commands that moving from Redis needs.

use super::World;
use super::commands::check;

fn client_writes(world: &mut World) -> u64 {
    world.run_batch(b"INFO writers\r\n");
    let text = String::from_utf8_lossy(&world.batch.output().bytes).into_owned();
    let line = text.lines().find(|it| it.starts_with("client_writes_")).expect("one node");
    line.rsplit(':').next().and_then(|it| it.parse().ok()).expect("a count")
}

#[test]
fn info_writers_counts_the_writes_of_clients_other_than_imports() {
    let mut world = World::resp();
    world.check("SET before 1\r\n", "+OK\r\n");
    assert_eq!(client_writes(&mut world), 0);
    world.check("SET a 1\r\nGET a\r\nRPUSH l x\r\n", "+OK\r\n$1\r\n1\r\n:1\r\n");
    world.check("MULTI\r\nINCR a\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
    assert_eq!(client_writes(&mut world), 3);
    world.check("CLIENT IMPORT-SOURCE ON\r\nSET a 1\r\n", "+OK\r\n+OK\r\n");
    assert_eq!(client_writes(&mut world), 3);
    world.check("RESET\r\nSET a 1\r\n", "+RESET\r\n+OK\r\n");
    assert_eq!(client_writes(&mut world), 4);
}

#[test]
fn swapdb_exchanges_values_and_ttls() {
    check(&[
        ("SET a zero EX 100", "+OK"),
        ("SELECT 1", "+OK"),
        ("RPUSH a one", ":1"),
        ("SET b one", "+OK"),
        ("SWAPDB 0 1", "+OK"),
        ("GET a", "$4 zero"),
        ("TTL a", ":100"),
        ("EXISTS b", ":0"),
        ("SELECT 0", "+OK"),
        ("LRANGE a 0 -1", "*1 $3 one"),
        ("TTL a", ":-1"),
        ("SWAPDB 0 x", "-ERR invalid second DB index"),
        ("SWAPDB 0 16", "-ERR DB index is out of range"),
        ("DBSIZE", ":2"),
    ]);
}
