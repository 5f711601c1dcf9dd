//! What keyspace notifications tell about a source, and what they leave out.

use ringhold_wire::rdb::aof::Command;

use crate::transfer::connection::field;

/// The commands that change keys or libraries without a notification, or turn notifications off.
const SILENT_COMMANDS: [&str; 8] = [
    "config|set",
    "flushall",
    "flushdb",
    "swapdb",
    "function|load",
    "function|delete",
    "function|flush",
    "function|restore",
];

/// Returns the database and the key of a keyspace notification.
pub(super) fn notification(message: Command<'_>) -> Option<(u64, &[u8])> {
    let (kind, rest) = message.arg(2).split_at_checked("__keyevent@".len())?;
    let (number, rest) = rest.split_at(memchr::memmem::find(rest, b"__:")?);
    let (database, name) = (str::from_utf8(number).ok()?.parse().ok()?, &rest["__:".len()..]);
    match kind {
        b"__keyevent@" => Some((database, message.arg(3))),
        b"__keyspace@" => Some((database, name)),
        _ => None,
    }
}

/// Returns whether one of [`SILENT_COMMANDS`] has run between two replies to `INFO`.
pub(super) fn has_silent_change(before: &str, after: &str) -> bool {
    let calls = |info, name| field(info, &format!("cmdstat_{name}"))?.split(',').next();
    SILENT_COMMANDS.iter().any(|name| calls(before, name) != calls(after, name))
}
