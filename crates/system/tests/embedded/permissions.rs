//! Shows, from the command and route tables, that nothing runs without its permission.

use ringhold::Node;
use ringhold_testkit::Client;
use ringhold_wire::resp::table::{COMMANDS, Command, CommandId, Flags, Group, Traits};
use serde_json::json;

use crate::multi_step::keys_of;
use crate::routing::{http, resp};
use crate::users::{FileCluster, call, request};

/// Returns the commands that need a permission.
fn commands() -> impl Iterator<Item = &'static Command> {
    let subcommands = COMMANDS.iter().flat_map(|command| command.subcommands);
    let whole = COMMANDS.iter().filter(|it| it.subcommands.is_empty() || it.accepts_arity(1));
    whole.chain(subcommands).filter(|command| !command.flags.has(Flags::NO_AUTH))
}

/// Returns arguments of the right number, in which every key is `key`, and the keys' indexes.
fn example<'a>(command: &Command, key: &'a str) -> (Vec<&'a str>, Vec<usize>) {
    let mut args: Vec<_> = command.name.split('|').collect();
    let count = usize::from(command.arity.unsigned_abs()) + usize::from(command.id.runs_script());
    args.resize(count, "1");
    let mut idxs: Vec<_> = command.key_idxs(count, |_| Some(1)).collect();
    if command.keys.iter().any(|spec| spec.follows_streams) {
        args[count - 3] = "STREAMS";
        idxs.push(count - 2);
    }
    idxs.iter().for_each(|&idx| args[idx] = key);
    assert_eq!(idxs.is_empty(), command.keys.is_empty(), "{args:?}");
    (args, idxs)
}

/// Checks that `user` is refused `args` on every path. A script runs where `script_key` is.
fn assert_refused(node: &Node, user: &str, command: &Command, args: &[&str], script_key: &str) {
    let (client, cluster_client) = (&mut resp(node), &mut Client::connect(&node.resp_cluster()[0]));
    let expect = |client: &mut Client, sent: &[&str], start: &str| {
        let reply = call(client, sent);
        assert!(reply.starts_with(start), "{user}: {sent:?} of {args:?} got {reply}");
    };
    for client in [&mut *client, cluster_client] {
        expect(client, &["AUTH", user, "pw"], "+OK");
        expect(client, args, if command.id == CommandId::Exec { "-EXECABORT" } else { "-NOPERM" });
    }
    let body = json!({ "command": args }).to_string();
    let (status, text) = request(&mut http(node), user, "POST /v1/commands", &body);
    let needs_connection = text.contains("needs-connection");
    assert!(status == 403 || needs_connection, "{args:?}: {text}");
    let body = json!(args).to_string();
    let (status, text) = request(&mut http(node), user, "POST /v1/upstash", &body);
    assert_eq!(status, if needs_connection { 400 } else { 403 }, "{args:?}: {text}");
    if command.group == Group::Transactions {
        return;
    }
    expect(client, &["MULTI"], "+OK");
    expect(client, args, "-NOPERM");
    expect(client, &["EXEC"], "-EXECABORT");
    let is_scriptable = !command.flags.has(Flags::NOSCRIPT) && command.group != Group::Cluster;
    let script = [&["EVAL", "return redis.call(unpack(ARGV))", "1", script_key], args].concat();
    expect(client, &script, if is_scriptable { "-ERR ACL failure in script" } else { "-" });
    if is_scriptable {
        // A watch makes the transaction a multi-step command, which is forwarded differently.
        for first in [&["UNWATCH"][..], &["WATCH", script_key]] {
            expect(client, first, "+OK");
            expect(client, &["MULTI"], "+OK");
            expect(client, &script, "+QUEUED");
            expect(client, &["EXEC"], "*1 -ERR ACL failure in script");
        }
    }
}

#[test]
fn every_command_needs_its_permission_and_those_for_its_keys() {
    let cluster = FileCluster::start();
    let node = &cluster.nodes[0];
    let keys = cluster.nodes.each_ref().map(keys_of::<2>);
    let [[own, _], [other, _]] = &keys;
    let users = commands().map(|it| format!("user no-{0} on >pw ~* +@all -{0}\n", it.name));
    // Only this node knows the users, so the other must get their rules with each script.
    cluster
        .set_users(&format!("{}user few on >pw +@all ~{own} ~{other}", String::from_iter(users)));
    let admin = &mut resp(node);
    for (command, [allowed, refused]) in
        commands().flat_map(|it| keys.iter().map(move |keys| (it, keys)))
    {
        let ((args, idxs), user) = (example(command, allowed), format!("no-{}", command.name));
        assert_refused(node, &user, command, &args, allowed);
        assert_eq!(call(admin, &[&["ACL", "DRYRUN", "default"], &args[..]].concat()), "+OK");
        if command.traits.has(Traits::INTERNAL) {
            assert!(call(admin, &args).starts_with("-ERR"), "{args:?}");
        }
        for idx in idxs {
            let mut args = args.clone();
            args[idx] = refused;
            assert_refused(node, "few", command, &args, allowed);
        }
    }
    assert_eq!(call(admin, &["DBSIZE"]), ":0");
}

#[derive(Debug)]
struct Route {
    method: String,
    path: String,
}

/// Returns the routes that a node describes.
fn routes(node: &Node) -> Vec<Route> {
    let text = request(&mut http(node), "default", "GET /openapi.json", "").1;
    let document: serde_json::Value = text.parse().expect("the body is JSON");
    let mut all = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("an object") {
        let methods = methods.as_object().expect("an object").keys();
        all.extend(methods.map(|it| Route { method: it.clone(), path: path.clone() }));
    }
    all
}

/// Returns the permission that the guide gives for a route.
fn permission_of(route: &Route) -> Option<&'static str> {
    let path = route.path.replace("/ns/{ns}/", "/");
    Some(match (&*route.method, path.trim_start_matches("/v1")) {
        ("get", "/" | "/livez" | "/readyz" | "/cluster" | "/changes") => return None,
        ("post", "/batch" | "/commands") => return None,
        (_, path) if path.starts_with("/upstash") => return None,
        ("get" | "head", "/keys/{key}") => "get",
        ("put", "/keys/{key}") | (_, "/keys/{key}:fill-lease") => "set",
        ("delete", "/keys/{key}") => "del",
        (_, "/keys/{key}:incr") => "incrby",
        (_, "/keys/{key}:touch") => "expire",
        (_, "/keys/{key}:append" | "/keys/{key}:prepend") => "append",
        ("get", "/channels/{channel}") => "subscribe",
        ("post", "/channels/{channel}") => "publish",
        ("get", "/keys") => "scan",
        ("delete", "/keys") => "flushdb",
        ("get", "/ns/{ns}") => "dbsize",
        ("get", "/cluster/locate/{key}" | "/cluster/explain/{key}") => "exists",
        ("get", "/hotkeys" | "/cluster/balancer/why") => "hotkeys|get",
        ("get", "/slowlog") => "slowlog|get",
        ("delete", "/slowlog") => "slowlog|reset",
        ("get", "/backup" | "/cluster/backup") => "manage|backup",
        ("post", "/backup") => "manage|restore",
        ("get", "/cluster/settings") => "config|get",
        ("get", "/memory") => "memory|usage",
        ("get", "/clients") => "client|list",
        ("get", "/permissions") => return None,
        ("get", _) => "info",
        _ => "manage",
    })
}

/// Returns the status of a request, which must be the same from a worker and the control plane.
fn status_of(node: &Node, user: &str, route: &Route, key: &str) -> u16 {
    let path = route.path.replace("{ns}", "db1").replace("{key}", key).replace("{id}", "none");
    let path = path.replace("{channel}", "news");
    let query = if path.ends_with(":touch") { "?ttl=9s" } else { "" };
    let line = format!("{} {path}{query} HTTP/1.1\r\nHost: localhost", route.method.to_uppercase());
    let (direct, mut handed_over) = (http(node), http(node));
    request(&mut handed_over, user, "GET /livez", "");
    let [first, second] = [direct, handed_over].map(|mut client| {
        client.send(format!(
            "{line}\r\nContent-Length: 0\r\nAuthorization: Bearer {user}:pw\r\n\r\n"
        ));
        let status: u16 = client.head()[9..12].parse().expect("a status");
        if matches!(status, 401 | 403) { status } else { 200 }
    });
    assert_eq!(first, second, "{line}");
    first
}

#[test]
fn every_route_needs_its_permission() {
    let cluster = FileCluster::start();
    let (node, keys) = (&cluster.nodes[0], cluster.nodes.each_ref().map(keys_of::<1>));
    for route in &routes(node) {
        let permission = permission_of(route);
        let is_memory = route.path.ends_with("/memory");
        let further = if is_memory { "scan" } else { "get" };
        cluster.set_users(&format!(
            "user without on >pw ~* &* +@all -{0}\nuser with on >pw ~* &* +{further} +{0}\n\
             user disabled >pw\n\
             user other-key on >pw +@all ~x &*\nuser other-ns on >pw +@all ~* &* db=2",
            permission.unwrap_or("ping")
        ));
        let refused_if = |is_refused| if is_refused && permission.is_some() { 403 } else { 200 };
        let is_public = matches!(&*route.path, "/" | "/livez" | "/readyz");
        let has_all_keys =
            permission == Some("flushdb") || route.path.ends_with("/backup") || is_memory;
        let has_key = route.path.contains("{key}") || has_all_keys;
        let has_namespace = has_key || route.path.contains("{ns}") || permission == Some("scan");
        for (user, status) in [
            ("disabled", if is_public { 200 } else { 401 }),
            ("without", refused_if(true)),
            ("with", 200),
            ("other-key", refused_if(has_key)),
            ("other-ns", refused_if(has_namespace)),
        ] {
            for [key] in &keys[usize::from(!has_key)..] {
                assert_eq!(status_of(node, user, route, key), status, "{user} {route:?}");
            }
        }
    }
}

#[test]
fn every_operation_of_a_batch_needs_its_permission() {
    let cluster = FileCluster::start();
    cluster.set_users("user u on >pw ~* +incr");
    let (web, body) = (&mut http(&cluster.nodes[0]), r#"{"transaction":[["INCR","n"]]}"#);
    assert_eq!(request(web, "u", "POST /v1/commands", body).0, 403);
    assert_eq!(request(web, "default", "GET /v1/keys/n", "").0, 404, "nothing runs without MULTI");
    assert_eq!(request(web, "deleted", "GET /v1/keys/n", "").0, 401);
    let keys = cluster.nodes.each_ref().map(keys_of::<1>);
    for route in routes(&cluster.nodes[0]).iter().filter(|it| it.path.starts_with("/v1/keys/")) {
        let op = route.path.split_once(':').map_or(&*route.method, |(_, verb)| verb);
        let permission = permission_of(route).expect("a key route has a permission");
        cluster.set_users(&format!("user u on >pw ~* +@all -{permission} (~mine +{permission})"));
        let operation = |key: &str| match op {
            "put" | "append" | "prepend" => json!({ "op": op, "key": key, "value": "1" }),
            "touch" => json!({ "op": op, "key": key, "ttl": "99s" }),
            _ => json!({ "op": op, "key": key }),
        };
        if !matches!(op, "head" | "fill-lease") {
            let operations = ["mine", "mine", &keys[0][0], &keys[1][0]].map(operation);
            let body = json!({ "operations": operations }).to_string();
            let text = request(&mut http(&cluster.nodes[0]), "u", "POST /v1/batch", &body).1;
            let reply: serde_json::Value = serde_json::from_str(&text).expect("the body is JSON");
            let refusals = [0, 1, 2, 3].map(|idx| reply["results"][idx]["status"] == 403);
            assert_eq!(refusals, [false, false, true, true], "{op}: {text}");
        }
    }
}
