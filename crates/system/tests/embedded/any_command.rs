//! Tests Redis commands over HTTP and through the client library.

use std::collections::BTreeSet;

use ringhold::client::Reply;
use ringhold::{Client, ClientError};
use ringhold_testkit::embedded::run;
use ringhold_testkit::send;
use serde_json::{Value, json};

use crate::client::{TRANSPORTS, connect_over};
use crate::start;

#[test]
fn commands_over_http_get_results_or_problems() {
    let node = start();
    let http = &mut ringhold_testkit::Client::connect(&node.http()[0]);
    for (body, status, expected) in [
        (r#"{"command":["MSET","a",1,"b",{"b64":"/wA="}]}"#, 200, r#"{"result":"OK"}"#),
        (r#"{"command":["MGET","a","b","c"]}"#, 200, r#"["1",{"b64":"/wA="},null]"#),
        (r#"{"transaction":[["INCR","a"],["INCR","b"]]}"#, 200, r#"[2,{"error":"ERR value"#),
        (r#"{"transaction":[["INCR","a"],["GET"]]}"#, 400, "wrong number of arguments"),
        (r#"{"transaction":[["INCR","a"],["EXEC"]]}"#, 400, "needs-connection"),
        (r#"{"command":["INCRBYFLOAT","a",0.5]}"#, 200, r#""2.5""#),
        (r#"{"command":["CLUSTER","KEY-EXPORT","a"]}"#, 400, "bad-command"),
        (r#"{"command":["SETRANGE","c",6000000,"v"]}"#, 200, "6000001"),
        (r#"{"command":["MGET","c","c","c"]}"#, 413, "reply-too-large"),
        (r#"{"transaction":[["MGET","c","c","c"],["GETDEL","a"]]}"#, 200, r#"}],"2.5"]"#),
        (
            &format!(r#"{{"transaction":[{}["DEL","c"]]}}"#, r#"["GET","c"],"#.repeat(99)),
            400,
            "the reply would exceed",
        ),
        (r#"{"command":["STRLEN","c"]}"#, 200, "6000001"),
        (r#"{"command":["GET",{"b64":"?"}]}"#, 400, "invalid base64"),
        (r#"{"command":["GET",null]}"#, 400, "command[1]"),
        (r#"{"command":[]}"#, 400, "bad-body"),
        ("{}", 400, "either command or transaction"),
    ] {
        let (found, _, text) = send(http, "POST /v1/ns/db2/commands", "", body);
        assert!(found == status && text.contains(expected), "{body}: {found} {text}");
    }
    node.stop();
}

#[test]
fn disabled_command_disables_its_routes() {
    let mut settings = ringhold_testkit::embedded::named("a", &[]);
    settings.disabled_commands = ["flushdb", "del", "scan", "info"].map(str::to_owned).into();
    let node = ringhold::Node::start(&settings).expect("the node starts");
    for (line, body, status, expected) in [
        ("PUT /v1/keys/k", "kept", 201, ""),
        ("DELETE /v1/keys?all=true", "", 403, "command-disabled"),
        ("DELETE /v1/keys?prefix=k", "", 403, "command-disabled"),
        ("DELETE /v1/keys/k", "", 403, "command-disabled"),
        ("POST /v1/batch", r#"{"operations":[{"op":"delete","key":"k"}]}"#, 200, "-disabled"),
        ("GET /v1/keys", "", 403, "command-disabled"),
        ("GET /metrics", "", 200, ""),
        ("GET /v1/keys/k", "", 200, "kept"),
    ] {
        let (found, _, text) = send(&mut crate::routing::http(&node), line, "", body);
        assert!(found == status && text.contains(expected), "{line}: {found} {text}");
    }
    node.stop();
}

#[test]
fn deletion_by_prefix_needs_either_a_flush_or_a_scan_with_deletions() {
    for disabled in ["flushdb", "scan", "del"] {
        let mut settings = ringhold_testkit::embedded::named("a", &[]);
        settings.disabled_commands = vec![disabled.to_owned()];
        let node = ringhold::Node::start(&settings).expect("the node starts");
        let status = |line| send(&mut crate::routing::http(&node), line, "", "").0;
        assert!(status("DELETE /v1/keys?prefix=page:") < 300, "{disabled}");
        assert_eq!(status("DELETE /v1/keys?prefix=&all=true") == 403, disabled == "flushdb");
    }
}

#[test]
fn collections_are_read_in_pages() {
    let node = start();
    let http = &mut ringhold_testkit::Client::connect(&node.http()[0]);
    let mut request = |line: &str, body: &str| -> Value {
        serde_json::from_str(&send(http, line, "", body).2).expect("the response is JSON")
    };
    let script = "for i = 1, 1000 do redis.call('HSET', 'hash', i, 'v') redis.call('SADD', 'set', i) \
         redis.call('ZADD', 'zset', i / 2, i) redis.call('RPUSH', 'list', i) end \
         redis.call('ZADD', 'odd', '-inf', '\\255', '1e300', '') \
         redis.call('RPUSH', 'long', string.rep('v', 300000), 'v')";
    for script in [script, "for i = 1, 1000 do redis.call('XADD', 'stream', i, 'f', 'v') end"] {
        let filled =
            request("POST /v1/commands", &json!({ "command": ["EVAL", script, 0] }).to_string());
        assert_eq!(filled, json!({ "result": null }));
    }
    for (key, sample) in [
        ("hash", json!({ "field": "1", "value": "v" })),
        ("set", json!("1")),
        ("zset", json!({ "member": "1", "score": 0.5 })),
        ("list", json!("1")),
        ("stream", json!({ "id": "1-0", "fields": [{ "field": "f", "value": "v" }] })),
    ] {
        let (mut next, mut lens, mut all) = (json!("0"), Vec::new(), BTreeSet::new());
        while let Some(cursor) = next.as_str() {
            let page = request(&format!("GET /v1/keys/{key}?limit=400&cursor={cursor}"), "");
            assert!(page["type"] == key && page["length"] == 1000, "{page}");
            let elements = page["elements"].as_array().expect("a list");
            lens.push(elements.len());
            all.extend(elements.iter().map(Value::to_string));
            next = page["next"].clone();
        }
        assert_eq!((lens, all.len()), (vec![400, 400, 200], 1000), "{key}");
        assert!(all.contains(&sample.to_string()), "{key}");
    }
    let odd =
        json!([{ "member": { "b64": "/w==" }, "score": "-inf" }, { "member": "", "score": 1e300 }]);
    assert_eq!(request("GET /v1/keys/odd", "")["elements"], odd);
    assert_eq!(request("GET /v1/keys/long", "")["next"], "1");
    assert_eq!(request("GET /v1/keys/list?cursor=18446744073709551615", "")["elements"], json!([]));
    assert_eq!(request("GET /v1/keys/list?cursor=-1", "")["code"], "bad-cursor");
    assert_eq!(request("GET /v1/keys/list?limit=0", "")["code"], "bad-parameter");
    node.stop();
}

#[test]
fn commands_have_the_same_results_on_every_transport() {
    let node = start();
    run(async {
        let mut clients = vec![node.client()];
        for transport in TRANSPORTS {
            clients.push(connect_over(transport, std::slice::from_ref(&node)).await);
        }
        for client in clients {
            let checked = tokio::spawn(async move { check_commands(&client).await }).await;
            checked.expect("the checks hold").expect("no request fails");
        }
    });
    node.stop();
}

async fn check_commands(client: &Client) -> Result<(), ClientError> {
    let binary: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    for value in [&binary, &binary[..2], &binary[..3], b"", "\"é\\\r\n".as_bytes()] {
        assert_eq!(client.command([b"SET", &b"k"[..], value]).await?.as_str(), Some("OK"));
        let expected = Reply::Array(vec![Reply::Bytes(value.to_vec().into()); 4]);
        assert_eq!(client.command(["MGET", "k", "k", "k", "k"]).await?, expected);
    }
    assert_eq!(client.namespace("db1").command(["GET", "k"]).await?, Reply::Null);
    assert_eq!(client.command(["DBSIZE"]).await?.as_integer(), Some(1));
    assert_eq!(code_of(client.command(["INCR", "k"]).await), "not-an-integer");
    assert_eq!(code_of(client.command(["NONSENSE"]).await), "unknown-command");
    assert_eq!(code_of(client.command(["WATCH", "k"]).await), "needs-connection");
    assert_eq!(code_of(client.command([""; 0]).await), "bad-command");
    assert_eq!(code_of(client.namespace("none").command(["PING"]).await), "no-such-namespace");
    let script = "redis.call('INCR', KEYS[1]) return redis.error_reply('TRYAGAIN later')";
    let failed = client.command(["EVAL", script, "1", "runs"]).await;
    assert!(matches!(failed, Err(ClientError::Script { .. })), "{failed:?}");
    assert_eq!(client.command(["GET", "runs"]).await?.as_str(), Some("1"));
    assert_eq!(code_of(client.command(["EVALSHA", &"0".repeat(40), "0"]).await), "no-such-script");
    let replies = client.transaction([["INCR", "x"], ["INCR", "k"], ["DECR", "y"]]).await?;
    assert!(matches!(replies[..], [Reply::Integer(1), Reply::Error(_), Reply::Integer(-1)]));
    let refused = client.transaction([["INCR", "x"], ["NONSENSE", "y"]]).await;
    assert_eq!(code_of(refused.map(Reply::Array)), "unknown-command");
    assert_eq!(client.command(["GET", "x"]).await?.as_str(), Some("1"));
    client.command(["HSET", "h", "f", "v"]).await?;
    for _ in 0..3 {
        assert_eq!(code_of(client.get("h").await), "wrong-type");
    }
    client.command(["FLUSHDB"]).await.map(drop)
}

#[track_caller]
fn code_of<T: std::fmt::Debug>(result: Result<T, ClientError>) -> String {
    let Err(ClientError::Refused(problem)) = result else { panic!("{result:?}") };
    problem.code
}
