//! The rows of the command table: one row per command.
//!
//! A row is `Id => module::handler { fields }`. The handler is a function below
//! `ringhold_node::commands`; the fields are those of [`Command`](super::Command), and omitted
//! fields take the values of [`Command::DEFAULT`](super::Command::DEFAULT). The constants that the
//! rows use are in `shorthand`. CONTRIBUTING.md walks through adding a command.

/// Passes every row of the command table to the macro `$consumer`.
///
/// This crate builds the metadata from the rows. The executor builds its `match` from the same
/// rows, so a command cannot exist without a handler.
#[rustfmt::skip]
#[macro_export]
macro_rules! command_rows { ($consumer:ident) => { $consumer! {
    Get => strings::get {
        name: "get", arity: 2, group: Group::String, since: "1.0.0", flags: RF, keys: READ,
        syntax: "key", summary: "Returns the value of a key.",
    }
    Set => strings::set {
        name: "set", arity: -3, group: Group::String, since: "1.0.0", flags: WM, keys: SET,
        streamed: Streamed::Value(2),
        returns_value: ReturnsValue::WithOption { name: "get", from: 3 },
        syntax: "key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
        summary: "Sets the value of a key, with conditions and a time to live.",
    }
    MGet => strings::mget {
        name: "mget", arity: -2, group: Group::String, since: "1.0.0", flags: RF, keys: READ_ALL,
        tips: MULTI_SHARD,
        routing: Routing::PerSlot(Combine::InKeyOrder),
        syntax: "key [key ...]", complexity: O_KEYS, summary: "Returns the values of keys.",
    }
    MSet => strings::mset {
        name: "mset", arity: -3, group: Group::String, since: "1.0.1", flags: WM,
        keys: REPLACE_PAIRS, tips: MULTI_SHARD_ALL,
        routing: Routing::PerSlot(Combine::AllOk), streamed: Streamed::Pairs,
        syntax: "key value [key value ...]", complexity: O_KEYS,
        summary: "Sets the values of keys.",
    }
    MSetNx => strings::msetnx {
        name: "msetnx", arity: -3, group: Group::String, since: "1.0.1", flags: WM,
        keys: CREATE_PAIRS, tips: MULTI_SHARD_MIN,
        routing: Routing::MultiStep(Steps::ConditionalSet), streamed: Streamed::Pairs,
        syntax: "key value [key value ...]", complexity: O_KEYS,
        summary: "Sets the values of keys if none of them exists.",
    }
    SetEx => strings::setex {
        name: "setex", arity: 4, group: Group::String, since: "2.0.0", flags: WM, keys: REPLACE,
        streamed: Streamed::Value(3),
        syntax: "key seconds value", summary: "Sets value and time to live (seconds) of a key.",
    }
    PSetEx => strings::psetex {
        name: "psetex", arity: 4, group: Group::String, since: "2.6.0", flags: WM, keys: REPLACE,
        streamed: Streamed::Value(3),
        syntax: "key milliseconds value",
        summary: "Sets value and time to live (milliseconds) of a key.",
    }
    SetNx => strings::setnx {
        name: "setnx", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CREATE,
        streamed: Streamed::Value(2),
        syntax: "key value", summary: "Sets the value of a key if it does not exist.",
    }
    GetEx => strings::getex {
        name: "getex", arity: -2, group: Group::String, since: "6.2.0", flags: WF,
        keys: READ_EXPIRE,
        returns_value: ReturnsValue::Always,
        syntax: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
        summary: "Returns the value of a key and changes its time to live.",
    }
    GetDel => strings::getdel {
        name: "getdel", arity: 2, group: Group::String, since: "6.2.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always,
        syntax: "key", summary: "Returns the value of a key and deletes it.",
    }
    GetSet => strings::getset {
        name: "getset", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        streamed: Streamed::Value(2), returns_value: ReturnsValue::Always,
        syntax: "key value", summary: "Sets the value of a key and returns the one before.",
    }
    DelIfEq => strings::delifeq {
        name: "delifeq", arity: 3, group: Group::String, since: "9.0.0", flags: WF, keys: TAKE,
        syntax: "key value", summary: "Deletes a key if its value is the given one.",
    }
    ExGet => versions::exget {
        name: "exget", arity: -2, group: Group::String, since: "5.0.0", flags: RF, keys: READ,
        syntax: "key [WITHTTL]",
        summary: "Returns the value of a key and its version, as TairString does.",
    }
    ExSet => versions::exset {
        name: "exset", arity: -3, group: Group::String, since: "5.0.0", flags: WM, keys: CHANGE,
        streamed: Streamed::Value(2),
        syntax: "key value [NX|XX] [VER version] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] [STALEFOR milliseconds] [WITHVERSION]",
        summary: "Sets the value of a key, if that still has a version.",
    }
    ExCad => versions::excad {
        name: "excad", arity: 3, group: Group::String, since: "5.0.0", flags: WF, keys: TAKE,
        syntax: "key version", summary: "Deletes a key if it still has a version.",
    }
    ExIncrBy => versions::exincrby {
        name: "exincrby", arity: -3, group: Group::String, since: "5.0.0", flags: WMF,
        keys: CHANGE,
        syntax: "key increment [DEF first] [NX|XX] [VER version] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds] [KEEPTTL] [WITHVERSION]",
        summary: "Adds to a counter, with a beginning, a time to live and conditions.",
    }
    Incr => counters::incr {
        name: "incr", arity: 2, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key", summary: "Adds one to a counter.",
    }
    Decr => counters::decr {
        name: "decr", arity: 2, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key", summary: "Takes one from a counter.",
    }
    IncrBy => counters::incrby {
        name: "incrby", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key increment", summary: "Adds to a counter.",
    }
    DecrBy => counters::decrby {
        name: "decrby", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key decrement", summary: "Takes from a counter.",
    }
    IncrByFloat => counters::incrbyfloat {
        name: "incrbyfloat", arity: 3, group: Group::String, since: "2.6.0", flags: WMF,
        keys: CHANGE,
        syntax: "key number", summary: "Adds to a floating-point number.",
    }
    Append => ranges::append {
        name: "append", arity: 3, group: Group::String, since: "2.0.0", flags: WMF, keys: EXTEND,
        streamed: Streamed::Fragment(2),
        syntax: "key value", complexity: O_VALUE, summary: "Appends to a value.",
    }
    StrLen => ranges::strlen {
        name: "strlen", arity: 2, group: Group::String, since: "2.2.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Returns the length of a value.",
    }
    GetRange => ranges::getrange {
        name: "getrange", arity: 4, group: Group::String, since: "2.4.0", flags: R, keys: READ,
        syntax: "key start end", complexity: "O(N) where N is the length of the returned substring",
        summary: "Returns part of a value.",
    }
    SubStr => ranges::getrange {
        name: "substr", arity: 4, group: Group::String, since: "1.0.0", flags: R, keys: READ,
        syntax: "key start end", complexity: "O(N) where N is the length of the returned substring",
        summary: "Returns part of a value; the former name of GETRANGE.",
    }
    SetRange => ranges::setrange {
        name: "setrange", arity: 4, group: Group::String, since: "2.2.0", flags: WM, keys: UPDATE,
        streamed: Streamed::Fragment(3),
        syntax: "key offset value", complexity: O_VALUE, summary: "Overwrites part of a value.",
    }
    Del => keys::del {
        name: "del", arity: -2, group: Group::Generic, since: "1.0.0", flags: W, keys: DELETE_ALL,
        tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS, summary: "Deletes keys.",
    }
    Unlink => keys::del {
        name: "unlink", arity: -2, group: Group::Generic, since: "4.0.0", flags: WF,
        keys: DELETE_ALL, tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Deletes keys; their memory is always reclaimed later.",
    }
    Exists => keys::exists {
        name: "exists", arity: -2, group: Group::Generic, since: "1.0.0", flags: RF,
        keys: INSPECT_ALL, tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS, summary: "Counts the keys that exist.",
    }
    Touch => keys::touch {
        name: "touch", arity: -2, group: Group::Generic, since: "3.2.1", flags: RF,
        keys: INSPECT_ALL, tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Counts the keys that exist, as a use of them.",
    }
    Type => keys::kind {
        name: "type", arity: 2, group: Group::Generic, since: "1.0.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Returns the kind of a key's value.",
    }
    Expire => expire::expire {
        name: "expire", arity: -3, group: Group::Generic, since: "1.0.0", flags: WF, keys: UPDATE,
        syntax: "key seconds [NX|XX|GT|LT]", summary: "Sets the time to live of a key in seconds.",
    }
    PExpire => expire::pexpire {
        name: "pexpire", arity: -3, group: Group::Generic, since: "2.6.0", flags: WF, keys: UPDATE,
        syntax: "key milliseconds [NX|XX|GT|LT]",
        summary: "Sets the time to live of a key in milliseconds.",
    }
    ExpireAt => expire::expireat {
        name: "expireat", arity: -3, group: Group::Generic, since: "1.2.0", flags: WF,
        keys: UPDATE,
        syntax: "key unix-time-seconds [NX|XX|GT|LT]",
        summary: "Sets the end of a key in seconds since 1970.",
    }
    PExpireAt => expire::pexpireat {
        name: "pexpireat", arity: -3, group: Group::Generic, since: "2.6.0", flags: WF,
        keys: UPDATE,
        syntax: "key unix-time-milliseconds [NX|XX|GT|LT]",
        summary: "Sets the end of a key in milliseconds since 1970.",
    }
    Ttl => expire::ttl {
        name: "ttl", arity: 2, group: Group::Generic, since: "1.0.0", flags: RF, keys: READ,
        tips: VOLATILE,
        syntax: "key", summary: "Returns the time to live of a key in seconds.",
    }
    PTtl => expire::pttl {
        name: "pttl", arity: 2, group: Group::Generic, since: "2.6.0", flags: RF, keys: READ,
        tips: VOLATILE,
        syntax: "key", summary: "Returns the time to live of a key in milliseconds.",
    }
    ExpireTime => expire::expiretime {
        name: "expiretime", arity: 2, group: Group::Generic, since: "7.0.0", flags: RF, keys: READ,
        syntax: "key", summary: "Returns the end of a key in seconds since 1970.",
    }
    PExpireTime => expire::pexpiretime {
        name: "pexpiretime", arity: 2, group: Group::Generic, since: "7.0.0", flags: RF,
        keys: READ,
        syntax: "key", summary: "Returns the end of a key in milliseconds since 1970.",
    }
    Persist => expire::persist {
        name: "persist", arity: 2, group: Group::Generic, since: "2.2.0", flags: WF, keys: UPDATE,
        syntax: "key", summary: "Takes the time to live from a key.",
    }
    Rename => keys::rename {
        name: "rename", arity: 3, group: Group::Generic, since: "1.0.0", flags: W, keys: MOVE,
        routing: Routing::MultiStep(Steps::Transfer),
        syntax: "key newkey", complexity: O_VALUE, summary: "Gives a key another name.",
    }
    RenameNx => keys::renamenx {
        name: "renamenx", arity: 3, group: Group::Generic, since: "1.0.0", flags: WF,
        keys: MOVE_NEW,
        routing: Routing::MultiStep(Steps::Transfer),
        syntax: "key newkey", complexity: O_VALUE,
        summary: "Gives a key another name that no key has.",
    }
    Copy => keys::copy {
        name: "copy", arity: -3, group: Group::Generic, since: "6.2.0", flags: WM, keys: COPY,
        routing: Routing::MultiStep(Steps::Transfer), traits: Traits::CROSS_DATABASE,
        syntax: "source destination [DB destination-db] [REPLACE]", complexity: O_VALUE,
        summary: "Copies a key to another name.",
    }
    Object => object::object {
        name: "object", arity: -2, group: Group::Generic, since: "2.2.3", subcommands: OBJECT,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Commands about how a value is kept.",
    }
    RandomKey => keyspace::randomkey {
        name: "randomkey", arity: 1, group: Group::Generic, since: "1.0.0", flags: R,
        tips: RANDOM_TIPS,
        routing: Routing::AllSlots { combine: Combine::FirstNonNull, empty: NULL },
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Returns some key.",
    }
    Scan => keyspace::scan {
        name: "scan", arity: -2, group: Group::Generic, since: "2.8.0", flags: R, tips: SCAN_TIPS,
        routing: Routing::AllSlots { combine: Combine::ScanPages, empty: EMPTY_PAGE },
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        complexity: "O(1) for every call, O(N) for a complete iteration, where N is the number of keys in the database",
        summary: "Lists the keys, a page at a time.",
    }
    Keys => keyspace::keys {
        name: "keys", arity: 2, group: Group::Generic, since: "1.0.0", flags: R.and(DANGER),
        tips: KEYS_TIPS,
        routing: Routing::AllSlots { combine: Combine::Concatenate, empty: EMPTY_ARRAY },
        traits: Traits::BUDGETS_REPLY.and(Traits::LOCKS_ALL_SHARDS),
        syntax: "pattern", complexity: O_DATABASE, summary: "Lists the keys that match a pattern.",
    }
    DbSize => keyspace::dbsize {
        name: "dbsize", arity: 1, group: Group::Generic, since: "1.0.0", flags: RF,
        tips: ALL_SHARDS_SUM,
        routing: Routing::AllSlots { combine: Combine::Sum, empty: ZERO },
        traits: Traits::LOCKS_ALL_SHARDS,
        complexity: O_SLOTS, summary: "Counts the keys of the database.",
    }
    FlushDb => keyspace::flush {
        name: "flushdb", arity: -1, group: Group::Generic, since: "1.0.0", flags: W.and(DANGER),
        tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "[ASYNC|SYNC]", complexity: O_SLOTS, summary: "Deletes all keys of the database.",
    }
    FlushAll => keyspace::flush {
        name: "flushall", arity: -1, group: Group::Generic, since: "1.0.0", flags: W.and(DANGER),
        tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "[ASYNC|SYNC]", complexity: O_SLOTS, summary: "Deletes all keys of all databases.",
    }
    Wait => server::wait {
        name: "wait", arity: 3, group: Group::Connection, since: "3.0.0", flags: Flags::NOSCRIPT,
        tips: ALL_SHARDS_MIN,
        syntax: "numreplicas timeout",
        summary: "Returns how many other nodes hold the connection's writes.",
    }
    Multi => transactions::multi {
        name: "multi", arity: 1, group: Group::Transactions, since: "1.2.0", flags: ALWAYS,
        traits: Traits::NOT_QUEUED,
        summary: "Begins a transaction.",
    }
    Exec => transactions::exec {
        name: "exec", arity: 1, group: Group::Transactions, since: "1.2.0",
        flags: SERVER.and(Flags::SKIP_SLOWLOG),
        traits: Traits::NOT_QUEUED.and(Traits::BUDGETS_REPLY).and(Traits::CROSS_DATABASE),
        complexity: "The sum of the commands in the transaction",
        summary: "Executes a transaction.",
    }
    Discard => transactions::discard {
        name: "discard", arity: 1, group: Group::Transactions, since: "2.0.0", flags: ALWAYS,
        traits: Traits::NOT_QUEUED,
        complexity: "O(N) where N is the number of watched keys", summary: "Drops a transaction.",
    }
    Watch => transactions::watch {
        name: "watch", arity: -2, group: Group::Transactions, since: "2.2.0", flags: ALWAYS,
        keys: INSPECT_ALL,
        routing: Routing::MultiStep(Steps::Watch), traits: Traits::NOT_QUEUED,
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Makes the next transaction depend on keys that do not change.",
    }
    Unwatch => transactions::unwatch {
        name: "unwatch", arity: 1, group: Group::Transactions, since: "2.2.0", flags: ALWAYS,
        routing: Routing::AnyNode,
        complexity: "O(N) where N is the number of watched keys",
        summary: "Forgets the watched keys.",
    }
    Ping => connection::ping {
        name: "ping", arity: -1, group: Group::Connection, since: "1.0.0", flags: Flags::FAST,
        tips: ALL_SHARDS,
        routing: Routing::AnyNode,
        syntax: "[message]", summary: "Answers PONG.",
    }
    Echo => connection::echo {
        name: "echo", arity: 2, group: Group::Connection, since: "1.0.0", flags: LSF,
        routing: Routing::AnyNode,
        syntax: "message", summary: "Answers what it was given.",
    }
    Select => connection::select {
        name: "select", arity: 2, group: Group::Connection, since: "1.0.0", flags: LSF,
        syntax: "index", summary: "Chooses the database.",
    }
    Auth => connection::auth {
        name: "auth", arity: -2, group: Group::Connection, since: "1.0.0", flags: HANDSHAKE,
        syntax: "[username] password", summary: "Authenticates the connection.",
    }
    Hello => connection::hello {
        name: "hello", arity: -1, group: Group::Connection, since: "6.0.0", flags: HANDSHAKE,
        syntax: "[protover [AUTH username password] [SETNAME clientname]]",
        summary: "Chooses the version of the protocol.",
    }
    Reset => connection::reset {
        name: "reset", arity: 1, group: Group::Connection, since: "6.2.0", flags: HANDSHAKE,
        traits: Traits::NOT_QUEUED.and(Traits::IGNORES_PAUSE),
        summary: "Puts the connection back to its beginning.",
    }
    Quit => connection::quit {
        name: "quit", arity: -1, group: Group::Connection, since: "1.0.0", flags: HANDSHAKE,
        traits: Traits::NOT_QUEUED.and(Traits::IGNORES_PAUSE),
        summary: "Closes the connection.",
    }
    Client => client::client {
        name: "client", arity: -2, group: Group::Connection, since: "2.4.0", subcommands: CLIENT,
        traits: Traits::IGNORES_PAUSE,
        summary: "Commands about connections.",
    }
    Info => info::info {
        name: "info", arity: -1, group: Group::Server, since: "1.0.0", flags: LS.and(DANGER),
        tips: INFO_TIPS,
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "[section [section ...]]", complexity: O_SLOTS,
        summary: "Returns what the server is and does.",
    }
    Time => server::time {
        name: "time", arity: 1, group: Group::Server, since: "2.6.0", flags: LSF, tips: VOLATILE,
        routing: Routing::AnyNode,
        summary: "Returns the server's time.",
    }
    Role => server::role {
        name: "role", arity: 1, group: Group::Server, since: "2.8.12",
        flags: LSF.and(Flags::NOSCRIPT).and(DANGER).and(Flags::ADMIN_CATEGORY),
        summary: "Returns the server's role in replication.",
    }
    Command => command::command {
        name: "command", arity: -1, group: Group::Server, since: "2.8.13", flags: LSC,
        tips: UNORDERED, subcommands: COMMAND,
        complexity: O_COMMANDS, summary: "Describes the commands.",
    }
    Config => config::config {
        name: "config", arity: -2, group: Group::Server, since: "2.0.0", subcommands: CONFIG,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Commands about settings.",
    }
    Cluster => cluster::cluster {
        name: "cluster", arity: -2, group: Group::Cluster, since: "3.0.0", subcommands: CLUSTER,
        summary: "Commands about the cluster.",
    }
    Asking => cluster::accept {
        name: "asking", arity: 1, group: Group::Cluster, since: "3.0.0", flags: Flags::FAST,
        summary: "Accepted: a slot is never between two nodes.",
    }
    ReadOnly => cluster::set_read_only {
        name: "readonly", arity: 1, group: Group::Cluster, since: "3.0.0", flags: LSF,
        summary: "Accepted: reads go to the primary all the same.",
    }
    ReadWrite => cluster::set_read_only {
        name: "readwrite", arity: 1, group: Group::Cluster, since: "3.0.0", flags: LSF,
        summary: "Accepted.",
    }
    Memory => object::memory {
        name: "memory", arity: -2, group: Group::Server, since: "4.0.0", subcommands: MEMORY,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Commands about memory.",
    }
    HotKeys => hotkeys::hotkeys {
        name: "hotkeys", arity: -2, group: Group::Server, since: "8.6.0", subcommands: HOTKEYS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        summary: "Commands about the keys that take most.",
    }
} } }
