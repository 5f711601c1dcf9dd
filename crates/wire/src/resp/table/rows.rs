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
macro_rules! command_rows { ($consumer:ident) => { $crate::with_messaging_rows! { $consumer
    Get => strings::get {
        name: "get", arity: 2, group: Group::String, since: "1.0.0", flags: RF, keys: READ,
        syntax: "key", summary: "Reads the string stored under a key.",
    }
    Set => strings::set {
        name: "set", arity: -3, group: Group::String, since: "1.0.0", flags: WM, keys: SET,
        streamed: Streamed::Value(2),
        returns_value: ReturnsValue::WithOption { name: "get", from: 3 },
        syntax: "key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL|CACHE]",
        summary: "Stores a string, optionally with a condition and a TTL.",
    }
    MGet => strings::mget {
        name: "mget", arity: -2, group: Group::String, since: "1.0.0", flags: RF, keys: READ_ALL,
        tips: MULTI_SHARD,
        routing: Routing::PerSlot(Combine::InKeyOrder),
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Reads the strings stored under several keys.",
    }
    MSet => pairs::mset {
        name: "mset", arity: -3, group: Group::String, since: "1.0.1", flags: WM,
        keys: REPLACE_PAIRS, tips: MULTI_SHARD_ALL,
        routing: Routing::PerSlot(Combine::AllOk), streamed: Streamed::Pairs,
        syntax: "key value [key value ...]", complexity: O_KEYS,
        summary: "Stores several key-value pairs.",
    }
    MSetNx => pairs::msetnx {
        name: "msetnx", arity: -3, group: Group::String, since: "1.0.1", flags: WM,
        keys: CREATE_PAIRS, tips: MULTI_SHARD_MIN,
        routing: Routing::MultiStep(Steps::ConditionalSet), streamed: Streamed::Pairs,
        syntax: "key value [key value ...]", complexity: O_KEYS,
        summary: "Stores several key-value pairs if none of the keys exists.",
    }
    MSetEx => pairs::msetex {
        name: "msetex", arity: -4, group: Group::String, since: "9.1.0",
        flags: WM.and(Flags::MOVABLE_KEYS), keys: COUNTED_PAIRS, tips: MULTI_SHARD_ALL,
        routing: Routing::MultiStep(Steps::ConditionalSet),
        syntax: "numkeys key value [key value ...] [NX|XX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
        complexity: O_KEYS,
        summary: "Stores several key-value pairs, optionally with a condition and a TTL.",
    }
    SetEx => strings::setex {
        name: "setex", arity: 4, group: Group::String, since: "2.0.0", flags: WM, keys: REPLACE,
        streamed: Streamed::Value(3),
        syntax: "key seconds value", summary: "Stores a string with a TTL in seconds.",
    }
    PSetEx => strings::psetex {
        name: "psetex", arity: 4, group: Group::String, since: "2.6.0", flags: WM, keys: REPLACE,
        streamed: Streamed::Value(3),
        syntax: "key milliseconds value",
        summary: "Stores a string with a TTL in milliseconds.",
    }
    SetNx => strings::setnx {
        name: "setnx", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CREATE,
        streamed: Streamed::Value(2),
        syntax: "key value", summary: "Stores a string if the key does not exist.",
    }
    GetEx => strings::getex {
        name: "getex", arity: -2, group: Group::String, since: "6.2.0", flags: WF,
        keys: READ_EXPIRE,
        returns_value: ReturnsValue::Always,
        syntax: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
        summary: "Reads a string and optionally changes its TTL.",
    }
    GetDel => strings::getdel {
        name: "getdel", arity: 2, group: Group::String, since: "6.2.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always,
        syntax: "key", summary: "Reads a string and deletes its key.",
    }
    GetSet => strings::getset {
        name: "getset", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        streamed: Streamed::Value(2), returns_value: ReturnsValue::Always,
        syntax: "key value", summary: "Stores a string and returns the old value.",
    }
    DelIfEq => compare::delifeq {
        name: "delifeq", arity: 3, group: Group::String, since: "9.0.0", flags: WF, keys: TAKE,
        syntax: "key value", summary: "Deletes a key if it holds the given value.",
    }
    DelEx => compare::delex {
        name: "delex", arity: -2, group: Group::String, since: "8.4.0", flags: WF, keys: DELETE_IF,
        syntax: "key [IFEQ ifeq-value|IFNE ifne-value|IFDEQ ifdeq-digest|IFDNE ifdne-digest]",
        complexity: O_VALUE,
        summary: "Deletes a key, optionally depending on its value or digest.",
    }
    Digest => compare::digest {
        name: "digest", arity: 2, group: Group::String, since: "8.4.0", flags: RF, keys: READ,
        syntax: "key", complexity: O_VALUE, summary: "Returns the XXH3 hash of a string.",
    }
    Lcs => lcs::lcs {
        name: "lcs", arity: -3, group: Group::String, since: "7.0.0", flags: R, keys: READ_TWO,
        routing: Routing::Gather,
        syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
        complexity: "O(N*M) where N and M are the lengths of the strings",
        summary: "Finds the longest common subsequence of two strings.",
    }
    ExGet => versions::exget {
        name: "exget", arity: -2, group: Group::String, since: "5.0.0", flags: RF, keys: READ,
        syntax: "key [WITHTTL]",
        summary: "Reads a string and its version, as in TairString.",
    }
    ExSet => versions::exset {
        name: "exset", arity: -3, group: Group::String, since: "5.0.0", flags: WM, keys: CHANGE,
        streamed: Streamed::Value(2),
        syntax: "key value [NX|XX] [VER version] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL|KEEPMETA|CACHE] [STALEFOR milliseconds] [WITHVERSION]",
        summary: "Stores a string, optionally only if its version matches.",
    }
    ExCad => versions::excad {
        name: "excad", arity: 3, group: Group::String, since: "5.0.0", flags: WF, keys: TAKE,
        syntax: "key version", summary: "Deletes a key if its version matches.",
    }
    ExIncrBy => versions::exincrby {
        name: "exincrby", arity: -3, group: Group::String, since: "5.0.0", flags: WMF,
        keys: CHANGE,
        syntax: "key increment [DEF first] [NX|XX] [VER version] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds] [KEEPTTL] [WITHVERSION]",
        summary: "Increments a counter, with an optional initial value, TTL and conditions.",
    }
    Incr => counters::incr {
        name: "incr", arity: 2, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key", summary: "Adds 1 to a counter.",
    }
    Decr => counters::decr {
        name: "decr", arity: 2, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key", summary: "Subtracts 1 from a counter.",
    }
    IncrBy => counters::incrby {
        name: "incrby", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key increment", summary: "Adds an integer to a counter.",
    }
    DecrBy => counters::decrby {
        name: "decrby", arity: 3, group: Group::String, since: "1.0.0", flags: WMF, keys: CHANGE,
        syntax: "key decrement", summary: "Subtracts an integer from a counter.",
    }
    IncrByFloat => counters::incrbyfloat {
        name: "incrbyfloat", arity: 3, group: Group::String, since: "2.6.0", flags: WMF,
        keys: CHANGE,
        syntax: "key number", summary: "Adds a floating-point number to a counter.",
    }
    Append => ranges::append {
        name: "append", arity: 3, group: Group::String, since: "2.0.0", flags: WMF, keys: EXTEND,
        streamed: Streamed::Fragment(2),
        syntax: "key value", complexity: O_VALUE, summary: "Adds bytes to the end of a string.",
    }
    StrLen => ranges::strlen {
        name: "strlen", arity: 2, group: Group::String, since: "2.2.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Returns a string's length in bytes.",
    }
    GetRange => ranges::getrange {
        name: "getrange", arity: 4, group: Group::String, since: "2.4.0", flags: R, keys: READ,
        syntax: "key start end", complexity: "O(N) where N is the length of the returned substring",
        summary: "Reads a byte range of a string.",
    }
    SubStr => ranges::getrange {
        name: "substr", arity: 4, group: Group::String, since: "1.0.0", flags: R, keys: READ,
        syntax: "key start end", complexity: "O(N) where N is the length of the returned substring",
        summary: "Reads a byte range of a string. Old name of GETRANGE.",
    }
    SetRange => ranges::setrange {
        name: "setrange", arity: 4, group: Group::String, since: "2.2.0", flags: WM, keys: UPDATE,
        streamed: Streamed::Fragment(3),
        syntax: "key offset value", complexity: O_VALUE,
        summary: "Writes bytes into a string at an offset.",
    }
    Del => keys::del {
        name: "del", arity: -2, group: Group::Generic, since: "1.0.0", flags: W, keys: DELETE_ALL,
        tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS, summary: "Deletes the given keys.",
    }
    Unlink => keys::del {
        name: "unlink", arity: -2, group: Group::Generic, since: "4.0.0", flags: WF,
        keys: DELETE_ALL, tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Deletes the given keys. Same as DEL.",
    }
    Exists => keys::exists {
        name: "exists", arity: -2, group: Group::Generic, since: "1.0.0", flags: RF,
        keys: INSPECT_ALL, tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Counts how many of the given keys exist.",
    }
    Touch => keys::touch {
        name: "touch", arity: -2, group: Group::Generic, since: "3.2.1", flags: RF,
        keys: INSPECT_ALL, tips: MULTI_SHARD_SUM,
        routing: Routing::PerSlot(Combine::Sum),
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Marks keys as accessed and counts how many exist.",
    }
    Type => keys::kind {
        name: "type", arity: 2, group: Group::Generic, since: "1.0.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Returns a key's value type.",
    }
    Expire => expire::expire {
        name: "expire", arity: -3, group: Group::Generic, since: "1.0.0", flags: WF, keys: UPDATE,
        syntax: "key seconds [NX|XX|GT|LT]", summary: "Sets a key's TTL in seconds.",
    }
    PExpire => expire::pexpire {
        name: "pexpire", arity: -3, group: Group::Generic, since: "2.6.0", flags: WF, keys: UPDATE,
        syntax: "key milliseconds [NX|XX|GT|LT]",
        summary: "Sets a key's TTL in milliseconds.",
    }
    ExpireAt => expire::expireat {
        name: "expireat", arity: -3, group: Group::Generic, since: "1.2.0", flags: WF,
        keys: UPDATE,
        syntax: "key unix-time-seconds [NX|XX|GT|LT]",
        summary: "Makes a key expire at a Unix time in seconds.",
    }
    PExpireAt => expire::pexpireat {
        name: "pexpireat", arity: -3, group: Group::Generic, since: "2.6.0", flags: WF,
        keys: UPDATE,
        syntax: "key unix-time-milliseconds [NX|XX|GT|LT]",
        summary: "Makes a key expire at a Unix time in milliseconds.",
    }
    Ttl => expire::ttl {
        name: "ttl", arity: 2, group: Group::Generic, since: "1.0.0", flags: RF, keys: READ,
        tips: VOLATILE,
        syntax: "key", summary: "Returns a key's remaining TTL in seconds.",
    }
    PTtl => expire::pttl {
        name: "pttl", arity: 2, group: Group::Generic, since: "2.6.0", flags: RF, keys: READ,
        tips: VOLATILE,
        syntax: "key", summary: "Returns a key's remaining TTL in milliseconds.",
    }
    ExpireTime => expire::expiretime {
        name: "expiretime", arity: 2, group: Group::Generic, since: "7.0.0", flags: RF, keys: READ,
        syntax: "key", summary: "Returns a key's deadline in Unix seconds.",
    }
    PExpireTime => expire::pexpiretime {
        name: "pexpiretime", arity: 2, group: Group::Generic, since: "7.0.0", flags: RF,
        keys: READ,
        syntax: "key", summary: "Returns a key's deadline in Unix milliseconds.",
    }
    Persist => expire::persist {
        name: "persist", arity: 2, group: Group::Generic, since: "2.2.0", flags: WF, keys: UPDATE,
        syntax: "key", summary: "Clears a key's TTL.",
    }
    Rename => keys::rename {
        name: "rename", arity: 3, group: Group::Generic, since: "1.0.0", flags: W, keys: MOVE,
        routing: Routing::MultiStep(Steps::Transfer),
        syntax: "key newkey", complexity: O_VALUE,
        summary: "Moves a value to a new key, replacing any value there.",
    }
    RenameNx => keys::renamenx {
        name: "renamenx", arity: 3, group: Group::Generic, since: "1.0.0", flags: WF,
        keys: MOVE_NEW,
        routing: Routing::MultiStep(Steps::Transfer),
        syntax: "key newkey", complexity: O_VALUE,
        summary: "Moves a value to a new key if that key does not exist.",
    }
    Copy => keys::copy {
        name: "copy", arity: -3, group: Group::Generic, since: "6.2.0", flags: WM, keys: COPY,
        routing: Routing::MultiStep(Steps::Transfer),
        traits: Traits::CROSS_DATABASE,
        syntax: "source destination [DB destination-db] [REPLACE]", complexity: O_VALUE,
        summary: "Duplicates a value under another key.",
    }
    Move => keys::move_to_database {
        name: "move", arity: 3, group: Group::Generic, since: "1.0.0", flags: WF, keys: CHANGE,
        traits: Traits::CROSS_DATABASE,
        syntax: "key db", complexity: O_VALUE,
        summary: "Moves a key to another database if it does not exist there.",
    }
    Dump => dump::dump {
        name: "dump", arity: 2, group: Group::Generic, since: "2.6.0", flags: R, keys: READ,
        tips: VOLATILE,
        syntax: "key", complexity: O_VALUE, summary: "Serializes a value in the RDB format.",
    }
    Restore => restore::restore {
        name: "restore", arity: -4, group: Group::Generic, since: "2.6.0",
        flags: WM.and(DANGER), keys: REPLACE, complexity: O_VALUE,
        syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        summary: "Stores a value that DUMP has serialized.",
    }
    RestoreAsking => restore::restore {
        name: "restore-asking", arity: -4, group: Group::Generic, since: "3.0.0",
        flags: WM.and(DANGER), keys: REPLACE, complexity: O_VALUE,
        syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        summary: "The name under which MIGRATE on a Redis Cluster node sends RESTORE.",
    }
    Object => object::object {
        name: "object", arity: -2, group: Group::Generic, since: "2.2.3", subcommands: OBJECT,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Subcommands that inspect how a value is stored.",
    }
    RandomKey => keyspace::randomkey {
        name: "randomkey", arity: 1, group: Group::Generic, since: "1.0.0", flags: R,
        tips: RANDOM_TIPS,
        routing: Routing::AllSlots { combine: Combine::FirstNonNull, empty: NULL },
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Picks a key at random.",
    }
    Scan => keyspace::scan {
        name: "scan", arity: -2, group: Group::Generic, since: "2.8.0", flags: R, tips: SCAN_TIPS,
        routing: Routing::AllSlots { combine: Combine::ScanPages, empty: EMPTY_PAGE },
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        complexity: "O(1) for every call, O(N) for a complete iteration, where N is the number of keys in the database",
        summary: "Lists keys one page at a time.",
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
        complexity: O_SLOTS, summary: "Counts the keys in the selected database.",
    }
    FlushDb => keyspace::flush {
        name: "flushdb", arity: -1, group: Group::Generic, since: "1.0.0", flags: W.and(DANGER),
        tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "[ASYNC|SYNC]", complexity: O_SLOTS, summary: "Empties the selected database.",
    }
    FlushAll => keyspace::flush {
        name: "flushall", arity: -1, group: Group::Generic, since: "1.0.0", flags: W.and(DANGER),
        tips: ALL_SHARDS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "[ASYNC|SYNC]", complexity: O_SLOTS, summary: "Empties all 16 databases.",
    }
    SwapDb => swap::swapdb {
        name: "swapdb", arity: 3, group: Group::Generic, since: "4.0.0", flags: W.and(DANGER),
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        traits: Traits::LOCKS_ALL_SHARDS.and(Traits::CROSS_DATABASE),
        syntax: "index1 index2", complexity: "O(N) where N is the size of both databases",
        summary: "Exchanges the keys of two databases in one transaction.",
    }
    WaitAof => server::waitaof {
        name: "waitaof", arity: 4, group: Group::Connection, since: "7.2.0", flags: Flags::NOSCRIPT,
        tips: ALL_SHARDS_MIN, syntax: "numlocal numreplicas timeout",
        summary: "Reports that no append-only file has the connection's writes.",
    }
    Wait => server::wait {
        name: "wait", arity: 3, group: Group::Connection, since: "3.0.0", flags: Flags::NOSCRIPT,
        tips: ALL_SHARDS_MIN,
        syntax: "numreplicas timeout",
        summary: "Returns how many other replicas hold the connection's writes.",
    }
    Multi => transactions::multi {
        name: "multi", arity: 1, group: Group::Transactions, since: "1.2.0", flags: ALWAYS,
        traits: Traits::NOT_QUEUED,
        summary: "Opens a transaction and queues the commands that follow.",
    }
    Exec => transactions::exec {
        name: "exec", arity: 1, group: Group::Transactions, since: "1.2.0",
        flags: SERVER.and(Flags::SKIP_SLOWLOG),
        traits: Traits::NOT_QUEUED.and(Traits::BUDGETS_REPLY).and(Traits::CROSS_DATABASE).and(Traits::MESSAGING),
        complexity: "The sum of the commands in the transaction",
        summary: "Runs the queued transaction.",
    }
    Discard => transactions::discard {
        name: "discard", arity: 1, group: Group::Transactions, since: "2.0.0", flags: ALWAYS,
        traits: Traits::NOT_QUEUED,
        complexity: "O(N) where N is the number of watched keys",
        summary: "Cancels the queued transaction.",
    }
    Watch => transactions::watch {
        name: "watch", arity: -2, group: Group::Transactions, since: "2.2.0", flags: ALWAYS,
        keys: INSPECT_ALL,
        routing: Routing::MultiStep(Steps::Watch), traits: Traits::NOT_QUEUED,
        syntax: "key [key ...]", complexity: O_KEYS,
        summary: "Aborts the next transaction if any of the given keys changes.",
    }
    Unwatch => transactions::unwatch {
        name: "unwatch", arity: 1, group: Group::Transactions, since: "2.2.0", flags: ALWAYS,
        routing: Routing::AnyNode,
        complexity: "O(N) where N is the number of watched keys",
        summary: "Stops watching all keys.",
    }
    Ping => connection::ping {
        name: "ping", arity: -1, group: Group::Connection, since: "1.0.0", flags: Flags::FAST,
        tips: ALL_SHARDS,
        routing: Routing::AnyNode,
        syntax: "[message]", summary: "Replies PONG, or with the given message.",
    }
    Echo => connection::echo {
        name: "echo", arity: 2, group: Group::Connection, since: "1.0.0", flags: LSF,
        routing: Routing::AnyNode,
        syntax: "message", summary: "Replies with its argument.",
    }
    Select => connection::select {
        name: "select", arity: 2, group: Group::Connection, since: "1.0.0", flags: LSF,
        syntax: "index", summary: "Switches the connection to another database.",
    }
    Auth => connection::auth {
        name: "auth", arity: -2, group: Group::Connection, since: "1.0.0", flags: HANDSHAKE,
        syntax: "[username] password", summary: "Logs in with a password.",
    }
    Hello => connection::hello {
        name: "hello", arity: -1, group: Group::Connection, since: "6.0.0", flags: HANDSHAKE,
        syntax: "[protover [AUTH username password] [SETNAME clientname]]",
        summary: "Negotiates the protocol version.",
    }
    Reset => connection::reset {
        name: "reset", arity: 1, group: Group::Connection, since: "6.2.0", flags: HANDSHAKE,
        traits: Traits::NOT_QUEUED.and(Traits::IGNORES_PAUSE),
        summary: "Restores the connection's initial state.",
    }
    Quit => connection::quit {
        name: "quit", arity: -1, group: Group::Connection, since: "1.0.0", flags: HANDSHAKE,
        traits: Traits::NOT_QUEUED.and(Traits::IGNORES_PAUSE),
        summary: "Replies OK and disconnects.",
    }
    Client => client::client {
        name: "client", arity: -2, group: Group::Connection, since: "2.4.0", subcommands: CLIENT,
        traits: Traits::IGNORES_PAUSE,
        summary: "Subcommands that manage client connections.",
    }
    Eval => scripts::eval {
        name: "eval", arity: -3, group: Group::Scripting, since: "2.6.0",
        flags: EVAL.and(Flags::MAY_WRITE), keys: SCRIPT_CHANGE,
        routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        traits: Traits::CROSS_DATABASE.and(Traits::MESSAGING),
        syntax: "script numkeys [key [key ...]] [arg [arg ...]]", complexity: O_SCRIPT,
        summary: "Runs a Lua script atomically.",
    }
    EvalSha => scripts::evalsha {
        name: "evalsha", arity: -3, group: Group::Scripting, since: "2.6.0",
        flags: EVAL.and(Flags::MAY_WRITE), keys: SCRIPT_CHANGE,
        routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        traits: Traits::CROSS_DATABASE.and(Traits::MESSAGING),
        syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]", complexity: O_SCRIPT,
        summary: "Runs a cached Lua script atomically.",
    }
    EvalRo => scripts::eval_ro {
        name: "eval_ro", arity: -3, group: Group::Scripting, since: "7.0.0",
        flags: EVAL.and(R), keys: SCRIPT_READ,
        routing: Routing::SameSlot,
        traits: Traits::CROSS_DATABASE,
        syntax: "script numkeys [key [key ...]] [arg [arg ...]]", complexity: O_SCRIPT,
        summary: "Runs a Lua script that only reads.",
    }
    EvalShaRo => scripts::evalsha_ro {
        name: "evalsha_ro", arity: -3, group: Group::Scripting, since: "7.0.0",
        flags: EVAL.and(R), keys: SCRIPT_READ,
        routing: Routing::SameSlot,
        traits: Traits::CROSS_DATABASE,
        syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]", complexity: O_SCRIPT,
        summary: "Runs a cached Lua script that only reads.",
    }
    Script => scripts::script {
        name: "script", arity: -2, group: Group::Scripting, since: "2.6.0", subcommands: SCRIPT,
        summary: "Subcommands that manage the script cache.",
    }
    FCall => scripts::fcall {
        name: "fcall", arity: -3, group: Group::Scripting, since: "7.0.0",
        flags: EVAL.and(Flags::MAY_WRITE), keys: SCRIPT_CHANGE,
        routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        traits: Traits::CROSS_DATABASE.and(Traits::MESSAGING),
        syntax: "function numkeys [key [key ...]] [arg [arg ...]]", complexity: O_SCRIPT,
        summary: "Calls a function of a Lua library atomically.",
    }
    FCallRo => scripts::fcall_ro {
        name: "fcall_ro", arity: -3, group: Group::Scripting, since: "7.0.0",
        flags: EVAL.and(R), keys: SCRIPT_READ,
        routing: Routing::SameSlot,
        traits: Traits::CROSS_DATABASE,
        syntax: "function numkeys [key [key ...]] [arg [arg ...]]", complexity: O_SCRIPT,
        summary: "Calls a function that has the no-writes flag.",
    }
    Function => libraries::function {
        name: "function", arity: -2, group: Group::Scripting, since: "7.0.0", subcommands: FUNCTION,
        summary: "Subcommands that manage the cluster's Lua libraries.",
    }
    Import => import::import {
        name: "import", arity: -2, group: Group::Server, since: "9.0.0", subcommands: IMPORT,
        summary: "Subcommands that keep databases read-only while an import follows a server.",
    }
    Info => info::info {
        name: "info", arity: -1, group: Group::Server, since: "1.0.0", flags: LS.and(DANGER),
        tips: INFO_TIPS,
        traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "[section [section ...]]", complexity: O_SLOTS,
        summary: "Reports the node's status and statistics.",
    }
    Time => server::time {
        name: "time", arity: 1, group: Group::Server, since: "2.6.0", flags: LSF, tips: VOLATILE,
        routing: Routing::AnyNode,
        summary: "Reads the node's clock.",
    }
    Role => sentinel::role {
        name: "role", arity: 1, group: Group::Server, since: "2.8.12",
        flags: LSF.and(Flags::NOSCRIPT).and(DANGER).and(Flags::ADMIN_CATEGORY),
        summary: "Reports the role that Sentinel clients check.",
    }
    Sentinel => sentinel::sentinel {
        name: "sentinel", arity: -2, group: Group::Server, since: "2.8.4", subcommands: SENTINEL,
        summary: "Subcommands with which a Sentinel client finds a healthy node.",
    }
    Save => save::save {
        name: "save", arity: 1, group: Group::Server, since: "1.0.0", flags: ADMIN,
        summary: "Writes a backup of the cluster, and waits for it.",
    }
    BgSave => save::bgsave {
        name: "bgsave", arity: -1, group: Group::Server, since: "1.0.0", flags: ADMIN,
        syntax: "[SCHEDULE]", summary: "Starts a backup of the cluster.",
    }
    Shutdown => shutdown::shutdown {
        name: "shutdown", arity: -1, group: Group::Server, since: "1.0.0",
        flags: ADMIN.and(Flags::NO_MULTI).and(Flags::ALLOW_BUSY),
        traits: Traits::NOT_QUEUED.and(Traits::IGNORES_PAUSE),
        syntax: "[NOSAVE | SAVE] [NOW] [FORCE]",
        summary: "Stops this node, which first hands over or saves its entries.",
    }
    Module => server::module {
        name: "module", arity: -2, group: Group::Server, since: "4.0.0", subcommands: MODULE,
        summary: "Subcommands about modules, of which there are none.",
    }
    LastSave => save::lastsave {
        name: "lastsave", arity: 1, group: Group::Server, since: "1.0.0",
        flags: LSF.and(DANGER).and(Flags::ADMIN_CATEGORY), tips: VOLATILE,
        summary: "Returns the Unix time of the last good backup, or of the start.",
    }
    Command => command::command {
        name: "command", arity: -1, group: Group::Server, since: "2.8.13", flags: LSC,
        tips: UNORDERED, subcommands: COMMAND,
        complexity: O_COMMANDS, summary: "Describes the supported commands.",
    }
    Config => config::config {
        name: "config", arity: -2, group: Group::Server, since: "2.0.0", subcommands: CONFIG,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Subcommands that read and change settings.",
    }
    Cluster => cluster::cluster {
        name: "cluster", arity: -2, group: Group::Cluster, since: "3.0.0", subcommands: CLUSTER,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Subcommands of the Redis Cluster protocol.",
    }
    Asking => cluster::accept {
        name: "asking", arity: 1, group: Group::Cluster, since: "3.0.0",
        flags: Flags::FAST.and(Flags::CONNECTION_CATEGORY),
        summary: "Has no effect, because a slot is never split between two nodes.",
    }
    ReadOnly => cluster::set_read_only {
        name: "readonly", arity: 1, group: Group::Cluster, since: "3.0.0",
        flags: LSC.and(Flags::FAST),
        summary: "Lets other nodes serve hot keys and, with --replica-reads, replicas serve reads.",
    }
    ReadWrite => cluster::set_read_only {
        name: "readwrite", arity: 1, group: Group::Cluster, since: "3.0.0",
        flags: LSC.and(Flags::FAST),
        summary: "Reverts READONLY.",
    }
    Memory => object::memory {
        name: "memory", arity: -2, group: Group::Server, since: "4.0.0", subcommands: MEMORY,
        traits: Traits::LOCKS_ALL_SHARDS,
        summary: "Subcommands that report memory use.",
    }
    Acl => acl::acl {
        name: "acl", arity: -2, group: Group::Server, since: "6.0.0", subcommands: ACL,
        summary: "Subcommands that manage users and their permissions.",
    }
    SlowLog => traces::slowlog {
        name: "slowlog", arity: -2, group: Group::Server, since: "2.2.12", subcommands: SLOWLOG,
        summary: "Subcommands that read and clear the log of slow requests.",
    }
    CommandLog => traces::commandlog {
        name: "commandlog", arity: -2, group: Group::Server, since: "8.1.0",
        subcommands: COMMANDLOG,
        summary: "Subcommands that read and clear the logs of slow and large requests.",
    }
    ReplConf => sync::replconf {
        name: "replconf", arity: -1, group: Group::Server, since: "3.0.0", flags: ADMIN,
        syntax: "[option value [option value ...]]",
        summary: "Prepares the connection for SYNC.",
    }
    Sync => sync::sync {
        name: "sync", arity: 1, group: Group::Server, since: "1.0.0", flags: ADMIN,
        traits: Traits::NOT_QUEUED, complexity: "O(N) where N is the size of all databases",
        summary: "Sends the databases as an RDB file, for redis-cli --rdb.",
    }
    DumpDb => sync::dumpdb {
        name: "dumpdb", arity: -1, group: Group::Generic, since: "8.2.0",
        flags: R.and(Flags::NOSCRIPT), traits: Traits::NOT_QUEUED,
        complexity: "O(N) where N is the size of the databases",
        syntax: "[database [database ...]]",
        summary: "Sends one state of some databases as an RDB file, for ringhold export.",
    }
    Monitor => traces::monitor {
        name: "monitor", arity: 1, group: Group::Server, since: "1.0.0", flags: ADMIN,
        traits: Traits::NOT_QUEUED,
        summary: "Streams the requests of this node's clients.",
    }
    Latency => latency::latency {
        name: "latency", arity: -2, group: Group::Server, since: "2.8.13", subcommands: LATENCY,
        summary: "Subcommands that report this node's execution times.",
    }
    HotKeys => hotkeys::hotkeys {
        name: "hotkeys", arity: -2, group: Group::Server, since: "8.6.0", subcommands: HOTKEYS,
        routing: Routing::AllSlots { combine: Combine::AllOk, empty: OK },
        summary: "Subcommands that track the most expensive keys.",
    }
} } }
