//! The rows of subcommands. The handler of the parent command executes them.

#[cfg_attr(
    not(test),
    expect(clippy::wildcard_imports, reason = "the module exists to be imported whole")
)]
use super::shorthand::*;
use super::{Combine, Command, CommandId, Flags, Group, Routing, Traits};

macro_rules! subcommands {
    ($id:ident in $group:ident: $({ $($field:ident: $value:expr,)* })*) => {
        &[$(Command {
            id: CommandId::$id,
            group: Group::$group,
            $($field: $value,)*
            ..Command::DEFAULT
        },)*]
    };
}
pub(super) use subcommands;

pub(super) const CLIENT: &[Command] = subcommands! {
    Client in Connection:
    {
        name: "client|caching", arity: 3, since: "6.0.0", flags: SERVER,
        syntax: "<YES|NO>",
        summary: "Decides whether the next command is tracked.",
    }
    {
        name: "client|capa", arity: -3, since: "8.0.0", flags: SERVER,
        syntax: "capability [capability ...]",
        summary: "Records the client's capabilities. This port never redirects.",
    }
    {
        name: "client|getname", arity: 2, since: "2.6.9", flags: SERVER,
        summary: "Returns the name of the connection.",
    }
    {
        name: "client|getredir", arity: 2, since: "6.0.0", flags: SERVER,
        summary: "Returns the ID of the client that gets the invalidations.",
    }
    {
        name: "client|help", arity: 2, since: "5.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "client|id", arity: 2, since: "5.0.0", flags: SERVER,
        summary: "Returns the connection's ID.",
    }
    {
        name: "client|import-source", arity: 3, since: "8.1.0", flags: SERVER,
        syntax: "<ON|OFF>",
        summary: "Marks an import: `INFO writers` omits it, and its slots need no order.",
    }
    {
        name: "client|info", arity: 2, since: "6.2.0", flags: SERVER, tips: VOLATILE,
        summary: "Describes the connection.",
    }
    {
        name: "client|kill", arity: -3, since: "2.4.0", flags: ADMIN,
        syntax: "<ip:port|<[ID client-id [client-id ...]]|[TYPE <NORMAL|MASTER|PRIMARY|SLAVE|REPLICA|PUBSUB>]|[USER username]|[ADDR ip:port]|[LADDR ip:port]|[IP ip]|[NAME name]|[LIB-NAME name]|[LIB-VER version]|[DB db]|[FLAGS flags]|[CAPA capa]|[IDLE seconds]|[SKIPME <YES|NO>]|[MAXAGE maxage]> [...]>",
        complexity: O_CLIENTS, summary: "Closes the connections that match the filters.",
    }
    {
        name: "client|list", arity: -2, since: "2.4.0", flags: ADMIN, tips: VOLATILE,
        syntax: "[ID client-id [client-id ...]] [TYPE <NORMAL|MASTER|PRIMARY|SLAVE|REPLICA|PUBSUB>] [USER username] [ADDR ip:port] [LADDR ip:port] [IP ip] [NAME name] [LIB-NAME name] [LIB-VER version] [DB db] [FLAGS flags] [CAPA capa] [IDLE seconds] [SKIPME <YES|NO>] [MAXAGE maxage]",
        complexity: O_CLIENTS, summary: "Lists the open connections.",
    }
    {
        name: "client|no-evict", arity: 3, since: "7.0.0", flags: ADMIN,
        syntax: "<ON|OFF>",
        summary: "Has no effect, because connections are never evicted to free memory.",
    }
    {
        name: "client|no-touch", arity: 3, since: "7.2.0", flags: SERVER,
        syntax: "<ON|OFF>",
        summary: "Sets whether the connection's reads count as accesses for eviction.",
    }
    {
        name: "client|pause", arity: -3, since: "3.0.0", flags: ADMIN,
        syntax: "timeout [WRITE|ALL]",
        summary: "Delays all commands, or only writes, for a given time.",
    }
    {
        name: "client|reply", arity: 3, since: "3.2.0", flags: SERVER,
        syntax: "<ON|OFF|SKIP>", summary: "Turns replies on or off, or skips the next one.",
    }
    {
        name: "client|setinfo", arity: 4, since: "7.2.0", flags: SERVER,
        syntax: "<LIB-NAME libname|LIB-VER libver>",
        summary: "Records the name or version of the client library.",
    }
    {
        name: "client|setname", arity: 3, since: "2.6.9", flags: SERVER,
        syntax: "connection-name", summary: "Names the connection.",
    }
    {
        name: "client|tracking", arity: -3, since: "6.0.0", flags: SERVER,
        syntax: "<ON|OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        summary: "Turns invalidations for a client-side cache on or off.",
    }
    {
        name: "client|trackinginfo", arity: 2, since: "6.2.0", flags: SERVER,
        summary: "Reports the tracking options of the connection.",
    }
    {
        name: "client|unblock", arity: -3, since: "5.0.0", flags: ADMIN,
        syntax: "client-id [TIMEOUT|ERROR]", complexity: O_CLIENTS,
        summary: "Wakes a client that is waiting in a blocking command.",
    }
    {
        name: "client|unpause", arity: 2, since: "6.2.0", flags: ADMIN,
        summary: "Ends a CLIENT PAUSE early.",
    }
};

pub(super) const COMMAND: &[Command] = subcommands! {
    Command in Server:
    {
        name: "command|count", arity: 2, since: "2.8.13", flags: LSC,
        complexity: O_COMMANDS, summary: "Counts the enabled commands.",
    }
    {
        name: "command|docs", arity: -2, since: "7.0.0", flags: LSC, tips: UNORDERED,
        syntax: "[command-name [command-name ...]]", complexity: O_COMMANDS,
        summary: "Returns the summary and syntax of commands.",
    }
    {
        name: "command|getkeys", arity: -3, since: "2.8.13", flags: LSC,
        syntax: "command [argument [argument ...]]", complexity: O_KEYS,
        summary: "Lists the key arguments of a command line.",
    }
    {
        name: "command|getkeysandflags", arity: -3, since: "7.0.0", flags: LSC,
        syntax: "command [argument [argument ...]]", complexity: O_KEYS,
        summary: "Lists the key arguments of a command line with their access flags.",
    }
    {
        name: "command|help", arity: 2, since: "5.0.0", flags: LSC,
        summary: "Lists the subcommands.",
    }
    {
        name: "command|info", arity: -2, since: "2.8.13", flags: LSC, tips: UNORDERED,
        syntax: "[command-name [command-name ...]]", complexity: O_COMMANDS,
        summary: "Returns the arity, flags and key positions of commands.",
    }
    {
        name: "command|list", arity: -2, since: "7.0.0", flags: LSC, tips: UNORDERED,
        syntax: "[FILTERBY <MODULE module-name|ACLCAT category|PATTERN pattern>]",
        complexity: O_COMMANDS, summary: "Lists command names.",
    }
};

pub(super) const CONFIG: &[Command] = subcommands! {
    Config in Server:
    {
        name: "config|get", arity: -3, since: "2.0.0", flags: ADMIN,
        syntax: "parameter [parameter ...]",
        complexity: "O(N) where N is the number of parameters",
        summary: "Reads the settings that match the given patterns.",
    }
    {
        name: "config|help", arity: 2, since: "5.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "config|resetstat", arity: 2, since: "2.0.0", flags: ADMIN,
        summary: "Zeroes the statistics counters.",
    }
    {
        name: "config|set", arity: -4, since: "2.0.0", flags: ADMIN, tips: CONFIG_TIPS,
        syntax: "parameter value [parameter value ...]",
        complexity: "O(N) where N is the number of parameters",
        summary: "Changes settings at run time.",
    }
};

pub(super) const OBJECT: &[Command] = subcommands! {
    Object in Generic:
    {
        name: "object|encoding", arity: 3, since: "2.2.3", flags: R, keys: INSPECT_SECOND,
        tips: VOLATILE,
        syntax: "key", summary: "Returns the encoding that Redis would use for a key's value.",
    }
    {
        name: "object|freq", arity: 3, since: "4.0.0", flags: R, keys: INSPECT_SECOND,
        tips: VOLATILE,
        syntax: "key", summary: "Returns a key's recent access frequency, from 0 to 3.",
    }
    {
        name: "object|help", arity: 2, since: "6.2.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "object|idletime", arity: 3, since: "2.2.3", flags: R, keys: INSPECT_SECOND,
        tips: VOLATILE,
        syntax: "key", summary: "Fails for an existing key, because access times are not tracked.",
    }
    {
        name: "object|refcount", arity: 3, since: "2.2.3", flags: R, keys: INSPECT_SECOND,
        tips: VOLATILE,
        syntax: "key", summary: "Returns 1.",
    }
};

pub(super) const MODULE: &[Command] = subcommands! {
    Module in Server:
    {
        name: "module|help", arity: 2, since: "5.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "module|list", arity: 2, since: "4.0.0", flags: ADMIN, tips: UNORDERED,
        summary: "Returns an empty list.",
    }
};

pub(super) const MEMORY: &[Command] = subcommands! {
    Memory in Server:
    {
        name: "memory|help", arity: 2, since: "4.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "memory|stats", arity: 2, since: "4.0.0", tips: VOLATILE, complexity: O_SLOTS,
        summary: "Reports how this node's memory is used.",
    }
    {
        name: "memory|usage", arity: -3, since: "4.0.0", flags: R, keys: INSPECT_SECOND,
        syntax: "key [SAMPLES count]", summary: "Returns the memory used by an entry, in bytes.",
    }
};

const IMPORTING: Flags = W.and(Flags::NOSCRIPT).and(DANGER);

pub(super) const IMPORT: &[Command] = subcommands! {
    Import in Server:
    {
        name: "import|attach", arity: 3, since: "9.0.0", flags: IMPORTING,
        syntax: "id",
        summary: "Lets the connection write for as long as that import runs.",
    }
    {
        name: "import|begin", arity: -5, since: "9.0.0", flags: IMPORTING,
        syntax: "id server database [database ...]",
        summary: "Makes databases read-only for clients.",
    }
    {
        name: "import|cutover", arity: 3, since: "9.0.0", flags: IMPORTING,
        syntax: "id",
        summary: "Asks an import to catch up and end.",
    }
    {
        name: "import|end", arity: 3, since: "9.0.0", flags: IMPORTING,
        syntax: "id",
        summary: "Removes an import, so that clients can write to its databases.",
    }
    {
        name: "import|help", arity: 2, since: "9.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "import|stop", arity: 3, since: "9.0.0", flags: IMPORTING,
        syntax: "id",
        summary: "Refuses the further writes of an import. Its databases stay read-only.",
    }
};

pub(super) const HOTKEYS: &[Command] = subcommands! {
    HotKeys in Server:
    {
        name: "hotkeys|get", arity: 2, since: "8.6.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::Concatenate, empty: NULL },
        complexity: "O(K) where K is the number of keys returned",
        summary: "Returns each node's most expensive keys since HOTKEYS START.",
    }
    {
        name: "hotkeys|help", arity: 2, since: "8.6.0", flags: LS,
        routing: Routing::AllSlots { combine: Combine::FirstNonNull, empty: NULL },
        summary: "Lists the subcommands.",
    }
    {
        name: "hotkeys|reset", arity: 2, since: "8.6.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        summary: "Discards the tracking results.",
    }
    {
        name: "hotkeys|start", arity: -4, since: "8.6.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        syntax: "METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot [slot ...]]",
        summary: "Starts tracking the keys with the most CPU time or network traffic.",
    }
    {
        name: "hotkeys|stop", arity: 2, since: "8.6.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::FirstNonNull, empty: NULL },
        summary: "Stops tracking and keeps the results.",
    }
};

pub(super) const CLUSTER: &[Command] = subcommands! {
    Cluster in Cluster:
    {
        name: "cluster|as-client", arity: -3, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        syntax: "caller",
        summary: "Internal: names the tracking or blocked client of a forwarded request.",
    }
    {
        name: "cluster|as-function", arity: 5, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        syntax: "library position flags",
        summary: "Internal: supplies the version of the function that a forwarded request calls.",
    }
    {
        name: "cluster|as-user", arity: 4, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        syntax: "username rules",
        summary: "Internal: applies a user's rules to the scripts of a forwarded request.",
    }
    {
        name: "cluster|countkeysinslot", arity: 3, since: "3.0.0", flags: LS,
        syntax: "slot", summary: "Counts the keys in a slot.",
    }
    {
        name: "cluster|cut", arity: 3, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        routing: Routing::AllSlots { combine: Combine::Concatenate, empty: NULL },
        syntax: "request", summary: "Internal: fixes the moment of a backup on all primaries.",
    }
    {
        name: "cluster|cut-read", arity: 3, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        routing: Routing::AllNodes,
        syntax: "cursor", summary: "Internal: returns the next entries of a backup.",
    }
    {
        name: "cluster|each-node", arity: -3, since: "8.2.0", flags: ADMIN,
        traits: Traits::INTERNAL,
        syntax: "command [argument [argument ...]]",
        summary: "Internal: runs a command on every node that responds.",
    }
    {
        name: "cluster|getkeysinslot", arity: 4, since: "3.0.0", flags: LS, tips: UNORDERED,
        syntax: "slot count", complexity: "O(N) where N is the number of requested keys",
        summary: "Lists keys in a slot.",
    }
    {
        name: "cluster|help", arity: 2, since: "5.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "cluster|home", arity: -4, since: "8.2.0", flags: ADMIN,
        traits: Traits::INTERNAL,
        syntax: "slot namespace [samples | CHANGES poll]",
        summary: "Internal: reports transactions to a home's primary, or reads its state.",
    }
    {
        name: "cluster|hot-keys", arity: 3, since: "8.2.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllNodes, traits: Traits::INTERNAL,
        syntax: "count",
        summary: "Internal: returns the busiest keys, for GET /v1/hotkeys.",
    }
    {
        name: "cluster|info", arity: 2, since: "3.0.0", flags: LS, tips: VOLATILE,
        complexity: O_SLOTS, summary: "Describes the state of the cluster.",
    }
    {
        name: "cluster|key-claim", arity: -4, since: "8.2.0", flags: ADMIN.and(W),
        keys: CHANGE_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key tag [state]",
        summary: "Internal: claims an idempotency key, or stores its response.",
    }
    {
        name: "cluster|key-delete", arity: -4, since: "8.2.0", flags: ADMIN.and(W),
        keys: CHANGE_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key expected",
        summary: "Internal: deletes an entry if it has not changed.",
    }
    {
        name: "cluster|key-explain", arity: 3, since: "8.2.0", flags: ADMIN, keys: INSPECT_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key", summary: "Internal: reports why a key is missing.",
    }
    {
        name: "cluster|key-export", arity: -3, since: "8.2.0", flags: ADMIN, keys: INSPECT_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key [MAX count | SET members | ZSET members | RESULT arg [arg ...]]",
        summary: "Internal: returns an entry with its metadata.",
    }
    {
        name: "cluster|key-guard", arity: 4, since: "8.2.0", flags: ADMIN, keys: INSPECT_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key token",
        summary: "Internal: aborts its transaction if a watched key has changed.",
    }
    {
        name: "cluster|key-import", arity: 6, since: "8.2.0", flags: ADMIN.and(WM),
        keys: CHANGE_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key expected header value",
        summary: "Internal: writes an entry with its metadata if the key has not changed.",
    }
    {
        name: "cluster|key-restore", arity: -4, since: "8.2.0", flags: ADMIN.and(WM),
        keys: CHANGE_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key page [parts]", summary: "Internal: writes entries to a key's slot.",
    }
    {
        name: "cluster|key-restorenx", arity: -4, since: "8.2.0", flags: ADMIN.and(WM),
        keys: CHANGE_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key page [parts]", summary: "Internal: writes the entries that a key's slot lacks.",
    }
    {
        name: "cluster|key-watch", arity: 3, since: "8.2.0", flags: ADMIN, keys: INSPECT_SECOND,
        traits: Traits::INTERNAL,
        syntax: "key", summary: "Internal: watches a key for a client of another node.",
    }
    {
        name: "cluster|keyslot", arity: 3, since: "3.0.0", flags: LS,
        syntax: "key", summary: "Computes the slot of a key.",
    }
    {
        name: "cluster|links", arity: 2, since: "7.0.0", flags: LS, tips: VOLATILE,
        complexity: O_NODES, summary: "Lists the connections to other nodes.",
    }
    {
        name: "cluster|load-report", arity: 2, since: "8.2.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllNodes, traits: Traits::INTERNAL,
        complexity: O_SLOTS,
        summary: "Internal: returns each node's per-slot load in the peer encoding.",
    }
    {
        name: "cluster|move-page", arity: -5, since: "8.2.0", flags: ADMIN.and(WM),
        traits: Traits::INTERNAL,
        syntax: "slot phase changes [namespace watches]",
        summary: "Internal: stores entries that move to a slot.",
    }
    {
        name: "cluster|myid", arity: 2, since: "3.0.0", flags: LS,
        summary: "Returns this node's ID.",
    }
    {
        name: "cluster|myshardid", arity: 2, since: "7.2.0", flags: LS, tips: VOLATILE,
        summary: "Returns this node's ID, because each node appears as its own shard.",
    }
    {
        name: "cluster|nodes", arity: 2, since: "3.0.0", flags: LS, tips: VOLATILE,
        complexity: O_SLOTS, summary: "Lists the nodes and their slots.",
    }
    {
        name: "cluster|operations", arity: -2, since: "8.2.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllNodes, traits: Traits::INTERNAL,
        syntax: "[cancelled-id]",
        summary: "Internal: cancels the given operation, if any, and lists migrations and bulk \
             deletions, for GET /v1/cluster/operations.",
    }
    {
        name: "cluster|refill", arity: 2, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        summary: "Internal: lets a restore exceed this node's memory limit.",
    }
    {
        name: "cluster|replicas", arity: 3, since: "5.0.0", flags: ADMIN, tips: VOLATILE,
        syntax: "node-id", complexity: O_NODES,
        summary: "Returns an empty list, because replicas belong to slots and not to nodes.",
    }
    {
        name: "cluster|report", arity: 4, since: "8.2.0", flags: ADMIN,
        traits: Traits::INTERNAL,
        syntax: "kind number",
        summary: "Internal: returns this node's figures, history or slow log as JSON.",
    }
    {
        name: "cluster|shards", arity: 2, since: "7.0.0", flags: LS, tips: VOLATILE,
        complexity: O_SLOTS, summary: "Lists the nodes and their slots.",
    }
    {
        name: "cluster|sizing", arity: 2, since: "8.2.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllNodes, traits: Traits::INTERNAL,
        summary: "Internal: reports simulated misses, for GET /v1/cluster/sizing.",
    }
    {
        name: "cluster|slaves", arity: 3, since: "3.0.0", flags: ADMIN, tips: VOLATILE,
        syntax: "node-id", complexity: O_NODES, summary: "Old name of CLUSTER REPLICAS.",
    }
    {
        name: "cluster|slot-load", arity: 3, since: "8.2.0", flags: ADMIN, tips: ALL_SHARDS,
        routing: Routing::AllNodes, traits: Traits::INTERNAL,
        syntax: "count", complexity: O_SLOTS,
        summary: "Internal: returns each node's per-slot load, for GET /v1/cluster/load.",
    }
    {
        name: "cluster|slot-stats", arity: -4, since: "8.2.0", flags: LS, tips: ALL_SHARDS,
        syntax: "<ORDERBY metric [LIMIT limit] [ASC | DESC] | SLOTSRANGE start-slot end-slot>",
        complexity: O_SLOTS,
        summary: "Returns the key count, CPU time and network traffic of this node's slots.",
    }
    {
        name: "cluster|slots", arity: 2, since: "3.0.0", flags: LS, tips: VOLATILE,
        complexity: O_SLOTS, summary: "Lists the slot ranges and their nodes.",
    }
    {
        name: "cluster|survey", arity: 4, since: "8.2.0", flags: ADMIN, traits: Traits::INTERNAL,
        routing: Routing::AllSlots { combine: Combine::Concatenate, empty: NULL },
        syntax: "step queries",
        summary: "Internal: reads all keys for a transaction across slots.",
    }
    {
        name: "cluster|transaction", arity: 5, since: "8.2.0", flags: ADMIN.and(WM),
        traits: Traits::INTERNAL, returns_value: super::ReturnsValue::Always,
        syntax: "slot header body",
        summary: "Internal: runs one step of a transaction across slots.",
    }
    {
        name: "cluster|transaction-read", arity: 5, since: "8.2.0", flags: ADMIN,
        traits: Traits::INTERNAL,
        syntax: "slots header body",
        summary: "Internal: reads some slots for a transaction without locks.",
    }
};

pub(super) const PUBSUB: &[Command] = subcommands! {
    PubSub in PubSub:
    {
        name: "pubsub|channels", arity: -2, since: "2.8.0", flags: LS.and(Flags::PUBSUB),
        syntax: "[pattern]",
        summary: "Lists the channels that have subscribers.",
    }
    {
        name: "pubsub|help", arity: 2, since: "6.2.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "pubsub|numpat", arity: 2, since: "2.8.0", flags: LS.and(Flags::PUBSUB),
        summary: "Counts the subscribed patterns.",
    }
    {
        name: "pubsub|numsub", arity: -2, since: "2.8.0", flags: LS.and(Flags::PUBSUB),
        syntax: "[channel [channel ...]]",
        summary: "Counts the subscribers of channels.",
    }
    {
        name: "pubsub|shardchannels", arity: -2, since: "7.0.0", flags: LS.and(Flags::PUBSUB),
        syntax: "[pattern]",
        summary: "Lists the shard channels that have subscribers.",
    }
    {
        name: "pubsub|shardnumsub", arity: -2, since: "7.0.0", flags: LS.and(Flags::PUBSUB),
        syntax: "[shardchannel [shardchannel ...]]",
        summary: "Counts the subscribers of shard channels.",
    }
};

pub(super) const SCRIPT: &[Command] = subcommands! {
    Script in Scripting:
    {
        name: "script|debug", arity: 3, since: "3.2.0", flags: Flags::NOSCRIPT,
        syntax: "<YES | SYNC | NO>", summary: "Accepts only NO, because there is no debugger.",
    }
    {
        name: "script|exists", arity: -3, since: "2.6.0", flags: SCRIPTING,
        tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
        syntax: "sha1 [sha1 ...]", complexity: "O(N) where N is the number of digests",
        summary: "Reports for each digest whether any node has its script.",
    }
    {
        name: "script|fetch", arity: -3, since: "8.2.0", flags: ADMIN,
        traits: Traits::INTERNAL,
        syntax: "sha1 [sha1 ...]", complexity: "O(N) where N is the number of digests",
        summary: "Internal: returns the sources that this node has.",
    }
    {
        name: "script|flush", arity: -2, since: "2.6.0", flags: SCRIPTING, tips: CONFIG_TIPS,
        syntax: "[ASYNC|SYNC]", complexity: "O(N) where N is the number of scripts",
        summary: "Empties the script cache of every node.",
    }
    {
        name: "script|help", arity: 2, since: "5.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "script|kill", arity: 2, since: "2.6.0",
        flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Stops the scripts that have run for over 100 ms, and rolls them back.",
    }
    {
        name: "script|load", arity: 3, since: "2.6.0", flags: SCRIPTING, tips: CONFIG_TIPS,
        syntax: "script", complexity: "O(N) where N is the length of the script",
        summary: "Caches a script on every node and returns its digest.",
    }
    {
        name: "script|show", arity: 3, since: "8.0.0", flags: SCRIPTING,
        syntax: "sha1", summary: "Returns the source of a cached script.",
    }
};

pub(super) const COMMANDLOG: &[Command] = subcommands! {
    CommandLog in Server:
    {
        name: "commandlog|get", arity: 4, since: "8.1.0", flags: ADMIN_IN_SCRIPTS, tips: ALL_NODES,
        syntax: "count <SLOW|LARGE-REQUEST|LARGE-REPLY>",
        summary: "Lists the newest entries of a log.",
    }
    {
        name: "commandlog|help", arity: 2, since: "8.1.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "commandlog|len", arity: 3, since: "8.1.0", flags: ADMIN_IN_SCRIPTS,
        tips: ALL_NODES_SUM, syntax: "<SLOW|LARGE-REQUEST|LARGE-REPLY>",
        summary: "Counts the entries of a log.",
    }
    {
        name: "commandlog|reset", arity: 3, since: "8.1.0", flags: ADMIN, tips: CONFIG_TIPS,
        syntax: "<SLOW|LARGE-REQUEST|LARGE-REPLY>", summary: "Clears a log.",
    }
};

pub(super) const SLOWLOG: &[Command] = subcommands! {
    SlowLog in Server:
    {
        name: "slowlog|get", arity: -2, since: "2.2.12", flags: ADMIN_IN_SCRIPTS, tips: ALL_NODES,
        syntax: "[count]",
        summary: "Returns the newest entries: ten by default, or all for -1.",
    }
    {
        name: "slowlog|help", arity: 2, since: "6.2.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "slowlog|len", arity: 2, since: "2.2.12", flags: ADMIN_IN_SCRIPTS, tips: ALL_NODES_SUM,
        summary: "Counts the entries.",
    }
    {
        name: "slowlog|reset", arity: 2, since: "2.2.12", flags: ADMIN, tips: CONFIG_TIPS,
        summary: "Discards all entries.",
    }
};

pub(super) const LATENCY: &[Command] = subcommands! {
    Latency in Server:
    {
        name: "latency|doctor", arity: 2, since: "2.8.13", flags: ADMIN, tips: PER_NODE,
        summary: "Summarizes the spikes and suggests remedies.",
    }
    {
        name: "latency|graph", arity: 3, since: "2.8.13", flags: ADMIN, tips: PER_NODE,
        syntax: "event",
        summary: "Draws the spikes of an event as text.",
    }
    {
        name: "latency|help", arity: 2, since: "2.8.13", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "latency|histogram", arity: -2, since: "7.0.0", flags: ADMIN, tips: PER_NODE,
        syntax: "[command [command ...]]",
        summary: "Returns cumulative histograms of execution times.",
    }
    {
        name: "latency|history", arity: 3, since: "2.8.13", flags: ADMIN, tips: PER_NODE,
        syntax: "event",
        summary: "Lists the recent spikes of an event.",
    }
    {
        name: "latency|latest", arity: 2, since: "2.8.13", flags: ADMIN, tips: PER_NODE,
        summary: "Returns the last and the longest spike of each event.",
    }
    {
        name: "latency|reset", arity: -2, since: "2.8.13", flags: ADMIN, tips: CONFIG_TIPS,
        syntax: "[event [event ...]]",
        summary: "Discards the spikes of the given events, or of all.",
    }
};

pub(super) const ACL: &[Command] = subcommands! {
    Acl in Server:
    {
        name: "acl|cat", arity: -2, since: "6.0.0", flags: SERVER,
        syntax: "[category]",
        summary: "Lists the categories, or the commands in one.",
    }
    {
        name: "acl|deluser", arity: -3, since: "6.0.0", flags: ADMIN,
        syntax: "username [username ...]",
        summary: "Deletes users on all nodes.",
    }
    {
        name: "acl|dryrun", arity: -4, since: "7.0.0", flags: ADMIN,
        syntax: "username command [argument [argument ...]]",
        summary: "Reports whether a user may run a command.",
    }
    {
        name: "acl|genpass", arity: -2, since: "6.0.0", flags: SERVER,
        syntax: "[bits]",
        summary: "Returns a random password.",
    }
    {
        name: "acl|getuser", arity: 3, since: "6.0.0", flags: ADMIN,
        syntax: "username",
        summary: "Describes a user.",
    }
    {
        name: "acl|help", arity: 2, since: "6.0.0", flags: LS,
        summary: "Lists the subcommands.",
    }
    {
        name: "acl|list", arity: 2, since: "6.0.0", flags: ADMIN,
        summary: "Lists the users with their rules.",
    }
    {
        name: "acl|load", arity: 2, since: "6.0.0", flags: ADMIN,
        summary: "Makes every node read its ACL file again.",
    }
    {
        name: "acl|log", arity: -2, since: "6.0.0", flags: ADMIN,
        syntax: "[count|RESET]",
        summary: "Lists or discards this node's recent refusals.",
    }
    {
        name: "acl|save", arity: 2, since: "6.0.0", flags: ADMIN,
        summary: "Fails, because stored users need no saving.",
    }
    {
        name: "acl|setuser", arity: -3, since: "6.0.0", flags: ADMIN,
        syntax: "username [rule [rule ...]]",
        summary: "Creates or changes a user on all nodes.",
    }
    {
        name: "acl|users", arity: 2, since: "6.0.0", flags: ADMIN,
        summary: "Lists the names of the users.",
    }
    {
        name: "acl|whoami", arity: 2, since: "6.0.0", flags: SERVER,
        summary: "Returns the connection's user.",
    }
};

pub(super) const SENTINEL: &[Command] = subcommands! {
    Sentinel in Server:
    {
        name: "sentinel|ckquorum", arity: 3, since: "2.8.4", flags: LSC,
        syntax: "service", summary: "Checks that a failover is possible.",
    }
    {
        name: "sentinel|get-master-addr-by-name", arity: 3, since: "2.8.4", flags: LSC,
        syntax: "service", summary: "Returns the address of the node to use.",
    }
    {
        name: "sentinel|get-primary-addr-by-name", arity: 3, since: "8.0.0", flags: LSC,
        syntax: "service", summary: "Valkey's name for GET-MASTER-ADDR-BY-NAME.",
    }
    {
        name: "sentinel|help", arity: 2, since: "6.2.0", flags: LSC,
        summary: "Lists the subcommands.",
    }
    {
        name: "sentinel|master", arity: 3, since: "2.8.4", flags: LSC,
        syntax: "service", summary: "Describes the node to use.",
    }
    {
        name: "sentinel|masters", arity: 2, since: "2.8.4", flags: LSC,
        summary: "Describes the node to use for each service.",
    }
    {
        name: "sentinel|myid", arity: 2, since: "6.2.0", flags: LSC,
        summary: "Returns the ID of this node.",
    }
    {
        name: "sentinel|primaries", arity: 2, since: "8.0.0", flags: LSC,
        summary: "Valkey's name for MASTERS.",
    }
    {
        name: "sentinel|primary", arity: 3, since: "8.0.0", flags: LSC,
        syntax: "service", summary: "Valkey's name for MASTER.",
    }
    {
        name: "sentinel|replicas", arity: 3, since: "5.0.0", flags: LSC,
        syntax: "service", summary: "Lists the ports that report the role of a replica.",
    }
    {
        name: "sentinel|sentinels", arity: 3, since: "2.8.4", flags: LSC,
        syntax: "service", summary: "Lists the other nodes.",
    }
    {
        name: "sentinel|slaves", arity: 3, since: "2.8.0", flags: LSC,
        syntax: "service", summary: "The older name for REPLICAS.",
    }
};
