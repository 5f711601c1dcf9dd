//! The internal commands through which a backup reads a slot and a restore writes one. The key
//! only selects the slot. The formats are in docs/protocol/snapshot.md.

use ringhold_cluster::codec::{Decode, Encode, encode_bytes};
use ringhold_request::error::Failure;
use ringhold_request::limits::REPLY_LEN_MAX;
use ringhold_shard::Key;
use ringhold_shard::access::with_eviction;
use ringhold_store::entry::{Decision, UpdateError};

use crate::commands::{Call, CommandResult};
use crate::snapshot::export::{Cursor, Export, PAGE_LEN};
use crate::snapshot::import::Import;
use crate::snapshot::page::{Page, Part, Record};

/// Values up to this many bytes are read in one command, and so as of one moment.
const ATOMIC_LEN_MAX: usize = REPLY_LEN_MAX / 2;

/// `CLUSTER KEY-BACKUP key cursor`
pub(crate) fn read(call: &mut Call<'_, '_>) -> CommandResult {
    let (Key { namespace, at, .. }, node, now) = (call.key(2), call.node, call.now);
    let mut next = Some(match call.args.get(3) {
        [] => Cursor::default(),
        bytes => Cursor::from_bytes(bytes)
            .ok()
            .filter(Cursor::is_valid)
            .ok_or(Failure::text("ERR invalid cursor"))?,
    });
    let (mut pages, mut page) = (Vec::new(), Vec::new());
    call.access.read(at.slot, |shard| {
        let export = Export { shard, node, namespace, slot: at.slot, now };
        let len_max = |it: &Cursor| if it.is_within_value() { ATOMIC_LEN_MAX } else { PAGE_LEN };
        while let Some(cursor) = next.take_if(|it| pages.len() < len_max(it)) {
            next = export.read_page(cursor, &mut page);
            if page.is_empty() {
                // A slot may have any number of expired entries.
                break;
            }
            encode_bytes(&page, &mut pages);
        }
    });
    call.access.record_copy(pages.len());
    let start = call.out.bytes.len();
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(&next.map(|cursor| cursor.to_bytes()).unwrap_or_default());
    reply.bulk(&pages);
    call.check_reply_budget(start)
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
