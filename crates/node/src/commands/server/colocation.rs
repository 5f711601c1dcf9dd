//! The internal commands through which members move keys and learn rules. The formats are in
//! docs/protocol/peer.md.

use std::collections::BTreeMap;

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_request::error::Failure;
use ringhold_shard::access::with_eviction;
use ringhold_shard::watch::MovedWatch;
use ringhold_shard::{Key, ShardState, effect};
use ringhold_store::entry::Eviction;
use ringhold_store::hash::KeyHash;
use ringhold_types::id::NamespaceId;
use ringhold_types::slot::{Slot, hash_tag};

use crate::colocation::samples::Sample;
use crate::colocation::size::{self, Size};
use crate::commands::{Call, CommandResult};

/// A copy counts as read this often. As a new entry, it would be evicted for the next copies.
const ARRIVAL_READS: u8 = 3;
const HOME_IS_FULL: Failure = Failure::text("OOM the home would exceed half of the node's memory");
const INCOMPLETE: Failure = Failure::text("OOM a collection was evicted while it moved");

fn decoded<T: Decode>(idx: usize, call: &Call<'_, '_>) -> Result<T, Failure> {
    T::from_bytes(call.args.get(idx)).map_err(|_| Failure::SYNTAX)
}

/// `CLUSTER MOVE-PAGE slot phase changes [namespace watches]`. The router has checked the phase.
/// After a failure the round aborts, and its sweep deletes what has been written.
pub(super) fn move_page(call: &mut Call<'_, '_>) -> CommandResult {
    let (slot, node, now) = (decoded::<Slot>(2, call)?, call.node, call.now);
    let (_, changes) = effect::read(call.args.get(4)).map_err(|_| Failure::SYNTAX)?;
    let shard = call.access.held(slot).ok_or(Failure::SYNTAX)?;
    let namespace = changes.iter().find_map(|it| it.key()).map(|it| it.0);
    if let Some(namespace) = namespace
        && slot == Slot::home_of(namespace)
        && let len_max = node.memory_of(namespace) / 2
        && shard.store().namespace_usage(namespace).1 > len_max
        && Size::of_slot(shard, namespace, slot).len > len_max
    {
        return Err(HOME_IS_FULL);
    }
    let need = shard.store().backup_bytes_needed(slot, changes.len(), call.args.get(4).len());
    // Nothing else may be able to make space for the way out of a full home.
    let may_overdraw = node.budget.stretch_for_move(need)
        && namespace.is_some_and(|it| {
            slot != Slot::home_of(it) && shard.store().eviction(it) != Eviction::All
        });
    call.access.record_copy(call.args.get(4).len());
    call.access.write(slot, |shard, shards| {
        for change in &changes {
            let import =
                |it: &mut ShardState| it.import_moved(slot, change, &node.content_types, now);
            shard.store_mut().set_overdraft(may_overdraw);
            let imported = with_eviction(shards, shard, now, import);
            shard.store_mut().set_overdraft(false);
            imported?.then_some(()).ok_or(INCOMPLETE)?;
            if let Some((namespace, bytes)) = change.key() {
                let key = Key {
                    namespace,
                    bytes,
                    at: KeyHash { slot, hash: node.hash_seed.hash(bytes) },
                };
                (0..ARRIVAL_READS).for_each(|_| _ = shard.lookup(key, now));
            }
        }
        CommandResult::Ok(())
    })?;
    if call.args.len() > 5 {
        let namespace = decoded(5, call)?;
        let watches: Vec<MovedWatch> = decoded(6, call)?;
        call.access.write(slot, |shard, _| {
            watches.into_iter().for_each(|watch| shard.import_watch(namespace, slot, watch, now));
        });
    }
    call.reply().ok();
    Ok(())
}

/// `CLUSTER HOME slot namespace [samples | CHANGES poll]`. Without either, replies with the size
/// of each rule.
pub(super) fn home(call: &mut Call<'_, '_>) -> CommandResult {
    let (slot, namespace) = (decoded::<Slot>(2, call)?, decoded::<NamespaceId>(3, call)?);
    if call.args.len() > 5 {
        let (poll, now) = (decoded(5, call)?, call.now);
        let changes = call.access.write(slot, |shard, _| shard.poll_home(slot, poll, now));
        call.reply().bulk(&changes.to_bytes());
        return Ok(());
    }
    if call.args.len() > 4 {
        decoded::<Vec<Sample>>(4, call)?
            .into_iter()
            .for_each(|it| call.node.samples.add(namespace, it));
        call.reply().ok();
        return Ok(());
    }
    let record =
        call.node.layouts().colocations().namespaces.get(&namespace).cloned().unwrap_or_default();
    let mut sizes = BTreeMap::new();
    call.access.read(slot, |shard| {
        for rule in record.wanted().iter().chain(record.in_force()) {
            let estimate =
                || size::in_slot(shard, namespace, slot, &|key| rule.matches(hash_tag(key)));
            sizes.entry(rule.clone()).or_insert_with(estimate);
        }
    });
    call.reply().bulk(&sizes.to_bytes());
    Ok(())
}
