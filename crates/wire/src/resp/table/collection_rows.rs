//! The rows of the commands on hashes, sets, sorted sets and lists, in the format of `rows`.

/// Passes the given rows and those of the collection commands to the macro `$consumer`.
#[doc(hidden)]
#[macro_export]
macro_rules! with_collection_rows { ($consumer:ident $($rows:tt)*) => { $crate::with_stream_rows! { $consumer
    $($rows)*
    HSet => hashes::hset {
        name: "hset", arity: -4, group: Group::Hash, since: "2.0.0", flags: WMF, keys: UPDATE,
        syntax: "key field value [field value ...]", complexity: O_EACH,
        summary: "Writes fields of a hash.",
    }
    HMSet => hashes::hmset {
        name: "hmset", arity: -4, group: Group::Hash, since: "2.0.0", flags: WMF, keys: UPDATE,
        syntax: "key field value [field value ...]", complexity: O_EACH,
        summary: "Writes fields of a hash and replies OK.",
    }
    HSetNx => hashes::hsetnx {
        name: "hsetnx", arity: 4, group: Group::Hash, since: "2.0.0", flags: WMF, keys: EXTEND,
        syntax: "key field value", complexity: O_LOG, summary: "Writes a field unless it exists.",
    }
    HGet => hashes::hget {
        name: "hget", arity: 3, group: Group::Hash, since: "2.0.0", flags: RF, keys: READ,
        syntax: "key field", complexity: O_LOG, summary: "Reads one field of a hash.",
    }
    HMGet => hashes::hmget {
        name: "hmget", arity: -3, group: Group::Hash, since: "2.0.0", flags: RF, keys: READ,
        syntax: "key field [field ...]", complexity: O_EACH,
        summary: "Reads several fields of a hash.",
    }
    HStrLen => hashes::hstrlen {
        name: "hstrlen", arity: 3, group: Group::Hash, since: "3.2.0", flags: RF, keys: INSPECT,
        syntax: "key field", complexity: O_LOG, summary: "Reports the length of a field's value.",
    }
    HGetAll => hashes::hgetall {
        name: "hgetall", arity: 2, group: Group::Hash, since: "2.0.0", flags: R, keys: READ,
        tips: UNORDERED, syntax: "key", complexity: O_ALL,
        summary: "Lists the fields of a hash with their values.",
    }
    HKeys => hashes::hkeys {
        name: "hkeys", arity: 2, group: Group::Hash, since: "2.0.0", flags: R, keys: READ,
        tips: UNORDERED, syntax: "key", complexity: O_ALL, summary: "Lists the fields of a hash.",
    }
    HVals => hashes::hvals {
        name: "hvals", arity: 2, group: Group::Hash, since: "2.0.0", flags: R, keys: READ,
        tips: UNORDERED, syntax: "key", complexity: O_ALL, summary: "Lists the values of a hash.",
    }
    HIncrBy => hashes::hincrby {
        name: "hincrby", arity: 4, group: Group::Hash, since: "2.0.0", flags: WMF, keys: CHANGE,
        syntax: "key field increment", complexity: O_LOG, summary: "Adds an integer to a field.",
    }
    HIncrByFloat => hashes::hincrbyfloat {
        name: "hincrbyfloat", arity: 4, group: Group::Hash, since: "2.6.0", flags: WMF,
        keys: CHANGE, syntax: "key field number", complexity: O_LOG,
        summary: "Adds a decimal number to a field.",
    }
    HLen => elements::hlen {
        name: "hlen", arity: 2, group: Group::Hash, since: "2.0.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Counts the fields of a hash.",
    }
    HExists => elements::hexists {
        name: "hexists", arity: 3, group: Group::Hash, since: "2.0.0", flags: RF, keys: INSPECT,
        syntax: "key field", complexity: O_LOG, summary: "Tests whether a hash has a field.",
    }
    HDel => elements::hdel {
        name: "hdel", arity: -3, group: Group::Hash, since: "2.0.0", flags: WF, keys: DELETE_IF,
        syntax: "key field [field ...]", complexity: O_EACH, summary: "Removes fields from a hash.",
    }
    HScan => elements::hscan {
        name: "hscan", arity: -3, group: Group::Hash, since: "2.8.0", flags: R, keys: READ,
        tips: VOLATILE, syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        complexity: O_RANGE, summary: "Lists the next page of a hash.",
    }
    HRandField => elements::hrandfield {
        name: "hrandfield", arity: -2, group: Group::Hash, since: "6.2.0", flags: R, keys: READ,
        tips: VOLATILE, syntax: "key [count [WITHVALUES]]", complexity: O_EACH,
        summary: "Picks fields of a hash at random.",
    }
    HExpire => field_ttls::hexpire {
        name: "hexpire", arity: -6, group: Group::Hash, since: "9.0.0", flags: WF, keys: UPDATE,
        syntax: "key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", complexity: O_EACH,
        summary: "Gives fields a TTL in seconds.",
    }
    HPExpire => field_ttls::hpexpire {
        name: "hpexpire", arity: -6, group: Group::Hash, since: "9.0.0", flags: WF, keys: UPDATE,
        syntax: "key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        complexity: O_EACH, summary: "Gives fields a TTL in milliseconds.",
    }
    HExpireAt => field_ttls::hexpireat {
        name: "hexpireat", arity: -6, group: Group::Hash, since: "9.0.0", flags: WF, keys: UPDATE,
        syntax: "key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        complexity: O_EACH, summary: "Gives fields a deadline in Unix seconds.",
    }
    HPExpireAt => field_ttls::hpexpireat {
        name: "hpexpireat", arity: -6, group: Group::Hash, since: "9.0.0", flags: WF, keys: UPDATE,
        syntax: "key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
        complexity: O_EACH, summary: "Gives fields a deadline in Unix milliseconds.",
    }
    HTtl => field_ttls::httl {
        name: "httl", arity: -5, group: Group::Hash, since: "9.0.0", flags: RF, keys: READ,
        syntax: "key FIELDS numfields field [field ...]", complexity: O_EACH,
        summary: "Reports the TTLs of fields in seconds.",
    }
    HPTtl => field_ttls::hpttl {
        name: "hpttl", arity: -5, group: Group::Hash, since: "9.0.0", flags: RF, keys: READ,
        syntax: "key FIELDS numfields field [field ...]", complexity: O_EACH,
        summary: "Reports the TTLs of fields in milliseconds.",
    }
    HExpireTime => field_ttls::hexpiretime {
        name: "hexpiretime", arity: -5, group: Group::Hash, since: "9.0.0", flags: RF, keys: READ,
        syntax: "key FIELDS numfields field [field ...]", complexity: O_EACH,
        summary: "Reports the deadlines of fields in Unix seconds.",
    }
    HPExpireTime => field_ttls::hpexpiretime {
        name: "hpexpiretime", arity: -5, group: Group::Hash, since: "9.0.0", flags: RF, keys: READ,
        syntax: "key FIELDS numfields field [field ...]", complexity: O_EACH,
        summary: "Reports the deadlines of fields in Unix milliseconds.",
    }
    HPersist => field_ttls::hpersist {
        name: "hpersist", arity: -5, group: Group::Hash, since: "9.0.0", flags: WF, keys: UPDATE,
        syntax: "key FIELDS numfields field [field ...]", complexity: O_EACH,
        summary: "Clears the TTLs of fields.",
    }
    HGetDel => field_ttls::hgetdel {
        name: "hgetdel", arity: -5, group: Group::Hash, since: "9.1.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always, syntax: "key FIELDS numfields field [field ...]",
        complexity: O_EACH, summary: "Reads fields and removes them.",
    }
    HGetEx => field_ttls::hgetex {
        name: "hgetex", arity: -5, group: Group::Hash, since: "9.0.0", flags: WF, keys: READ_EXPIRE,
        returns_value: ReturnsValue::Always,
        syntax: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] FIELDS numfields field [field ...]",
        complexity: O_EACH, summary: "Reads fields and changes their TTLs.",
    }
    HSetEx => field_ttls::hsetex {
        name: "hsetex", arity: -6, group: Group::Hash, since: "9.0.0", flags: WMF, keys: EXTEND,
        syntax: "key [NX|XX] [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] FIELDS numfields field value [field value ...]",
        complexity: O_EACH, summary: "Writes fields, optionally with a condition and a TTL.",
    }
    SAdd => sets::sadd {
        name: "sadd", arity: -3, group: Group::Set, since: "1.0.0", flags: WMF, keys: EXTEND,
        syntax: "key member [member ...]", complexity: O_EACH, summary: "Puts members into a set.",
    }
    SMembers => sets::smembers {
        name: "smembers", arity: 2, group: Group::Set, since: "1.0.0", flags: R, keys: READ,
        tips: UNORDERED, syntax: "key", complexity: O_ALL, summary: "Lists the members of a set.",
    }
    SMIsMember => sets::smismember {
        name: "smismember", arity: -3, group: Group::Set, since: "6.2.0", flags: RF, keys: READ,
        syntax: "key member [member ...]", complexity: O_EACH,
        summary: "Tests several members of a set.",
    }
    SPop => sets::spop {
        name: "spop", arity: -2, group: Group::Set, since: "1.0.0", flags: WF, keys: TAKE,
        tips: VOLATILE, returns_value: ReturnsValue::Always, syntax: "key [count]",
        complexity: O_EACH, summary: "Takes random members out of a set.",
    }
    SMove => sets::smove {
        name: "smove", arity: 4, group: Group::Set, since: "1.0.0", flags: WF, keys: MOVE_ELEMENT,
        routing: Routing::SameSlot, syntax: "source destination member", complexity: O_LOG,
        summary: "Transfers a member between sets atomically.",
    }
    SCard => elements::scard {
        name: "scard", arity: 2, group: Group::Set, since: "1.0.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Counts the members of a set.",
    }
    SIsMember => elements::sismember {
        name: "sismember", arity: 3, group: Group::Set, since: "1.0.0", flags: RF, keys: INSPECT,
        syntax: "key member", complexity: O_LOG, summary: "Tests whether a set has a member.",
    }
    SRem => elements::srem {
        name: "srem", arity: -3, group: Group::Set, since: "1.0.0", flags: WF, keys: DELETE_IF,
        syntax: "key member [member ...]", complexity: O_EACH,
        summary: "Takes the given members out of a set.",
    }
    SScan => elements::sscan {
        name: "sscan", arity: -3, group: Group::Set, since: "2.8.0", flags: R, keys: READ,
        tips: VOLATILE, syntax: "key cursor [MATCH pattern] [COUNT count]", complexity: O_RANGE,
        summary: "Lists the next page of a set.",
    }
    SRandMember => elements::srandmember {
        name: "srandmember", arity: -2, group: Group::Set, since: "1.0.0", flags: R, keys: READ,
        tips: VOLATILE, syntax: "key [count]", complexity: O_EACH,
        summary: "Picks members of a set at random.",
    }
    SUnion => gather::run {
        name: "sunion", arity: -2, group: Group::Set, since: "1.0.0", flags: R, keys: READ_ALL,
        tips: UNORDERED, routing: GATHER, syntax: "key [key ...]", complexity: O_SORT,
        summary: "Lists the members that are in any of the sets.",
    }
    SInter => gather::run {
        name: "sinter", arity: -2, group: Group::Set, since: "1.0.0", flags: R, keys: READ_ALL,
        tips: UNORDERED, routing: GATHER, syntax: "key [key ...]", complexity: O_SORT,
        summary: "Lists the members that are in all of the sets.",
    }
    SDiff => gather::run {
        name: "sdiff", arity: -2, group: Group::Set, since: "1.0.0", flags: R, keys: READ_ALL,
        tips: UNORDERED, routing: GATHER, syntax: "key [key ...]", complexity: O_SORT,
        summary: "Lists the members that are only in the first set.",
    }
    SInterCard => gather::run {
        name: "sintercard", arity: -3, group: Group::Set, since: "7.0.0", flags: R.and(MOVABLE),
        keys: READ_COUNTED, routing: GATHER, syntax: "numkeys key [key ...] [LIMIT count]",
        complexity: O_SORT, summary: "Counts the members that are in all of the sets.",
    }
    SUnionStore => gather::run {
        name: "sunionstore", arity: -3, group: Group::Set, since: "1.0.0", flags: WM,
        keys: STORE_ALL, routing: GATHER, syntax: "destination key [key ...]", complexity: O_SORT,
        summary: "Writes the result of SUNION to a key.",
    }
    SInterStore => gather::run {
        name: "sinterstore", arity: -3, group: Group::Set, since: "1.0.0", flags: WM,
        keys: STORE_ALL, routing: GATHER, syntax: "destination key [key ...]", complexity: O_SORT,
        summary: "Writes the result of SINTER to a key.",
    }
    SDiffStore => gather::run {
        name: "sdiffstore", arity: -3, group: Group::Set, since: "1.0.0", flags: WM,
        keys: STORE_ALL, routing: GATHER, syntax: "destination key [key ...]", complexity: O_SORT,
        summary: "Writes the result of SDIFF to a key.",
    }
    ZAdd => sorted_sets::zadd {
        name: "zadd", arity: -4, group: Group::SortedSet, since: "1.2.0", flags: WMF, keys: UPDATE,
        syntax: "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
        complexity: O_EACH, summary: "Writes the scores of members, optionally with a condition.",
    }
    ZIncrBy => sorted_sets::zincrby {
        name: "zincrby", arity: 4, group: Group::SortedSet, since: "1.2.0", flags: WMF,
        keys: CHANGE, syntax: "key number member", complexity: O_LOG,
        summary: "Adds a number to a member's score.",
    }
    ZScore => sorted_sets::zscore {
        name: "zscore", arity: 3, group: Group::SortedSet, since: "1.2.0", flags: RF, keys: READ,
        syntax: "key member", complexity: O_LOG, summary: "Reads the score of one member.",
    }
    ZMScore => sorted_sets::zmscore {
        name: "zmscore", arity: -3, group: Group::SortedSet, since: "6.2.0", flags: RF, keys: READ,
        syntax: "key member [member ...]", complexity: O_EACH,
        summary: "Reads the scores of several members.",
    }
    ZRank => sorted_sets::zrank {
        name: "zrank", arity: -3, group: Group::SortedSet, since: "2.0.0", flags: RF, keys: READ,
        syntax: "key member [WITHSCORE]", complexity: O_LOG,
        summary: "Reports a member's rank, counted from the lowest score.",
    }
    ZRevRank => sorted_sets::zrevrank {
        name: "zrevrank", arity: -3, group: Group::SortedSet, since: "2.0.0", flags: RF, keys: READ,
        syntax: "key member [WITHSCORE]", complexity: O_LOG,
        summary: "Reports a member's rank, counted from the highest score.",
    }
    ZPopMin => sorted_sets::zpopmin {
        name: "zpopmin", arity: -2, group: Group::SortedSet, since: "5.0.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always, syntax: "key [count]", complexity: O_EACH,
        summary: "Takes out the members with the lowest scores.",
    }
    ZPopMax => sorted_sets::zpopmax {
        name: "zpopmax", arity: -2, group: Group::SortedSet, since: "5.0.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always, syntax: "key [count]", complexity: O_EACH,
        summary: "Takes out the members with the highest scores.",
    }
    ZMPop => elements::zmpop {
        name: "zmpop", arity: -4, group: Group::SortedSet, since: "7.0.0", flags: W.and(MOVABLE),
        keys: TAKE_COUNTED, routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        syntax: "numkeys key [key ...] <MIN|MAX> [COUNT count]", complexity: O_EACH,
        summary: "Pops from the first sorted set that exists.",
    }
    ZCard => elements::zcard {
        name: "zcard", arity: 2, group: Group::SortedSet, since: "1.2.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Counts the members of a sorted set.",
    }
    ZRem => elements::zrem {
        name: "zrem", arity: -3, group: Group::SortedSet, since: "1.2.0", flags: WF,
        keys: DELETE_IF, syntax: "key member [member ...]", complexity: O_EACH,
        summary: "Takes the given members out of a sorted set.",
    }
    ZScan => elements::zscan {
        name: "zscan", arity: -3, group: Group::SortedSet, since: "2.8.0", flags: R, keys: READ,
        tips: VOLATILE, syntax: "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        complexity: O_RANGE, summary: "Lists the next page of a sorted set.",
    }
    ZRandMember => elements::zrandmember {
        name: "zrandmember", arity: -2, group: Group::SortedSet, since: "6.2.0", flags: R,
        keys: READ, tips: VOLATILE, syntax: "key [count [WITHSCORES]]", complexity: O_EACH,
        summary: "Picks members of a sorted set at random.",
    }
    ZRange => sorted_ranges::zrange {
        name: "zrange", arity: -4, group: Group::SortedSet, since: "1.2.0", flags: R, keys: READ,
        syntax: "key min max [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        complexity: O_RANGE, summary: "Lists members between two ranks, scores or names.",
    }
    ZRevRange => sorted_ranges::zrevrange {
        name: "zrevrange", arity: -4, group: Group::SortedSet, since: "1.2.0", flags: R, keys: READ,
        syntax: "key start end [WITHSCORES]", complexity: O_RANGE,
        summary: "Same as ZRANGE with REV.",
    }
    ZRangeByScore => sorted_ranges::zrangebyscore {
        name: "zrangebyscore", arity: -4, group: Group::SortedSet, since: "1.0.5", flags: R,
        keys: READ, syntax: "key min max [WITHSCORES] [LIMIT offset count]", complexity: O_RANGE,
        summary: "Same as ZRANGE with BYSCORE.",
    }
    ZRevRangeByScore => sorted_ranges::zrevrangebyscore {
        name: "zrevrangebyscore", arity: -4, group: Group::SortedSet, since: "2.2.0", flags: R,
        keys: READ, syntax: "key max min [WITHSCORES] [LIMIT offset count]", complexity: O_RANGE,
        summary: "Same as ZRANGE with BYSCORE and REV.",
    }
    ZRangeByLex => sorted_ranges::zrangebylex {
        name: "zrangebylex", arity: -4, group: Group::SortedSet, since: "2.8.9", flags: R,
        keys: READ, syntax: "key min max [LIMIT offset count]", complexity: O_RANGE,
        summary: "Same as ZRANGE with BYLEX.",
    }
    ZRevRangeByLex => sorted_ranges::zrevrangebylex {
        name: "zrevrangebylex", arity: -4, group: Group::SortedSet, since: "2.8.9", flags: R,
        keys: READ, syntax: "key max min [LIMIT offset count]", complexity: O_RANGE,
        summary: "Same as ZRANGE with BYLEX and REV.",
    }
    ZCount => sorted_ranges::zcount {
        name: "zcount", arity: 4, group: Group::SortedSet, since: "2.0.0", flags: RF, keys: READ,
        syntax: "key min max", complexity: O_LOG, summary: "Counts the members between two scores.",
    }
    ZLexCount => sorted_ranges::zlexcount {
        name: "zlexcount", arity: 4, group: Group::SortedSet, since: "2.8.9", flags: RF, keys: READ,
        syntax: "key min max", complexity: O_LOG, summary: "Counts the members between two names.",
    }
    ZRemRangeByRank => sorted_ranges::zremrangebyrank {
        name: "zremrangebyrank", arity: 4, group: Group::SortedSet, since: "2.0.0", flags: W,
        keys: DELETE_IF, syntax: "key start end", complexity: O_EACH,
        summary: "Deletes the members between two ranks.",
    }
    ZRemRangeByScore => sorted_ranges::zremrangebyscore {
        name: "zremrangebyscore", arity: 4, group: Group::SortedSet, since: "1.2.0", flags: W,
        keys: DELETE_IF, syntax: "key min max", complexity: O_EACH,
        summary: "Deletes the members between two scores.",
    }
    ZRemRangeByLex => sorted_ranges::zremrangebylex {
        name: "zremrangebylex", arity: 4, group: Group::SortedSet, since: "2.8.9", flags: W,
        keys: DELETE_IF, syntax: "key min max", complexity: O_EACH,
        summary: "Deletes the members between two names.",
    }
    ZRangeStore => gather::run {
        name: "zrangestore", arity: -5, group: Group::SortedSet, since: "6.2.0", flags: WM,
        keys: STORE_ONE, routing: GATHER,
        syntax: "destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
        complexity: O_EACH, summary: "Writes the result of ZRANGE to a key.",
    }
    ZUnion => gather::run {
        name: "zunion", arity: -3, group: Group::SortedSet, since: "6.2.0", flags: R.and(MOVABLE),
        keys: READ_COUNTED, routing: GATHER,
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM|MIN|MAX>] [WITHSCORES]",
        complexity: O_SORT, summary: "Lists the members that are in any of the sorted sets.",
    }
    ZInter => gather::run {
        name: "zinter", arity: -3, group: Group::SortedSet, since: "6.2.0", flags: R.and(MOVABLE),
        keys: READ_COUNTED, routing: GATHER,
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM|MIN|MAX>] [WITHSCORES]",
        complexity: O_SORT, summary: "Lists the members that are in all of the sorted sets.",
    }
    ZDiff => gather::run {
        name: "zdiff", arity: -3, group: Group::SortedSet, since: "6.2.0", flags: R.and(MOVABLE),
        keys: READ_COUNTED, routing: GATHER, syntax: "numkeys key [key ...] [WITHSCORES]",
        complexity: O_SORT, summary: "Lists the members that are only in the first sorted set.",
    }
    ZInterCard => gather::run {
        name: "zintercard", arity: -3, group: Group::SortedSet, since: "7.0.0",
        flags: R.and(MOVABLE), keys: READ_COUNTED, routing: GATHER,
        syntax: "numkeys key [key ...] [LIMIT count]", complexity: O_SORT,
        summary: "Counts the members that are in all of the sorted sets.",
    }
    ZUnionStore => gather::run {
        name: "zunionstore", arity: -4, group: Group::SortedSet, since: "2.0.0",
        flags: WM.and(MOVABLE), keys: STORE_COUNTED, routing: GATHER,
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM|MIN|MAX>]",
        complexity: O_SORT, summary: "Writes the result of ZUNION to a key.",
    }
    ZInterStore => gather::run {
        name: "zinterstore", arity: -4, group: Group::SortedSet, since: "2.0.0",
        flags: WM.and(MOVABLE), keys: STORE_COUNTED, routing: GATHER,
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM|MIN|MAX>]",
        complexity: O_SORT, summary: "Writes the result of ZINTER to a key.",
    }
    ZDiffStore => gather::run {
        name: "zdiffstore", arity: -4, group: Group::SortedSet, since: "6.2.0",
        flags: WM.and(MOVABLE), keys: STORE_COUNTED, routing: GATHER,
        syntax: "destination numkeys key [key ...]", complexity: O_SORT,
        summary: "Writes the result of ZDIFF to a key.",
    }
    LPush => lists::lpush {
        name: "lpush", arity: -3, group: Group::List, since: "1.0.0", flags: WMF, keys: EXTEND,
        syntax: "key element [element ...]", complexity: O_EACH,
        summary: "Adds elements at the head of a list.",
    }
    RPush => lists::rpush {
        name: "rpush", arity: -3, group: Group::List, since: "1.0.0", flags: WMF, keys: EXTEND,
        syntax: "key element [element ...]", complexity: O_EACH,
        summary: "Adds elements at the tail of a list.",
    }
    LPushX => lists::lpushx {
        name: "lpushx", arity: -3, group: Group::List, since: "2.2.0", flags: WMF, keys: EXTEND,
        syntax: "key element [element ...]", complexity: O_EACH,
        summary: "Adds elements at the head of an existing list.",
    }
    RPushX => lists::rpushx {
        name: "rpushx", arity: -3, group: Group::List, since: "2.2.0", flags: WMF, keys: EXTEND,
        syntax: "key element [element ...]", complexity: O_EACH,
        summary: "Adds elements at the tail of an existing list.",
    }
    LPop => lists::lpop {
        name: "lpop", arity: -2, group: Group::List, since: "1.0.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always, syntax: "key [count]", complexity: O_RANGE,
        summary: "Takes elements from the head of a list.",
    }
    RPop => lists::rpop {
        name: "rpop", arity: -2, group: Group::List, since: "1.0.0", flags: WF, keys: TAKE,
        returns_value: ReturnsValue::Always, syntax: "key [count]", complexity: O_RANGE,
        summary: "Takes elements from the tail of a list.",
    }
    LMPop => elements::lmpop {
        name: "lmpop", arity: -4, group: Group::List, since: "7.0.0", flags: W.and(MOVABLE),
        keys: TAKE_COUNTED, routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        syntax: "numkeys key [key ...] <LEFT|RIGHT> [COUNT count]", complexity: O_RANGE,
        summary: "Pops from the first list that exists.",
    }
    LMove => lists::lmove {
        name: "lmove", arity: 5, group: Group::List, since: "6.2.0", flags: WM, keys: MOVE_ELEMENT,
        routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        syntax: "source destination <LEFT|RIGHT> <LEFT|RIGHT>", complexity: O_LOG,
        summary: "Transfers an element between the ends of lists atomically.",
    }
    RPopLPush => lists::rpoplpush {
        name: "rpoplpush", arity: 3, group: Group::List, since: "1.2.0", flags: WM,
        keys: MOVE_ELEMENT, routing: Routing::SameSlot, returns_value: ReturnsValue::Always,
        syntax: "source destination", complexity: O_LOG, summary: "Same as LMOVE with RIGHT LEFT.",
    }
    LLen => elements::llen {
        name: "llen", arity: 2, group: Group::List, since: "1.0.0", flags: RF, keys: INSPECT,
        syntax: "key", summary: "Counts the elements of a list.",
    }
    LRange => lists::lrange {
        name: "lrange", arity: 4, group: Group::List, since: "1.0.0", flags: R, keys: READ,
        syntax: "key start end", complexity: O_RANGE,
        summary: "Lists the elements between two indices.",
    }
    LTrim => lists::ltrim {
        name: "ltrim", arity: 4, group: Group::List, since: "1.0.0", flags: W, keys: DELETE_IF,
        syntax: "key start end", complexity: O_LOG,
        summary: "Keeps only the elements between two indices.",
    }
    LIndex => lists::lindex {
        name: "lindex", arity: 3, group: Group::List, since: "1.0.0", flags: R, keys: READ,
        syntax: "key index", complexity: O_LOG, summary: "Reads the element at an index.",
    }
    LSet => lists::lset {
        name: "lset", arity: 4, group: Group::List, since: "1.0.0", flags: WM, keys: UPDATE,
        syntax: "key index element", complexity: O_LOG,
        summary: "Replaces the element at an index.",
    }
    LInsert => lists::linsert {
        name: "linsert", arity: 5, group: Group::List, since: "2.2.0", flags: WM, keys: EXTEND,
        syntax: "key <BEFORE|AFTER> pivot element", complexity: O_ALL,
        summary: "Adds an element next to the first one that equals the pivot.",
    }
    LRem => lists::lrem {
        name: "lrem", arity: 4, group: Group::List, since: "1.0.0", flags: W, keys: DELETE_IF,
        syntax: "key count element", complexity: O_ALL,
        summary: "Deletes occurrences of an element.",
    }
    LPos => lists::lpos {
        name: "lpos", arity: -3, group: Group::List, since: "6.0.6", flags: R, keys: READ,
        syntax: "key element [RANK rank] [COUNT count] [MAXLEN len]", complexity: O_ALL,
        summary: "Finds the indices of an element.",
    }
    Sort => gather::run {
        name: "sort", arity: -2, group: Group::Generic, since: "1.0.0",
        flags: WM.and(MOVABLE).and(DANGER), keys: READ, routing: GATHER,
        traits: Traits::LOCKS_ALL_SHARDS, returns_value: ReturnsValue::Always,
        syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA] [STORE destination]",
        complexity: O_SORT, summary: "Lists or stores a collection's elements in sorted order.",
    }
    SortRo => gather::run {
        name: "sort_ro", arity: -2, group: Group::Generic, since: "7.0.0",
        flags: R.and(MOVABLE).and(DANGER), keys: READ, traits: Traits::LOCKS_ALL_SHARDS,
        syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA]",
        complexity: O_SORT, summary: "Same as SORT without STORE.",
    }
} } }
