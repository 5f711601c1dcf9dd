//! The subcommands of `FUNCTION`.

use super::shorthand::{ALL_SHARDS, LS, UNORDERED, W, WM};
use super::subcommands::subcommands;
use super::{Command, CommandId, Flags, Group};

const O_LIBRARIES: &str = "O(N) where N is the length of all libraries";
const BUSY: Flags = Flags::NOSCRIPT.and(Flags::ALLOW_BUSY);

pub(super) const FUNCTION: &[Command] = subcommands! {
    Function in Scripting:
    {
        name: "function|delete", arity: 3, since: "7.0.0", flags: W.and(Flags::NOSCRIPT),
        tips: ALL_SHARDS, syntax: "library-name", summary: "Deletes a library from the cluster.",
    }
    {
        name: "function|dump", arity: 2, since: "7.0.0", flags: Flags::NOSCRIPT,
        complexity: O_LIBRARIES, summary: "Returns all libraries as a payload for RESTORE.",
    }
    {
        name: "function|flush", arity: -2, since: "7.0.0", flags: W.and(Flags::NOSCRIPT),
        tips: ALL_SHARDS, syntax: "[ASYNC|SYNC]", summary: "Deletes all libraries.",
    }
    {
        name: "function|help", arity: 2, since: "7.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "function|kill", arity: 2, since: "7.0.0", flags: BUSY,
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Stops the scripts and functions that have run for over 100 ms, and rolls them back.",
    }
    {
        name: "function|list", arity: -2, since: "7.0.0", flags: Flags::NOSCRIPT, tips: UNORDERED,
        syntax: "[LIBRARYNAME pattern] [WITHCODE]", complexity: O_LIBRARIES,
        summary: "Lists the libraries and their functions.",
    }
    {
        name: "function|load", arity: -3, since: "7.0.0", flags: WM.and(Flags::NOSCRIPT),
        tips: ALL_SHARDS, syntax: "[REPLACE] code", complexity: O_LIBRARIES,
        summary: "Stores a library for all nodes.",
    }
    {
        name: "function|restore", arity: -3, since: "7.0.0", flags: WM.and(Flags::NOSCRIPT),
        tips: ALL_SHARDS, syntax: "payload [FLUSH|APPEND|REPLACE]", complexity: O_LIBRARIES,
        summary: "Stores all libraries of a payload, or none.",
    }
    {
        name: "function|stats", arity: 2, since: "7.0.0", flags: BUSY,
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        summary: "Counts the libraries, and shows the longest running call of this node.",
    }
};
