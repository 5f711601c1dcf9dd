//! Tests fill leases: one caller computes a missing value while the others wait for it or read the
//! stale value.

use std::time::{Duration, Instant};

use ringhold_testkit::{Client, eventually, send};

use crate::start;

#[test]
fn one_caller_fills_and_the_others_wait_for_it() {
    let node = start();
    let mut first = Client::connect(&node.http()[0]);
    let mut second = Client::connect(&node.http()[0]);
    let lease = |head: &str| -> Option<String> {
        head.lines().find_map(|line| line.strip_prefix("ringhold-fill-lease: ").map(str::to_owned))
    };
    let lease_request = "POST /v1/keys/k:fill-lease?ttl=1h";
    let (status, head, _) = send(&mut first, lease_request, "", "");
    assert_eq!(status, 201, "{head}");
    let number = lease(&head).expect("the response has a lease number");
    let (status, head, _) = send(&mut second, lease_request, "", "");
    assert!(status == 202 && head.contains("retry-after: 1"), "{head}");
    // The second client waits on the node while the first one stores the value.
    second.send(format!(
        "{lease_request} HTTP/1.1\r\nHost: localhost\r\nPrefer: wait=20\r\nContent-Length: 0\r\n\r\n"
    ));
    let wrong = "Ringhold-Fill-Lease: 1\r\n";
    let (status, _, problem) = send(&mut first, "PUT /v1/keys/k", wrong, "no");
    assert!(status == 412 && problem.contains("lease-lost"), "{problem}");
    let right = format!("Ringhold-Fill-Lease: {number}\r\n");
    assert_eq!(send(&mut first, "PUT /v1/keys/k", &right, "filled").0, 201);
    let (head, body) = second.response();
    assert!(head.starts_with("HTTP/1.1 200 ") && body == b"filled", "{head}");
    assert!(head.contains("hit; ttl=35") || head.contains("hit; ttl=3600"), "{head}");
    // A lease ends when the value is stored, or when the key is deleted, even if the key does not
    // exist.
    assert_eq!(send(&mut first, "PUT /v1/keys/k", &right, "again").0, 412);
    for line in ["POST /v1/keys/gone:fill-lease", "POST /v1/keys/other:fill-lease"] {
        let (status, head, _) = send(&mut first, line, "", "");
        assert_eq!(status, 201);
        let number = lease(&head).expect("the response has a lease number");
        let key = line.trim_start_matches("POST /v1/keys/").trim_end_matches(":fill-lease");
        let mut resp = Client::connect(&node.resp()[0]);
        resp.check(&format!("DEL {key}\r\n"), ":0\r\n");
        let fields = format!("Ringhold-Fill-Lease: {number}\r\n");
        assert_eq!(send(&mut first, &format!("PUT /v1/keys/{key}"), &fields, "old").0, 412);
        assert_eq!(send(&mut first, &format!("GET /v1/keys/{key}"), "", "").0, 404);
    }
    // One client refreshes a stale value while the others keep reading it.
    let line = "PUT /v1/keys/stale?ttl=1ms&stale_for=1h";
    assert_eq!(send(&mut first, line, "", "old").0, 201);
    let line = "POST /v1/keys/stale:fill-lease";
    eventually("the value becomes stale", || send(&mut first, line, "", "").0 == 201);
    let (status, head, body) = send(&mut second, line, "", "");
    assert!(status == 200 && body == "old" && head.contains("ringhold; hit; ttl=-"), "{head}");
    // A fresh value is refreshed the same way if it expires within the `early` window.
    let line = "POST /v1/keys/early:fill-lease";
    assert_eq!(send(&mut first, "PUT /v1/keys/early?ttl=1h", "", "old").0, 201);
    assert_eq!(send(&mut first, &format!("{line}?early=59m"), "", "").0, 200);
    let (status, head, _) = send(&mut first, &format!("{line}?early=1h"), "", "");
    assert!(status == 201 && head.contains("ringhold; fwd=request"), "{head}");
    let (status, _, body) = send(&mut second, &format!("{line}?early=1h"), "", "");
    assert_eq!((status, &*body), (200, "old"));
    assert_eq!(send(&mut first, &format!("{line}?early=soon"), "", "").0, 400);
    // An unused lease expires.
    let line = "POST /v1/keys/slow:fill-lease?fill_within=1ms";
    assert_eq!(send(&mut first, line, "", "").0, 201);
    eventually("another client gets the lease", || send(&mut second, line, "", "").0 == 201);
    node.stop();
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test measures the wait time")]
fn fill_lease_wait_times_out_with_retry_after() {
    let node = start();
    let mut first = Client::connect(&node.http()[0]);
    let mut second = Client::connect(&node.http()[0]);
    let line = "POST /v1/keys/never:fill-lease";
    assert_eq!(send(&mut first, line, "", "").0, 201);
    let begin = Instant::now();
    let (status, head, _) = send(&mut second, line, "Prefer: wait=1\r\n", "");
    assert!(status == 202 && head.contains("retry-after: 1"), "{head}");
    assert!(begin.elapsed() >= Duration::from_millis(900), "the request waited");
    for bad in ["0ms", "61m", "x"] {
        let (status, _, problem) = send(&mut first, &format!("{line}?fill_within={bad}"), "", "");
        assert_eq!(status, 400, "{bad}: {problem}");
    }
    node.stop();
}
