//! The internal commands through which a backup reads a slot and a restore writes one. The key
//! only selects the slot. The formats are in docs/protocol/snapshot.md.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::codec::{Decode, Encode, encode_bytes};
use ringhold_cluster::encoded_struct;
use ringhold_request::error::Failure;
use ringhold_shard::access::with_eviction;
use ringhold_shard::{Key, ShardState};
use ringhold_store::budget::Refill;
use ringhold_store::entry::{Decision, UpdateError};
use ringhold_types::time::Now;

use crate::commands::{Call, CommandResult};
use crate::snapshot::export::Export;
use crate::snapshot::import::Import;
use crate::snapshot::page::{Page, Part, Record};
use crate::state::NodeState;

/// Number of times that a slot starts over before its backup fails.
const RESTARTS_MAX: u8 = 8;

/// The position in a slot, whose capture the primary keeps.
#[derive(Default)]
struct Cursor {
    /// It changes with each page, so a repeated request finds no capture and cannot skip a page.
    id: u128,
    restart_count: u8,
}
encoded_struct!(Cursor { id, restart_count });

/// `CLUSTER KEY-BACKUP key cursor`
pub(crate) fn read(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, cursor, node, now) = (call.key(2), call.args.get(3), call.node, call.now);
    let (next, pages) =
        call.access.write(key.at.slot, |shard, _| read_page(shard, key, cursor, node, now))?;
    call.access.record_copy(pages.len());
    // A page cannot be read twice, so the reply is never deferred. Its length is bounded.
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(&next);
    reply.bulk(&pages);
    Ok(())
}

/// Returns the next cursor and a list of pages. Without its capture, the slot starts over.
pub(crate) fn read_page(
    shard: &mut ShardState,
    Key { namespace, at, .. }: Key<'_>,
    cursor: &[u8],
    node: &NodeState,
    now: Now,
) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    // The previous primary may run an older release, with another kind of cursor.
    let Cursor { id, mut restart_count } = Cursor::from_bytes(cursor).unwrap_or_default();
    let kept = shard.store_mut().take_capture(id, namespace, at.slot);
    let (export, mut pages, mut page) =
        (Export { shard, node, namespace, slot: at.slot, now }, Vec::new(), Vec::new());
    if kept.is_none() && !cursor.is_empty() {
        if restart_count >= RESTARTS_MAX {
            return Err(Failure::text(
                "ERR a slot keeps changing faster than the backup reads it: write to a faster \
                 disk, or when there are fewer writes",
            ));
        }
        restart_count += 1;
        encode_bytes(&export.header().to_bytes(), &mut pages);
    }
    let mut capture = kept.unwrap_or_else(|| export.begin());
    let has_more = export.read_page(&mut capture, &mut page);
    if !page.is_empty() {
        encode_bytes(&page, &mut pages);
    }
    if !has_more {
        return Ok((Vec::new(), pages));
    }
    let number = node.process.random_count.fetch_add(1, Relaxed);
    let id = u128::from(node.hash_seed.hash(node.run_id.as_bytes()) | 1) << 64 | u128::from(number);
    shard.store_mut().keep_capture(id, capture, now.unix());
    Ok((Cursor { id, restart_count }.to_bytes(), pages))
}

/// `CLUSTER KEY-RESTORE key page`
pub(crate) fn write(call: &mut Call<'_, '_>) -> CommandResult {
    let (slot, node, now) = (call.key(2).at.slot, call.node, call.now);
    let page = Page::parse(call.args.get(3)).map_err(|_| Failure::SYNTAX)?;
    let records: Result<Vec<(Key<'_>, Record<'_>)>, _> =
        page.records().map(|record| record.map(|it| (call.key_of(it.key), it))).collect();
    let records = records.map_err(|_| Failure::SYNTAX)?;
    if records.iter().any(|(key, _)| key.at.slot != slot) {
        return Err(Failure::text("TRYAGAIN the layout of the namespace has changed"));
    }
    let tally = call.access.write(slot, |shard, shards| {
        let mut import = Import::new(&page.header, shard.clock(slot, now), node, now);
        for (key, record) in &records {
            let written = with_eviction(shards, shard, now, |it| import.apply(it, *key, record));
            let is_final = matches!(
                written,
                Err(UpdateError::Full { retry: false } | UpdateError::TooLarge { .. })
            );
            if is_final && record.part != Part::First {
                // The earlier parts must not pass for the whole value.
                shard.update(*key, now, |_| Decision::Delete)?;
            }
            written?;
        }
        Ok::<_, UpdateError>(import.tally)
    })?;
    call.access.record_copy(page.bytes.len());
    call.reply().bulk(&tally.to_bytes());
    Ok(())
}

/// `CLUSTER REFILL`
pub(super) fn refill(call: &mut Call<'_, '_>) {
    call.node.loading.extend_refill(call.now.instant);
    call.node.budget.set_refill(Refill::Restore);
    call.reply().ok();
}
