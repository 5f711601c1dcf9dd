//! The latest [era](ringhold_shard::eras) that this node has heard of from each member.
//!
//! A read across slots names it to each primary. If none of its slots has changed since, all
//! replies held when the read began, and it needs no second round.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ringhold_cluster::encoded_struct;
use ringhold_cluster::map::view::View;
use ringhold_shard::ShardState;
use ringhold_shard::eras::Era;
use ringhold_types::id::{MapIdx, Member, NodeId};
use ringhold_types::slot::Slot;

use crate::telemetry::lock;

/// A past moment on one member. The default precedes every change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    pub(crate) member: Member,
    /// The era that began then.
    era: u64,
    /// A map that the member had by then.
    map: MapIdx,
}
encoded_struct!(Moment { member, era, map });

impl Moment {
    /// Returns whether `slot`, of which `shard` is the primary, has been as it is now ever since.
    pub(crate) fn is_current(self, slot: Slot, shard: &ShardState) -> bool {
        // A member that was out of sync may not have seen an entry come and go.
        let is_same_role =
            |view: &View| view.me == self.member && view.map.slot(slot).ver <= self.map;
        !shard.has_changed_since(slot, self.era)
            && shard.replicas().is_some_and(|replicas| is_same_role(replicas.view()))
    }
}

/// This node's era, and the moments of the others.
#[derive(Debug, Default)]
pub struct Eras {
    pub(crate) own: Arc<Era>,
    heard: Mutex<BTreeMap<NodeId, Moment>>,
}

impl Eras {
    /// Returns the present moment of this member.
    pub(crate) fn now(&self, view: &View) -> Moment {
        Moment { member: view.me, era: self.own.advance(), map: view.map.idx }
    }

    /// Returns the latest moment of `member` that is known to have passed.
    pub(crate) fn latest(&self, member: Member, view: &View) -> Moment {
        if member == view.me {
            return self.now(view);
        }
        lock(&self.heard).get(&member.node).copied().unwrap_or_default()
    }

    /// Records a moment that another member has reported.
    pub(crate) fn hear(&self, moment: Moment) {
        let mut heard = lock(&self.heard);
        let latest = heard.entry(moment.member.node).or_default();
        *latest = moment.max(*latest);
    }
}
