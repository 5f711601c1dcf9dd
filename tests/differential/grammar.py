"""Generates random commands.

In a template, a lower-case word is drawn from WORDS, `A|B` is one of the alternatives, `[...]` is
optional, `(...)` repeats, and `#(...)` repeats and is preceded by its count.
"""

import re

TTL = "[EXAT future]"
COMBINE = "[WEIGHTS (score)] [AGGREGATE SUM|MIN|MAX]"
SORT = "[LIMIT int int] [ASC|DESC]"
WITH = "[WITHDIST] [WITHHASH] [WITHCOORD] [ASC|DESC]"
ADD = "XADD key next F name; XADD key next (name value)"
ANY_TYPE = """SET key value; DEL key; TYPE key; EXPIREAT key future; EXPIRETIME key; RENAME key key
    COPY key key REPLACE; GET key; MGET (key); SADD key (name)"""
FAMILIES = {
    "strings": f"""SET key value [NX|XX] [GET] {TTL}; MSET (key value); APPEND key value; STRLEN key
        INCRBY key int; GETRANGE key int int; GETDEL key; EXISTS (key); PERSIST key""",
    "hashes": """HSET key (name value); HMSET key (name value); HSETNX key name value
        HGET|HEXISTS|HSTRLEN key name; HMGET key (name); HDEL key (name)
        HLEN|HKEYS|HVALS|HGETALL key; HINCRBY key name int; HINCRBYFLOAT key name score
        HRANDFIELD key 0|9999 [WITHVALUES]; HSCAN key 0 COUNT 9999 [MATCH pattern] [NOVALUES]""",
    "field-ttls": f"""HSET key (name value); HGETALL|HLEN key; HINCRBY key name 1
        HEXPIREAT key future|future|1 [NX|XX|GT|LT] FIELDS #(name)
        HPEXPIREAT key 2500000000499|2500000000500|-1 [NX|XX|GT|LT] FIELDS #(name)
        HEXPIRE|HPEXPIRE key 0|-1|X FIELDS #(name); HTTL|HPTTL key FIELDS 1 MISSING
        HEXPIRETIME|HPEXPIRETIME key FIELDS #(name); HPERSIST|HGETDEL key FIELDS #(name)
        HGETEX key {TTL} [PERSIST] FIELDS #(name); HGETEX key PXAT 1 FIELDS #(name)
        HSETEX key [NX|XX] [FNX|FXX] {TTL} [KEEPTTL] FIELDS #(name value)""",
    "sets": """SADD key (name); SADD key (name); SREM key (name); SCARD|SMEMBERS key
        SISMEMBER key name; SMISMEMBER key (name); SMOVE tagged tagged name
        SINTER|SUNION|SDIFF (key); SINTERSTORE|SUNIONSTORE|SDIFFSTORE key (key)
        SINTERCARD #(key) [LIMIT int]; SRANDMEMBER|SPOP key 0|9999
        SSCAN key 0 COUNT 9999 [MATCH pattern]""",
    "sorted-sets": f"""ZADD key (score name); ZADD key (score name); ZINCRBY key score name
        ZADD key [NX|XX] [GT|LT] [CH] [INCR] (score name); ZREM|ZMSCORE key (name); ZCARD key
        ZSCORE key name; ZRANK|ZREVRANK key name [WITHSCORE]; ZPOPMIN|ZPOPMAX key [int]
        ZCOUNT|ZREMRANGEBYSCORE key bound bound; ZREMRANGEBYRANK key int int
        ZRANGE|ZREVRANGE key int int [REV] [WITHSCORES]; ZRANGESTORE key key int int [REV]
        ZRANGE key bound bound BYSCORE [REV] [LIMIT offset int] [WITHSCORES]
        ZRANGEBYSCORE|ZREVRANGEBYSCORE key bound bound [WITHSCORES] [LIMIT offset int]
        ZMPOP #(tagged) MIN|MAX [COUNT int]; ZUNION|ZINTER #(key) {COMBINE} [WITHSCORES]
        ZUNIONSTORE|ZINTERSTORE key #(key) {COMBINE}; ZDIFF #(key) [WITHSCORES]
        ZDIFFSTORE key #(key); ZINTERCARD #(key) [LIMIT int]
        ZRANDMEMBER key 0|9999 [WITHSCORES]; ZSCAN key 0 COUNT 9999 [MATCH pattern] NOSCORES""",
    "name-ranges": """ZADD key (0 name); ZLEXCOUNT|ZREMRANGEBYLEX key lex lex; ZSCAN key 0 COUNT 9999
        ZRANGEBYLEX|ZREVRANGEBYLEX key lex lex [LIMIT offset int]; ZRANGE key lex lex BYLEX [REV]""",
    "lists": """LPUSH key (name); RPUSH key (name); LPUSHX|RPUSHX key (name); LPOP|RPOP key [int]
        LLEN key; LRANGE|LTRIM key int int; LINDEX key int; LSET|LREM key int name
        LINSERT key BEFORE|AFTER name name; LPOS key name [RANK int] [COUNT int] [MAXLEN int]
        RPOPLPUSH tagged tagged; LMOVE tagged tagged LEFT|RIGHT LEFT|RIGHT
        LMPOP #(tagged) LEFT|RIGHT [COUNT int]""",
    "sort": f"""RPUSH key (int); ZADD key (score int); SET weight int; HSET weight F int
        SORT|SORT_RO key {SORT} [ALPHA]; SORT key {SORT} ALPHA STORE key
        SORT tagged BY reference {SORT} [GET reference] [GET #]
        SORT tagged BY NOSORT {SORT} [GET reference] STORE tagged""",
    "scripts": """EVAL script 1 key HSET name value; EVAL script 1 key ZADD score name
        EVAL|EVAL_RO script 1 key HGET|ZSCORE|SISMEMBER|RPUSH|SADD name
        EVAL script 1 key LRANGE|ZRANGE int int [WITHSCORES]; EVAL script 1 key LPOP|ZPOPMIN [1]""",
    "streams": f"""{ADD}; {ADD}; {ADD}; XADD key [NOMKSTREAM] id|edge|9-* F value
        XADD key MAXLEN [=] int next F name; XADD key MINID id|999 [LIMIT int] next F name
        XTRIM key MAXLEN [=] int; XTRIM key MINID id; XTRIM key MAXLEN ~ 999 LIMIT int
        XDEL key (id); XDEL key id id id id id id; XLEN key; XINFO STREAM key
        XRANGE|XREVRANGE key id|edge|- id|edge|+ [COUNT int]; XREVRANGE key + id [COUNT int]
        XSETID key id|next [ENTRIESADDED int] [MAXDELETEDID id]; XREAD STREAMS MISSING [edge|>]
        XREAD [COUNT int] [NOACK] STREAMS key id|$|+; XREAD [COUNT 2] STREAMS key key id|+ id|$
        XREAD COUNT 1 STREAMS {{t}}a b {{t}}b a id id id id""",
    "stream-groups": f"""{ADD}; {ADD}; {ADD}; XDEL key (id); XTRIM key MAXLEN int
        XGROUP CREATE key group 0 MKSTREAM; XGROUP CREATE key group 0 MKSTREAM
        XGROUP CREATE|SETID key group id|$|0 [MKSTREAM] [ENTRIESREAD int]; XGROUP DESTROY key H
        XGROUP CREATECONSUMER|DELCONSUMER key group consumer; XACK key group (id)
        XREADGROUP GROUP group consumer [COUNT int] [NOACK] STREAMS key >
        XREADGROUP GROUP group consumer [COUNT int] STREAMS key >|id|0
        XREADGROUP GROUP group consumer [COUNT 1] STREAMS key key > >|0; XPENDING key group
        XPENDING key group [IDLE idle] -|id|edge +|id int [consumer]
        XCLAIM key group consumer idle (id) [IDLE 9999999] [RETRYCOUNT int] [FORCE] [JUSTID]
        XCLAIM key group consumer 0 (id) [TIME int] [LASTID id]
        XAUTOCLAIM key group consumer idle -|id [COUNT int] [JUSTID]
        XINFO GROUPS key; XINFO CONSUMERS key group; XINFO STREAM key FULL [COUNT int]""",
    "bitmaps": """SETBIT key bit 0|1|1|1|2; GETBIT key bit; SET key value|ones; STRLEN key
        APPEND key value|ones; SETRANGE key offset|9000|65535 value|ones; BITCOUNT key [int]
        BITCOUNT key int|bit int|bit [BIT|BYTE]; BITPOS key 0|1|int [int]
        BITPOS key 0|1 int|bit int|bit [BIT|BYTE]; BITOP AND|OR|XOR|NOT|X key (key)
        BITFIELD|BITFIELD_RO key (GET encoding bit) [SET encoding bit int]
        BITFIELD key (OVERFLOW WRAP|SAT|FAIL INCRBY encoding bit int|huge)
        BITFIELD key [OVERFLOW SAT|FAIL|X] (SET encoding bit int|4000000000)""",
    "hyperloglog": """PFADD key (name); PFADD key [value]; PFADD key batch; PFCOUNT key; DEL key
        PFCOUNT (key); PFMERGE (key); GETRANGE key 16 -1; GETRANGE key 0 7
        SET BAD sketch; PFCOUNT [key] BAD; PFMERGE key BAD""",
    "geo": f"""GEOADD key (longitude latitude name); GEOADD key (longitude latitude name)
        GEOADD key [NX|XX] [CH] (longitude latitude name); GEOADD key 181|x latitude name
        GEOPOS|GEOHASH key (name); GEODIST key name name [unit]; ZSCORE key name
        GEOSEARCH key FROMLONLAT longitude latitude BYRADIUS length unit {WITH}
        GEOSEARCH key FROMMEMBER name BYBOX length length unit {WITH}
        GEOSEARCHSTORE key key FROMLONLAT longitude latitude BYBOX length length unit [STOREDIST]
        GEORADIUS|GEORADIUS_RO key longitude latitude length unit {WITH}
        GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO key name length unit {WITH} [ANY]
        GEORADIUS key longitude latitude length unit [WITHHASH] STORE key
        GEORADIUSBYMEMBER key name length unit [COUNT 0] STOREDIST key""",
    "databases": f"""SELECT 0|1|2; SWAPDB 0|1|2|16|x 0|1|2; MOVE key 0|1|2; DBSIZE; RPUSH key (name)
        SET key value {TTL}; HSETEX key {TTL} FIELDS #(name value); HGETALL key; LRANGE key 0 -1
        HEXPIRETIME key FIELDS #(name); WAITAOF 0|1|2 0|-1 0|-1|x; READONLY
        COMMANDLOG LEN large-request|large-reply|x; CLIENT CAPA redirect|x
        CLIENT KILL NAME|NOT-DB|IDLE|FLAGS|CAPA|TYPE|NOT-IDLE 0|z ID 999999""",
}
SCORES = ["0", "1", "2", "-3", "0.5", "-1.25", "1e3", "7", "4", "100", "inf", "-inf"]
CALL = "redis.pcall(ARGV[1], KEYS[1], unpack(ARGV, 2))"
WORDS = {
    "key": ["a", "b", "{t}a", "{t}b"],
    "tagged": ["{t}a", "{t}b"],
    "value": ["", "v", "1", "-7", "\x00\xff\r\n", "x" * 300],
    "int": ["0", "1", "-1", "2", "-2", "3", "5", "-5", "20", "-20", "1000"],
    # What Valkey selects with a negative offset depends on its encoding of the sorted set.
    "offset": ["0", "1", "3", "20"],
    "score": SCORES,
    "bound": SCORES + ["(" + score for score in SCORES],
    "lex": ["-", "+", "[", "[1", "(1", "[25", "(3", "(7"],
    "future": ["2500000000", "2500000001", "2500000002"],
    "pattern": ["*", "1*", "?", "*[2-4]*"],
    "weight": ["{t}w0", "{t}w1", "{t}w2", "{t}w-1"],
    "reference": ["{t}w*", "{t}w*->F"],
    "edge": ["0", "(0-0", "(3", "(5-1", "7", "(-", "1-", "x", f"{2**64 - 1}-{2**64 - 1}", str(2**64)],
    "group": ["G", "G", "G", "H"],
    "consumer": ["c", "cc", "streams", ""],
    "idle": ["0", "0", "-1", "5000000"],
    "bit": ["0", "1", "7", "8", "13", "63", "100", "#0", "#3", "-1", "80000", "524285", str(2**32)],
    "ones": ["\xff", "\xff" * 20],
    "encoding": ["u1", "i1", "u4", "i5", "u8", "i8", "i16", "u31", "u63", "i63", "i64", "i64", "u64"],
    "huge": [str(2**63 - 1), str(-(2**63)), str(2**62)],
    "sketch": [
        f"HYLL{encoding}" + "\0" * 10 + f"\x80{runs}"
        for encoding in "\0\1\1\1\2"
        for runs in ("", "\x7f\xff", "\x7f\xfe", "\x7f\xfe\xfc", "\x7f\xfe\x83", "\x7f\xff" * 9)
    ],
    "longitude": ["0", "13.361389", "15.087269", "13.4", "-0.001", "179.99", "-179.5", "-73.98"],
    "latitude": ["0", "38.115556", "37.502669", "38", "-0.001", "60", "-55.5", "40.75"],
    "length": ["1", "90", "200", "5000", "-1", "x"],
    "unit": ["m", "km", "KM", "mi", "ft", "km", "x"],
    "script": [f"return {CALL}", f"redis.setresp(3) return {{{CALL}}}"],
}
INVALID = ["", "x", "1.5.", "nan"]


def templates(text):
    return [line.strip() for line in re.split(r"[;\n]", text)]


class Generator:
    """Draws the commands of one sequence. Half of the sequences make collections of many leaves."""

    def __init__(self, family, rng):
        self.rng = rng
        own = templates(FAMILIES[family])
        self.templates = own * (100 // len(own)) + templates(ANY_TYPE)
        self.is_large = rng.random() < 0.5
        count, padding = (100, 37) if self.is_large else (5, 0)
        names = [str(n) + "." * (n * n * padding % 700) for n in range(count)]
        self.words = {**WORDS, "name": [*names, "", "m"]}
        self.id_count = 0
        if family == "hyperloglog":
            # Only Valkey's PFCOUNT writes its result into the header.
            self.templates = [it for it in self.templates if not it.startswith(("GET ", "MGET "))]
        if family.startswith("stream") and rng.random() < 0.7:
            # A stream needs many commands on one key to reach its rarer states.
            self.templates = own * 20 + ["RENAME key key", "COPY key key REPLACE"] * 4
            self.words["key"] = ["a"] * 6 + ["b"]

    def command(self):
        text = self.rng.choice(self.templates)
        if "batch" in text:
            start, count = self.rng.randrange(10**6), self.rng.choice([50, 50, 400, 2000])
            text = text.replace("batch", " ".join(map(str, range(start, start + count))))
        text = re.sub(r"\[(.*?)\]", lambda match: match[1] * self.rng.randint(0, 1), text)
        text = re.sub(r"(#?)\((.*?)\)", self.repeat, text)
        return [self.word(self.rng.choice(word.split("|"))) for word in text.split()]

    def repeat(self, match):
        count = self.rng.randint(1, 40 if self.is_large and "name" in match[2] else 3)
        return " ".join([str(count)] * len(match[1]) + [match[2]] * count)

    def word(self, word):
        if word in ("next", "id"):
            self.id_count += word == "next"
            number = self.id_count if word == "next" else self.rng.randint(0, self.id_count + 1)
            return f"{number // 2}-{number % 2}"
        if word in ("int", "score", "bound", "lex") and self.rng.random() < 0.01:
            return self.rng.choice(INVALID)
        return self.rng.choice(self.words[word]) if word in self.words else word

    def sequence(self, length):
        commands = [self.command() for _ in range(length)]
        for key in WORDS["key"]:
            commands += [["HGETALL", key], ["SMEMBERS", key], ["LRANGE", key, "0", "-1"]]
            commands += [["ZRANGE", key, "0", "-1", "WITHSCORES"], ["PEXPIRETIME", key]]
            commands += [["XINFO", "STREAM", key, "FULL", "COUNT", "0"]]
        return commands
