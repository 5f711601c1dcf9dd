//! Tests that no reply reports an expiry which is not an operation of its slot.

use ringhold_types::time::Duration;

use super::World;

const READS: &str = "GET k; MGET k other; EXISTS k; TYPE k; TTL k; PEXPIRETIME k; STRLEN k; TOUCH k; \
    GETRANGE k 0 1; GETBIT k 0; BITCOUNT k; BITFIELD k GET u8 0; PFCOUNT k; DUMP k; DIGEST k; \
    LCS k other; OBJECT ENCODING k; MEMORY USAGE k; RENAME k other; COPY k other; MOVE k 1; \
    MSETEX 1 k v XX; PERSIST k; HGET k f; LPOP k; SUNION k; XLEN k";

#[test]
fn command_that_finds_its_key_expired_deletes_it() {
    let keeps_entry = |command: &&str| {
        let mut world = World::resp();
        world.check("SET k v PX 10\r\n", "+OK\r\n");
        world.now.instant = world.now.instant.after(Duration::from_secs(1));
        world.now.unix_micros += 1_000_000;
        world.run_batch(format!("{command}\r\n").as_bytes());
        world.shards.read_each().all(|shard| shard.removed().expired == 0)
    };
    assert_eq!(Vec::from_iter(READS.split("; ").filter(keeps_entry)), [""; 0]);
}
