//! The facts about a client that a key's primary needs for tracking and blocking.
//!
//! A forwarded request carries them in a leading `CLUSTER AS-CLIENT` command, so the primary
//! registers the client under the same lock that it reads the key with.

use ringhold_cluster::codec::encoded_struct;

/// The client behind the current request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) client: u64,
    /// Whether the client must be notified when a key that the request reads changes.
    pub(crate) tracks_reads: bool,
    /// Whether the client is not notified of its own writes (`NOLOOP`).
    pub(crate) skips_own_writes: bool,
    pub(crate) attempt: Option<Attempt>,
}

encoded_struct!(Caller { client, tracks_reads, skips_own_writes, attempt });

/// One execution of a blocking command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) id: AttemptId,
    /// When the command began, in microseconds on the cluster's clock. Waiters are woken in this
    /// order.
    pub(crate) since_us: u64,
    /// Whether the attempt was sent before, with an unknown outcome.
    pub(crate) is_repeated: bool,
    /// Whether the command has already waited. A key of another type then counts as empty.
    pub(crate) has_slept: bool,
}

encoded_struct!(Attempt { id, since_us, is_repeated, has_slept });

/// Orders all attempts of one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AttemptId {
    /// Identifies the blocking command on its node.
    pub(crate) waiter: u64,
    pub(crate) number: u64,
}

encoded_struct!(AttemptId { waiter, number });

/// The start of the reply to an attempt that found nothing. Clients never see it. For `XREAD`, the
/// last ID of each stream follows.
pub(crate) const BLOCKED: &str = "+BLOCKED";

/// The reply to a repeated attempt whose receipt may be gone. Another repetition would not help.
pub(crate) const RECEIPT_LOST: &[u8] =
    b"-INDOUBT the pop may have been executed, but there was no memory to keep its reply\r\n";
