//! Tests for `ShardSet`.

use super::ShardSet;

#[test]
fn shards_come_in_ascending_order_and_once() {
    let mut set = ShardSet::default();
    let shards = [3, 0, 63, 64, 1023, 700, 65, 3];
    shards.iter().for_each(|&shard| set.insert(shard));
    let sorted: Vec<usize> = set.iter().collect();
    assert_eq!(sorted, [0, 3, 63, 64, 65, 700, 1023]);
}
