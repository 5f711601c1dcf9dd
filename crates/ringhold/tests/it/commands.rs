//! Tests RESP commands over a socket: transactions, large values and client management.

use std::io::Write;

use ringhold::Node;
use ringhold_testkit::{Client, command, now, secs_left, send};

use super::{settings, start};

#[test]
fn transaction_executes_unless_a_watched_key_changed() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let mut other = Client::connect(&node.resp()[0]);
    client.check(
        "MULTI\r\nSET a 1\r\nINCR a\r\nGET a\r\n",
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n",
    );
    other.check("GET a\r\n", "$-1\r\n");
    client.check("EXEC\r\n", "*3\r\n+OK\r\n:2\r\n$1\r\n2\r\n");
    // Any change by the other client aborts the transaction: a new value, a new TTL, deletion or
    // creation of the key.
    for change in
        ["SET a 5", "EXPIRE a 100", "PERSIST a", "DEL a", "SET a 1", "FLUSHDB", "RENAME b a"]
    {
        other.check("SET b 1\r\n", "+OK\r\n");
        client.check("WATCH a\r\n", "+OK\r\n");
        other.send(format!("{change}\r\nPING\r\n"));
        while other.line() != "+PONG" {}
        client.check("MULTI\r\nSET a 9\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*-1\r\n");
    }
    client.check("WATCH a\r\n", "+OK\r\n");
    other.check("GET a\r\nSET c 1\r\n", "$1\r\n1\r\n+OK\r\n");
    client.check("MULTI\r\nGET a\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n");
    client.check(
        "MULTI\r\nFOO\r\n",
        "+OK\r\n-ERR unknown command 'FOO', with args beginning with: \r\n",
    );
    client.check(
        "SET a 7\r\nEXEC\r\nGET a\r\n",
        "+QUEUED\r\n-EXECABORT Transaction discarded because of previous errors.\r\n$1\r\n1\r\n",
    );
    // Disconnecting releases the client's watches.
    client.check("WATCH a b\r\n", "+OK\r\n");
    drop(client);
    other.await_info("total_watched_keys:0");
    node.stop();
}

#[test]
fn large_value_sent_in_pieces_reads_back_intact() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let value: String = (0..3_000_000_u32).map(|idx| char::from(b'a' + (idx % 23) as u8)).collect();
    let (set, since) = (command(&["SET", "k", &value, "EX", "100"]), now());
    // Send in three pieces, split near the start of the value and inside the trailing options.
    let head = set.find("aaa").map_or(40, |_| 40).min(set.len());
    let (first, rest) = set.split_at(head);
    let (middle, last) = rest.split_at(rest.len() - 20);
    for piece in [first, middle, last] {
        client.send(piece);
        client.stream.flush().expect("the flush succeeds");
    }
    client.expect("+OK\r\n");
    client.check(&command(&["GET", "k"]), &format!("${}\r\n{value}\r\n", value.len()));
    assert!(secs_left(100, since).contains(&client.request("TTL k").as_u64().unwrap()));
    client.check(&command(&["GETRANGE", "k", "1000000", "1000004"]), &{
        format!("$5\r\n{}\r\n", &value[1_000_000..1_000_005])
    });
    client.check(&command(&["APPEND", "k", "end"]), ":3000003\r\n");
    client.check(&command(&["SETRANGE", "k", "3000003", "x"]), ":3000004\r\n");
    client.check(&command(&["GETRANGE", "k", "-5", "-1"]), "$5\r\n");
    client.expect(format!("{}endx\r\n", &value[value.len() - 1..]));
    client.check(&command(&["RENAME", "k", "l"]), "+OK\r\n");
    client.check(&command(&["STRLEN", "l"]), ":3000004\r\n");
    // A failed `NX` condition, with another command pipelined in the same write.
    let refused = command(&["SET", "l", &value, "NX"]);
    client.check(&format!("{refused}{}", command(&["PING"])), "$-1\r\n+PONG\r\n");
    client.check(&command(&["SETEX", "m", "1000", &value]), "+OK\r\n");
    client.check(&command(&["STRLEN", "m"]), ":3000000\r\n");
    node.stop();
}

#[test]
fn large_appends_and_range_writes_land_at_the_right_offset() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let piece = |len: usize, first: u8| -> String {
        (0..len).map(|idx| char::from(first + u8::try_from(idx % 23).expect("short"))).collect()
    };
    client.check(&command(&["SET", "k", "short"]), "+OK\r\n");
    client.check(&command(&["APPEND", "new", &piece(70_000, b'a')]), ":70000\r\n");
    let mut value = "short".to_owned();
    // Append to a short value and to a paged value. Then overwrite inside the value, across its
    // end, and after a gap.
    for len in [100_000, 70_000, 131_072] {
        let added = piece(len, b'a');
        value += &added;
        client.check(&command(&["APPEND", "k", &added]), &format!(":{}\r\n", value.len()));
    }
    client.check(&command(&["EXPIREAT", "k", "2000000000"]), ":1\r\n");
    for (offset, len) in [(0, 70_000), (65_537, 99_999), (300_000, 80_000), (500_000, 70_000)] {
        let added = piece(len, b'A');
        let end = offset + len;
        value.extend(std::iter::repeat_n('\0', end.saturating_sub(value.len())));
        value.replace_range(offset..end, &added);
        let set = command(&["SETRANGE", "k", &offset.to_string(), &added]);
        client.check(&set, &format!(":{}\r\n", value.len()));
    }
    client.check(&command(&["EXPIRETIME", "k"]), ":2000000000\r\n");
    let mut http = Client::connect(&node.http()[0]);
    for (verb, len) in [("prepend", 100_001), ("append", 65_536), ("prepend", 65_535)] {
        let added = piece(len, b'0');
        let at = if verb == "append" { value.len() } else { 0 };
        value.insert_str(at, &added);
        let line = format!("POST /v1/keys/k:{verb}");
        assert_eq!(send(&mut http, &line, "If-Match: \"1\"\r\n", &added).0, 412);
        assert_eq!(send(&mut http, &line, "", &added).0, 204);
        // Repeat with a chunked body, whose length is not known in advance.
        value.insert_str(if verb == "append" { value.len() } else { 0 }, &added);
        http.send(format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n{len:x}\r\n{added}\r\n0\r\n\r\n"
        ));
        assert!(http.response().0.starts_with("HTTP/1.1 204 "));
    }
    client.check(&command(&["GET", "k"]), &format!("${}\r\n{value}\r\n", value.len()));
    // Exceeding the size limit leaves the value unchanged and the connection usable.
    let long = "x".repeat(8 << 20);
    client.check(
        &command(&["APPEND", "k", &long]),
        "-ERR string exceeds maximum allowed size (--max-value)\r\n",
    );
    client.check(&command(&["STRLEN", "k"]), &format!(":{}\r\n", value.len()));
    node.stop();
}

#[test]
fn large_values_count_toward_used_memory_dataset() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    for key in ["a", "b", "c"] {
        client.check(&format!("SETRANGE {key} 7999999 x\r\n"), ":8000000\r\n");
    }
    let info = client.info();
    let bytes = |name| field(&info, name).parse::<u64>().expect("a number");
    assert!(bytes("used_memory_dataset") >= 24_000_000, "{info}");
    assert_eq!(bytes("used_memory_dataset") + bytes("used_memory_overhead"), bytes("used_memory"));
    node.stop();
}

fn field<'i>(info: &'i str, name: &str) -> &'i str {
    let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.expect("INFO has the field").trim()
}

#[test]
fn oversized_value_is_rejected_and_the_connection_survives() {
    let mut small = settings();
    small.value_len_max = Some(1 << 20);
    let node = Node::start(&small).expect("the node starts");
    let mut client = Client::connect(&node.resp()[0]);
    let too_long = "v".repeat((1 << 20) + 1);
    let refused = "-ERR value of 1.0 MiB exceeds the limit of 1 MiB (--max-value)\r\n";
    client.send(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048577\r\n{too_long}\r\nGET k\r\n"));
    client.expect(format!("{refused}$-1\r\n"));
    client.send(format!(
        "*5\r\n$4\r\nMSET\r\n$1\r\na\r\n$1\r\nv\r\n$1\r\nb\r\n$1048577\r\n{too_long}\r\nEXISTS a b\r\n"
    ));
    client.expect(format!("{refused}:0\r\n"));
    client.send("*2\r\n$3\r\nGET\r\n$1048577\r\n");
    assert_eq!(client.rest(), "-ERR Protocol error: invalid bulk length\r\n");
    let mut web = Client::connect(&node.http()[0]);
    let body = "v".repeat(1 << 20);
    web.send(format!(
        "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    ));
    assert!(web.response().0.starts_with("HTTP/1.1 201 "));
    web.send("GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert_eq!(web.response().1.len(), 1 << 20);
    node.stop();
}

#[test]
fn clients_are_listed_paused_and_killed() {
    let node = start();
    let mut admin = Client::connect(&node.resp()[0]);
    let mut other = Client::connect(&node.resp()[0]);
    other.check("CLIENT SETNAME worker\r\n", "+OK\r\n");
    other.send("CLIENT ID\r\n");
    let id = other.line()[1..].to_owned();
    admin.send(format!("CLIENT LIST ID {id}\r\n"));
    let list = admin.bulk();
    assert!(
        list.contains(&format!("id={id} "))
            && list.contains("name=worker ")
            && list.contains("cmd=client")
    );
    admin.check("CLIENT PAUSE 60000 WRITE\r\n", "+OK\r\n");
    other.check("GET k\r\n", "$-1\r\n");
    other.send("GET k\r\nSET k v\r\nGET k\r\n");
    other.expect("$-1\r\n");
    admin.check("GET k\r\nCLIENT UNPAUSE\r\n", "$-1\r\n+OK\r\n");
    other.expect("+OK\r\n$1\r\nv\r\n");
    admin.check(&format!("CLIENT KILL ID {id}\r\n"), ":1\r\n");
    assert_eq!(other.rest(), "");
    let mut quiet = Client::connect(&node.resp()[0]);
    quiet.check(
        "CLIENT REPLY OFF\r\nSET k 1\r\nCLIENT REPLY ON\r\nCLIENT REPLY SKIP\r\nPING\r\nGET k\r\n",
        "+OK\r\n$1\r\n1\r\n",
    );
    quiet.send("CLIENT ID\r\n");
    let id = quiet.line()[1..].to_owned();
    quiet.check(&format!("CLIENT KILL ID {id} SKIPME no\r\nPING\r\n"), ":1\r\n");
    assert_eq!(quiet.rest(), "");
    node.stop();
}

#[test]
fn scan_returns_every_key_despite_concurrent_writes() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    for number in 0..1_000 {
        client.check(&format!("SET key:{number} v\r\n"), "+OK\r\n");
    }
    let mut seen = std::collections::BTreeSet::new();
    let mut cursor = "0".to_owned();
    let mut round = 0;
    loop {
        client.send(format!("SCAN {cursor} MATCH key:* COUNT 50\r\n"));
        assert_eq!(client.line(), "*2");
        cursor = client.bulk();
        let count: usize = client.line()[1..].parse().expect("a number");
        seen.extend((0..count).map(|_| client.bulk()));
        round += 1;
        client.check(&format!("SET other:{round} v\r\nDEL other:{}\r\n", round - 1), &{
            format!("+OK\r\n:{}\r\n", i32::from(round > 1))
        });
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen.len(), 1_000);
    client.check("DBSIZE\r\n", ":1001\r\n");
    client.check(
        "SELECT 1\r\nDBSIZE\r\nSELECT 0\r\nFLUSHALL\r\nDBSIZE\r\n",
        "+OK\r\n:0\r\n+OK\r\n+OK\r\n:0\r\n",
    );
    node.stop();
}

#[test]
fn flush_takes_effect_immediately_with_sync_or_async() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let fill = "SET k v\r\nSELECT 1\r\nSET k v\r\nSELECT 0\r\n";
    for (flush, left) in [
        ("FLUSHDB", 1),
        ("FLUSHDB SYNC", 1),
        ("flushdb async", 1),
        ("FLUSHALL SYNC", 0),
        ("FLUSHALL ASYNC", 0),
    ] {
        client.check(fill, "+OK\r\n+OK\r\n+OK\r\n+OK\r\n");
        let request = format!("{flush}\r\nDBSIZE\r\nSELECT 1\r\nDBSIZE\r\nSELECT 0\r\n");
        client.check(&request, &format!("+OK\r\n:0\r\n+OK\r\n:{left}\r\n+OK\r\n"));
    }
    client.check("SET k v\r\nFLUSHALL LATER\r\nDBSIZE\r\n", "+OK\r\n-ERR syntax error\r\n:1\r\n");
    node.stop();
}

#[test]
fn command_docs_describes_known_commands() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let docs = "*2\r\n$3\r\nget\r\n*10\r\n\
        $7\r\nsummary\r\n$36\r\nReads the string stored under a key.\r\n\
        $5\r\nsince\r\n$5\r\n1.0.0\r\n$5\r\ngroup\r\n$6\r\nstring\r\n\
        $10\r\ncomplexity\r\n$4\r\nO(1)\r\n$9\r\narguments\r\n*1\r\n*8\r\n\
        $4\r\nname\r\n$3\r\nkey\r\n$4\r\ntype\r\n$3\r\nkey\r\n\
        $12\r\ndisplay_text\r\n$3\r\nkey\r\n$14\r\nkey_spec_index\r\n:0\r\n";
    client.check("COMMAND DOCS get nosuch\r\n", docs);
    client.check(
        "CLIENT MAINT_NOTIFICATIONS ON\r\nPING\r\n",
        "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\r\n+PONG\r\n",
    );
    node.stop();
}

#[test]
fn object_and_memory_usage_describe_an_entry() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    for (request, reply) in [
        ("SET n 12\r\n", "+OK\r\n"),
        ("SET s hello\r\n", "+OK\r\n"),
        ("SETRANGE l 99999 x\r\n", ":100000\r\n"),
        ("OBJECT ENCODING n\r\n", "$3\r\nint\r\n"),
        ("OBJECT ENCODING s\r\n", "$6\r\nembstr\r\n"),
        ("object encoding l\r\n", "$3\r\nraw\r\n"),
        ("OBJECT ENCODING none\r\n", "$-1\r\n"),
        ("OBJECT REFCOUNT s\r\n", ":1\r\n"),
        ("OBJECT FREQ s\r\n", ":0\r\n"),
        ("GET s\r\n", "$5\r\nhello\r\n"),
        ("OBJECT FREQ s\r\n", ":1\r\n"),
        ("OBJECT FREQ none\r\n", "$-1\r\n"),
        ("OBJECT IDLETIME none\r\n", "$-1\r\n"),
        (
            "OBJECT IDLETIME s\r\n",
            "-ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
             policies at runtime LRU and LFU data will take some time to adjust.\r\n",
        ),
        ("OBJECT ENCODING\r\n", "-ERR wrong number of arguments for 'object|encoding' command\r\n"),
        ("OBJECT NOPE s\r\n", "-ERR unknown subcommand 'NOPE'. Try OBJECT HELP.\r\n"),
        // The header (11 bytes), the key and value rounded up to a multiple of 4, and the entry's
        // share of the table (12 bytes).
        ("MEMORY USAGE s\r\n", ":32\r\n"),
        ("MEMORY USAGE s SAMPLES 5\r\n", ":32\r\n"),
        ("MEMORY USAGE s SAMPLES\r\n", "-ERR syntax error\r\n"),
        ("MEMORY USAGE none\r\n", "$-1\r\n"),
        ("COMMAND GETKEYS OBJECT ENCODING k\r\n", "*1\r\n$1\r\nk\r\n"),
        ("COMMAND GETKEYS MEMORY USAGE k\r\n", "*1\r\n$1\r\nk\r\n"),
        ("MULTI\r\nOBJECT REFCOUNT s\r\nEXEC\r\n", "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n"),
    ] {
        client.check(request, reply);
    }
    client.send("MEMORY USAGE l\r\n");
    let usage: usize = client.line()[1..].parse().expect("a number");
    assert!((100_000..110_000).contains(&usage), "{usage}");
    node.stop();
}

#[test]
fn copy_preserves_the_value_and_ttl() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    for (request, reply) in [
        ("SET a one EXAT 2800000000\r\n", "+OK\r\n"),
        ("COPY a b\r\n", ":1\r\n"),
        ("GET b\r\n", "$3\r\none\r\n"),
        ("EXPIRETIME b\r\n", ":2800000000\r\n"),
        ("SET a two\r\n", "+OK\r\n"),
        ("COPY a b\r\n", ":0\r\n"),
        ("COPY a b REPLACE\r\n", ":1\r\n"),
        ("GET b\r\n", "$3\r\ntwo\r\n"),
        ("TTL b\r\n", ":-1\r\n"),
        ("COPY none b REPLACE\r\n", ":0\r\n"),
        ("COPY a a\r\n", "-ERR source and destination objects are the same\r\n"),
        ("COPY a a DB 3\r\n", ":1\r\n"),
        ("COPY a c DB 16\r\n", "-ERR DB index is out of range\r\n"),
        ("COPY a c DB x\r\n", "-ERR value is not an integer or out of range\r\n"),
        ("COPY a c DB\r\n", "-ERR syntax error\r\n"),
        ("SETRANGE l 99999 x\r\n", ":100000\r\n"),
        (
            "MULTI\r\nCOPY l m\r\nSTRLEN m\r\nEXEC\r\n",
            "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:100000\r\n",
        ),
        ("SELECT 3\r\n", "+OK\r\n"),
        ("GET a\r\n", "$3\r\ntwo\r\n"),
    ] {
        client.check(request, reply);
    }
    node.stop();
}

#[test]
fn maxmemory_policy_selects_eviction_or_oom_errors() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let policy =
        |word: &str| format!("*2\r\n$16\r\nmaxmemory-policy\r\n${}\r\n{word}\r\n", word.len());
    let get_policy = "CONFIG GET maxmemory-policy\r\n";
    client.check(get_policy, &policy("volatile-lfu"));
    client.check(
        "CONFIG SET maxmemory-policy newest\r\n",
        "-ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - argument(s) must be one of \
         the following: volatile-lru, volatile-lfu, volatile-random, volatile-ttl, allkeys-lru, \
         allkeys-lfu, allkeys-random, noeviction\r\n",
    );
    client.check("CONFIG SET maxmemory-policy noeviction\r\n", "+OK\r\n");
    client.check(get_policy, &policy("noeviction"));
    assert!(client.info().contains("maxmemory_policy:noeviction"));
    let fill = |client: &mut Client| {
        (0..400).find_map(|n| {
            client.send(format!("SETRANGE k{n} 999999 x\r\n"));
            let line = client.line();
            (line != ":1000000").then_some(line)
        })
    };
    let refused = fill(&mut client).expect("the writes eventually fill 128 MiB");
    assert!(refused.starts_with("-OOM command not allowed when used memory > 'maxmemory'."));
    client.check("EXPIRE k1 600\r\nRENAME k2 r2\r\nMOVE k3 1\r\n", ":1\r\n+OK\r\n:1\r\n");
    client.check("CONFIG SET maxmemory-policy volatile-lru\r\n", "+OK\r\n");
    client.check(get_policy, &policy("volatile-lru"));
    assert_eq!(fill(&mut client), Some(refused), "keys without a TTL are not evicted");
    client.check("GETRANGE k0 999999 -1\r\n", "$1\r\nx\r\n");
    client.check(
        "MULTI\r\nCONFIG SET maxmemory-policy allkeys-lfu\r\nEXEC\r\n",
        "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n",
    );
    client.check(get_policy, &policy("allkeys-lfu"));
    assert_eq!(fill(&mut client), None, "old entries are evicted");
    node.stop();
}

#[test]
fn policy_change_is_atomic_and_allocates_no_memory() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let used = |client: &mut Client| {
        let text = client.info();
        let line = text.lines().find(|line| line.starts_with("used_memory:"));
        line.expect("INFO has used_memory").to_owned()
    };
    let before = used(&mut client);
    client.send("CONFIG SET maxmemory-policy noeviction maxmemory 1\r\n");
    assert!(client.line().starts_with("-ERR CONFIG SET failed"));
    let get_policy = "CONFIG GET maxmemory-policy\r\n";
    client.check(get_policy, "*2\r\n$16\r\nmaxmemory-policy\r\n$12\r\nvolatile-lfu\r\n");
    client.check("CONFIG SET maxmemory-policy noeviction\r\n", "+OK\r\n");
    client.check(get_policy, "*2\r\n$16\r\nmaxmemory-policy\r\n$10\r\nnoeviction\r\n");
    assert_eq!(used(&mut client), before, "empty databases allocate no directory");
    node.stop();
}

#[test]
fn refused_and_failed_commands_are_counted() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    client.check("SET k x\r\nGET k\r\n", "+OK\r\n$1\r\nx\r\n");
    client.check("INCR k\r\n", "-ERR value is not an integer or out of range\r\n");
    client.check("GET\r\n", "-ERR wrong number of arguments for 'get' command\r\n");
    client.check("MULTI\r\nINCR k\r\n", "+OK\r\n+QUEUED\r\n");
    client.check("EXEC\r\n", "*1\r\n-ERR value is not an integer or out of range\r\n");
    client.send("INFO commandstats\r\n");
    let text = client.bulk();
    for (name, calls, rejected, failed) in [("get", 1, 1, 0), ("incr", 2, 0, 2)] {
        let start = format!("cmdstat_{name}:calls={calls},usec=");
        let end = format!(",rejected_calls={rejected},failed_calls={failed}");
        assert!(text.lines().any(|row| row.starts_with(&start) && row.ends_with(&end)), "{text}");
    }
    node.stop();
}

#[test]
fn flush_does_not_abort_a_watch_on_an_absent_key() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let mut other = Client::connect(&node.resp()[0]);
    let execute = "MULTI\r\nPING\r\nEXEC\r\n";
    // The hash tag puts all of these keys into one slot.
    client.check("SET {s}1 v\r\nWATCH {s}2\r\n", "+OK\r\n+OK\r\n");
    other.check("FLUSHDB\r\n", "+OK\r\n");
    client.check(execute, "+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n");
    for before in ["", "SET {s}2 v\r\n"] {
        client.check("WATCH {s}2\r\n", "+OK\r\n");
        other.send(format!("SET {{s}}1 v\r\n{before}FLUSHDB\r\n"));
        let reply_count = if before.is_empty() { 2 } else { 3 };
        other.expect("+OK\r\n".repeat(reply_count));
        let reply = if before.is_empty() { "*1\r\n+PONG\r\n" } else { "*-1\r\n" };
        client.check(execute, &format!("+OK\r\n+QUEUED\r\n{reply}"));
    }
    client.check("SET {s}2 v\r\nWATCH {s}2\r\n", "+OK\r\n+OK\r\n");
    other.check("FLUSHDB\r\n", "+OK\r\n");
    client.check(execute, "+OK\r\n+QUEUED\r\n*-1\r\n");
    node.stop();
}

#[test]
fn watched_key_length_and_reply_size_are_limited() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let key = "k".repeat(65_536);
    let too_long = "-ERR key of 65536 bytes exceeds the limit of 65535 bytes\r\n";
    client.check(&command(&["WATCH", "k", &key]), too_long);
    let value = "v".repeat(4_000);
    client.check(&format!("SET k {value}\r\nMULTI\r\n"), "+OK\r\n+OK\r\n");
    client.check("SET before 1\r\n", "+QUEUED\r\n");
    let mget = format!("*2001\r\n$4\r\nMGET\r\n{}", "$1\r\nk\r\n".repeat(2_000));
    for _ in 0..10 {
        client.check(&mget, "+QUEUED\r\n");
    }
    client.send("EXEC\r\n");
    let error = client.line();
    assert!(error.starts_with("-EXECABORT") && error.contains("exceed 64 MiB"), "{error}");
    client.check("GET before\r\n", "$-1\r\n");
    let args = vec!["client"; 100_000];
    for sub in ["INFO", "DOCS"] {
        let request = command(&[&["COMMAND", sub], args.as_slice()].concat());
        client.check(
            &request,
            "-ERR the reply would exceed 64 MiB: read less at once, or raise --memory\r\n",
        );
    }
    node.stop();
}

#[test]
fn client_and_config_arguments_are_validated_as_in_redis() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let mut other = Client::connect(&node.resp()[0]);
    other.check("PING\r\n", "+PONG\r\n");
    for (request, reply) in [
        ("CLIENT KILL MAXAGE abc\r\n", "-ERR maxage is not an integer or out of range\r\n"),
        ("CLIENT KILL MAXAGE 0\r\n", "-ERR maxage should be greater than 0\r\n"),
        ("CLIENT KILL MAXAGE 100000\r\n", ":0\r\n"),
        ("CLIENT REPLY OFF\r\nPING\r\nRESET\r\nPING\r\n", "+RESET\r\n+PONG\r\n"),
        ("CLIENT REPLY SKIP\r\nRESET\r\nPING\r\n", "+PONG\r\n"),
        (
            "CONFIG SET maxclients\r\n",
            "-ERR wrong number of arguments for 'config|set' command\r\n",
        ),
        ("CONFIG SET maxclients 5 timeout\r\n", "-ERR syntax error\r\n"),
        (
            "CONFIG SET maxclients 5 timeout x\r\n",
            "-ERR CONFIG SET failed (possibly related to argument 'timeout') - argument couldn't be parsed into an integer\r\n",
        ),
        ("CONFIG GET maxclients\r\n", "*2\r\n$10\r\nmaxclients\r\n$5\r\n11000\r\n"),
        ("COMMAND INFO nosuch\r\n", "*1\r\n$-1\r\n"),
    ] {
        client.check(request, reply);
    }
    other.check("PING\r\n", "+PONG\r\n");
    let pattern = "[".repeat(5_000);
    for request in [
        command(&["KEYS", &pattern]),
        command(&["SCAN", "0", "MATCH", &pattern]),
        command(&["CONFIG", "GET", &pattern]),
        command(&["COMMAND", "LIST", "FILTERBY", "PATTERN", &pattern]),
    ] {
        client.check(&request, "-ERR pattern of 5000 bytes exceeds the limit of 4096 bytes\r\n");
    }
    node.stop();
}

#[test]
fn client_pause_applies_to_the_next_pipelined_request() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    let mut other = Client::connect(&node.resp()[0]);
    client.check("CLIENT PAUSE 60000 WRITE\r\nSET k v\r\n", "+OK\r\n");
    other.check("GET k\r\nCLIENT UNPAUSE\r\n", "$-1\r\n+OK\r\n");
    client.expect("+OK\r\n");
    other.check("CLIENT PAUSE 60000\r\nCLIENT UNPAUSE\r\nGET k\r\n", "+OK\r\n+OK\r\n$1\r\nv\r\n");
    node.stop();
}

#[test]
fn shutdown_ends_a_client_pause() {
    let node = start();
    let mut client = Client::connect(&node.resp()[0]);
    client.check("CLIENT PAUSE 86400000\r\nSET k v\r\n", "+OK\r\n");
    node.stop();
    assert_eq!(client.rest(), "+OK\r\n");
}
