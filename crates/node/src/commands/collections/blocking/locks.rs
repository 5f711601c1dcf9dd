//! The key locks of a blocking pop's attempts (docs/design/cross-slot.md).
//!
//! A pop from two slots needs no transaction, because it writes only one. Its first attempt pops
//! from the first key or else takes a *priority lock*, which keeps that key absent. Its second
//! attempt pops from the second key if the lock is still valid. An attempt that cannot do its part
//! replies [`CONTENDED`], and the command then runs as a transaction.

use ringhold_cluster::testing::coverage::mark;
use ringhold_cluster::testing::mutants::{Rule, without};
use ringhold_shard::intents::{Contention, Intent, Locks, Mode, NamespaceSet, Status, Transition};
use ringhold_shard::messaging::caller::PriorityLock;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::Lookup;
use ringhold_types::time::Now;

use crate::commands::Call;
use crate::connection::blocked::CONTENDED;

/// Returns the locks for a pop from `keys`, and their mode. It only reads if all are absent.
pub(crate) fn locks_for_pop(keys: &[Key<'_>], shard: &ShardState, now: Now) -> (Locks, Mode) {
    let is_present = |key: &Key<'_>| matches!(shard.peek(*key, now), Lookup::Hit(_));
    let mode = if keys.iter().any(is_present) { Mode::Write } else { Mode::Read };
    let mut locks = Locks::default();
    keys.iter().for_each(|key| locks.add(Some(key.at.hash), mode));
    (locks, mode)
}

/// Runs `pop`, an attempt on `key` that has a priority `lock`. Returns whether it was served.
pub(super) fn run<E>(
    key: Key<'_>,
    lock: PriorityLock,
    call: &mut Call<'_, '_>,
    pop: impl FnOnce(&mut Call<'_, '_>) -> Result<bool, E>,
) -> Result<bool, E> {
    let (start, is_second) = (call.out.bytes.len(), key.at.slot == lock.id.anchor);
    let may_pop = !is_second || may_pop_second(key, lock, call);
    if may_pop && pop(call)? {
        return Ok(true);
    }
    if !may_pop || !is_second && !lock_first(key, lock, call) {
        mark("blocking.yielded");
        call.out.bytes.truncate(start);
        call.out.bytes.extend_from_slice(CONTENDED);
    }
    Ok(false)
}

/// Returns false if the key is present, or if there is no memory for the lock.
fn lock_first(key: Key<'_>, lock: PriorityLock, call: &mut Call<'_, '_>) -> bool {
    let (PriorityLock { id, since_us }, slot, now) = (lock, key.at.slot, call.now);
    call.access.write(slot, |shard, _| {
        let (locks, mode) = locks_for_pop(&[key], shard, now);
        if mode == Mode::Write || !shard.admits_intent(since_us) {
            return false;
        }
        if !without(Rule::PriorityLock) {
            let intent = Intent { since_us, locks, ..Intent::default() };
            shard.transition(slot, Transition::Prepare { id, intent }, now);
        }
        true
    })
}

/// Returns false if the lock may have been released, or if an older transaction has the key. That
/// transaction may be waiting for the lock.
fn may_pop_second(key: Key<'_>, lock: PriorityLock, call: &mut Call<'_, '_>) -> bool {
    let (slot, now) = (key.at.slot, call.now);
    call.access.write(slot, |shard, _| {
        let (locks, mode) = locks_for_pop(&[key], shard, now);
        let used = NamespaceSet::of(key.namespace);
        let may_pop = shard.status_of(lock.id) == Status::Running
            && shard.fence_contention(&locks, Some(lock.rank()), || used) == Contention::Free
            && shard.contention(slot, &locks, Some(lock.rank()), now.instant) == Contention::Free;
        if may_pop && mode == Mode::Write {
            mark("blocking.popped-second");
            shard.break_fence(used, now.instant);
        }
        may_pop
    })
}
