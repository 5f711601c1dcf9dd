//! Serves `READONLY` commands and HTTP reads with `consistency=eventual` from this member's backups
//! (docs/design/replication.md, section 12).

use ringhold_cluster::replication::Role as ReplicaRole;
use ringhold_shard::access::Access;
use ringhold_wire::resp::table::CommandId;

use super::Executor;
use crate::commands::http;
use crate::dispatch::env::Env;
use crate::dispatch::stop::{Flow, Stop};
use crate::forward::replies::ReplyBuffer;
use crate::input::decoded::HttpRequest;
use crate::stats::Counter;

impl Executor<'_, '_> {
    /// Passes the request on unless the backup can answer it.
    #[inline(never)]
    pub(super) fn on_replica(&mut self) -> Flow {
        let Env { shards, node, now, .. } = *self.env;
        let slot = self.footprint().scope.slots()[0];
        if let Some(HttpRequest { head, at, .. }) = self.request.http() {
            let shard = shards.read(shards.shard_of(slot));
            shard
                .replicas()
                .filter(|it| it.role(slot) == ReplicaRole::Backup)
                .ok_or(Stop::PassOn)?;
            let ReplyBuffer { counts, output: out, .. } = &mut **self.replies;
            let ctx = http::RequestContext { node, now, counts, out };
            self.state.disposition =
                http::read_backup(head, at, &shard, ctx).ok_or(Stop::PassOn)?;
            return Ok(());
        }
        let (id, args) = self.request.command.ok_or(Stop::PassOn)?;
        // Only the primary tracks the use of entries and publishes `keymiss` events. The patterns
        // of `SORT_RO` name keys that cannot be checked in advance.
        if matches!(id, CommandId::Touch | CommandId::Object | CommandId::SortRo)
            || node.broker.active_events().has(b'm')
        {
            return Err(Stop::PassOn);
        }
        let access = &mut Access::holding_slot(shards, slot);
        let is_readable = |bytes| {
            let key = self.request.locate(self.state, bytes);
            key.at.slot == slot && access.read(slot, |shard| shard.may_read_as_backup(key, now))
        };
        // A keyless command, which has a slot in a `single` database, runs on the primary.
        let keys = || args.keys(id.resolve(args.get(1)));
        if keys().next().is_none() || !keys().all(is_readable) {
            return Err(Stop::PassOn);
        }
        self.run(access, now).inspect(|()| self.replies.counts.add(Counter::ReplicaReads, 1))
    }
}
