//! No response lets a cache reuse it unasked, and no route ignores a precondition.

use ringhold_testkit::server::Server;
use ringhold_testkit::{Client, send};

#[test]
fn responses_forbid_reuse_without_revalidation() {
    let node = Server::start("a", &[]);
    node.put("lasting", "v");
    node.put("expiring?ttl=1h&stale_for=1h", "v");
    node.command("RPUSH list v");
    let mut client = Client::connect(&node.http);
    // After the first request that is not for a key, the control plane has the connection.
    let keys =
        ["lasting", "expiring", "list", "missing"].map(|it| (format!("/v1/keys/{it}"), "no-cache"));
    let others = ["/v1/keys", "/v1/ns/default", "/v1/cluster", "/readyz", "/", "/none"];
    let others = others.map(|it| (it.to_owned(), "no-store"));
    for (path, expected) in keys.iter().chain(&others).chain(&keys) {
        let (_, head, _) = send(&mut client, &format!("GET {path}"), "", "");
        let fields =
            Vec::from_iter(head.lines().filter_map(|it| it.strip_prefix("cache-control: ")));
        assert_eq!(fields, [*expected], "{path}");
    }
    for path in ["/v1/keys/expiring", "/v1/keys/list"] {
        let (status, head, _) =
            send(&mut client, &format!("GET {path}"), "If-None-Match: *\r\n", "");
        assert!(status == 304 && head.contains("cache-control: no-cache\r\n"), "{head}");
    }
}

#[test]
fn every_route_evaluates_or_refuses_a_false_precondition() {
    let node = Server::start("a", &[]);
    node.put("name", "1");
    let api = node.json("/openapi.json");
    let mut refused_count = 0;
    for (template, methods) in api["paths"].as_object().unwrap() {
        let path =
            template.replace("{ns}", "default").replace("{key}", "name").replace(['{', '}'], "");
        // The dashboard's files are constant, and the client would wait for the body of a `HEAD`.
        for method in methods.as_object().unwrap().keys().filter(|it| *it != "head" && path != "/")
        {
            let line = format!("{} {path}", method.to_uppercase());
            for field in ["If-Match: \"0\"\r\n", "If-None-Match: *\r\n"] {
                let line =
                    if path.ends_with(":touch") { format!("{line}?ttl=1h") } else { line.clone() };
                let (status, _, text) = send(&mut Client::connect(&node.http), &line, field, "");
                // Upstash's protocol has no error codes.
                let is_upstash = path.starts_with("/v1/upstash");
                let reason = if is_upstash { "takes no If-" } else { "unsupported-precondition" };
                let is_refused = status == 400 && text.contains(reason);
                assert!(
                    is_refused || matches!(status, 304 | 412),
                    "{line} {field}: {status} {text}"
                );
                refused_count += u32::from(is_refused);
            }
        }
    }
    assert!(refused_count > 100, "{refused_count}");
    let revalidation = "If-None-Match: \"of a proxy\"\r\n";
    assert_eq!(send(&mut Client::connect(&node.http), "GET /v1/ns", revalidation, "").0, 200);
}
