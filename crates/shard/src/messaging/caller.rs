//! The facts about a client that a key's primary needs for tracking and blocking.
//!
//! A forwarded request carries them in a leading `CLUSTER AS-CLIENT` command, so the primary
//! registers the client under the same lock that it reads the key with.

use ringhold_cluster::codec::{Extension, encoded_struct};

/// The client behind the current request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    pub client: u64,
    /// Whether the client must be notified when a key that the request reads changes.
    pub tracks_reads: bool,
    /// Whether the client is not notified of its own writes (`NOLOOP`).
    pub skips_own_writes: bool,
    pub attempt: Option<Attempt>,
}

encoded_struct!(Caller { client, tracks_reads, skips_own_writes, attempt });

/// One execution of a blocking command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    pub id: AttemptId,
    /// When the command began, in microseconds on the cluster's clock. Waiters are woken in this
    /// order.
    pub since_us: u64,
    /// Whether the attempt was sent before, with an unknown outcome.
    pub is_repeated: bool,
    /// Whether the command has already waited. A key of another type then counts as empty.
    pub has_slept: bool,
    /// See [`Self::is_dry`].
    pub dry: Extension<bool>,
}

encoded_struct!(Attempt { id, since_us, is_repeated, has_slept, dry });

impl Attempt {
    /// Returns whether this read of a stream may only register, and must otherwise reply [`READY`].
    /// It delivers nothing, so it needs no receipt and can run beside others.
    #[must_use]
    pub fn is_dry(&self) -> bool {
        self.dry.0 == Some(true)
    }
}

/// Orders all attempts of one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttemptId {
    /// Identifies the blocking command on its node.
    pub waiter: u64,
    pub number: u64,
}

encoded_struct!(AttemptId { waiter, number });

/// The start of the reply to an attempt that found nothing. Clients never see it. For `XREAD`, the
/// last ID of each stream follows.
pub const BLOCKED: &str = "+BLOCKED";

/// The reply to a dry attempt that would have found entries or failed.
pub const READY: &[u8] = b"+READY\r\n";

/// The reply to a repeated attempt whose receipt may be gone. Another repetition would not help.
pub const RECEIPT_LOST: &[u8] =
    b"-INDOUBT the pop may have been executed, but there was no memory to keep its reply\r\n";
