//! The member machine's access to the shards, which never waits for a long request.
//!
//! | Work for a locked shard | Is |
//! |---|---|
//! | Ticks, transfers and migration orders | skipped, because they are repeated |
//! | Views and reconnections | [`Postponed`], and retried on every tick |
//! | Replication messages | left to the owner of the shards ([`MemberShards::receive`]) |

use std::collections::BTreeSet;
use std::sync::Arc;

use ringhold_cluster::leader::MigrationOrder;
use ringhold_cluster::map::view::View;
use ringhold_shard::member::MemberShards;
use ringhold_types::id::{MapIdx, Member};
use ringhold_types::time::Now;

use super::controller::Input;

/// The work that waits for locked shards.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    view: Option<Arc<View>>,
    /// The members with a new connection, each with a shard that has not been told.
    reconnections: BTreeSet<(Member, usize)>,
}

impl Postponed {
    /// Applies or postpones `view`, and returns the outcome for the controller.
    pub(super) fn publish(
        &mut self,
        now: Now,
        view: Arc<View>,
        shards: &mut impl MemberShards,
    ) -> Input {
        let idx = view.map.idx;
        self.view = (!shards.try_publish(now, &view)).then_some(view);
        if self.view.is_some() { Input::Postponed } else { Input::Applied { idx } }
    }

    /// Tells the shards that messages to `member` may have been lost with a connection.
    pub(super) fn reconnected(&mut self, now: Now, member: Member, shards: &mut impl MemberShards) {
        self.reconnections.extend((0..shards.count()).map(|idx| (member, idx)));
        self.report_reconnections(now, shards);
    }

    /// Tries all work again. Returns the outcome for the controller if a view was waiting.
    pub(super) fn retry(&mut self, now: Now, shards: &mut impl MemberShards) -> Option<Input> {
        self.report_reconnections(now, shards);
        self.view.take().map(|view| self.publish(now, view, shards))
    }

    fn report_reconnections(&mut self, now: Now, shards: &mut impl MemberShards) {
        self.reconnections.retain(|&(member, idx)| {
            !shards.try_step(now, idx, |shard| shard.reconnected(now, member))
        });
    }
}

/// Passes a migration order to the shards of its slots.
pub(super) fn migrate(now: Now, order: &MigrationOrder, shards: &mut impl MemberShards) {
    let Some(mask) = shards.count().checked_sub(1) else { return };
    for slot in order.batch.slots.iter() {
        shards.try_step(now, slot.index() & mask, |shard| {
            let ver = shard.replicas().map_or(MapIdx(0), |it| it.view().map.slot(slot).ver);
            if ver <= order.batch.as_of {
                shard.want(slot, ver, order.action);
            }
        });
    }
}
