//! The map changes that a shard proposes for its slots: additions, removals, handovers and
//! resignations (docs/design/replication.md, sections 8.2, 9 and 10).

use std::sync::Arc;

use ringhold_types::id::Member;
use ringhold_types::slot::Slot;
use ringhold_types::time::Instant;

use super::replica::{Follower, Phase, Role};
use super::{Additions, MigrationStep, Proposal, Proposals, Replicas};
use crate::testing::coverage::mark;

/// Minimum number of in-sync replicas that must remain after a slow backup is removed.
const ISR_MIN_AFTER_SLOW_REMOVAL: usize = 2;

impl Replicas {
    /// Adds the shard's current proposals to `proposals`. All of them are based on the map of the
    /// current view.
    pub fn propose(&mut self, now: Instant, additions: Additions, proposals: &mut Proposals) {
        if additions == Additions::Proposed {
            self.scheduler.resume_deferred();
        }
        let mut candidates = Vec::new();
        self.scheduler.proposing.list(&mut candidates);
        for idx in candidates {
            let slot = self.slot_at(idx);
            if !self.may_propose(slot) {
                self.scheduler.proposing.remove(idx);
            } else if self.hot_key_leases.is_leased(slot, now) {
                // Let hot-key leases expire first: a new primary or replica would not know of them.
                self.recall_hot_key_leases(slot, now);
            } else if self.replica(slot).is_invalid {
                proposals.entry(Proposal::Resign).or_default().insert(slot);
            } else {
                self.propose_as_primary(now, slot, additions, proposals);
            }
        }
    }

    /// Returns whether `slot` may have something to propose. Every transition into such a state
    /// calls [`Replicas::wake`].
    pub(super) fn may_propose(&self, slot: Slot) -> bool {
        let replica = self.replica(slot);
        if replica.is_invalid {
            return self.view.map.slot(slot).isr.contains(&self.view.me);
        }
        let Some(primary) = &replica.primary else { return false };
        let config = self.view.map.slot(slot);
        let is_synced_target = |follower: &Follower| {
            follower.is_synced
                && config.transfer_id_of(follower.member) == Some(follower.transfer_id)
        };
        matches!(replica.role, Role::Primary(Phase::Quiesce(_)))
            || !primary.gave_up.is_empty()
            || matches!(primary.migration_step, Some((_, MigrationStep::Remove { .. })))
            || !primary.pending_add.is_empty()
            || primary.followers.iter().any(is_synced_target)
            || self.ack_latencies.has_slow() && replica.log.has_waiting()
    }

    /// Adds the proposals for a slot of which this member is the primary.
    fn propose_as_primary(
        &mut self,
        now: Instant,
        slot: Slot,
        additions: Additions,
        proposals: &mut Proposals,
    ) {
        let map = self.map();
        let config = map.slot(slot);
        let replicas = usize::from(self.view.map.settings.replicas);
        let replica = self.replica(slot);
        let Some(primary) = &replica.primary else { return };
        let last = replica.log.last().seq;
        let mut propose = |proposal| proposals.entry(proposal).or_default().insert(slot);
        if let Role::Primary(Phase::Quiesce(to)) = replica.role
            && replica.commit == last
            && config.isr.contains(&to)
        {
            propose(Proposal::HandOver { to });
        }
        for victim in primary.gave_up.iter().filter(|member| config.isr.contains(member)) {
            mark("removal.gave-up");
            propose(Proposal::Remove { victim: *victim });
        }
        let is_slow = |member: &&Member| self.ack_latencies.is_slow(now, **member);
        if config.isr.len() > ISR_MIN_AFTER_SLOW_REMOVAL
            && replica.log.has_waiting()
            && let Some(&victim) = config.isr.iter().find(is_slow)
        {
            mark("removal.slow");
            propose(Proposal::Remove { victim });
        }
        if let Some((ver, MigrationStep::Remove { victim })) = primary.migration_step
            && ver == config.ver
            && config.isr.contains(&victim)
            && victim != self.view.me
            // With fewer data nodes than configured replicas, do not keep a draining node just to
            // reach the replica count.
            && config.isr.len() > replicas.min(map.data_node_count().max(1))
        {
            mark("removal.planned");
            propose(Proposal::Remove { victim });
        }
        if replica.role == Role::Primary(Phase::Serving) {
            self.propose_additions(now, slot, additions, proposals);
        }
    }

    /// Makes the transfer targets that follow the log required, which stops the commit until they
    /// have caught up. Proposes those that have every committed operation.
    fn propose_additions(
        &mut self,
        now: Instant,
        slot: Slot,
        additions: Additions,
        proposals: &mut Proposals,
    ) {
        let view = Arc::clone(&self.view);
        let (config, replica) = (view.map.slot(slot), self.replica_mut(slot));
        let (commit, last) = (replica.commit, replica.log.last().seq);
        let Some(primary) = replica.primary.as_deref_mut() else { return };
        let mut ready_count = 0;
        for follower in primary.followers.iter_mut().filter(|it| it.is_synced) {
            let Follower { member: target, transfer_id, matched, .. } = *follower;
            if config.transfer_id_of(target) != Some(transfer_id) {
                continue;
            }
            if !primary.pending_add.contains(&target) {
                let may_join = (matched == last || follower.is_catching_up(now))
                    && now < view.leases.held_until(target);
                if !may_join || primary.pending_add.try_push(target).is_err() {
                    continue;
                }
                follower.required_at = last;
            }
            if !follower.has_committed(commit) {
                continue;
            }
            ready_count += 1;
            // Do not defer a member that gave up: it blocks writes until it has been added and can
            // then be removed.
            if additions == Additions::Proposed || primary.gave_up.contains(&target) {
                proposals.entry(Proposal::Add { target, transfer_id }).or_default().insert(slot);
            }
        }
        let is_all_pending = ready_count > 0 && ready_count == config.transfer_targets.len();
        if additions == Additions::Deferred && is_all_pending && !primary.has_change() {
            self.scheduler.defer(self.index(slot));
        }
        self.cache_required(slot);
    }
}
