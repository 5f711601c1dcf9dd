//! Serves HTTP reads with `consistency=eventual` from this member's backups
//! (docs/design/replication.md, section 12).

use ringhold_cluster::replication::Role;

use super::route::RouteContext;
use super::{RequestBatch, RequestKind};
use crate::commands::http::{self, RequestContext};
use crate::session::Session;
use crate::shard::access::ShardLocks;

impl RequestBatch {
    /// Tries to serve request `idx`, whose slot has another primary. Returns whether the response
    /// was written.
    pub(super) fn read_backup<C: ShardLocks>(
        &mut self,
        idx: usize,
        session: &mut Session,
        RouteContext { shards, node, now, view }: RouteContext<'_, C>,
    ) -> bool {
        let RequestKind::Http { head, key, plain: None, .. } = &self.requests[idx].kind else {
            return false;
        };
        // Without a leader, this member would not learn that it is no longer in sync.
        if !view.map.slot(key.slot).isr.contains(&view.me) || !view.has_leader(now.instant) {
            return false;
        }
        let shard = shards.read(shards.shard_of(key.slot));
        if shard.replicas().is_none_or(|replicas| replicas.role(key.slot) != Role::Backup) {
            return false;
        }
        let ctx = RequestContext { node, now, counts: &mut self.counts, out: &mut self.output };
        let disposition = http::read_backup(&self.input[head.clone()], *key, &shard, ctx);
        session.disposition = disposition.unwrap_or(session.disposition);
        disposition.is_some()
    }
}
