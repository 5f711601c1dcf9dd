//! The limits on the memory and the work of one request (docs/guide/limits.md).
//!
//! Those on memory grow with `--memory`, so a node can process what it can store. A request that
//! exceeds a limit gets a [`Failure::limit`] and has no effect.

use ringhold_request::error::Failure;
use ringhold_request::limits::MESSAGE_LEN_CEILING;
use ringhold_types::limits::VALUE_LEN_CEILING;
use ringhold_types::size::ByteSize;

use super::CommandResult;
use crate::state::NodeState;

/// Maximum work of one command, in bytes touched. It allows for 100 million lookups, and refuses
/// commands that multiply their inputs, such as one that names a large set thousands of times.
pub(super) const WORK_MAX: u64 = 128_000_000_000;
/// Lower bound of the limit on temporary memory, in bytes.
const SCRATCH_LEN_MIN: usize = 64 << 20;
/// Maximum length of an operation, which must fit in a frame of 1 GiB with other messages.
const OPERATION_LEN_CEILING: usize = 896 << 20;
/// A transaction across slots may move as many bytes as an operation, up to this ceiling.
const ACROSS_SLOTS_LEN_CEILING: usize = 256 << 20;

pub(super) const TOO_MUCH_WORK: Failure = Failure::limit_text(
    "ERR too many elements for one command (it can look up 100 million or change 50 million, or \
     process 128 GB): use fewer keys or smaller ranges",
);

/// The limits of a request on one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The node's memory limit, in bytes.
    memory_len: usize,
    /// Maximum bytes of a reply that is built in memory.
    pub(crate) reply_len_max: usize,
    /// Maximum bytes that a request replicates for one slot, or one command writes to one key.
    pub(crate) operation_len_max: usize,
    /// Maximum bytes of a string or an element.
    pub(crate) value_len_max: usize,
}

impl Limits {
    /// The limits for a write of a committed transaction. Another node may have drafted it, so they
    /// are the highest that any node can have.
    pub(crate) const COMMITTED: Self = Self {
        memory_len: usize::MAX,
        reply_len_max: MESSAGE_LEN_CEILING,
        operation_len_max: OPERATION_LEN_CEILING,
        value_len_max: VALUE_LEN_CEILING,
    };

    #[inline]
    pub(crate) fn of(node: &NodeState) -> Self {
        let memory_len = usize::try_from(node.budget.limit()).unwrap_or(usize::MAX);
        let half = (memory_len / 2).min(MESSAGE_LEN_CEILING);
        Self {
            memory_len,
            reply_len_max: node.buffer_budget.reply_len_max(),
            operation_len_max: half.max(2 * node.geometry.value_len_max).min(OPERATION_LEN_CEILING),
            value_len_max: node.geometry.value_len_max,
        }
    }

    /// Fails if a reply may not have `len` bytes.
    #[inline]
    pub(crate) fn admit_reply(self, len: usize) -> CommandResult {
        if len <= self.reply_len_max {
            return Ok(());
        }
        Err(exceeded("the reply would exceed", self.reply_len_max, "read less at once"))
    }

    /// Fails if an operation may not have `len` bytes.
    #[inline]
    pub(crate) fn admit_operation(self, len: usize) -> CommandResult {
        if len <= self.operation_len_max {
            return Ok(());
        }
        Err(exceeded("the request would write more than", self.operation_len_max, "split it"))
    }

    /// Fails if the calls and replies of a transaction across slots may not have `len` bytes.
    pub(crate) fn admit_across_slots(self, len: usize) -> CommandResult {
        let len_max = self.operation_len_max.min(ACROSS_SLOTS_LEN_CEILING);
        if len <= len_max {
            return Ok(());
        }
        Err(Failure::limit(format!(
            "ERR the request would move more than {} between slots: split it, or give its keys one \
             hash tag",
            ByteSize::from(len_max)
        )))
    }

    /// Fails if a request may not take `len` bytes for sorting or for its undo records.
    #[inline]
    pub(crate) fn admit_scratch(self, len: usize) -> CommandResult {
        let len_max = self.memory_len.max(SCRATCH_LEN_MIN);
        if len <= len_max {
            return Ok(());
        }
        Err(exceeded("the request's temporary memory would exceed", len_max, "split it"))
    }
}

/// Fails if a command may not process `len` bytes of strings.
pub(super) fn admit_string_work(len: usize) -> CommandResult {
    if len as u64 <= WORK_MAX { Ok(()) } else { Err(TOO_MUCH_WORK) }
}

#[cold]
fn exceeded(cause: &str, len_max: usize, remedy: &str) -> Failure {
    let or_raise = if len_max < MESSAGE_LEN_CEILING { ", or raise --memory" } else { "" };
    Failure::limit(format!("ERR {cause} {}: {remedy}{or_raise}", ByteSize::from(len_max)))
}
