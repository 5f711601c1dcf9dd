//! Short names for the key specifications, flags, tips and texts that many rows share.

use super::{Flags, KeySpec, Routing, Steps};

pub(super) const fn spec(
    first: usize,
    last: i8,
    step: usize,
    access: &'static [&'static str],
) -> KeySpec {
    KeySpec { first, last, step, is_counted: false, follows_streams: false, access, notes: None }
}

const fn counted(first: usize, access: &'static [&'static str]) -> KeySpec {
    KeySpec { is_counted: true, ..spec(first, -1, 1, access) }
}

pub(super) const READ: &[KeySpec] = &[spec(1, 0, 1, &["RO", "access"])];
pub(super) const INSPECT: &[KeySpec] = &[spec(1, 0, 1, &["RO"])];
pub(super) const READ_ALL: &[KeySpec] = &[spec(1, -1, 1, &["RO", "access"])];
pub(super) const INSPECT_ALL: &[KeySpec] = &[spec(1, -1, 1, &["RO"])];
pub(super) const INSPECT_SECOND: &[KeySpec] = &[spec(2, 0, 1, &["RO"])];
pub(super) const CHANGE_SECOND: &[KeySpec] = &[spec(2, 0, 1, &["RW", "update"])];
pub(super) const COPY: &[KeySpec] =
    &[spec(1, 0, 1, &["RO", "access"]), spec(2, 0, 1, &["OW", "update"])];
pub(super) const REPLACE: &[KeySpec] = &[spec(1, 0, 1, &["OW", "update"])];
pub(super) const CREATE: &[KeySpec] = &[spec(1, 0, 1, &["OW", "insert"])];
pub(super) const SET: &[KeySpec] = &[KeySpec {
    notes: Some("RW and ACCESS due to the optional `GET` argument"),
    ..spec(1, 0, 1, &["RW", "access", "update", "variable_flags"])
}];
pub(super) const READ_EXPIRE: &[KeySpec] = &[KeySpec {
    notes: Some("RW and UPDATE because it changes the TTL"),
    ..spec(1, 0, 1, &["RW", "access", "update"])
}];
pub(super) const CHANGE: &[KeySpec] = &[spec(1, 0, 1, &["RW", "access", "update"])];
pub(super) const UPDATE: &[KeySpec] = &[spec(1, 0, 1, &["RW", "update"])];
pub(super) const EXTEND: &[KeySpec] = &[spec(1, 0, 1, &["RW", "insert"])];
pub(super) const TAKE: &[KeySpec] = &[spec(1, 0, 1, &["RW", "access", "delete"])];
pub(super) const DELETE_ALL: &[KeySpec] = &[spec(1, -1, 1, &["RM", "delete"])];
pub(super) const REPLACE_PAIRS: &[KeySpec] = &[spec(1, -1, 2, &["OW", "update"])];
pub(super) const CREATE_PAIRS: &[KeySpec] = &[spec(1, -1, 2, &["OW", "insert"])];
pub(super) const COUNTED_PAIRS: &[KeySpec] =
    &[KeySpec { is_counted: true, ..spec(1, -1, 2, &["OW", "update"]) }];
pub(super) const SCRIPT_READ: &[KeySpec] =
    &[KeySpec { is_counted: true, ..spec(2, -1, 1, &["RO", "access"]) }];
pub(super) const SCRIPT_CHANGE: &[KeySpec] =
    &[KeySpec { is_counted: true, ..spec(2, -1, 1, &["RW", "access", "update"]) }];
pub(super) const READ_COUNTED: &[KeySpec] = &[counted(1, &["RO", "access"])];
pub(super) const TAKE_COUNTED: &[KeySpec] = &[counted(1, &["RW", "access", "delete"])];
pub(super) const TAKE_ANY: &[KeySpec] = &[spec(1, -2, 1, &["RW", "access", "delete"])];
pub(super) const TAKE_ANY_COUNTED: &[KeySpec] = &[counted(2, &["RW", "access", "delete"])];
pub(super) const MOVE_ELEMENT: &[KeySpec] =
    &[spec(1, 0, 1, &["RW", "access", "delete"]), spec(2, 0, 1, &["RW", "insert"])];
const DESTINATION: KeySpec = spec(1, 0, 1, &["OW", "update"]);
pub(super) const STORE_ONE: &[KeySpec] = &[DESTINATION, spec(2, 0, 1, &["RO", "access"])];
pub(super) const STORE_ALL: &[KeySpec] = &[DESTINATION, spec(2, -1, 1, &["RO", "access"])];
pub(super) const STORE_COUNTED: &[KeySpec] = &[DESTINATION, counted(2, &["RO", "access"])];
pub(super) const READ_TWO: &[KeySpec] = &[spec(1, 1, 1, &["RO", "access"])];
pub(super) const DELETE_IF: &[KeySpec] = &[spec(1, 0, 1, &["RW", "delete"])];
pub(super) const MOVE: &[KeySpec] =
    &[spec(1, 0, 1, &["RW", "access", "delete"]), spec(2, 0, 1, &["OW", "update"])];
pub(super) const MOVE_NEW: &[KeySpec] =
    &[spec(1, 0, 1, &["RW", "access", "delete"]), spec(2, 0, 1, &["OW", "insert"])];

// R: read-only, W: write, M: may allocate memory, F: fast, LS: allowed while loading or stale,
// C: in the `@connection` category.
pub(super) const R: Flags = Flags::READONLY;
pub(super) const W: Flags = Flags::WRITE;
pub(super) const RF: Flags = R.and(Flags::FAST);
pub(super) const WF: Flags = W.and(Flags::FAST);
pub(super) const WM: Flags = W.and(Flags::DENYOOM);
pub(super) const WMF: Flags = WM.and(Flags::FAST);
pub(super) const LS: Flags = Flags::LOADING.and(Flags::STALE);
pub(super) const LSF: Flags = LS.and(Flags::FAST);
pub(super) const LSC: Flags = LS.and(Flags::CONNECTION_CATEGORY);
/// Flags of the handshake and transaction commands, which are allowed in every server state.
pub(super) const ALWAYS: Flags = LSF.and(Flags::NOSCRIPT).and(Flags::ALLOW_BUSY);
pub(super) const MOVABLE: Flags = Flags::MOVABLE_KEYS;
pub(super) const HANDSHAKE: Flags = ALWAYS.and(Flags::NO_AUTH);
pub(super) const SERVER: Flags = LS.and(Flags::NOSCRIPT);
pub(super) const ADMIN: Flags = SERVER.and(Flags::ADMIN).and(Flags::DANGEROUS);
pub(super) const ADMIN_IN_SCRIPTS: Flags = LS.and(Flags::ADMIN).and(Flags::DANGEROUS);
pub(super) const SCRIPTING: Flags = Flags::NOSCRIPT.and(Flags::STALE);
pub(super) const EVAL: Flags =
    SCRIPTING.and(Flags::SKIP_MONITOR).and(Flags::NO_MANDATORY_KEYS).and(Flags::MOVABLE_KEYS);
pub(super) const SUBSCRIBE: Flags = SERVER.and(Flags::PUBSUB);
pub(super) const PUBLISH: Flags = LSF.and(Flags::PUBSUB).and(Flags::MAY_WRITE);
pub(super) const DANGER: Flags = Flags::DANGEROUS;

pub(super) const GATHER: Routing = Routing::MultiStep(Steps::Gather);

pub(super) const VOLATILE: &[&str] = &["nondeterministic_output"];
pub(super) const UNORDERED: &[&str] = &["nondeterministic_output_order"];
pub(super) const MULTI_SHARD: &[&str] = &["request_policy:multi_shard"];
pub(super) const MULTI_SHARD_ALL: &[&str] =
    &["request_policy:multi_shard", "response_policy:all_succeeded"];
pub(super) const MULTI_SHARD_MIN: &[&str] =
    &["request_policy:multi_shard", "response_policy:agg_min"];
pub(super) const MULTI_SHARD_SUM: &[&str] =
    &["request_policy:multi_shard", "response_policy:agg_sum"];
pub(super) const ALL_SHARDS: &[&str] =
    &["request_policy:all_shards", "response_policy:all_succeeded"];
pub(super) const ALL_SHARDS_SUM: &[&str] =
    &["request_policy:all_shards", "response_policy:agg_sum"];
pub(super) const ALL_SHARDS_MIN: &[&str] =
    &["request_policy:all_shards", "response_policy:agg_min"];
pub(super) const KEYS_TIPS: &[&str] =
    &["request_policy:all_shards", "nondeterministic_output_order"];
pub(super) const RANDOM_TIPS: &[&str] = &["request_policy:all_shards", "nondeterministic_output"];
pub(super) const SCAN_TIPS: &[&str] = &["nondeterministic_output", "request_policy:special"];
pub(super) const INFO_TIPS: &[&str] =
    &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];
pub(super) const ALL_NODES: &[&str] = &["request_policy:all_nodes", "nondeterministic_output"];
pub(super) const ALL_NODES_SUM: &[&str] =
    &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"];
pub(super) const PER_NODE: &[&str] =
    &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];
pub(super) const CONFIG_TIPS: &[&str] =
    &["request_policy:all_nodes", "response_policy:all_succeeded"];

pub(super) const O_KEYS: &str = "O(N) where N is the number of keys";
pub(super) const O_VALUE: &str = "O(N) where N is the length of the value";
pub(super) const O_LOG: &str = "O(log N) where N is the number of elements";
pub(super) const O_EACH: &str = "O(M log N) for M of N elements";
pub(super) const O_RANGE: &str = "O(M + log N) for M of N elements";
pub(super) const O_ALL: &str = "O(N) where N is the number of elements";
pub(super) const O_SORT: &str = "O(N log N) where N is the number of elements in all sources";
pub(super) const O_AREA: &str = "O(M + log N) for M of N members near the area";
pub(super) const O_DATABASE: &str = "O(N) where N is the number of keys in the database";
pub(super) const O_SCRIPT: &str = "That of the script";
pub(super) const O_CLIENTS: &str = "O(N) where N is the number of connections";
pub(super) const O_COMMANDS: &str = "O(N) where N is the number of commands";
pub(super) const O_CHANNELS: &str = "O(N) where N is the number of channels";
pub(super) const O_RECEIVERS: &str = "O(N + M) for N receivers and M subscribed patterns";
pub(super) const O_NODES: &str = "O(N) where N is the number of nodes";
pub(super) const O_SLOTS: &str = "O(N) where N is the number of slots";

// Replies of a node that is the primary of no slot.
pub(super) const ZERO: &[u8] = b":0\r\n";
pub(super) const NULL: &[u8] = b"$-1\r\n";
pub(super) const OK: &[u8] = b"+OK\r\n";
pub(super) const EMPTY_ARRAY: &[u8] = b"*0\r\n";
pub(super) const EMPTY_PAGE: &[u8] = b"*2\r\n$1\r\n0\r\n*0\r\n";
