//! The lock on all keys of a member, for a program with a command such as `KEYS`.
//!
//! A fence blocks plain writes and younger attempts. It is not replicated: a new map or an
//! older attempt simply removes it. Its attempt commits only if every member then returns the
//! [`FenceToken`] that it gave at first.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::encoded_struct;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_types::id::MapIdx;
use ringhold_types::time::{Duration, Instant};

use super::{AttemptId, Contention, Intents, OVERDUE_TIME};
use crate::shard::ShardState;
use crate::shard::access::Access;

/// The writes that a fence has delayed get as much time as it took, within these bounds. The lower
/// one exceeds the interval at which they are retried.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Identifies one uninterrupted fence of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceToken {
    map: MapIdx,
    number: u64,
}

encoded_struct!(FenceToken { map, number });

#[derive(Clone, Copy, Debug)]
pub(super) struct Fence {
    /// The arrival time and the id of its attempt.
    pub(super) rank: (u64, AttemptId),
    pub(super) has_delayed_writes: bool,
    token: FenceToken,
    since: Instant,
}

/// One shard's part of the member's fence.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    pub(super) current: Option<Fence>,
    raised_count: u64,
    paused_until: Instant,
}

impl Intents {
    /// Removes the fence if `predicate` holds for its attempt.
    pub(in crate::shard) fn lower_fence_if(
        &mut self,
        now: Instant,
        predicate: impl FnOnce(AttemptId) -> bool,
    ) {
        let Some(fence) = self.fencing.current.take_if(|it| predicate(it.rank.1)) else { return };
        self.node.len.fetch_sub(1, Relaxed);
        if fence.has_delayed_writes {
            let pause = now.since(fence.since) + self.fencing.paused_until.since(now);
            self.fencing.paused_until = now.after(pause.clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    fn raise_fence(&mut self, rank: (u64, AttemptId), map: MapIdx, now: Instant) {
        let Fencing { current, raised_count, .. } = &mut self.fencing;
        *raised_count += 1;
        let token = FenceToken { map, number: *raised_count };
        if current.replace(Fence { rank, has_delayed_writes: false, token, since: now }).is_none() {
            // The search for overdue attempts runs only while this count is positive.
            self.node.len.fetch_add(1, Relaxed);
        }
    }
}

impl ShardState {
    /// Returns the attempt that has fenced the shard, if any.
    #[inline]
    #[must_use]
    pub fn fenced_by(&self) -> Option<AttemptId> {
        self.log.intents.fencing.current.as_ref().map(|it| it.rank.1)
    }

    /// Like [`Self::fenced_by`], for an attempt whose coordinator may be gone.
    #[must_use]
    pub fn overdue_fence(&self, now: Instant) -> Option<AttemptId> {
        self.log
            .intents
            .fencing
            .current
            .filter(|it| now.since(it.since) >= OVERDUE_TIME)
            .map(|it| it.rank.1)
    }

    /// Returns whether it is too early for another fence, because the writes that the last one has
    /// delayed are still owed time. An attempt that holds no lock passes its `rank`, and also waits
    /// for an older fence.
    #[must_use]
    pub fn is_fence_early(&self, rank: Option<(u64, AttemptId)>, now: Instant) -> bool {
        let Fencing { current, paused_until, .. } = &self.log.intents.fencing;
        now < *paused_until || current.zip(rank).is_some_and(|(fence, rank)| fence.rank < rank)
    }

    /// Removes the fence of attempt `id`, if the shard has it.
    pub fn lower_fence(&mut self, id: AttemptId, now: Instant) {
        self.log.intents.lower_fence_if(now, |it| it == id);
    }

    /// Removes the fence, for a write of an older attempt.
    pub fn break_fence(&mut self, now: Instant) {
        self.log.intents.lower_fence_if(now, |_| true);
    }

    /// Returns the rank of each attempt that has a fence or an intent in this member's slots.
    fn lock_holders(&self) -> impl Iterator<Item = (u64, AttemptId)> {
        let Intents { by_slot, fencing, .. } = &self.log.intents;
        let served = by_slot
            .iter()
            .filter(|(slot, _)| self.is_primary(**slot) && !without(Rule::FenceDrains));
        let ranks = served.flat_map(|(_, all)| all).map(|(id, it)| (it.value.since_us, *id));
        ranks.chain(fencing.current.map(|it| it.rank))
    }
}

impl Access<'_> {
    /// Fences all shards, which must be locked, for the attempt with `rank`. The result is
    /// [`Contention::Free`] once no other attempt has an intent in this member's slots.
    pub fn raise_fence(&mut self, rank: (u64, AttemptId), map: MapIdx, now: Instant) -> Contention {
        let is_raised = self.fence_token(rank.1).is_some();
        let (mut oldest, mut may_raise) = (rank, true);
        for shard in self.held_mut() {
            oldest = shard.lock_holders().fold(oldest, Ord::min);
            may_raise &= shard.replicas().is_some_and(|it| it.view().map.idx == map);
        }
        if oldest < rank {
            self.held_mut().for_each(|shard| shard.lower_fence(rank.1, now));
            return Contention::Yield;
        }
        match (is_raised, may_raise) {
            (false, false) => return Contention::Wait,
            (false, true) => {
                self.held_mut().for_each(|it| it.log.intents.raise_fence(rank, map, now));
            }
            (true, _) => {}
        }
        let is_drained = self.held_mut().all(|shard| shard.lock_holders().all(|it| it == rank));
        if is_drained { Contention::Free } else { Contention::Wait }
    }

    /// Returns the token of the fence of attempt `id`, if every shard has that fence.
    #[must_use]
    pub fn fence_token(&self, id: AttemptId) -> Option<FenceToken> {
        let mut tokens = Vec::new();
        self.read_each(|shard| {
            tokens.push(
                shard.log.intents.fencing.current.filter(|it| it.rank.1 == id).map(|it| it.token),
            );
        });
        tokens.pop()?.filter(|last| tokens.iter().all(|it| *it == Some(*last)))
    }
}
