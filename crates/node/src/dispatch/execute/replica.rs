//! Serves reads from this member's backups (docs/design/replication.md, section 12).

use ringhold_cluster::replication::Role as ReplicaRole;
use ringhold_shard::Key;
use ringhold_shard::access::Access;
use ringhold_store::entry::{FREQ_MAX, Lookup};
use smallvec::SmallVec;

use super::Executor;
use crate::commands::http;
use crate::dispatch::env::Env;
use crate::dispatch::nearest;
use crate::dispatch::stop::{Flow, Stop};
use crate::early_refresh;
use crate::forward::replies::ReplyBuffer;
use crate::input::decoded::HttpRequest;
use crate::stats::Counter;

impl Executor<'_, '_> {
    /// Passes the request on unless the backup can answer it.
    #[inline(never)]
    pub(super) fn on_replica(&mut self) -> Flow {
        let Self { request, env: &Env { shards, node, now, .. }, .. } = *self;
        let slot = self.footprint().scope.slots()[0];
        if let Some(http) = request.http() {
            if http.plain.is_none() && self.read_eventual(http).is_some() {
                return Ok(());
            } else if !nearest::applies_to(**request, self.state, node) {
                return Err(Stop::PassOn);
            }
        }
        // Only the primary publishes `keymiss` events.
        if request.command.is_some_and(|(id, args)| !nearest::suits_backup(id, args))
            || node.broker.active_events().has(b'm')
        {
            return Err(Stop::PassOn);
        }
        let names = request.keys(self.state);
        let keys = names.iter().map(|(id, bytes)| Key {
            namespace: *id,
            bytes,
            at: node.locate(*id, bytes),
        });
        let access = &mut Access::holding_slot(shards, slot);
        let shard = access.held(slot).expect("the shard is locked");
        let mut hits = SmallVec::<_, 1>::new();
        for key in keys {
            let found = (key.at.slot == slot).then(|| shard.peek_as_backup(key, now)).flatten();
            let Lookup::Hit(entry) = found.ok_or(Stop::PassOn)? else { continue };
            // Only the primary grants fill leases.
            let may_refresh = request.memcache().is_some()
                || request.command.is_some()
                    && node.layouts().refreshes_early(key.namespace, key.bytes);
            if may_refresh && early_refresh::is_wanted(&entry, shard, key, now) {
                return Err(Stop::PassOn);
            }
            hits.push((key, entry.freq()));
        }
        self.run(access, now)?;
        let shard = access.held(slot).expect("the shard is locked");
        for (key, freq) in hits {
            // Commands such as `TTL` leave the frequency as it is.
            if freq == FREQ_MAX
                || matches!(shard.peek(key, now), Lookup::Hit(it) if it.freq() > freq)
            {
                self.replies.backup_hits.add(key, freq, shard);
            }
        }
        self.replies.counts.add(Counter::ReplicaReads, 1);
        Ok(())
    }

    /// Answers a read with `consistency=eventual`, which needs no lease.
    fn read_eventual(&mut self, HttpRequest { head, at, .. }: HttpRequest<'_>) -> Option<()> {
        let Env { shards, node, now, .. } = *self.env;
        let shard = shards.read(shards.shard_of(at.slot));
        shard.replicas().filter(|it| {
            it.role(at.slot) == ReplicaRole::Backup && it.view().has_leader(now.instant)
        })?;
        let ReplyBuffer { counts, output: out, .. } = &mut **self.replies;
        self.state.disposition =
            http::read_backup(head, at, &shard, http::RequestContext { node, now, counts, out })?;
        Some(())
    }
}
