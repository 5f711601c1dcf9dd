//! The lock on a member's keys in some namespaces, for a program with a command such as `KEYS`.
//!
//! A fence blocks plain writes and younger attempts. It is not replicated: a change of primary or
//! an older attempt simply removes it. Its attempt commits only if every member then returns the
//! [`FenceToken`] that it gave at first.
//!
//! If all its commands are `KEYS` with a prefix, plain writes to other keys pass.
//!
//! A rebalancing hands slots over in many waves, each of which would break the fence. So planned
//! handovers give way, for a bounded time.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::encoded_struct;
use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_cluster::replication::Replicas;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_types::id::{MapIdx, NamespaceId};
use ringhold_types::time::{Duration, Instant};

use super::{AttemptId, Contention, Intents, Locks, OVERDUE_TIME};
use crate::shard::ShardState;
use crate::shard::access::Access;

/// The writes that a fence has delayed get as much time as it took, within these bounds. The lower
/// one exceeds the interval at which they are retried.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time that an attempt gets to raise its fence again.
const RETRY_TIME: Duration = Duration::from_millis(500);
/// Under constant fences, handovers give way to those that begin within this time, and are then
/// accepted for [`RETRY_TIME`].
const DEFERRAL_MAX: Duration = Duration::from_secs(10);
/// A fence keeps this many bytes of its prefix.
const PREFIX_LEN_MAX: usize = 32;

/// A set of namespaces, by their ids modulo 64. A collision merely fences too much.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceSet(u64);

impl NamespaceSet {
    pub const ALL: Self = Self(u64::MAX);

    #[must_use]
    pub fn of(namespace: NamespaceId) -> Self {
        Self(1 << (namespace.0 % 64))
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[must_use]
    pub fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl FromIterator<NamespaceId> for NamespaceSet {
    fn from_iter<I: IntoIterator<Item = NamespaceId>>(all: I) -> Self {
        all.into_iter().map(Self::of).fold(Self::default(), Self::union)
    }
}

/// The keys that a fence covers. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct FenceScope {
    namespaces: NamespaceSet,
    prefix: [u8; PREFIX_LEN_MAX],
    prefix_len: usize,
}

impl FenceScope {
    /// Returns a scope with at least the keys in `namespaces` that start with `prefix`.
    #[must_use]
    pub fn new(namespaces: NamespaceSet, prefix: &[u8]) -> Self {
        let prefix_len = prefix.len().min(PREFIX_LEN_MAX);
        let mut scope = Self { namespaces, prefix_len, ..Self::default() };
        scope.prefix[..prefix_len].copy_from_slice(&prefix[..prefix_len]);
        scope
    }

    /// Returns a scope that covers both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        let common = self.prefix().iter().zip(other.prefix()).take_while(|(a, b)| a == b).count();
        let namespaces = self.namespaces.union(other.namespaces);
        match [self, other].map(|it| it.namespaces == NamespaceSet::default()) {
            [true, _] => other,
            [false, true] => self,
            [false, false] => Self { namespaces, prefix_len: common, ..self },
        }
    }

    fn prefix(&self) -> &[u8] {
        &self.prefix[..self.prefix_len]
    }
}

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
    rank: (u64, AttemptId),
    has_delayed_writes: bool,
    scope: FenceScope,
    token: FenceToken,
    since: Instant,
}

/// One shard's part of the member's fence.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    pub(super) current: Option<Fence>,
    raised_count: u64,
    paused_until: Instant,
    /// Until when an attempt that has lost its fence may raise it again.
    expected_until: Instant,
    /// When handovers were first and last deferred.
    deferral: Option<(Instant, Instant)>,
    /// Until when they are accepted, because that has lasted too long.
    accepting_until: Instant,
}

impl Intents {
    /// Removes the fence if `predicate` holds for its attempt.
    fn lower_fence_if(&mut self, now: Instant, predicate: impl FnOnce(AttemptId) -> bool) {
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
        if current
            .replace(Fence {
                rank,
                has_delayed_writes: false,
                scope: FenceScope::default(),
                token,
                since: now,
            })
            .is_none()
        {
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
    /// delayed are still owed time.
    #[must_use]
    pub fn is_fence_early(&self, now: Instant) -> bool {
        now < self.log.intents.fencing.paused_until
    }

    /// Removes the fence of attempt `id`, if the shard has it.
    pub fn lower_fence(&mut self, id: AttemptId, now: Instant) {
        self.log.intents.lower_fence_if(now, |it| it == id);
    }

    /// Keeps handovers deferred for a moment, because an attempt is about to start over.
    pub fn expect_fence(&mut self, now: Instant) {
        self.log.intents.fencing.expected_until = now.after(RETRY_TIME);
    }

    /// Returns whether to ignore an order to hand a slot over. The metadata leader repeats it.
    pub(in crate::shard) fn defers_handover(&mut self, now: Instant) -> bool {
        // A node that drains may be stopping, with a deadline.
        let is_leaving = self.replicas().map(Replicas::view).is_some_and(|view| {
            view.map.node(view.me.node).is_some_and(|it| it.state.is_draining())
        });
        let Fencing { current, expected_until, deferral, accepting_until, .. } =
            &mut self.log.intents.fencing;
        let recent = deferral.take().filter(|(_, last)| now.since(*last) < DEFERRAL_MAX);
        if is_leaving || now < *accepting_until || current.is_none() && now >= *expected_until {
            return false;
        }
        // A program that lost its fence after a fixed time could never finish if it took longer.
        let first = recent.map_or(now, |it| it.0);
        if current.map_or(now, |it| it.since).since(first) >= DEFERRAL_MAX {
            *accepting_until = now.after(RETRY_TIME);
            return false;
        }
        *deferral = Some((first, now));
        true
    }

    /// Removes the fence if it covers one of `written`, for a write that does not wait for it.
    pub fn break_fence(&mut self, written: NamespaceSet, now: Instant) {
        let is_covered = self.fence_over(|| written).is_some();
        self.log.intents.lower_fence_if(now, |_| is_covered);
    }

    /// Removes the fence if this member has gained or lost a slot since the `old` map.
    pub(in crate::shard) fn check_fence(&mut self, old: &Map, new: &View, now: Instant) {
        let tenure = |map: &Map, slot| {
            let config = map.slot(slot);
            (config.primary == Some(new.me)).then_some((config.epoch, config.generation))
        };
        if self.fenced_by().is_some()
            && self.slots().any(|it| tenure(old, it) != tenure(&new.map, it))
        {
            self.break_fence(NamespaceSet::ALL, now);
            self.expect_fence(now);
        }
    }

    /// Returns the rank of the fence if it covers one of the namespaces that a request has `used`.
    #[inline]
    pub fn fence_over(&self, used: impl FnOnce() -> NamespaceSet) -> Option<(u64, AttemptId)> {
        let fence = self.log.intents.fencing.current.as_ref()?;
        fence.scope.namespaces.intersects(used()).then_some(fence.rank)
    }

    /// Returns the prefix of all keys that the fence covers, unless that is empty.
    #[must_use]
    pub fn fenced_prefix(&self) -> Option<&[u8]> {
        Some(self.log.intents.fencing.current.as_ref()?.scope.prefix()).filter(|it| !it.is_empty())
    }

    /// Like [`Self::contention`], for the fence. A plain write that must wait earns a pause.
    pub fn fence_contention(
        &mut self,
        locks: &Locks,
        rank: Option<(u64, AttemptId)>,
        used: impl FnOnce() -> NamespaceSet,
    ) -> Contention {
        match (self.fence_over(used), rank) {
            (Some(fence), Some(rank)) if rank > fence => Contention::Yield,
            (Some(_), None) if locks.has_write() => {
                self.log
                    .intents
                    .fencing
                    .current
                    .iter_mut()
                    .for_each(|it| it.has_delayed_writes = true);
                Contention::Wait
            }
            _ => Contention::Free,
        }
    }

    /// Returns the rank of each attempt that has a fence, or a pending write to `namespaces` in
    /// this member's slots.
    fn lock_holders(&self, namespaces: NamespaceSet) -> impl Iterator<Item = (u64, AttemptId)> {
        let Intents { by_slot, fencing, .. } = &self.log.intents;
        let served = by_slot
            .iter()
            .filter(|(slot, _)| self.is_primary(**slot) && !without(Rule::FenceDrains));
        let ranks = served
            .flat_map(|(_, all)| all)
            .filter(move |(_, it)| it.value.written().intersects(namespaces))
            .map(|(id, it)| (it.value.since_us, *id));
        ranks.chain(fencing.current.map(|it| it.rank))
    }
}

impl Access<'_> {
    /// Adds `scope` to the fence of the attempt with `rank`. All shards must be locked.
    /// The result is [`Contention::Free`] once no other attempt has a pending write to its
    /// namespaces here.
    pub fn raise_fence(
        &mut self,
        rank: (u64, AttemptId),
        scope: FenceScope,
        map: MapIdx,
        now: Instant,
    ) -> Contention {
        let namespaces = scope.namespaces;
        let is_raised = self.fence_token(rank.1).is_some();
        let (mut oldest, mut may_raise) = (rank, true);
        for shard in self.held_mut() {
            oldest = shard.lock_holders(namespaces).fold(oldest, Ord::min);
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
        for fence in self.held_mut().flat_map(|it| &mut it.log.intents.fencing.current) {
            fence.scope = fence.scope.union(scope);
        }
        let is_drained =
            self.held_mut().all(|shard| shard.lock_holders(namespaces).all(|it| it == rank));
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
