//! The rows of the stream commands, in the format of `rows`, and the positions of their keys.

use core::ops::Range;

use super::shorthand::{CHANGE_SECOND, LS, O_EACH, O_LOG, R, VOLATILE, W, WM, spec};
use super::{Command, CommandId, Group, KeySpec};

pub(super) const READ_STREAMS: &[KeySpec] = &[after_streams(1)];
pub(super) const READ_GROUP_STREAMS: &[KeySpec] = &[after_streams(4)];
const READ_SECOND: &[KeySpec] = &[spec(2, 0, 1, &["RO", "access"])];
const EXTEND_SECOND: &[KeySpec] = &[spec(2, 0, 1, &["RW", "insert"])];
const SHRINK_SECOND: &[KeySpec] = &[spec(2, 0, 1, &["RW", "delete"])];

const fn after_streams(first: usize) -> KeySpec {
    KeySpec { follows_streams: true, ..spec(first, -1, 1, &["RO", "access"]) }
}

const fn subcommand_of(id: CommandId) -> Command {
    Command { id, group: Group::Stream, ..Command::DEFAULT }
}

impl Command {
    /// Returns the indices of the keys of `XREAD` or `XREADGROUP` among `count` arguments, and none
    /// for other commands. `is` compares an argument with a keyword.
    #[inline]
    pub fn stream_key_idxs(&self, count: usize, is: impl Fn(usize, &str) -> bool) -> Range<usize> {
        if !matches!(self.id, CommandId::XRead | CommandId::XReadGroup) {
            return 0..0;
        }
        let mut idxs = 1..count;
        while let Some(idx) = idxs.next() {
            if is(idx, "streams") && idxs.len().is_multiple_of(2) {
                return idxs.start..idxs.start.midpoint(count);
            }
            // A group or a consumer may be called "streams".
            if is(idx, "group") {
                idxs.nth(1);
            }
        }
        0..0
    }
}

#[rustfmt::skip]
pub(super) const XGROUP: &[Command] = &[
    Command {
        name: "xgroup|create", arity: -5, since: "5.0.0", flags: WM, keys: EXTEND_SECOND,
        syntax: "key group id [MKSTREAM] [ENTRIESREAD count]", complexity: O_LOG,
        summary: "Adds a group that starts after an ID.",
        ..subcommand_of(CommandId::XGroup)
    },
    Command {
        name: "xgroup|createconsumer", arity: 5, since: "6.2.0", flags: WM, keys: EXTEND_SECOND,
        syntax: "key group consumer", complexity: O_LOG, summary: "Adds a consumer to a group.",
        ..subcommand_of(CommandId::XGroup)
    },
    Command {
        name: "xgroup|delconsumer", arity: 5, since: "5.0.0", flags: W, keys: SHRINK_SECOND,
        syntax: "key group consumer", complexity: O_EACH,
        summary: "Removes a consumer and forgets its pending entries.",
        ..subcommand_of(CommandId::XGroup)
    },
    Command {
        name: "xgroup|destroy", arity: 4, since: "5.0.0", flags: W, keys: SHRINK_SECOND,
        syntax: "key group", complexity: O_LOG, summary: "Removes a group.",
        ..subcommand_of(CommandId::XGroup)
    },
    Command {
        name: "xgroup|help", arity: 2, since: "5.0.0", flags: LS, summary: "Lists the subcommands.",
        ..subcommand_of(CommandId::XGroup)
    },
    Command {
        name: "xgroup|setid", arity: -5, since: "5.0.0", flags: W, keys: CHANGE_SECOND,
        syntax: "key group id [ENTRIESREAD count]", complexity: O_LOG,
        summary: "Makes a group continue after an ID.",
        ..subcommand_of(CommandId::XGroup)
    },
];

#[rustfmt::skip]
pub(super) const XINFO: &[Command] = &[
    Command {
        name: "xinfo|consumers", arity: 4, since: "5.0.0", flags: R, keys: READ_SECOND,
        tips: VOLATILE, syntax: "key group", complexity: O_EACH,
        summary: "Describes each consumer of a group.",
        ..subcommand_of(CommandId::XInfo)
    },
    Command {
        name: "xinfo|groups", arity: 3, since: "5.0.0", flags: R, keys: READ_SECOND, syntax: "key",
        complexity: O_EACH, summary: "Describes each group of a stream.",
        ..subcommand_of(CommandId::XInfo)
    },
    Command {
        name: "xinfo|help", arity: 2, since: "5.0.0", flags: LS, summary: "Lists the subcommands.",
        ..subcommand_of(CommandId::XInfo)
    },
    Command {
        name: "xinfo|stream", arity: -3, since: "5.0.0", flags: R, keys: READ_SECOND,
        syntax: "key [FULL [COUNT count]]", complexity: O_EACH, summary: "Describes a stream.",
        ..subcommand_of(CommandId::XInfo)
    },
];

/// Passes the given rows and those of the stream commands to the macro `$consumer`.
#[doc(hidden)]
#[macro_export]
macro_rules! with_stream_rows { ($consumer:ident $($rows:tt)*) => { $crate::with_bit_rows! { $consumer
    $($rows)*
    XAdd => streams::xadd {
        name: "xadd", arity: -5, group: Group::Stream, since: "5.0.0", flags: WMF, keys: UPDATE,
        tips: VOLATILE,
        syntax: "key [NOMKSTREAM] [<MAXLEN|MINID> [operator] threshold [LIMIT count]] id field value [field value ...]",
        complexity: O_LOG, summary: "Appends an entry to a stream, and optionally trims it.",
    }
    XLen => streams::xlen {
        name: "xlen", arity: 2, group: Group::Stream, since: "5.0.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Counts the entries of a stream.",
    }
    XRange => streams::xrange {
        name: "xrange", arity: -4, group: Group::Stream, since: "5.0.0", flags: R, keys: READ,
        syntax: "key start-id end-id [COUNT count]", complexity: O_RANGE,
        summary: "Lists the entries between two IDs.",
    }
    XRevRange => streams::xrevrange {
        name: "xrevrange", arity: -4, group: Group::Stream, since: "5.0.0", flags: R, keys: READ,
        syntax: "key end-id start-id [COUNT count]", complexity: O_RANGE,
        summary: "Lists the entries between two IDs, newest first.",
    }
    XDel => streams::xdel {
        name: "xdel", arity: -3, group: Group::Stream, since: "5.0.0", flags: WF, keys: DELETE_IF,
        syntax: "key id [id ...]", complexity: O_EACH, summary: "Deletes entries by ID.",
    }
    XTrim => streams::xtrim {
        name: "xtrim", arity: -4, group: Group::Stream, since: "5.0.0", flags: W, keys: DELETE_IF,
        tips: VOLATILE, syntax: "key <MAXLEN|MINID> [operator] threshold [LIMIT count]",
        complexity: O_RANGE, summary: "Deletes the oldest entries.",
    }
    XSetId => streams::xsetid {
        name: "xsetid", arity: -3, group: Group::Stream, since: "5.0.0", flags: WMF, keys: UPDATE,
        syntax: "key id [ENTRIESADDED count] [MAXDELETEDID deleted-id]", complexity: O_LOG,
        summary: "Sets the last ID and the counters of a stream.",
    }
    XRead => streams::xread {
        name: "xread", arity: -4, group: Group::Stream, since: "5.0.0",
        flags: R.and(Flags::BLOCKING).and(MOVABLE), keys: READ_STREAMS,
        traits: Traits::MESSAGING,
        routing: Routing::MultiStep(Steps::ReadStreams),
        syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        complexity: O_RANGE, summary: "Lists the entries after an ID in each of several streams.",
    }
    XReadGroup => streams::xread {
        name: "xreadgroup", arity: -7, group: Group::Stream, since: "5.0.0",
        flags: W.and(Flags::BLOCKING).and(MOVABLE), keys: READ_GROUP_STREAMS,
        traits: Traits::MESSAGING,
        routing: Routing::MultiStep(Steps::ReadStreams), returns_value: ReturnsValue::Always,
        syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]",
        complexity: O_EACH,
        summary: "Delivers new entries to a consumer, or repeats its pending ones.",
    }
    XAck => streams::xack {
        name: "xack", arity: -4, group: Group::Stream, since: "5.0.0", flags: WF, keys: UPDATE,
        syntax: "key group id [id ...]", complexity: O_EACH,
        summary: "Acknowledges pending entries.",
    }
    XPending => streams::xpending {
        name: "xpending", arity: -3, group: Group::Stream, since: "5.0.0", flags: R, keys: READ,
        tips: VOLATILE, syntax: "key group [[IDLE milliseconds] start-id end-id count [consumer]]",
        complexity: O_RANGE, summary: "Summarizes or lists the unacknowledged entries of a group.",
    }
    XClaim => streams::xclaim {
        name: "xclaim", arity: -6, group: Group::Stream, since: "5.0.0", flags: WF, keys: UPDATE,
        tips: VOLATILE, returns_value: ReturnsValue::Always,
        syntax: "key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID last-id]",
        complexity: O_EACH, summary: "Reassigns pending entries by ID.",
    }
    XAutoClaim => streams::xautoclaim {
        name: "xautoclaim", arity: -6, group: Group::Stream, since: "6.2.0", flags: WF,
        keys: DELETE_IF, tips: VOLATILE, returns_value: ReturnsValue::Always,
        syntax: "key group consumer min-idle-time start-id [COUNT count] [JUSTID]",
        complexity: O_EACH, summary: "Finds idle pending entries and reassigns them.",
    }
    XGroup => streams::xgroup {
        name: "xgroup", arity: -2, group: Group::Stream, since: "5.0.0", flags: Flags::MAY_WRITE,
        subcommands: XGROUP, summary: "Subcommands that manage consumer groups.",
    }
    XInfo => streams::xinfo {
        name: "xinfo", arity: -2, group: Group::Stream, since: "5.0.0", subcommands: XINFO,
        summary: "Subcommands that describe a stream.",
    }
} } }
