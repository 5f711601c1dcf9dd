//! Limits and markers that several modules share.

/// Maximum length of a RESP command, in bytes. A longer command closes the connection. Values
/// received directly into store pages do not count.
pub const COMMAND_LEN_MAX: usize = 64 * 1024 * 1024;
/// The most that the limits on a reply and on a replicated operation grow to with the node's
/// memory, in bytes. Each travels between members in one frame.
pub const MESSAGE_LEN_CEILING: usize = 512 * 1024 * 1024;
/// Length of a reply that every node can build in memory, in bytes. Large values count only if the
/// reply is sent between members.
pub const REPLY_LEN_MAX: usize = 64 * 1024 * 1024;
/// The error that replaces a reply once the replies exceed the size limit.
pub const REPLIES_TOO_LONG: &str = "ERR executed, but the replies would exceed 64 MiB";
/// Suffix of the `Cache-Status` header for a hot key, whose reads the client should spread across
/// all nodes.
pub const HOT_KEY_MARKER: &str = "; detail=hot";
/// The header that marks a response as a page of a collection, and names its type.
pub const COLLECTION_HEADER: &str = "ringhold-type";

/// The user of a client that gives no name.
pub const DEFAULT_USER: &str = "default";
/// The Redis version that the node reports and whose behavior clients can rely on.
pub const REDIS_VERSION: &str = "7.4.0";

/// The latest possible deadline, in Unix milliseconds. Redis has the same.
pub const DEADLINE_MAX_MILLIS: u64 = i64::MAX.cast_unsigned();
