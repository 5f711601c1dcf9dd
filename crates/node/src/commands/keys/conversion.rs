//! Moves the entries of a frozen namespace to the slots of its new layout, in bounded steps.
//!
//! The node must be the only holder of every slot. The walk empties one shard after another, so
//! that their memory becomes free for the entries that follow.

use std::sync::Arc;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::output::Output;
use ringhold_shard::access::Access;
use ringhold_shard::client_registry::ClientEntry;
use ringhold_shard::{Key, ShardState};
use ringhold_store::entry::{EntryRef, Lookup};
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::Slot;

use crate::commands::keys::keyspace::ScanPosition;
use crate::commands::{Call, CommandResult, keys};
use crate::connection::ConnectionState;
use crate::namespaces::configure;
use crate::state::BatchContext;
use crate::stats::Counts;

/// Work after which a step ends, in bytes touched. It takes a few milliseconds.
const STEP_WORK_MAX: u64 = 512 * 1024;
/// Bytes of entries whose keys are listed at once.
const SCAN_LEN: usize = 16 * 1024;

/// Moves some entries, starting at `from`. Returns where to continue, or `None` at the end.
///
/// # Errors
///
/// The reason why an entry cannot be moved. It stays where it is.
pub(crate) fn step(
    id: NamespaceId,
    from: ScanPosition,
    ctx: BatchContext<'_>,
) -> Result<Option<ScanPosition>, Failure> {
    let Some(namespace) = ctx.node.namespaces.all().into_iter().find(|it| it.id == id) else {
        return Ok(None);
    };
    // The home shard is soon the fullest, and would evict instead of having the others compacted.
    let mut protected = namespace.clone();
    protected.policy.is_evicted = false;
    let next = configure(ctx.shards, &protected, ctx.now)
        .map_err(Failure::from)
        .and_then(|_| move_entries(id, from, ctx));
    configure(ctx.shards, &namespace, ctx.now)?;
    next
}

fn move_entries(
    namespace: NamespaceId,
    mut from: ScanPosition,
    BatchContext { shards, node, now }: BatchContext<'_>,
) -> Result<Option<ScanPosition>, Failure> {
    let record = ClientEntry::new(0, "layout:0".into(), "layout:0".into(), now.unix());
    let mut state = ConnectionState::new(Arc::new(record));
    state.namespace = namespace;
    let mut call = Call {
        node,
        state: &mut state,
        access: &mut Access::each(shards),
        now,
        args: Args { input: &[], ranges: &[] },
        large: &mut [],
        diversion: None,
        may_exceed_budget: true,
        counts: &mut Counts::default(),
        out: &mut Output::default(),
    };
    let mut work = 0;
    while work < STEP_WORK_MAX {
        from = match (move_some(from, &mut call)?, next_slot(from.slot, shards.count())) {
            (Some(fragment), _) => ScanPosition { fragment, ..from },
            (None, Some(slot)) => ScanPosition { slot, fragment: 0 },
            (None, None) => return Ok(None),
        };
        work += call.access.take_work();
    }
    Ok(Some(from))
}

/// Returns the next slot of the same shard, or else the first slot of the next shard.
fn next_slot(slot: Slot, shard_count: usize) -> Option<Slot> {
    let slot_at = |idx: usize| u16::try_from(idx).ok().and_then(Slot::new);
    let next_shard = Some(slot.index() % shard_count + 1).filter(|idx| *idx < shard_count);
    slot_at(slot.index() + shard_count).or_else(|| slot_at(next_shard?))
}

/// Moves the next entries of one slot. Returns the fragment at which the slot continues.
fn move_some(
    ScanPosition { slot, fragment }: ScanPosition,
    call: &mut Call<'_, '_>,
) -> Result<Option<u32>, Failure> {
    if call.home_slot() == Some(slot) {
        return Ok(None);
    }
    let (namespace, mut keys) = (call.state.namespace, Vec::new());
    let next = call.access.read(slot, |shard| {
        let clock = shard.clock(slot, call.now);
        let list = |entry: EntryRef<'_>| keys.push(entry.key().to_vec());
        shard.store().scan(namespace, slot, fragment, SCAN_LEN, clock, list)
    });
    call.access.record_visits(keys.len() as u64);
    for key in &keys {
        let target = call.key_of(key);
        if target.at.slot != slot {
            move_one(Key { at: KeyHash { slot, ..target.at }, ..target }, target, call)?;
        }
    }
    Ok(next)
}

fn move_one(source: Key<'_>, target: Key<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    let budget = &call.node.budget;
    let mut attempt = || {
        let moved = try_move(source, target, call);
        // Making space for another entry may have evicted this one.
        let is_present =
            |shard: &ShardState| matches!(shard.peek(source, call.now), Lookup::Hit(_));
        match moved {
            Err(failure) if call.access.read(source.at.slot, is_present) => Err(failure),
            Ok(()) | Err(_) => Ok(()),
        }
    };
    let Err(failure) = attempt() else { return Ok(()) };
    // An entry exists twice while it moves. In memory that is full of entries that may not be
    // evicted, the alternative to exceeding the limit for that moment would be to lose it.
    let limit = budget.limit();
    let raised = limit.saturating_mul(2);
    budget.set_limit(raised).map_err(|_| failure)?;
    let result = attempt();
    // An operator may have set another limit meanwhile.
    if budget.limit() == raised {
        budget.set_limit(limit).expect("the limit was valid before");
    }
    result
}

fn try_move(source: Key<'_>, target: Key<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    let mute = |call: &mut Call<'_, '_>, namespace| {
        for key in [source, target] {
            call.access.write(key.at.slot, |shard, _| shard.mute_events(namespace));
        }
    };
    mute(call, Some(source.namespace));
    let moved = move_value(source, target, call);
    mute(call, None);
    moved
}

fn move_value(source: Key<'_>, target: Key<'_>, call: &mut Call<'_, '_>) -> CommandResult {
    let shards = call.access.shards();
    let has_trees = call.access.read(source.at.slot, |shard| {
        matches!(shard.peek(source, call.now), Lookup::Hit(entry) if entry.trees().is_some())
    });
    if !has_trees {
        // The source's shard stays unlocked, so that it can be compacted to free memory.
        return keys::move_between(call, source, target, true).map(drop);
    }
    let both = [source, target].map(|key| shards.shard_of(key.at.slot));
    let unlocked = std::mem::replace(call.access, Access::holding(shards, both));
    let moved = keys::move_between(call, source, target, true);
    *call.access = unlocked;
    moved.map(drop)
}
