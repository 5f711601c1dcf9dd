//! `SWAPDB`: exchanges the keys of two databases.
//!
//! A database is part of the location of every entry, on every replica, so the entries move. The
//! command works like a script that reads both databases, clears them and writes them again. It is
//! therefore atomic in a cluster too, and within the limits of a transaction.

use ringhold_request::error::Failure;
use ringhold_request::number::parse_i64;
use ringhold_request::output::{Output, copy_inserts};
use ringhold_types::id::NamespaceId;
use ringhold_wire::resp::reply::Item;
use ringhold_wire::resp::table::CommandId;

use crate::commands::atomic::LockScope;
use crate::commands::{ANY_HEADER, Call, CommandResult, header_for_import};
use crate::connection::transaction::Queue;
use crate::databases::parse_database;
use crate::encoding::{elements, head};

/// The key, the header and the value of an entry.
type Exported = [Vec<u8>; 3];

/// `SWAPDB index1 index2`
pub(crate) fn swapdb(call: &mut Call<'_, '_>) -> CommandResult {
    if call.state.is_cluster_view {
        return Err(Failure::text("ERR SWAPDB is not allowed in cluster mode"));
    }
    for (idx, error) in [(1, "ERR invalid first DB index"), (2, "ERR invalid second DB index")] {
        parse_i64(call.args.get(idx))
            .and_then(|it| i32::try_from(it).ok())
            .ok_or_else(|| Failure::text(error))?;
    }
    let pair = [parse_database(call.args.get(1))?, parse_database(call.args.get(2))?];
    if call.diversion.is_none() && !call.access.is_standalone() {
        return Err(Failure::text(
            "ERR SWAPDB needs transactions across slots: finish the upgrade, and run `ringhold ns \
             update NAME --cross-slot-transactions allow` for the selected database",
        ));
    }
    if pair[0] != pair[1] {
        let selected = call.state.namespace;
        let result = call.transact(LockScope::AllShards, |call| swap(pair, call));
        call.state.namespace = selected;
        result?;
    }
    call.reply().ok();
    Ok(())
}

fn swap(pair: [NamespaceId; 2], call: &mut Call<'_, '_>) -> CommandResult {
    let mut len = 0;
    let contents = [export(pair[0], &mut len, call)?, export(pair[1], &mut len, call)?];
    for (namespace, entries) in pair.into_iter().rev().zip(&contents) {
        call.state.namespace = namespace;
        run(CommandId::FlushDb, &[b"FLUSHDB"], call)?;
        for [key, header, value] in entries {
            run(
                CommandId::Cluster,
                &[b"CLUSTER", b"KEY-IMPORT", key, ANY_HEADER, header, value],
                call,
            )?;
        }
    }
    Ok(())
}

/// Returns all entries of a database, and adds their bytes to `len`.
fn export(
    namespace: NamespaceId,
    len: &mut usize,
    call: &mut Call<'_, '_>,
) -> Result<Vec<Exported>, Failure> {
    call.state.namespace = namespace;
    let (list, mut entries) = (run(CommandId::Keys, &[b"KEYS", b"*"], call)?, Vec::new());
    let keys = elements(&list);
    if let Some(replay) = call.diversion.as_mut().filter(|it| it.is_replayed()) {
        if keys.len() > CLUSTER_KEYS_MAX {
            return Err(TOO_MANY);
        }
        replay.expect_calls(2 * keys.len());
    }
    for key in keys.into_iter().filter_map(bulk) {
        let reply = run(CommandId::Cluster, &[b"CLUSTER", b"KEY-EXPORT", key], call)?;
        *len += size_of::<Exported>() + key.len() + reply.len();
        call.limits().admit_across_slots(*len).map_err(|_| TOO_LARGE)?;
        if let [header, value] = elements(&reply)[..]
            && let Some(header) =
                bulk(header).and_then(|it| header_for_import(it, CommandId::SwapDb))
        {
            entries.push([key.to_vec(), header, bulk(value).unwrap_or_default().to_vec()]);
        }
    }
    Ok(entries)
}

/// In a cluster, all writes wait while the keys move one by one.
const CLUSTER_KEYS_MAX: usize = 1000;
const TOO_MANY: Failure = Failure::limit_text(
    "ERR SWAPDB in a cluster takes at most 1000 keys per database, because it blocks all writes: let \
     the clients select the other database instead",
);
const TOO_LARGE: Failure = Failure::limit_text(
    "ERR SWAPDB copies both databases, and they exceed 256 MiB or half of --memory: let the clients \
     select the other database instead",
);

fn bulk(reply: &[u8]) -> Option<&[u8]> {
    if let Item::Bulk(bytes) = head(reply)? { Some(bytes) } else { None }
}

/// Runs one step and returns its reply. Any error counts as a limit, which undoes the earlier
/// steps.
fn run(id: CommandId, argv: &[&[u8]], call: &mut Call<'_, '_>) -> Result<Vec<u8>, Failure> {
    let (command, mut out, mut reply) = (Queue::of(id, argv), Output::default(), Vec::new());
    let (_, args) = command.iter().next().expect("the queue has the command");
    let result = Call { out: &mut out, ..call.with_args(args) }.run_in_transaction(id);
    result.map_err(|it| if it.is_limit() { it } else { Failure::limit(it.text.into()) })?;
    copy_inserts(&out.bytes, 0, &out.inserts, &mut reply);
    match head(&reply) {
        Some(Item::Error(text)) => Err(Failure::limit(String::from_utf8_lossy(text).into())),
        _ => Ok(reply),
    }
}
