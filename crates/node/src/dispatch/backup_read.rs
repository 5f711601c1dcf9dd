//! Serves `READONLY` commands and HTTP reads with `consistency=eventual` from this member's backups
//! (docs/design/replication.md, section 12).

use ringhold_cluster::map::SlotConfig;
use ringhold_cluster::replication::Role;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_wire::resp::table::{CommandId, Flags};

use super::route::RouteContext;
use super::{RequestBatch, RequestKind};
use crate::commands::http::{self, RequestContext};
use crate::input::footprint::Scope;
use crate::session::{ProtocolState, Session};
use crate::stats::Counter;

impl RequestBatch {
    /// Returns whether request `idx` is a read that a cluster client has sent to a replica. Such a
    /// read is served or forwarded, because a redirect would make the client reload the topology.
    pub(super) fn is_replica_read(
        &self,
        idx: usize,
        session: &Session,
        scope: &Scope,
        RouteContext { node, view, .. }: RouteContext<'_>,
    ) -> bool {
        let (true, ProtocolState::Resp(resp), Scope::Slot(slot)) =
            (node.has_replica_reads, &session.protocol, scope)
        else {
            return false;
        };
        let config = view.map.slot(*slot);
        let is_backed_up =
            |it: &SlotConfig| it.primary == config.primary && it.isr.contains(&view.me);
        resp.is_read_only
            && resp.is_plain()
            && self.command_of(idx).is_some_and(|(id, args)| {
                id.resolve(args.get(1)).flags.has(Flags::READONLY) && !id.runs_script()
            })
            // Redirects move the clients away before the node stops.
            && view.map.node(view.me.node).is_some_and(|it| !it.state.is_draining())
            // Some clients assume that all slots of a primary have the same replicas.
            && (is_backed_up(config) || view.map.configs().any(|(it, _)| is_backed_up(it)))
    }

    /// Tries to serve request `idx` as a [replica read](Self::is_replica_read). Returns whether it
    /// was executed.
    pub(super) fn read_replica(
        &mut self,
        idx: usize,
        session: &mut Session,
        scope: &Scope,
        ctx: RouteContext<'_>,
    ) -> bool {
        if !self.is_replica_read(idx, session, scope, ctx) {
            return false;
        }
        let RouteContext { shards, node, now, .. } = ctx;
        let (Some((id, args)), ProtocolState::Resp(resp), &Scope::Slot(slot)) =
            (self.command_of(idx), &session.protocol, scope)
        else {
            return false;
        };
        // Only the primary tracks the use of entries and publishes `keymiss` events. The patterns
        // of `SORT_RO` name keys that cannot be checked in advance.
        if matches!(id, CommandId::Touch | CommandId::Object | CommandId::SortRo)
            || node.broker.active_events().has(b'm')
        {
            return false;
        }
        let namespace = resp.namespace;
        let mut access = Access::holding_slot(shards, slot);
        let is_readable = |bytes| {
            let key = Key { namespace, bytes, at: node.locate(namespace, bytes) };
            key.at.slot == slot && access.read(slot, |shard| shard.may_read_as_backup(key, now))
        };
        // A keyless command, which has a slot in a `single` database, runs on the primary.
        let keys = || args.keys(id.resolve(args.get(1)));
        if keys().next().is_none() || !keys().all(is_readable) {
            return false;
        }
        self.execute_one(idx, session, &mut access, node, now);
        self.counts.add(Counter::ReplicaReads, u64::from(!session.is_deferred));
        true
    }

    /// Tries to serve HTTP request `idx`, whose slot has another primary. Returns whether the
    /// response was written.
    pub(super) fn read_backup(
        &mut self,
        idx: usize,
        session: &mut Session,
        RouteContext { shards, node, now, view }: RouteContext<'_>,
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
