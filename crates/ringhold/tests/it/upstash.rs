//! The Upstash REST protocol. `tests/apps` runs its Python client.

use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, Folder, send};
use serde_json::{Value, json};

const BASE64: &str = "Upstash-Encoding: base64\r\n";

struct Endpoint {
    node: ringhold::Node,
    _folder: Folder,
}

impl Endpoint {
    fn start() -> Self {
        let folder = Folder::default();
        let users = "user default on >secret role=admin\nuser reader on >p role=read-only\n\
                     user shop on >b role=read-write bind=db3";
        let mut settings = named("a", &[]);
        settings.acl_file = Some(folder.write("users.acl", users));
        Self { node: ringhold::Node::start(&settings).expect("the node starts"), _folder: folder }
    }

    fn send_as(&self, token: &str, line: &str, fields: &str, body: &str) -> (u16, Value) {
        let fields = format!("Authorization: Bearer {token}\r\n{fields}");
        let line = line.replacen(' ', " /v1/upstash", 1);
        let client = &mut Client::connect(&self.node.http()[0]);
        let (status, _, text) = send(client, &line, &fields, body);
        (status, serde_json::from_str(&text).expect(&text))
    }

    #[track_caller]
    fn check(&self, line: &str, fields: &str, body: &str, expected: &Value) {
        assert_eq!(self.send_as("secret", line, fields, body), (200, expected.clone()), "{body}");
    }

    #[track_caller]
    fn check_error(&self, token: &str, line: &str, body: &str, status: u16, part: &str) {
        let (found, reply) = self.send_as(token, line, "", body);
        let error = reply["error"].as_str().unwrap_or_default();
        assert!(found == status && error.contains(part), "{line} {body}: {found} {reply}");
    }
}

#[test]
fn command_is_an_array_or_a_path() {
    let endpoint = Endpoint::start();
    for (line, body, result) in [
        ("POST ", r#"["SET","a","größe\u0001"]"#, json!("OK")),
        ("GET /get/a", "", json!("größe\u{1}")),
        ("POST /", r#"["MSET","n",1000000000000000000000000000001,"t",true]"#, json!("OK")),
        ("GET /mget/n/t/none", "", json!(["1000000000000000000000000000001", "true", null])),
        ("POST /set/a%2Fb/x+y%20z/EX/100", "", json!("OK")),
        ("GET /get/a%2Fb", "", json!("x+y z")),
        ("PUT /set/j?EX=100&NX", r#"{"a":1}"#, json!("OK")),
        ("GET /get/j", "", json!(r#"{"a":1}"#)),
        ("POST /persist/j", "", json!(1)),
        ("POST ", r##"["EVAL","#!lua flags=allow-key-locking\nreturn 7",0]"##, json!(7)),
        ("GET /ping", "", json!("PONG")),
    ] {
        endpoint.check(line, "", body, &json!({ "result": result }));
    }
    endpoint.node.stop();
}

#[test]
fn bound_user_gets_its_namespace() {
    let endpoint = Endpoint::start();
    let replies = endpoint.send_as("shop:b", "POST /pipeline/", "", r#"[["INCR","a"]]"#);
    assert_eq!(replies, (200, json!([{ "result": 1 }])));
    endpoint.check("GET /get/a", "", "", &json!({ "result": null }));
    endpoint.check_error("secret", "POST /set/a?NX", "", 400, "empty body");
    endpoint.node.stop();
}

#[test]
fn base64_covers_every_string_but_the_status_ok() {
    let endpoint = Endpoint::start();
    let body = r#"[["SET","a","OK"],["GET","a"],["SET","b",{"b64":"/wA="}],["MGET","a","b"],["TYPE","a"]]"#;
    let results =
        [json!("OK"), json!("T0s="), json!("OK"), json!(["T0s=", "/wA="]), json!("c3RyaW5n")];
    let expected = Value::from_iter(results.map(|result| json!({ "result": result })));
    endpoint.check("POST /pipeline", BASE64, body, &expected);
    endpoint.check("POST /multi-exec", BASE64, body, &expected);
    endpoint.check("GET /get/b", "", "", &json!({ "result": "\u{fffd}\0" }));
    endpoint.node.stop();
}

#[test]
fn each_command_of_a_list_has_its_own_outcome() {
    let endpoint = Endpoint::start();
    for (line, key) in [("POST /pipeline", "p"), ("POST //multi-exec", "m")] {
        let body = json!([["INCR", key], ["LPOP", key], ["INCR", key]]).to_string();
        let wrong = "WRONGTYPE Operation against a key holding the wrong kind of value";
        endpoint.check(
            line,
            "",
            &body,
            &json!([{ "result": 1 }, { "error": wrong }, { "result": 2 }]),
        );
        endpoint.check(line, "", "[]", &json!([]));
    }
    endpoint.check_error(
        "secret",
        "POST /multi-exec",
        r#"[["DEL","m"],["GET"]]"#,
        400,
        "arguments",
    );
    endpoint.check("GET /get/m", "", "", &json!({ "result": "2" }));

    let long = Value::from(vec![json!(["INCR", "long"]); 20_000]).to_string();
    let expected = Value::from_iter((1..=20_000).map(|count| json!({ "result": count })));
    endpoint.check("POST /pipeline", "", &long, &expected);
    endpoint.check_error("secret", "POST /multi-exec", &long, 400, "at most 1000");

    endpoint.check("POST /setrange/big/6000000/x", "", "", &json!({ "result": 6_000_001 }));
    let huge = Value::from(vec![json!(["GET", "big"]); 1000]).to_string();
    endpoint.check_error("secret", "POST /pipeline", &huge, 413, "request less");
    endpoint.node.stop();
}

#[test]
fn unsafe_and_forbidden_requests_have_no_effect() {
    let endpoint = Endpoint::start();
    endpoint.check("POST /set/k/kept", "", "", &json!({ "result": "OK" }));
    for (token, line, body, status, part) in [
        ("wrong", "POST /del/k", "", 401, "password"),
        ("wrong", "POST /del/k?_token=secret", "", 400, "logs"),
        ("secret", "POST /set/k/v?%5Ftoken=secret", "", 400, "logs"),
        ("secret", "GET /del/k", "", 405, "use POST"),
        ("secret", "GET /flushall", "", 405, "use POST"),
        ("secret", "GET /publish/c/m", "", 405, "use POST"),
        ("secret", "GET /config/set/timeout/1", "", 405, "use POST"),
        ("secret", "GET /pipeline", "", 405, "use POST"),
        ("reader:p", "POST ", r#"["DEL","k"]"#, 403, "NOPERM"),
        ("secret", "POST /pipeline", r#"[["DEL","k"],["SELECT",1]]"#, 400, "connection"),
        ("secret", "POST /pipeline", r#"[["DEL","k"],["GET",null]]"#, 400, "[1][1]"),
        ("secret", "POST /shutdown", "", 400, "connection"),
    ] {
        endpoint.check_error(token, line, body, status, part);
    }
    assert_eq!(
        endpoint.send_as("reader:p", "GET /get/k", "", ""),
        (200, json!({ "result": "kept" }))
    );
    endpoint.node.stop();
}

#[test]
fn request_with_an_idempotency_key_runs_once() {
    let endpoint = Endpoint::start();
    for _ in 0..2 {
        endpoint.check("POST /incr/n", "Idempotency-Key: one\r\n", "", &json!({ "result": 1 }));
        let (status, reply) =
            endpoint.send_as("secret", "POST /lpop/n", "Idempotency-Key: two\r\n", "");
        assert!(status == 409 && reply["error"].is_string(), "{status} {reply}");
    }
    endpoint.node.stop();
}
