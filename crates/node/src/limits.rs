//! Limits and markers that several modules share.

/// The longest RESP command, in bytes; a longer one closes its connection. A value that is received into the store's pages
/// counts nothing.
pub(crate) const COMMAND_LEN_MAX: usize = 64 * 1024 * 1024;
/// The longest reply of one command that is put together in memory, in bytes; large values in it count only if it travels
/// between members.
pub(crate) const REPLY_LEN_MAX: usize = 64 * 1024 * 1024;
/// What stands for a reply that is one too many.
pub(crate) const REPLIES_TOO_LONG: &str = "ERR executed, but the replies would exceed 64 MiB";
/// Ends the `Cache-Status` of a value that any node had better be asked for.
pub const HOT_KEY_MARKER: &str = "; detail=hot";
