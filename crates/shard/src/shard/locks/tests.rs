//! Tests that conflicting locks on one thread panic instead of hanging.

use crate::shard::testing::test_shards;

#[test]
#[should_panic = "never waits for a lock that it holds"]
fn reading_a_shard_while_writing_it_panics() {
    let shards = test_shards();
    drop((shards.write(0), shards.read(0)));
}

#[test]
#[should_panic = "never waits for a lock that it holds"]
fn writing_a_shard_while_reading_it_panics() {
    let shards = test_shards();
    drop((shards.read(0), shards.write(0)));
}

#[test]
#[should_panic = "never waits for a lock that it holds"]
fn pausing_during_a_batch_panics() {
    let shards = test_shards();
    drop((shards.routes(), shards.pause()));
}

#[test]
#[should_panic = "never waits for a lock that it holds"]
fn starting_a_batch_during_a_pause_panics() {
    let shards = test_shards();
    drop((shards.pause(), shards.routes()));
}
