//! Tests HTTP key requests over a socket.

use std::io::Write as _;
use std::time::Instant;

use crate::start;
use ringhold::Node;
use ringhold_testkit::{Client, eventually, now, secs_left, send};

/// Sends a request and returns the response status, body and head.
#[track_caller]
fn fetch(client: &mut Client, line: &str, fields: &str, body: &str) -> (u16, String, String) {
    let (status, head, body) = send(client, line, fields, body);
    (status, body, head)
}

/// Returns the remaining TTL in whole seconds that `Cache-Status` reports.
fn ttl_of(head: &str) -> Option<u64> {
    head.lines().find_map(|it| it.strip_prefix("cache-status: ringhold; hit; ttl=")?.parse().ok())
}

/// Asserts that a response has the rest of a TTL that was set after `since`.
#[track_caller]
fn assert_ttl(head: &str, ttl_secs: u64, since: Instant) {
    assert!(ttl_of(head).is_some_and(|it| secs_left(ttl_secs, since).contains(&it)), "{head}");
}

fn etag(head: &str) -> String {
    head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("an ETag").to_owned()
}

#[test]
fn keys_are_set_read_and_deleted() {
    let (node, since) = (start(), now());
    let mut client = Client::connect(&node.http()[0]);
    let (status, body, head) = fetch(&mut client, "GET /v1/keys/a%2Fb", "", "");
    assert_eq!(status, 404);
    assert!(
        body.contains("\"code\":\"no-such-key\"")
            && head.contains("cache-status: ringhold; fwd=miss")
    );
    let (status, _, created) = fetch(&mut client, "PUT /v1/keys/a%2Fb?ttl=100s", "", "value");
    assert_eq!(status, 201);
    let (status, body, head) = fetch(&mut client, "GET /v1/keys/a%2Fb", "", "");
    assert_eq!((status, body.as_str()), (200, "value"));
    assert_eq!(etag(&head), etag(&created));
    for field in [
        "ringhold-node: test-7380",
        "x-content-type-options: nosniff",
        "content-security-policy: sandbox",
    ] {
        assert!(head.contains(field), "{field} in {head}");
    }
    assert_ttl(&head, 100, since);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/a%2Fb", "", "other").0, 204);
    assert_eq!(fetch(&mut client, "DELETE /v1/keys/a%2Fb", "", "").0, 204);
    assert_eq!(fetch(&mut client, "DELETE /v1/keys/a%2Fb", "", "").0, 204);
    assert_eq!(fetch(&mut client, "DELETE /v1/keys/a%2Fb?strict=true", "", "").0, 404);
    assert_eq!(fetch(&mut client, "GET /nothing", "", "").0, 404);
    assert_eq!(fetch(&mut client, "POST /v1/keys/k", "", "").0, 404);
    assert_eq!(fetch(&mut client, "PATCH /v1/keys/k", "", "").0, 405);
    node.stop();
}

#[test]
fn preconditions_follow_rfc_9110() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/k", "If-Match: *\r\n", "a").0, 412);
    let (status, _, head) = fetch(&mut client, "PUT /v1/keys/k", "If-None-Match: *\r\n", "a");
    assert_eq!(status, 201);
    let first = etag(&head);
    let (status, _, head) = fetch(&mut client, "PUT /v1/keys/k", "If-None-Match: *\r\n", "b");
    assert_eq!((status, etag(&head)), (412, first.clone()));
    let (status, _, head) =
        fetch(&mut client, "PUT /v1/keys/k", &format!("If-Match: {first}\r\n"), "b");
    assert_eq!(status, 204);
    let second = etag(&head);
    assert_ne!(first, second);
    assert_eq!(
        fetch(&mut client, "DELETE /v1/keys/k", &format!("If-Match: {first}\r\n"), "").0,
        412
    );
    let (status, body, _) =
        fetch(&mut client, "GET /v1/keys/k", &format!("If-None-Match: {second}\r\n"), "");
    assert_eq!((status, body.as_str()), (304, ""));
    assert_eq!(
        fetch(&mut client, "GET /v1/keys/k", &format!("If-None-Match: {first}\r\n"), "").0,
        200
    );
    node.stop();
}

#[test]
fn a_large_value_comes_back_byte_for_byte() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let value: Vec<u8> =
        (0..3_000_000u32).flat_map(|number| number.to_le_bytes()).take(3_000_001).collect();
    client.send("PUT /v1/keys/big HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 3000001\r\n\r\n");
    client.expect("HTTP/1.1 100 Continue\r\n\r\n");
    client.send(&value);
    assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    client.send("GET /v1/keys/big HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(client.response().1 == value, "the value is unchanged");
    let mut resp = Client::connect(&node.resp()[0]);
    resp.check("STRLEN big\r\n", ":3000001\r\n");
    client
        .send("PUT /v1/keys/big HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999999\r\n\r\n");
    let refused = client.rest();
    assert!(
        refused.starts_with("HTTP/1.1 413 ") && refused.contains("connection: close"),
        "{refused}"
    );
    node.stop();
}

#[test]
fn foreign_host_or_origin_is_rejected() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    for (fields, status) in [
        ("Host: localhost\r\n", 404),
        ("Host: 127.0.0.1:7380\r\n", 404),
        ("Host: [::1]:7380\r\n", 404),
        ("Host: evil.example\r\n", 403),
        ("Host: localhost\r\nOrigin: http://evil.example\r\n", 403),
        ("Host: localhost\r\nOrigin: null\r\n", 403),
        ("Host: localhost:7380\r\nOrigin: http://localhost:3000\r\n", 403),
        ("Host: localhost:7380\r\nOrigin: http://localhost:7380\r\n", 404),
    ] {
        client.send(format!("GET /v1/keys/k HTTP/1.1\r\n{fields}\r\n"));
        assert!(client.response().0.starts_with(&format!("HTTP/1.1 {status} ")), "{fields}");
    }
    node.stop();
}

#[test]
fn a_smuggled_request_is_refused_and_the_connection_closed() {
    let node = start();
    for fields in [
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
    ] {
        let mut client = Client::connect(&node.http()[0]);
        client.send(format!("PUT /v1/keys/k HTTP/1.1\r\nHost: x\r\n{fields}\r\nhello"));
        let response = client.rest();
        assert!(response.contains("connection: close"), "{response}");
    }
    assert_absent(&node, "k");
    node.stop();
}

fn assert_absent(node: &Node, key: &str) {
    let mut client = Client::connect(&node.resp()[0]);
    client.check(&format!("EXISTS {key}\r\n"), ":0\r\n");
}

#[test]
fn post_verbs_increment_touch_and_append() {
    let (node, since) = (start(), now());
    let mut client = Client::connect(&node.http()[0]);
    let mut check = |line: &str, body: &str, status: u16, response: &str| {
        let (got, text, head) = fetch(&mut client, line, "", body);
        assert_eq!(got, status, "{line}: {text}");
        if status < 300 {
            assert_eq!(text, response, "{line}");
        } else {
            assert!(text.contains(&format!("\"code\":\"{response}\"")), "{line}: {text}");
        }
        head
    };
    check("POST /v1/keys/n:incr", "", 200, "1");
    check("POST /v1/keys/n:incr?by=41", "", 200, "42");
    check("POST /v1/keys/m:incr?by=-2&initial=10&ttl=100s", "", 200, "8");
    let head = check("GET /v1/keys/m", "", 200, "8");
    assert!(head.contains("cache-status: ringhold; hit; ttl="), "{head}");
    check("POST /v1/keys/m:incr?by=9223372036854775807", "", 409, "overflow");
    check("PUT /v1/keys/t", "text", 201, "");
    check("POST /v1/keys/t:incr", "", 409, "not-an-integer");
    check("POST /v1/keys/t:append", " end", 204, "");
    check("POST /v1/keys/t:prepend", "begin ", 204, "");
    check("GET /v1/keys/t", "", 200, "begin text end");
    check("POST /v1/keys/new:append", "made", 204, "");
    check("GET /v1/keys/new", "", 200, "made");
    check("POST /v1/keys/t:touch?ttl=50s", "", 204, "");
    let head = check("GET /v1/keys/t", "", 200, "begin text end");
    assert_ttl(&head, 50, since);
    check("POST /v1/keys/none:touch?ttl=50s", "", 404, "no-such-key");
    for (line, status, code) in [
        ("POST /v1/keys/t:touch", 400, "missing-ttl"),
        ("POST /v1/keys/t:fly", 404, "no-such-verb"),
        ("POST /v1/keys/t:incr?by=x", 400, "bad-integer"),
        ("POST /v1/keys/t:incr?by=1&by=2", 400, "duplicate-parameter"),
        ("GET /v1/keys/t?ttl=5s", 400, "unknown-parameter"),
        ("PUT /v1/keys/t?stale_for=5s", 400, "missing-ttl"),
        ("PUT /v1/keys/t?ttl=0s", 400, "bad-ttl"),
        ("PUT /v1/keys/t?ttl=abc", 400, "bad-ttl"),
        ("PUT /v1/keys/", 400, "empty-key"),
        ("PUT /v1/keys/%zz", 400, "bad-percent-encoding"),
        ("GET /v1/ns/none/keys/t", 404, "no-such-namespace"),
    ] {
        check(line, "", status, code);
    }
    // A colon is part of the key, except for the last colon of a POST path, which introduces the
    // verb.
    check("PUT /v1/keys/x:touch", "colon", 201, "");
    check("GET /v1/keys/x%3Atouch", "", 200, "colon");
    check("POST /v1/keys/x:touch:append", "!", 204, "");
    check("GET /v1/keys/x:touch", "", 200, "colon!");
    // RESP databases are namespaces.
    check("PUT /v1/ns/db3/keys/k", "three", 201, "");
    check("GET /v1/keys/k", "", 404, "no-such-key");
    let mut resp = Client::connect(&node.resp()[0]);
    resp.check("SELECT 3\r\nGET k\r\n", "+OK\r\n$5\r\nthree\r\n");
    node.stop();
}

#[test]
fn entry_is_served_stale_after_its_ttl() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/k?ttl=1ms&stale_for=60s", "", "v").0, 201);
    eventually("the value becomes stale", || {
        let (status, body, head) = fetch(&mut client, "GET /v1/keys/k", "", "");
        assert_eq!((status, body.as_str()), (200, "v"));
        head.contains("cache-status: ringhold; hit; ttl=-") && head.contains("ringhold-ttl-ms: -")
    });
    node.stop();
}

#[test]
fn huge_content_length_is_rejected_and_the_node_survives() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    client.send(
        "GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n\
         GET /v1/keys/b?x=1 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 18446744073709551615\r\n\r\n",
    );
    assert!(client.response().0.starts_with("HTTP/1.1 404"));
    assert!(client.rest().starts_with("HTTP/1.1 400"));
    let mut other = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut other, "GET /v1/keys/a", "", "").0, 404);
    node.stop();
}

#[test]
fn head_response_never_has_a_body() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/k", "", "value").0, 201);
    for (target, fields, status) in [
        ("/v1/keys/k", "", 200),
        ("/v1/keys/k", "If-Match: \"1\"\r\n", 412),
        ("/v1/keys/k", "If-None-Match: *\r\n", 304),
        ("/v1/keys/none", "", 404),
        ("/v1/ns/none/keys/k", "", 404),
        ("/v1/keys/k?x=1", "", 400),
        ("/v1/keys/k", "Origin: http://evil.example\r\n", 403),
    ] {
        let head = format!("HEAD {target} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n");
        client.send(format!("{head}GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        let response = client.head();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{target}: {response}");
        // The next response starts immediately after the head.
        assert_eq!(client.response().1, b"value", "{target} {fields}");
    }
    client.send("HEAD /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999999\r\n\r\n");
    let refused = client.rest();
    assert!(refused.starts_with("HTTP/1.1 400 ") && refused.ends_with("\r\n\r\n"), "{refused}");
    node.stop();
}

#[test]
fn error_response_does_not_wait_for_a_large_body() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    client.send(
        "PUT /v1/keys/b?x=1 HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n\
         Content-Length: 10\r\n\r\n",
    );
    assert!(client.rest().starts_with("HTTP/1.1 400"));
    let mut client = Client::connect(&node.http()[0]);
    client
        .send("PUT /v1/keys/b?x=1 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10000000\r\n\r\n");
    assert!(client.rest().starts_with("HTTP/1.1 400"));
    node.stop();
}

#[test]
fn large_value_with_a_long_key_is_stored_intact() {
    let node = start();
    let key = "k".repeat(40_000);
    let value: String = ('a'..='w').cycle().take(300_000).collect();
    let mut client = Client::connect(&node.http()[0]);
    // Send the body in two writes, so that the rest of the value arrives separately from the head.
    let (first, second) = value.split_at(100_000);
    client.send(format!(
        "PUT /v1/keys/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 300000\r\n\r\n{first}"
    ));
    let mut other = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut other, "PUT /v1/keys/secret", "", "of another client").0, 201);
    client.send(second);
    assert!(client.response().0.starts_with("HTTP/1.1 201"));
    let (status, body, _) = fetch(&mut client, &format!("GET /v1/keys/{key}"), "", "");
    assert_eq!(status, 200);
    assert!(body == value, "the value is unchanged");
    node.stop();
}

#[test]
fn repeated_request_heads_get_correct_responses() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/a", "", "one").0, 201);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/b%20c", "", "two").0, 201);
    let get = |target: &str| format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let cases = [
        ("/v1/keys/a", 200, "one"),
        ("/v1/keys/a", 200, "one"),
        ("/v1/keys/b%20c", 200, "two"),
        ("/v1/keys/a", 200, "one"),
        ("/v1/keys/a?x=1", 400, ""),
        ("/v1/keys/", 400, ""),
        ("/v1/keys/z", 404, ""),
        ("/v1/keys/a", 200, "one"),
    ];
    for is_pipelined in [false, true] {
        let requests: Vec<String> = cases.iter().map(|(target, _, _)| get(target)).collect();
        if is_pipelined {
            client.send(requests.concat());
        }
        for ((target, status, body), request) in cases.iter().zip(&requests) {
            if !is_pipelined {
                client.send(request);
            }
            let (head, found) = client.response();
            assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{target}: {head}");
            assert!(*status != 200 || found == body.as_bytes(), "{target}");
        }
    }
    // A request with a different `Host` is validated again.
    client.send("GET /v1/keys/a HTTP/1.1\r\nHost: evil.example\r\n\r\n");
    assert!(client.response().0.starts_with("HTTP/1.1 403"));
    node.stop();
}

#[test]
fn other_errors_take_precedence_over_preconditions() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    for (line, status) in [
        ("POST /v1/keys/none:touch?ttl=50s", 404),
        ("DELETE /v1/keys/none?strict=true", 404),
        ("DELETE /v1/keys/none", 412),
        ("PUT /v1/keys/none", 412),
    ] {
        assert_eq!(fetch(&mut client, line, "If-Match: *\r\n", "").0, status, "{line}");
    }
    // Repeated header fields are combined into one list.
    let (_, _, head) = fetch(&mut client, "PUT /v1/keys/k", "", "v");
    let tag = etag(&head);
    for fields in [
        format!("If-Match: {tag}\r\nIf-Match: \"1\"\r\n"),
        format!("If-Match: \"1\"\r\nIf-Match: {tag}\r\n"),
    ] {
        assert_eq!(fetch(&mut client, "GET /v1/keys/k", &fields, "").0, 200, "{fields}");
        let fields = fields.replace("If-Match", "If-None-Match");
        assert_eq!(fetch(&mut client, "GET /v1/keys/k", &fields, "").0, 304, "{fields}");
    }
    node.stop();
}

#[test]
fn http_1_0_keep_alive_is_confirmed_in_the_response() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    client.send("GET /v1/keys/k HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
    assert!(client.response().0.contains("\r\nconnection: keep-alive\r\n"));
    client.send("PUT /v1/keys/k HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 1\r\n\r\nv");
    assert!(client.response().0.contains("\r\nconnection: keep-alive\r\n"));
    client.send("GET /v1/keys/k HTTP/1.0\r\n\r\n");
    let last = client.rest();
    assert!(last.contains("\r\nconnection: close\r\n") && last.ends_with("\r\n\r\nv"), "{last}");
    node.stop();
}

#[test]
fn problem_includes_the_slot_and_map_index() {
    let node = start();
    crate::await_ready(&node);
    let mut client = Client::connect(&node.http()[0]);
    // The key `foo` hashes to the same slot as in Redis Cluster.
    let (_, body, _) = fetch(&mut client, "GET /v1/keys/foo", "", "");
    let place = format!("\"map\":{},\"slot\":12182,", node.cluster().idx);
    assert!(body.contains(&place), "{body}");
    node.stop();
}

#[test]
fn error_response_arrives_despite_an_unread_body() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    // The node responds without storing the value. It must not reset the connection, which would
    // discard the response.
    let head = "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999999\r\n\r\n";
    client.send(head.to_owned() + &"v".repeat(500_000));
    let refused = client.rest();
    assert!(refused.starts_with("HTTP/1.1 413 "), "{refused}");
    node.stop();
    // Without a login, the node discards only a limited amount before it closes the connection.
    let node = crate::with_password();
    let mut client = Client::connect(&node.http()[0]);
    client.send(head);
    let part = [b'v'; 65_536];
    let taken = (0..1_000).take_while(|_| client.stream.write_all(&part).is_ok()).count();
    assert!(taken < 1_000, "the node accepted {taken} chunks");
    node.stop();
}

#[test]
fn every_key_response_has_the_sandbox_headers() {
    let node = start();
    crate::await_ready(&node);
    let mut client = Client::connect(&node.http()[0]);
    for (line, status) in [
        ("PUT /v1/keys/n", 201),
        ("PUT /v1/keys/n", 204),
        ("GET /v1/keys/n", 200),
        ("GET /v1/keys/none", 404),
        ("POST /v1/keys/c:incr", 200),
        ("POST /v1/keys/n:append", 204),
        ("POST /v1/keys/n:touch?ttl=1h", 204),
        ("POST /v1/keys/l:fill-lease", 201),
        ("POST /v1/keys/l:fill-lease", 202),
        ("POST /v1/keys/n:incr", 409),
        ("DELETE /v1/keys/n", 204),
        ("GET /v1/keys/n?x=1", 400),
        ("GET /v1/ns/none/keys/n", 404),
        ("PATCH /v1/keys/n", 405),
    ] {
        let (got, body, head) = fetch(&mut client, line, "", "");
        assert_eq!(got, status, "{line}: {body}");
        for field in [
            "x-content-type-options: nosniff\r\n",
            "content-security-policy: sandbox\r\n",
            "ringhold-node: test-7380\r\n",
            "\r\ndate: ",
            &format!("ringhold-map: {}\r\n", node.cluster().idx),
        ] {
            assert_eq!(head.matches(field).count(), 1, "{line}: {head}");
        }
    }
    let (status, _, head) = fetch(&mut client, "PUT /v1/keys/n", "If-Match: *\r\n", "");
    assert!(status == 412 && head.contains("content-security-policy: sandbox"), "{head}");
    node.stop();
}

#[test]
fn only_reads_accept_a_consistency_level() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/k", "", "v").0, 201);
    for (line, status) in [
        ("GET /v1/keys/k?consistency=eventual", 200),
        ("GET /v1/keys/k?consistency=linearizable", 200),
        ("GET /v1/keys/none?consistency=eventual", 404),
        ("GET /v1/keys/k?consistency=maybe", 400),
        ("GET /v1/keys/k?consistency=eventual&consistency=eventual", 400),
        ("PUT /v1/keys/k?consistency=eventual", 400),
        ("DELETE /v1/keys/k?consistency=eventual", 400),
    ] {
        let (got, body, _) = fetch(&mut client, line, "", "");
        assert_eq!(got, status, "{line}: {body}");
        assert!(got != 200 || body == "v", "{line}: {body}");
    }
    node.stop();
}

#[test]
fn unknown_transfer_coding_is_rejected_and_closes_the_connection() {
    let node = start();
    for (coding, status) in [("gzip", 400), ("gzip, chunked", 501), ("chunked, gzip", 400)] {
        for path in ["/v1/keys/k", "/v1/batch"] {
            let mut client = Client::connect(&node.http()[0]);
            client.send(format!(
                "PUT {path} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: {coding}\r\n\r\n0\r\n\r\n"
            ));
            let response = client.rest();
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{coding}: {response}");
            for part in ["connection: close\r\n", "content-type: application/problem+json\r\n"] {
                assert_eq!(response.matches(part).count(), 1, "{coding}: {response}");
            }
        }
    }
    assert_absent(&node, "k");
    node.stop();
}

#[test]
fn ttl_comes_from_query_or_header_and_is_replaced_with_the_value() {
    let (node, since) = (start(), now());
    let mut client = Client::connect(&node.http()[0]);
    let mut age = |line: &str, fields: &str| {
        let value = if line.starts_with("PUT") { "7" } else { "" };
        let (status, body, head) = fetch(&mut client, line, fields, value);
        assert!((200..300).contains(&status), "{line}: {body}");
        let (_, value, read) = fetch(&mut client, "GET /v1/keys/k", "", "");
        assert!(!read.contains("\r\nage:"), "{read}");
        (ttl_of(&read), value, etag(&read), head)
    };
    let near =
        |age: Option<u64>, ttl: u64| age.is_some_and(|age| secs_left(ttl, since).contains(&age));
    assert!(near(age("PUT /v1/keys/k", "Ringhold-TTL: 100\r\n").0, 100));
    assert!(
        near(age("PUT /v1/keys/k?ttl=50s", "Ringhold-TTL: 100\r\n").0, 50),
        "the query parameter overrides the header"
    );
    let cached = "Cache-Control: max-age=100\r\n";
    assert_eq!(age("PUT /v1/keys/k", cached).0, None, "Cache-Control does not set a TTL");
    assert!(near(age("PUT /v1/keys/k?ttl=90s", "").0, 90));
    assert_eq!(age("PUT /v1/keys/k", "").0, None, "a write without a TTL clears the old one");
    // `ttl` and `initial` apply only when the counter is created.
    let (ttl, value, _, _) = age("POST /v1/keys/k:incr?ttl=80s&initial=100", "");
    assert_eq!((ttl, value.as_str()), (None, "8"), "the counter already existed");
    node.stop();
}

#[test]
fn counter_ttl_and_initial_value_apply_only_on_creation() {
    let (node, since) = (start(), now());
    let mut client = Client::connect(&node.http()[0]);
    let (status, value, head) =
        fetch(&mut client, "POST /v1/keys/c:incr?ttl=1h&initial=10", "", "");
    assert_eq!((status, value.as_str()), (200, "11"));
    let made = etag(&head);
    let (_, value, head) = fetch(&mut client, "POST /v1/keys/c:incr?ttl=1s&initial=500", "", "");
    assert_eq!(value, "12");
    let counted = etag(&head);
    assert_ne!(made, counted);
    let (_, _, head) = fetch(&mut client, "GET /v1/keys/c", "", "");
    assert_eq!(etag(&head), counted);
    assert_ttl(&head, 3600, since);
    // `touch` changes only the expiry time.
    assert_eq!(fetch(&mut client, "POST /v1/keys/c:touch?ttl=2h", "", "").0, 204);
    let (_, value, head) = fetch(&mut client, "GET /v1/keys/c", "", "");
    assert_eq!((value.as_str(), etag(&head)), ("12", counted.clone()));
    assert_ttl(&head, 7200, since);
    let (status, _, head) = fetch(&mut client, "POST /v1/keys/c:append", "", "3");
    assert_eq!(status, 204);
    assert_ne!(etag(&head), counted);
    node.stop();
}

#[test]
fn append_cannot_exceed_the_value_size_limit() {
    let mut small = crate::settings();
    small.value_len_max = Some(1 << 20);
    let node = Node::start(&small).expect("the node starts");
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "PUT /v1/keys/k", "", &"x".repeat(1_000_000)).0, 201);
    for verb in ["append", "prepend"] {
        let line = format!("POST /v1/keys/k:{verb}");
        let (status, body, _) = fetch(&mut client, &line, "", &"y".repeat(50_000));
        assert!(status == 413 && body.contains("value-too-large"), "{body}");
        assert_eq!(fetch(&mut client, &line, "", &"z".repeat(20_000)).0, 204);
    }
    let (_, value, _) = fetch(&mut client, "GET /v1/keys/k", "", "");
    let z = "z".repeat(20_000);
    assert!(value == format!("{z}{}{z}", "x".repeat(1_000_000)));
    node.stop();
}

#[test]
fn incomplete_request_times_out_with_an_error() {
    let mut short_timeout = crate::settings();
    short_timeout.idle_timeout = std::time::Duration::from_secs(2);
    let node = Node::start(&short_timeout).expect("the node starts");
    let put = "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length";
    let begin = |address, half: &str| {
        let mut client = Client::connect(address);
        client.send(half);
        client
    };
    let requests = [
        "GET /v1/keys/k HT".to_owned(),
        format!("{put}: 5\r\n\r\nvv"),
        format!("{put}: 200000\r\n\r\nvv"),
    ]
    .map(|half| (begin(&node.http()[0], &half), half));
    let commands =
        ["GET k", "*2\r\n$3\r\nGET\r\n$5\r\nk", "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$200000\r\nvv"]
            .map(|half| (begin(&node.resp()[0], half), half));
    let mut idle = [node.http(), node.http(), node.resp()].map(|it| Client::connect(&it[0]));
    idle[0]
        .stream
        .set_read_timeout(Some(ringhold_testkit::IDLE_DEADLINE))
        .expect("the timeout is valid");
    // Control plane connections have the same idle timeout.
    assert_eq!(fetch(&mut idle[0], "GET /livez", "", "").0, 200);
    for (mut client, half) in requests {
        let response = client.rest();
        assert!(response.starts_with("HTTP/1.1 408 Request Timeout\r\n"), "{half}: {response}");
        for part in ["connection: close\r\n", "\"code\":\"request-too-slow\"", "\"retryable\":true"]
        {
            assert!(response.contains(part), "{half}: {response}");
        }
    }
    for (mut client, half) in commands {
        assert_eq!(
            client.rest(),
            "-ERR the command comes too slowly: timed out reading it, send it without pauses\r\n",
            "{half}"
        );
    }
    // An idle connection is closed without a response.
    assert_eq!(idle.map(|mut client| client.rest()), [""; 3]);
    assert_absent(&node, "k");
    node.stop();
}

#[test]
fn a_key_is_its_path_percent_decoded() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let mut resp = Client::connect(&node.resp()[0]);
    for (path, key) in [
        ("..", ".."),
        (".", "."),
        ("a+b", "a+b"),
        ("%2E%2e%2Fx", "../x"),
        ("a%20b", "a b"),
        ("%C3%A4", "\\xc3\\xa4"),
        ("%", ""),
        ("", ""),
    ] {
        let (status, body, _) = fetch(&mut client, &format!("PUT /v1/keys/{path}"), "", path);
        assert_eq!(status, if key.is_empty() { 400 } else { 201 }, "{path}: {body}");
        if !key.is_empty() {
            resp.check(&format!("GET \"{key}\"\r\n"), &format!("${}\r\n{path}\r\n", path.len()));
        }
    }
    resp.check("DBSIZE\r\n", ":6\r\n");
    node.stop();
}

#[test]
fn long_paths_get_the_same_response_before_and_after_hand_over() {
    let node = start();
    let key = "k".repeat(30_000);
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, &format!("PUT /v1/keys/{key}"), "", "value").0, 201);
    let encoded = "%6B".repeat(30_000);
    for (target, expected) in [
        (format!("/v1/keys/{encoded}"), 200),
        (format!("/v1/keys/{encoded}%6B"), 404),
        (format!("/v1/keys/{}", "k".repeat(65_535)), 404),
        (format!("/v1/keys/{}", "k".repeat(65_536)), 413),
        (format!("/v1/keys?prefix={encoded}"), 200),
        (format!("/{}", "x".repeat(70_000)), 404),
        (format!("/{}", "x".repeat(200_000)), 414),
    ] {
        let mut fresh = Client::connect(&node.http()[0]);
        let mut handed_over = Client::connect(&node.http()[0]);
        assert_eq!(fetch(&mut handed_over, "GET /livez", "", "").0, 200);
        let request = format!("GET {target}");
        let responses = [&mut fresh, &mut handed_over].map(|client| {
            let (status, body, _) = fetch(client, &request, "", "");
            (status, body)
        });
        assert_eq!(responses[0], responses[1], "{target:.20}, {}", target.len());
        assert_eq!(responses[0].0, expected, "{target:.20}, {}", target.len());
        if expected != 414 {
            assert_eq!(
                fetch(&mut handed_over, "GET /livez", "", "").0,
                200,
                "the connection stays usable"
            );
        }
    }
    node.stop();
}
