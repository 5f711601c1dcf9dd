//! The commands that a server logs, in an append-only file or to a replica: which keys they use,
//! and how they differ from what a client may send.

use ringhold_wire::rdb::aof::Command;
use ringhold_wire::rdb::file::Entry;
use ringhold_wire::rdb::{Encoded, RdbError};
use ringhold_wire::resp::table::{self, CommandId};

/// Returns the command's row in the table, or `None` if Ringhold lacks the command.
pub(super) fn row_of(command: Command<'_>) -> Option<&'static table::Command> {
    let row = table::find(command.arg(0))?.command();
    if row.subcommands.is_empty() { Some(row) } else { row.subcommand(command.arg(1)) }
}

/// Returns whether a command leaves all keys and libraries as they are.
pub(super) fn is_irrelevant(command: Command<'_>) -> bool {
    ["ping", "replconf", "publish", "spublish"].iter().any(|name| command.is(0, name))
}

/// Returns the keys that a command names. `SORT` may also read others.
pub(super) fn keys_of<'a>(
    command: Command<'a>,
    row: &'static table::Command,
) -> impl Iterator<Item = &'a [u8]> {
    let count = command.arg_count();
    let stored = (3..if row.id.has_store_option() { count } else { 0 })
        .filter(move |idx| command.is(idx - 1, "store") || command.is(idx - 1, "storedist"));
    let streams = row.stream_key_idxs(count, |idx, word| command.is(idx, word));
    let idxs = row.key_idxs(count, move |idx| command.number(idx)).chain(streams).chain(stored);
    idxs.map(move |idx| command.arg(idx))
}

/// Returns the index of a `LIMIT` that a server leaves in `XADD` or `XTRIM` when it makes an
/// approximate threshold exact. It is invalid from a client.
pub(super) fn stray_limit_idx(command: Command<'_>, id: CommandId) -> Option<usize> {
    let is_trim = matches!(id, CommandId::XAdd | CommandId::XTrim);
    let sign_idx = (3..5).find(|idx| is_trim && command.is(*idx, "="))?;
    let is_threshold = command.is(sign_idx - 1, "maxlen") || command.is(sign_idx - 1, "minid");
    (is_threshold && command.is(sign_idx + 2, "limit")).then_some(sign_idx + 2)
}

/// Returns the key that a `RESTORE` writes. A relative TTL counts from `now_ms`.
pub(super) fn restored(
    command: Command<'_>,
    database: u64,
    now_ms: i64,
) -> Result<Entry<'_>, RdbError> {
    let ms: i64 = command.number(2).ok_or(RdbError::Invalid("TTL"))?;
    let is_absolute = (4..command.arg_count()).any(|idx| command.is(idx, "absttl"));
    let deadline_ms = (ms > 0).then(|| if is_absolute { ms } else { now_ms.saturating_add(ms) });
    let value = Encoded::from_accepted_payload(command.arg(3))?;
    Ok(Entry { database, key: command.arg(1).into(), deadline_ms, value })
}
