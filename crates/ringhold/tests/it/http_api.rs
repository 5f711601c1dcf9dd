//! Tests the HTTP routes that workers hand over to the control plane.

use std::io::{Read as _, Write as _};

use ringhold_testkit::{Client, eventually, send};

use crate::{start, with_password};

/// Sends a request without a body and returns the response status and body.
#[track_caller]
fn fetch(client: &mut Client, line: &str) -> (u16, String) {
    client.send(format!("{line} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    let (head, body) = client.response();
    (head[9..12].parse().expect("a status"), String::from_utf8_lossy(&body).into_owned())
}

#[test]
fn connection_keeps_working_after_the_hand_over() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    // Responses to earlier requests are sent before the hand-over, and key requests still work
    // after it.
    client.send(
        "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv\
         GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n\
         GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n",
    );
    assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    assert_eq!(client.response().1, b"ok\n");
    assert_eq!(client.response().1, b"v");
    client.send(
        "PUT /v1/keys/c HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n\
         3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n",
    );
    assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    assert_eq!(fetch(&mut client, "GET /v1/keys/c"), (200, "abcde".to_owned()));
    let big = "x".repeat(3_000_000);
    client.send(format!(
        "PUT /v1/keys/big HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{big}",
        big.len()
    ));
    assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    assert_eq!(fetch(&mut client, "GET /v1/keys/big"), (200, big));
    node.stop();
}

#[test]
fn node_routes_return_the_expected_status_and_body() {
    let node = start();
    crate::await_ready(&node);
    let mut client = Client::connect(&node.http()[0]);
    for (line, status, part) in [
        ("GET /livez", 200, "ok"),
        ("GET /readyz", 200, "ready"),
        ("GET /readyz?verbose", 200, "memory: "),
        ("GET /", 200, "<title>Ringhold</title>"),
        ("GET /v1/node", 200, "\"state\":\"active\""),
        ("GET /metrics", 200, "# EOF\n"),
        ("GET /nothing", 404, "no-such-route"),
        ("POST /livez", 405, "method-not-allowed"),
        ("GET /v1/keys?limit=0", 400, "bad-parameter"),
        ("GET /v1/keys?cursor=99999999999999999", 400, "bad-cursor"),
        ("GET /v1/ns/none/keys", 404, "no-such-namespace"),
        ("DELETE /v1/keys", 400, "nothing-named"),
        ("GET /openapi.json", 200, "\"openapi\":\"3.1.0\""),
        ("GET /v1/ns", 200, "\"name\":\"db15\""),
        ("GET /v1/ns/db3", 200, "\"entries\":0"),
        ("DELETE /v1/ns/db3", 409, "is-a-database"),
        ("DELETE /v1/ns/none", 404, "no-such-namespace"),
        ("GET /v1/cluster", 200, "\"slots\":[{\"first\":0,\"generation\":1,\"last\":16383"),
        ("GET /v1/cluster?slots=false", 200, "\"primaries\":16384"),
        ("GET /v1/cluster?slots=perhaps", 400, "bad-parameter"),
        ("GET /v1/cluster?after=0&wait=60s", 200, "\"index\":"),
        ("GET /v1/cluster/locate/foo", 200, "\"slot\":12182"),
        ("GET /v1/cluster/operations/7", 404, "no-such-operation"),
        ("POST /v1/ns/db3", 405, "method-not-allowed"),
    ] {
        let (got, body) = fetch(&mut client, line);
        assert_eq!(got, status, "{line}: {body}");
        assert!(body.contains(part), "{line}: {body}");
    }
    node.stop();
}

#[test]
fn keys_are_listed_page_by_page_and_cleared() {
    let node = start();
    let mut resp = Client::connect(&node.resp()[0]);
    for number in 0..250 {
        resp.check(&format!("SET list:{number} v\r\n"), "+OK\r\n");
    }
    resp.check("SET other \"v\"\r\nSET \"\\xff\" v\r\n", "+OK\r\n+OK\r\n");
    let mut client = Client::connect(&node.http()[0]);
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let (status, body) =
            fetch(&mut client, &format!("GET /v1/keys?prefix=list%3A&limit=40&cursor={cursor}"));
        assert_eq!(status, 200);
        keys.extend(
            body.split("\"key\":\"")
                .skip(1)
                .map(|rest| rest.split('"').next().unwrap_or_default().to_owned()),
        );
        match body.split("\"next\":\"").nth(1) {
            Some(rest) => cursor = rest.split('"').next().unwrap_or_default().to_owned(),
            None => break,
        }
    }
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), 250);
    assert!(fetch(&mut client, "GET /v1/keys?prefix=%FF").1.contains("\"key_b64\":\"/w==\""));
    let (status, cleared) = fetch(&mut client, "DELETE /v1/keys?prefix=list:");
    assert_eq!(status, 200);
    assert!(
        cleared.contains("\"deleted\":250") && cleared.contains("\"state\":\"done\""),
        "{cleared}"
    );
    resp.check("DBSIZE\r\n", ":2\r\n");
    assert!(fetch(&mut client, "DELETE /v1/keys?all=true").1.contains("\"deleted\":2"));
    resp.check("DBSIZE\r\n", ":0\r\n");
    node.stop();
}

#[test]
fn listing_returns_every_key_despite_concurrent_writes() {
    let node = start();
    let mut writer = Client::connect(&node.resp()[0]);
    for number in 0..300 {
        writer.check(&format!("SET stays:{number} v\r\n"), "+OK\r\n");
    }
    let mut client = Client::connect(&node.http()[0]);
    let (mut cursor, mut keys, mut round) = ("0".to_owned(), std::collections::BTreeSet::new(), 0);
    loop {
        let line = format!("GET /v1/keys?prefix=stays&limit=20&cursor={cursor}");
        let (status, body) = fetch(&mut client, &line);
        assert_eq!(status, 200, "{body}");
        let page: serde_json::Value = serde_json::from_str(&body).expect("JSON");
        let names = page["keys"].as_array().expect("a list");
        keys.extend(names.iter().filter_map(|key| key["key"].as_str().map(str::to_owned)));
        round += 1;
        let request = format!("SET comes:{round} v\r\nDEL comes:{}\r\n", round - 1);
        writer.check(&request, &format!("+OK\r\n:{}\r\n", i32::from(round > 1)));
        match page["next"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => break,
        }
    }
    assert_eq!(keys.len(), 300);
    node.stop();
}

#[test]
fn only_health_checks_and_dashboard_files_are_served_without_a_password() {
    let node = with_password();
    crate::await_ready(&node);
    let mut client = Client::connect(&node.http()[0]);
    for (line, status) in [
        ("GET /livez", 200),
        ("GET /readyz", 200),
        ("GET /metrics", 401),
        ("GET /v1/keys", 401),
        ("DELETE /v1/keys?all=true", 401),
        ("GET /v1/keys/k", 401),
        ("GET /", 200),
        ("GET /dashboard/main.js", 200),
        ("GET /dashboard/missing.js", 401),
    ] {
        assert_eq!(fetch(&mut client, line).0, status, "{line}");
    }
    for (fields, status) in [
        ("Host: localhost\r\nAuthorization: Bearer secret\r\n", 200),
        ("Host: cache\r\nAuthorization: Bearer secret\r\n", 200),
        ("Host: evil.example\r\nAuthorization: Bearer wrong\r\n", 403),
        ("Host: localhost\r\nOrigin: http://evil.example\r\nAuthorization: Bearer secret\r\n", 403),
    ] {
        client.send(format!("GET /v1/node HTTP/1.1\r\n{fields}\r\n"));
        assert!(client.response().0.starts_with(&format!("HTTP/1.1 {status} ")), "{fields}");
    }
    for path in ["/livez", "/readyz"] {
        client.send(format!("GET {path} HTTP/1.1\r\nHost: cache:7380\r\n\r\n"));
        assert!(client.response().0.starts_with("HTTP/1.1 200 "), "{path} under a service name");
    }
    client.send("GET /readyz?verbose HTTP/1.1\r\nHost: evil.example\r\n\r\n");
    assert!(client.response().0.starts_with("HTTP/1.1 403 "), "details need a known host name");
    client.send("GET http://evil.example/v1/node HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(
        client.response().0.starts_with("HTTP/1.1 403 "),
        "the host in the request line overrides the Host header"
    );
    node.stop();
}

#[test]
fn namespace_has_its_own_keys_quota_and_ttl() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(
        fetch(&mut client, "PUT /v1/ns/tenant/keys/k").0,
        404,
        "writing a key must not create a namespace"
    );
    for (body, code) in [
        ("{\"quota\":\"1KiB\"}", "bad-quota"),
        ("{\"default_ttl\":\"soon\"}", "bad-ttl"),
        ("{\"surprise\":1}", "bad-namespace"),
        ("[", "bad-namespace"),
    ] {
        let (status, _, problem) = send(&mut client, "PUT /v1/ns/tenant", "", body);
        assert!(status == 400 && problem.contains(code), "{body}: {problem}");
        let problem: serde_json::Value =
            serde_json::from_str(&problem).expect("the problem is JSON");
        assert_eq!(problem["code"], code);
    }
    assert_eq!(send(&mut client, "PUT /v1/ns/Bad!", "", "{}").0, 400);
    let policy = "{\"quota\":\"16MiB\",\"default_ttl\":\"1h\"}";
    let (status, _, made) = send(&mut client, "PUT /v1/ns/tenant", "", policy);
    assert_eq!(status, 201, "{made}");
    assert_eq!(send(&mut client, "PUT /v1/ns/tenant", "", policy).0, 200);
    // The namespace has its own keys, which get its default TTL.
    assert_eq!(send(&mut client, "PUT /v1/ns/tenant/keys/k", "", "v").0, 201);
    assert_eq!(fetch(&mut client, "GET /v1/keys/k").0, 404);
    let (status, head, value) = send(&mut client, "GET /v1/ns/tenant/keys/k", "", "");
    assert!(status == 200 && value == "v" && head.contains("hit; ttl=3"), "{head}");
    assert_eq!(send(&mut client, "PUT /v1/ns/tenant/keys/k?stale_for=5s", "", "v").0, 204);
    let (_, head, _) = send(&mut client, "GET /v1/ns/tenant/keys/k", "", "");
    assert!(head.contains("hit; ttl=3"), "{head}");
    // Write four times the quota in large and small values. Keys in other namespaces must not be
    // evicted.
    assert_eq!(send(&mut client, "PUT /v1/keys/mine", "", "mine").0, 201);
    let large = "x".repeat(200_000);
    for number in 0..300 {
        let line = format!("PUT /v1/ns/tenant/keys/large{number}");
        assert_eq!(send(&mut client, &line, "", &large).0, 201, "{number}");
        for more in 0..10 {
            let line = format!("PUT /v1/ns/tenant/keys/small{number}-{more}");
            assert_eq!(send(&mut client, &line, "", "small").0, 201, "{number}");
        }
    }
    let used = |client: &mut Client| -> serde_json::Value {
        serde_json::from_str(&fetch(client, "GET /v1/ns/tenant").1).expect("JSON")
    };
    let used_bytes = used(&mut client)["used_bytes"].as_u64().expect("a number");
    assert!((1 << 20..=16 << 20).contains(&used_bytes), "{used_bytes}");
    assert_eq!(fetch(&mut client, "GET /v1/keys/mine").1, "mine");
    // One value may take more than a shard's part of the quota.
    let huge = "x".repeat(8_000_000);
    assert_eq!(send(&mut client, "PUT /v1/ns/tenant/keys/huge", "", &huge[..5_000_000]).0, 201);
    // A reduced quota takes effect immediately.
    let policy = "{\"quota\":9000000,\"eviction\":true}";
    assert_eq!(send(&mut client, "PUT /v1/ns/tenant", "", policy).0, 200);
    assert!(used(&mut client)["used_bytes"].as_u64().expect("a number") <= 9_000_000);
    // A value that the quota cannot hold is rejected permanently.
    let (status, _, problem) = send(&mut client, "PUT /v1/ns/tenant/keys/huge", "", &huge);
    assert!(status == 413, "{problem}");
    // With eviction disabled, a full namespace rejects writes with a non-retryable error.
    let policy = "{\"quota\":9000000,\"eviction\":false}";
    assert_eq!(send(&mut client, "PUT /v1/ns/tenant", "", policy).0, 200);
    let full = (0..1000).find_map(|number| {
        let line = format!("PUT /v1/ns/tenant/keys/more{number}");
        let (status, _, body) = send(&mut client, &line, "", &large[..150_000]);
        (status != 201).then_some((status, body))
    });
    let (status, problem) = full.expect("the quota is enforced");
    assert!(status == 507 && problem.contains("\"retryable\":false"), "{problem}");
    assert_eq!(fetch(&mut client, "DELETE /v1/ns/tenant").0, 204);
    assert_eq!(fetch(&mut client, "GET /v1/ns/tenant/keys/k").0, 404);
    assert_eq!(fetch(&mut client, "DELETE /v1/ns/tenant").0, 404);
    assert_eq!(fetch(&mut client, "GET /v1/keys/mine").1, "mine");
    node.stop();
}

#[test]
fn batch_returns_a_result_for_each_operation() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let batch = r#"{"operations":[
        {"op":"put","key":"a/b","value":"1","ttl":"1h","content_type":"text/plain"},
        {"op":"incr","key":"a/b","by":41},
        {"op":"get","key":"a/b"},
        {"op":"put","key_b64":"/w==","value_b64":"/wA="},
        {"op":"get","key_b64":"/w=="},
        {"op":"put","key":"a/b","value":"x","if_none_match":"*"},
        {"op":"delete","key":"none","strict":true},
        {"op":"get","key":"none"},
        {"op":"get"},
        {"op":"put","key":"x"},
        {"op":"put","key":"x","value":"v","ns":"none"},
        {"op":"put","key":"x","value":"v","ns":"its-own.1"}
    ]}"#;
    assert_eq!(send(&mut client, "PUT /v1/ns/its-own.1", "", "{}").0, 201);
    let (status, _, body) = send(&mut client, "POST /v1/batch", "", batch);
    assert_eq!(status, 200, "{body}");
    let body: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    let results = body["results"].as_array().expect("a list");
    let statuses: Vec<u64> =
        results.iter().map(|r| r["status"].as_u64().expect("a status")).collect();
    assert_eq!(statuses, [201, 200, 200, 201, 200, 412, 404, 404, 400, 400, 404, 201]);
    assert_eq!(
        (&results[2]["value"], &results[2]["content_type"]),
        (&"42".into(), &"text/plain".into())
    );
    assert_eq!(
        results[2]["version"], results[5]["version"],
        "a conflict reports the current version"
    );
    assert_eq!(results[4]["value_b64"], "/wA=");
    assert_eq!(results[10]["problem"]["code"], "no-such-namespace");
    for (body, status) in [
        ("{}".to_owned(), 400),
        ("{\"operations\":[{\"op\":\"flush\"}]}".to_owned(), 400),
        (
            format!("{{\"operations\":[{}]}}", ["{\"op\":\"get\",\"key\":\"k\"}"; 1001].join(",")),
            413,
        ),
    ] {
        assert_eq!(send(&mut client, "POST /v1/batch", "", &body).0, status);
    }
    let wrong = r#"{"operations":[{"op":"get","key":"k"},{"op":"get","key":"k","ttl":true}]}"#;
    let (_, _, body) = send(&mut client, "POST /v1/batch", "", wrong);
    let problem: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    let detail = problem["detail"].as_str().expect("the problem has a detail");
    assert!(detail.starts_with("operations[1].ttl: invalid type"), "{detail}");
    let xml = "Content-Type: text/xml\r\n";
    assert_eq!(send(&mut client, "POST /v1/batch", xml, "<a/>").0, 415);
    node.stop();
}

#[test]
fn async_deletion_creates_an_operation() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    for number in 0..500 {
        assert_eq!(send(&mut client, &format!("PUT /v1/keys/k{number}"), "", "v").0, 201);
    }
    let line = "DELETE /v1/keys?prefix=k";
    let (status, head, body) = send(&mut client, line, "Prefer: respond-async\r\n", "");
    assert_eq!(status, 202, "{body}");
    let location = head.lines().find_map(|line| line.strip_prefix("location: "));
    let line = format!("GET {}", location.expect("the response has a Location header"));
    let ended = eventually("the operation finishes", || {
        let (status, body) = fetch(&mut client, &line);
        assert_eq!(status, 200, "{body}");
        body.contains("\"state\":\"done\"").then_some(body)
    });
    assert!(ended.contains("\"deleted\":500"));
    assert!(fetch(&mut client, "GET /v1/cluster/operations").1.contains("\"id\":\"test-7380-1\""));
    assert_eq!(
        fetch(&mut client, &line.replace("GET", "DELETE")).0,
        409,
        "the operation has already finished"
    );
    assert_eq!(fetch(&mut client, "GET /v1/keys/k1").0, 404);
    node.stop();
}

#[test]
fn a_value_keeps_its_content_type_and_encoding() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let types = "Content-Type: application/json\r\nContent-Encoding: br\r\n";
    assert_eq!(send(&mut client, "PUT /v1/keys/k", types, "{}").0, 201);
    let (_, head, _) = send(&mut client, "GET /v1/keys/k", "", "");
    assert!(head.contains("content-type: application/json\r\ncontent-encoding: br\r\n"), "{head}");
    assert!(head.contains("nosniff") && head.contains("sandbox"), "{head}");
    // The content type survives in-place updates of any size, and is reset when the value is
    // replaced.
    assert_eq!(send(&mut client, "POST /v1/keys/k:append", "", &"x".repeat(100_000)).0, 204);
    assert!(send(&mut client, "GET /v1/keys/k", "", "").1.contains("application/json"));
    assert_eq!(
        send(
            &mut client,
            "PUT /v1/keys/k",
            "Content-Type: application/x-www-form-urlencoded\r\n",
            "v"
        )
        .0,
        204
    );
    assert!(send(&mut client, "GET /v1/keys/k", "", "").1.contains("application/octet-stream"));
    // Chunked and large bodies take different code paths.
    client.send(
        "PUT /v1/keys/c HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/css\r\n\
         Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
    );
    assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    assert!(send(&mut client, "GET /v1/keys/c", "", "").1.contains("content-type: text/css"));
    let types = "Content-Type: image/png\r\n";
    assert_eq!(send(&mut client, "PUT /v1/keys/large", types, &"x".repeat(1_000_000)).0, 201);
    assert!(send(&mut client, "GET /v1/keys/large", "", "").1.contains("content-type: image/png"));
    let long = format!("Content-Type: {}\r\n", "x".repeat(300));
    assert_eq!(send(&mut client, "PUT /v1/keys/k", &long, "v").0, 400);
    node.stop();
}

#[test]
fn thousands_of_distinct_content_types_are_preserved() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let count = 4200;
    for n in 0..count {
        let types = format!("Content-Type: text/x-{n}\r\nContent-Encoding: e{}\r\n", n % 2);
        assert_eq!(send(&mut client, &format!("PUT /v1/keys/t{n}"), &types, "1").0, 201);
    }
    // The content type survives updates and renames over either protocol.
    let last = format!("t{}", count - 1);
    assert_eq!(send(&mut client, &format!("POST /v1/keys/{last}:incr"), "", "").0, 200);
    assert_eq!(send(&mut client, &format!("POST /v1/keys/{last}:append"), "", "2").0, 204);
    assert_eq!(send(&mut client, &format!("POST /v1/keys/{last}:touch?ttl=1h"), "", "").0, 204);
    let mut resp = Client::connect(&node.resp()[0]);
    resp.check(&format!("INCR {last}\r\n"), ":23\r\n");
    resp.check(&format!("RENAME {last} moved\r\n"), "+OK\r\n");
    for (n, key) in
        (0..count - 1).map(|n| (n, format!("t{n}"))).chain([(count - 1, "moved".into())])
    {
        let (status, head, body) = send(&mut client, &format!("GET /v1/keys/{key}"), "", "");
        let types = format!("content-type: text/x-{n}\r\ncontent-encoding: e{}\r\n", n % 2);
        assert!(status == 200 && head.contains(&types), "{key}: {head}");
        assert_eq!(body, if key == "moved" { "23" } else { "1" });
    }
    node.stop();
}

#[test]
fn every_openapi_route_is_served() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let (_, _, text) = send(&mut client, "GET /openapi.json", "", "");
    let described: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let mut count = 0;
    for (path, methods) in described["paths"].as_object().expect("an object") {
        for (method, operation) in methods.as_object().expect("an object") {
            let path = path.replace("{key}", "k").replace("{ns}", "db1").replace("{id}", "1");
            let line = format!("{} {path}", method.to_uppercase());
            let len = "Content-Length: 0";
            client.send(format!("{line} HTTP/1.1\r\nHost: localhost\r\n{len}\r\n\r\n"));
            let head = if method == "head" { client.head() } else { client.response().0 };
            let status = &head[9..12];
            assert!(status != "405" && status != "501" && status != "500", "{line}: {head}");
            let responses = operation["responses"].as_object().expect("an object");
            assert!(
                responses.contains_key(status),
                "{line} returned the undocumented status {status}"
            );
            if head.contains("text/event-stream") {
                // An event stream never ends, so continue on a new connection.
                client = Client::connect(&node.http()[0]);
            }
            count += 1;
        }
    }
    assert!(count > 30, "{count} routes");
    let batch = &described["paths"]["/v1/batch"]["post"]["requestBody"]["content"];
    let name = batch["application/json"]["schema"]["$ref"]
        .as_str()
        .expect("the request body has a schema");
    assert!(
        described
            .pointer(&name[1..])
            .is_some_and(|schema| schema["properties"]["operations"].is_object())
    );
    node.stop();
}

#[test]
fn unauthenticated_bodies_do_not_use_the_body_budget() {
    let node = with_password();
    let head = |fields: &str| {
        format!(
            "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n{fields}\r\n"
        )
    };
    let mut stalled: Vec<Client> = (0..20).map(|_| Client::connect(&node.http()[0])).collect();
    for client in &mut stalled {
        client.send(head("") + "5\r\nvv");
    }
    let mut client = Client::connect(&node.http()[0]);
    client.send(head("Authorization: Bearer secret\r\n") + "1\r\nv\r\n0\r\n\r\n");
    assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    for client in &mut stalled {
        assert!(client.response().0.starts_with("HTTP/1.1 401 "));
    }
    node.stop();
}

#[test]
fn batch_parsing_stops_at_the_operation_limit() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    let operation = "{\"op\":\"get\",\"key\":\"k\"}";
    // The body is truncated JSON. The status is 413 because parsing stops at the operation limit.
    let body = format!("{{\"operations\":[{},", [operation; 1001].join(","));
    assert_eq!(send(&mut client, "POST /v1/batch", "", &body).0, 413);
    let body = format!("{{\"operations\":[{}]}}", [operation; 1000].join(","));
    assert_eq!(send(&mut client, "POST /v1/batch", "", &body).0, 200);
    node.stop();
}

#[test]
fn oversized_batch_body_is_rejected() {
    let node = start();
    let mut client = Client::connect(&node.http()[0]);
    // The `Content-Length` alone causes the rejection, before any body is sent.
    client.send(format!(
        "POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
        (16 << 20) + 1
    ));
    let (head, problem) = client.response();
    assert!(head.starts_with("HTTP/1.1 413 "), "{head}");
    assert!(String::from_utf8_lossy(&problem).contains("\"code\":\"body-too-large\""));
    node.stop();
}

#[test]
fn fill_lease_waiter_gets_a_collapsed_cache_status() {
    let node = start();
    let mut first = Client::connect(&node.http()[0]);
    let mut second = Client::connect(&node.http()[0]);
    let line = "POST /v1/keys/k:fill-lease";
    let (status, head, _) = send(&mut first, line, "", "");
    assert!(status == 201 && head.contains("cache-status: ringhold; fwd=miss\r\n"), "{head}");
    let (status, head, _) = send(&mut second, line, "", "");
    let is_shared = head.contains("cache-status: ringhold; fwd=miss; collapsed\r\n");
    assert!(status == 202 && is_shared, "{head}");
    let line = "POST /v1/keys/awaited:fill-lease";
    assert_eq!(send(&mut first, line, "", "").0, 201);
    second.send(format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nPrefer: wait=60\r\nContent-Length: 0\r\n\r\n"
    ));
    // Each of the four requests is a miss.
    eventually("the second client waits", || {
        fetch(&mut first, "GET /metrics").1.contains("\nringhold_misses_total 4\n")
    });
    assert_eq!(send(&mut first, "PUT /v1/keys/awaited", "", "filled").0, 201);
    let (head, body) = second.response();
    assert!(head.starts_with("HTTP/1.1 200 ") && body == b"filled", "{head}");
    assert!(head.contains("cache-status: ringhold; hit; collapsed\r\n"), "{head}");
    let (_, own, _) = send(&mut first, line, "", "");
    assert!(own.contains("cache-status: ringhold; hit\r\n"), "{own}");
    node.stop();
}

#[test]
fn running_deletion_can_be_canceled() {
    let node = start();
    let mut resp = Client::connect(&node.resp()[0]);
    for number in 0..20 {
        let first = number * 1_000;
        let sets = (first..first + 1_000)
            .map(|key| format!("SET k{key} v\r\n"))
            .collect::<Vec<_>>()
            .concat();
        resp.check(&sets, &"+OK\r\n".repeat(1_000));
    }
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "GET /livez").0, 200);
    // Send both requests in one packet, so that the cancellation arrives before the deletion
    // finishes.
    client.send(
        "DELETE /v1/keys?all=true HTTP/1.1\r\nHost: localhost\r\nPrefer: respond-async\r\n\r\n\
         DELETE /v1/cluster/operations/test-7380-1 HTTP/1.1\r\nHost: localhost\r\n\r\n",
    );
    assert!(client.response().0.starts_with("HTTP/1.1 202 "));
    let (head, body) = client.response();
    assert!(head.starts_with("HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&body));
    let ended = eventually("the operation finishes", || {
        let body = fetch(&mut client, "GET /v1/cluster/operations/test-7380-1").1;
        let operation: serde_json::Value = serde_json::from_str(&body).expect("JSON");
        (operation["state"] != "running").then_some(operation)
    });
    assert_eq!(ended["state"], "cancelled");
    let deleted = ended["deleted"].as_u64().expect("a number");
    assert!(deleted < 20_000, "{deleted}");
    resp.check("DBSIZE\r\n", &format!(":{}\r\n", 20_000 - deleted));
    assert_eq!(fetch(&mut client, "DELETE /v1/cluster/operations/test-7380-1").0, 409);
    node.stop();
}

#[test]
fn concurrent_chunked_uploads_succeed_within_the_memory_limit() {
    let node = start();
    let address = &node.http()[0];
    let head = |key: &str| {
        format!(
            "PUT /v1/keys/{key} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
    };
    let chunk = |len: usize| format!("{len:x}\r\n{}\r\n", "v".repeat(len));
    // Each value may grow to 8 MiB, so together they could far exceed the budget for buffered
    // bodies.
    let mut partial_uploads: Vec<Client> = (0..30).map(|_| Client::connect(address)).collect();
    for (number, client) in partial_uploads.iter_mut().enumerate() {
        client.send(head(&format!("half{number}")) + &chunk(70_000));
    }
    let mut client = Client::connect(address);
    client.send(head("k") + &chunk(3_000_000) + &chunk(7) + "0\r\n\r\n");
    let (response_head, _) = client.response();
    assert!(response_head.starts_with("HTTP/1.1 201 "), "{response_head}");
    assert_eq!(fetch(&mut client, "GET /v1/keys/k").1, "v".repeat(3_000_007));
    for client in &mut partial_uploads {
        client.send("2\r\nww\r\n0\r\n\r\n");
        assert!(client.response().0.starts_with("HTTP/1.1 201 "));
    }
    assert_eq!(fetch(&mut client, "GET /v1/keys/half7").1, "v".repeat(70_000) + "ww");
    // A value over the size limit is rejected mid-stream. An abandoned upload releases its memory.
    let used = |client: &mut Client| -> u64 {
        let text = fetch(client, "GET /v1/node").1;
        let node: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        node["memory"]["used_bytes"].as_u64().expect("a number")
    };
    let before = used(&mut client);
    let mut long = Client::connect(address);
    long.send(head("long") + &chunk(8 << 20) + "1\r\nv\r\n");
    let (response_head, problem) = long.response();
    assert!(response_head.starts_with("HTTP/1.1 413 "), "{response_head}");
    assert!(String::from_utf8_lossy(&problem).contains("\"code\":\"value-too-large\""));
    let mut gone = Client::connect(address);
    gone.send(head("gone") + &chunk(2_000_000));
    eventually("the partial value uses memory", || used(&mut client) > before + 2_000_000);
    drop(gone);
    eventually("the memory is released", || used(&mut client) <= before);
    assert_eq!(fetch(&mut client, "GET /v1/keys/gone").0, 404);
    node.stop();
}

#[test]
fn large_value_is_uploaded_over_http2() {
    let node = start();
    let mut h2_client = Client::connect(&node.http()[0]);
    h2_client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
    // The node's flow-control windows apply once its SETTINGS frame is acknowledged.
    let mut head = [0; 9];
    h2_client.stream.read_exact(&mut head).expect("the SETTINGS frame arrives first");
    h2_client
        .stream
        .read_exact(&mut vec![0; usize::from(head[2])])
        .expect("the SETTINGS payload arrives");
    h2_client.send(b"\0\0\0\x04\x01\0\0\0\0");
    // HEADERS frame for `PUT http://localhost/v1/keys/two`, without a content length.
    h2_client
        .send(b"\0\0\x1f\x01\x04\0\0\0\x01\x42\x03PUT\x86\x41\x09localhost\x44\x0c/v1/keys/two");
    let mut sent = 0;
    for number in 0..10_u8 {
        let end = u8::from(number == 9);
        let data = [b'a' + number; 0x2000];
        h2_client.send([&[0, 0x20, 0, 0, end, 0, 0, 0, 1], data.as_slice()].concat());
        sent += 0x2000;
    }
    let mut client = Client::connect(&node.http()[0]);
    let value = eventually("the value is stored", || {
        let (status, value) = fetch(&mut client, "GET /v1/keys/two");
        (status == 200).then_some(value)
    });
    assert!(value.len() == sent && value.ends_with(&"j".repeat(0x2000)), "{}", value.len());
    drop(h2_client);
    node.stop();
}

#[test]
fn malformed_request_after_hand_over_gets_a_problem_response() {
    let node = start();
    let host = "Host: localhost\r\n";
    let fields: String = (0..65).map(|number| format!("X-{number}: y\r\n")).collect();
    for (bad, status, code) in [
        (
            format!("PUT /v1/keys/k HTTP/1.1\r\n{host}Transfer-Encoding: gzip\r\n\r\n"),
            400,
            "bad-transfer-encoding",
        ),
        (
            format!("PUT /v1/keys/k HTTP/1.1\r\n{host}Transfer-Encoding: gzip, chunked\r\n\r\n"),
            501,
            "unknown-transfer-coding",
        ),
        (
            format!(
                "PUT /v1/keys/k HTTP/1.1\r\n{host}Transfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n"
            ),
            400,
            "two-lengths",
        ),
        (format!("GET / HTTP/1.1\r\n{host}{host}\r\n"), 400, "duplicate-host"),
        (format!("GET / HTTP/1.1\r\n{host}{fields}\r\n"), 431, "too-many-fields"),
        (format!("GET /{} HTTP/1.1\r\n{host}\r\n", "x".repeat(200_000)), 414, "uri-too-long"),
        (
            format!("GET / HTTP/1.1\r\n{host}X: {}\r\n\r\n", "y".repeat(20_000)),
            431,
            "fields-too-large",
        ),
        ("nonsense\r\n\r\n".to_owned(), 400, "malformed-request"),
        (format!("GET /<{{}}> HTTP/1.1\r\n{host}\r\n"), 400, "malformed-request"),
    ] {
        let mut client = Client::connect(&node.http()[0]);
        // Earlier responses must be sent before the error, and the request after the bad one must
        // not run.
        client.send(format!("GET /livez HTTP/1.1\r\n{host}\r\nGET /openapi.json HTTP/1.1\r\n{host}\r\n{bad}DELETE /v1/keys?all=true HTTP/1.1\r\n{host}\r\n"));
        assert_eq!(client.response().1, b"ok\n");
        assert!(client.response().1.starts_with(b"{"), "{code}");
        let (head, problem) = client.response();
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{code}: {head}");
        assert!(head.contains("content-type: application/problem+json\r\n"), "{head}");
        assert!(head.contains("connection: close\r\n"), "{head}");
        let problem = String::from_utf8_lossy(&problem);
        assert!(problem.contains(&format!("\"code\":\"{code}\"")), "{problem}");
        assert_eq!(client.rest(), "", "{code}");
    }
    // Message boundaries are found correctly however many requests are pipelined.
    let mut client = Client::connect(&node.http()[0]);
    let chunked = format!(
        "PUT /v1/keys/c HTTP/1.1\r\n{host}Transfer-Encoding: chunked\r\n\r\n6;x=y\r\nGET / \r\n0\r\nA: b\r\n\r\n"
    );
    let get = format!("GET /v1/keys/c HTTP/1.1\r\n{host}\r\n");
    client.send(format!("{chunked}{get}{chunked}{get}").repeat(20));
    for number in 0..20 {
        let status = if number == 0 { 201 } else { 204 };
        assert!(client.response().0.starts_with(&format!("HTTP/1.1 {status} ")));
        assert_eq!(client.response().1, b"GET / ");
        assert!(client.response().0.starts_with("HTTP/1.1 204 "));
        assert_eq!(client.response().1, b"GET / ");
    }
    node.stop();
}

#[test]
fn incomplete_head_on_the_control_plane_times_out() {
    let mut short_timeout = crate::settings();
    short_timeout.idle_timeout = std::time::Duration::from_secs(2);
    let node = ringhold::Node::start(&short_timeout).expect("the node starts");
    let mut client = Client::connect(&node.http()[0]);
    assert_eq!(fetch(&mut client, "GET /livez").0, 200);
    client
        .stream
        .set_read_timeout(Some(ringhold_testkit::IDLE_DEADLINE))
        .expect("the timeout is valid");
    client.send("GET /livez HT");
    let (head, problem) = client.response();
    assert!(head.starts_with("HTTP/1.1 408 "), "{head}");
    assert!(String::from_utf8_lossy(&problem).contains("\"code\":\"request-too-slow\""));
    assert_eq!(client.rest(), "");
    node.stop();
}

#[test]
fn client_that_never_reads_its_response_is_disconnected() {
    let mut short_timeout = crate::settings();
    short_timeout.idle_timeout = std::time::Duration::from_secs(2);
    let node = ringhold::Node::start(&short_timeout).expect("the node starts");
    let mut client = Client::connect(&node.http()[0]);
    let big = "x".repeat(8 << 20);
    assert_eq!(send(&mut client, "PUT /v1/keys/big", "", &big).0, 201);
    assert_eq!(fetch(&mut client, "GET /livez").0, 200);
    let get = "GET /v1/keys/big HTTP/1.1\r\nHost: localhost\r\n\r\n";
    client.send(get.repeat(3));
    // Over HTTP/2, the client stalls with a zero flow-control window while its pings keep the
    // connection active.
    let mut h2_client = Client::connect(&node.http()[0]);
    h2_client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x04\0\0\0\0");
    h2_client.send(b"\0\0\x0e\x01\x05\0\0\0\x01\x82\x84\x86\x41\x09localhost");
    let mut resp = Client::connect(&node.resp()[0]);
    eventually("both stalled connections are closed", || {
        // A write error means that the node has closed the connection.
        drop(h2_client.stream.write_all(b"\0\0\x08\x06\0\0\0\0\0pingpong"));
        resp.info().lines().any(|line| line == "ringhold_connections:1")
    });
    let mut read = Vec::new();
    drop(client.stream.read_to_end(&mut read));
    assert!(read.len() < 3 * big.len(), "the connection is closed mid-response");
    node.stop();
}
