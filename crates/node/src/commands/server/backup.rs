//! The internal commands through which a backup reads entries and a restore writes them. A key
//! only selects a slot. The formats are in docs/protocol/snapshot.md.

use ringhold_cluster::codec::{Decode, Encode};
use ringhold_request::error::Failure;
use ringhold_shard::Key;
use ringhold_shard::access::with_eviction;
use ringhold_shard::staging::PartId;
use ringhold_store::budget::Refill;
use ringhold_store::entry::{Lookup, UpdateError};
use ringhold_wire::resp::table::CommandId;

use crate::commands::atomic::LockScope;
use crate::commands::{Call, CommandResult};
use crate::snapshot::import::{Import, Tally};
use crate::snapshot::page::{Page, Part, Parts, Record};
use crate::snapshot::{cut, source};

const TOO_MANY_CUTS: Failure =
    Failure::limit_text("ERR too many backups and exports are running: try again in a minute");

/// Runs a subcommand of `CLUSTER` if it is one of those here that take no key.
pub(super) fn run_keyless(call: &mut Call<'_, '_>) -> Option<CommandResult> {
    if cut::is_cut(CommandId::Cluster, call.args) {
        return Some(begin_cut(call));
    } else if call.args.is(1, "refill") {
        refill(call);
    } else {
        read_cut(&cut::Cursor::of(CommandId::Cluster, call.args)?, call);
    }
    Some(Ok(()))
}

/// `CLUSTER CUT request`. In a cluster it is a query of a survey, so all primaries are fenced.
fn begin_cut(call: &mut Call<'_, '_>) -> CommandResult {
    let request = cut::CutRequest::from_bytes(call.args.get(2)).map_err(|_| Failure::SYNTAX)?;
    let begin = |call: &mut Call<'_, '_>| source::begin(&request, call.access, call.node, call.now);
    let source = match &call.diversion {
        Some(it) if it.is_fenced() => begin(call),
        None if call.access.is_standalone() => call.atomically(LockScope::AllShards, begin),
        Some(_) | None => return Err(Failure::SYNTAX),
    };
    let source = source.ok_or(TOO_MANY_CUTS)?;
    let mut reply = call.reply();
    reply.array(1);
    reply.bulk(&source.to_bytes());
    Ok(())
}

/// `CLUSTER CUT-READ cursor`
fn read_cut(cursor: &cut::Cursor, call: &mut Call<'_, '_>) {
    let start = call.out.bytes.len();
    if source::read(cursor, call.access.shards(), call.node, call.now, &mut call.out.bytes)
        .is_none()
    {
        call.reply().array(0);
    }
    call.access.record_copy(call.out.bytes.len() - start);
}

/// `CLUSTER KEY-RESTORE key page [parts]`, and `KEY-RESTORENX`, which leaves out existing keys.
pub(crate) fn write(call: &mut Call<'_, '_>) -> CommandResult {
    let slot = call.key(2).at.slot;
    let page = Page::parse(call.args.get(3)).map_err(|_| Failure::SYNTAX)?;
    let records: Result<Vec<(Key<'_>, Record<'_>)>, _> =
        page.records().map(|record| record.map(|it| (call.key_of(it.key), it))).collect();
    let records = records.map_err(|_| Failure::SYNTAX)?;
    if call.args.len() == 4 && records.iter().any(|it| it.1.part != Part::First) {
        return Err(Failure::text("ERR a large value must be sent in staged parts"));
    }
    if records.iter().any(|(key, _)| key.at.slot != slot) {
        return Err(Failure::text("TRYAGAIN the layout of the namespace has changed"));
    }
    let tally = match call.args.len() {
        4 => write_records(&page, &records, call)?,
        _ => write_parts(&page, &records, call)?,
    };
    call.access.record_copy(page.bytes.len());
    call.reply().bulk(&tally.to_bytes());
    Ok(())
}

/// Stages the parts of one value, and installs it after the last.
fn write_parts(
    page: &Page<'_>,
    records: &[(Key<'_>, Record<'_>)],
    call: &mut Call<'_, '_>,
) -> Result<Tally, Failure> {
    let Parts { first, is_last } =
        Parts::from_bytes(call.args.get(4)).map_err(|_| Failure::SYNTAX)?;
    let (node, now, len_max) = (call.node, call.now, call.limits().operation_len_available());
    let &(key, last) = records.last().ok_or(Failure::SYNTAX)?;
    if records.iter().any(|it| it.1.key != key.bytes) {
        return Err(Failure::SYNTAX);
    }
    let keeps_existing = call.args.is(1, "key-restorenx");
    let outcome = call.access.write(key.at.slot, |shard, shards| {
        let import = Import::new(&page.header, shard.clock(key.at.slot, now), node, now);
        let is_expired = import.is_expired(&last);
        if is_expired || keeps_existing && matches!(shard.peek(key, now), Lookup::Hit(_)) {
            shard.discard_staged(key, now);
            return Ok(Tally { expired: (is_expired && is_last).into(), ..Tally::default() });
        }
        let mut is_whole = true;
        for (idx, (_, record)) in (0..).zip(records) {
            let part = PartId { number: first.number.saturating_add(idx), ..first };
            is_whole &=
                with_eviction(shards, shard, now, |it| import.stage(it, key, record, part))?;
        }
        if is_whole && is_last {
            is_whole = shard.install_staged(
                key,
                &import.metadata(&last),
                &node.content_types,
                len_max,
                now,
            )?;
        }
        Ok(Tally {
            written: (is_whole && is_last).into(),
            expired: 0,
            orphaned: (!is_whole).into(),
        })
    });
    if let Err(UpdateError::Full { retry: false }) = outcome {
        call.access.write(key.at.slot, |shard, _| shard.discard_staged(key, now));
    }
    Ok(outcome?)
}

/// Writes records that each have a whole value.
fn write_records(
    page: &Page<'_>,
    records: &[(Key<'_>, Record<'_>)],
    call: &mut Call<'_, '_>,
) -> Result<Tally, UpdateError> {
    let (slot, node, now) = (call.key(2).at.slot, call.node, call.now);
    let keeps_existing = call.args.is(1, "key-restorenx");
    call.access.write(slot, |shard, shards| {
        let mut import = Import::new(&page.header, shard.clock(slot, now), node, now);
        for (key, record) in records {
            if keeps_existing && matches!(shard.peek(*key, now), Lookup::Hit(_)) {
                continue;
            }
            with_eviction(shards, shard, now, |it| import.apply(it, *key, record))?;
        }
        Ok(import.tally)
    })
}

/// `CLUSTER REFILL`
fn refill(call: &mut Call<'_, '_>) {
    call.node.loading.extend_refill(call.now.instant);
    call.node.budget.set_refill(Refill::Restore);
    call.reply().ok();
}
