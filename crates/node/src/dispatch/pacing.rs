//! Spreads long scripts and collection commands over time on a cluster member. Each is bounded, but
//! many in a row would make a worker appear hung, which causes a failover.

use super::RequestBatch;
use super::route::RouteContext;
use crate::layout::is_gated;
use crate::script::{Digest, WORK_MAX};
use crate::session::Session;
use crate::shard::access::ShardLocks;

impl RequestBatch {
    /// Returns whether request `idx` must wait for a later batch.
    #[inline]
    pub(super) fn must_be_paced<C: ShardLocks>(
        &self,
        idx: usize,
        session: &Session,
        RouteContext { node, now, .. }: RouteContext<'_, C>,
    ) -> bool {
        // A request that has already waited may follow one long script, so that it cannot starve.
        let work_max = if session.held_since.is_none() { WORK_MAX / 2 } else { WORK_MAX * 3 / 2 };
        if self.work > work_max {
            return self.runs_any(idx, session, node, |id, _, _| is_gated(id.command()));
        }
        node.scripts.has_suspended(now.instant)
            && self.runs_any(idx, session, node, |id, args, _| {
                let digest = match id.with_source() {
                    Some(_) => Digest::parse(args.get(1)),
                    None => id.runs_script().then(|| Digest::of(args.get(1))),
                };
                digest.is_some_and(|digest| node.scripts.is_suspended(digest, now.instant))
            })
    }
}
