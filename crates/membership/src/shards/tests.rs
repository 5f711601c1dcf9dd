//! The cost of repeated migration orders.

use ringhold_cluster::map::FIRST_MEMBER;
use ringhold_cluster::map::command::Batch;
use ringhold_cluster::map::slot_set::SlotSet;
use ringhold_cluster::replication::MigrationStep;
use ringhold_cluster::replication::message::Message;
use ringhold_types::time::Instant;

use super::*;

/// Counts the attempts to lock each shard.
struct Locks([usize; 4]);

impl MemberShards for Locks {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn try_step(&mut self, _: Now, idx: usize, _: impl FnOnce(&mut ShardState)) -> bool {
        self.0[idx] += 1;
        false
    }

    fn try_publish(&mut self, _: Now, _: &Arc<View>) -> bool {
        unreachable!("an order has no view")
    }

    fn receive(&mut self, _: Now, _: Member, _: Vec<Message>) {
        unreachable!("an order has no messages")
    }
}

#[test]
fn backlog_of_orders_locks_each_shard_once_per_action() {
    let (mut orders, mut locks, member) = (Orders::default(), Locks([0; 4]), FIRST_MEMBER);
    let actions =
        [MigrationStep::HandOver { to: member }, MigrationStep::Remove { victim: member }];
    for action in actions.repeat(50) {
        let batch = Batch { slots: SlotSet::all(), as_of: MapIdx(1) };
        orders.push(MigrationOrder { primary: member, action, batch });
    }
    for _ in 0..2 {
        orders.deliver(Now { instant: Instant(0), unix_micros: 0 }, &mut locks);
        assert_eq!(locks.0, [2; 4]);
    }
}
