//! Tests Lua libraries as state of the cluster. `tests/differential` compares the replies with
//! Valkey's.

use ringhold::Node;
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, Cluster, Folder, eventually, send};

use crate::cluster::{await_all, replicated, start};
use crate::multi_step::{check, keys_of};
use crate::routing::{http, resp};
use crate::users::{call, request};

/// Returns a library with one function, both called `name`.
fn library(name: &str, body: &str) -> String {
    format!(
        "#!lua name={name}\nlocal count, seen = 0, {{}}\n\
         redis.register_function('{name}', function(keys, args) {body} end)"
    )
}

#[track_caller]
fn load(client: &mut Client, name: &str, body: &str) {
    assert_eq!(call(client, &["FUNCTION", "LOAD", "REPLACE", &library(name, body)]), name);
}

#[test]
fn every_node_runs_a_library_once_it_is_loaded() {
    let [a, b, c] = Cluster::of_three().embedded();
    let keys = [&a, &b, &c].map(|node| keys_of::<1>(node)[0].clone());
    let mut clients = [&a, &b, &c].map(resp);
    for version in 0..6 {
        load(
            &mut clients[version % 3],
            "f",
            &format!("redis.call('incr', keys[1]) return {version}"),
        );
        for key in &keys {
            check(
                &mut clients[(version + 1) % 3],
                &format!("FCALL f 1 {key}"),
                &format!(":{version}"),
            );
        }
    }
    let late = start("d", &[&a]);
    check(&mut resp(&late), &format!("FCALL f 1 {0}; GET {0}", keys[0]), ":5; $1; 7");

    let body = r#"{"command":["FCALL","f",1,"n"]}"#;
    for node in [&a, &b] {
        let (status, _, text) =
            send(&mut http(node), "POST /v1/commands", "Idempotency-Key: 1\r\n", body);
        assert_eq!((status, text.trim()), (200, r#"{"result":5}"#));
    }
    check(&mut clients[0], "GET n", "$1; 1");
    let body = r#"{"command":["FUNCTION","DELETE","f"]}"#;
    assert_eq!(send(&mut http(&c), "POST /v1/commands", "Idempotency-Key: 2\r\n", body).0, 200);
    check(&mut clients[0], "FCALL f 0", "-ERR Function not found");
}

#[test]
fn call_starts_from_the_loaded_state_however_often_it_is_replayed() {
    let nodes = Cluster::of_three().embedded();
    let keys = nodes.each_ref().map(|node| keys_of::<1>(node)[0].clone()).join(" ");
    // Each call depends on the reply to the one before, so each takes another run.
    let body = "count = count + 1 seen[#seen + 1] = true local sum = 0 \
        for _, key in ipairs(keys) do sum = sum + redis.call('incrby', key, sum + count) end \
        return {count, #seen, sum}";
    let client = &mut resp(&nodes[0]);
    load(client, "f", body);
    check(client, &format!("FCALL f 3 {keys}"), "*3; :1; :1; :7");
    let twice = format!("MULTI; FCALL f 0; FCALL f 3 {keys}; EXEC");
    check(client, &twice, "+OK; +QUEUED; +QUEUED; *2; *3; :1; :1; :0; *3; :1; :1; :19");
}

#[test]
fn one_of_several_equal_loads_succeeds_and_different_ones_all_do() {
    let nodes = Cluster::of_three().embedded();
    let replies = std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3, 4, 5].map(|number| {
            let mut client = resp(&nodes[number % 3]);
            scope.spawn(move || {
                load(&mut client, &format!("own{number}"), "return 1");
                let reply =
                    call(&mut client, &["FUNCTION", "LOAD", &library("shared", "return 2")]);
                check(&mut client, "FCALL shared 1 k", ":2");
                reply
            })
        });
        threads.map(|thread| thread.join().expect("the client succeeds"))
    });
    assert_eq!(replies.iter().filter(|reply| *reply == "shared").count(), 1, "{replies:?}");
    assert!(call(&mut resp(&nodes[0]), &["FUNCTION", "STATS"]).contains("libraries_count :7"));

    // A Redis Cluster client sends the command to every primary.
    for (args, reply) in [(["LOAD", &library("g", "")], "g"), (["DELETE", "g"], "+OK")] {
        for node in &nodes {
            let client = &mut Client::connect(&node.resp_cluster()[0]);
            assert_eq!(call(client, &["FUNCTION", args[0], args[1]]), reply);
        }
    }
}

#[test]
fn refused_change_has_no_effect() {
    let first = start("a", &[]);
    let second = start("b", &[&first]);
    await_all(&[&first, &second], "two replicas", |cluster| replicated(cluster, 2));
    let client = &mut resp(&second);
    let padded = |len: usize| format!("return 1 --[[{}]]", "x".repeat(len));
    load(client, "large", &padded(1_020_000));
    for len in [5_000, 2_000_000] {
        let reply = call(client, &["FUNCTION", "LOAD", &library("more", &padded(len))]);
        assert!(reply.starts_with("-ERR the libraries would exceed 1000 KiB"), "{reply}");
    }
    check(client, "MULTI; SET k 1", "+OK; +QUEUED");
    assert!(call(client, &["FUNCTION", "FLUSH"]).contains("not allowed inside a transaction"));
    assert!(call(client, &["EXEC"]).starts_with("-EXECABORT"));
    check(
        &mut resp(&first),
        "FCALL large 0; FCALL more 0; EXISTS k",
        ":1; -ERR Function not found; :0",
    );
}

#[test]
fn function_runs_with_the_permissions_of_its_caller() {
    let [a, b, c] = Cluster::of_three().embedded();
    let admin = &mut resp(&a);
    load(admin, "f", "return redis.call('set', args[1], 1)");
    check(admin, "ACL SETUSER app on >pw ~app:* +@all", "+OK");
    check(admin, "ACL SETUSER shop on >pw role=read-write bind=db3", "+OK");
    check(admin, "ACL SETUSER watcher on >pw role=metrics", "+OK");
    let client = &mut resp(&b);
    check(client, "AUTH app pw; FCALL f 0 app:1", "+OK; +OK");
    assert!(call(client, &["FCALL", "f", "1", "app:1", "other"]).contains("ACL failure"));
    assert!(call(client, &["FCALL", "f", "1", "other", "app:1"]).starts_with("-NOPERM"));
    check(client, "AUTH shop pw; FCALL f 0 other", "+OK; +OK");
    assert!(call(client, &["FUNCTION", "DELETE", "f"]).starts_with("-NOPERM"));
    check(admin, "EXISTS other; SELECT 3; EXISTS other", ":0; +OK; :1");

    let (status, manifest) = request(&mut http(&c), "watcher", "GET /v1/cluster/manifest", "");
    assert!(status == 200 && manifest.contains(r#""libraries":null"#), "{manifest}");
    for (user, body) in [("shop", r#"{"libraries":""}"#), ("watcher", "{}")] {
        assert_eq!(request(&mut http(&c), user, "POST /v1/cluster/manifest", body).0, 403);
    }
}

#[test]
fn libraries_survive_a_restart_and_return_from_a_backup() {
    let folder = Folder::default();
    let start = |data_dir: &str| {
        let mut config = named("a", &[]);
        config.data_dir = Some(folder.join(data_dir));
        (config.backup_dir, config.restores_backup) = (Some(folder.join("backups")), true);
        Node::start(&config).expect("the node starts")
    };
    let result = |node: &Node| {
        let reply = || Some(call(&mut resp(node), &["FCALL", "f", "0"]));
        eventually("the node serves", || reply().filter(|it| !it.starts_with("-LOADING")))
    };
    let node = start("kept");
    let client = &mut resp(&node);
    eventually("the node serves", || call(client, &["SET", "k", "1"]) == "+OK");
    load(client, "f", "return 1");
    eventually("a backup is written", || call(client, &["SAVE"]) == "+OK");
    load(client, "f", "return 2");
    node.stop();
    // The metadata log is newer than the backup.
    for (data_dir, expected) in [("kept", ":2"), ("lost", ":1")] {
        let node = start(data_dir);
        assert_eq!(result(&node), expected);
        node.stop();
    }
}

#[test]
fn library_keeps_its_variables_until_a_call_is_stopped() {
    let node = start("a", &[]);
    let client = &mut resp(&node);
    load(client, "f", "count = count + 1 while args[1] do end return tonumber(count)");
    check(client, "FCALL f 0; FCALL f 0; CONFIG SET script-timeout 1", ":1; :2; +OK");
    assert!(call(client, &["FCALL", "f", "0", "loop"]).contains("time limit"));
    check(client, "FCALL f 0; FCALL f 0", ":1; :2");
    assert!(call(client, &["FUNCTION", "LOAD", "#!lua name=g\nfail()"]).contains("ERR"));
    check(client, "FCALL f 0", ":1");
}

#[test]
fn pipelined_calls_stay_in_order_while_their_function_starts_to_stray() {
    let nodes = Cluster::of_three().embedded();
    let [_, [key], [other]] = nodes.each_ref().map(keys_of);
    let confined = "return redis.call('incr', keys[1])";
    let straying = format!("redis.call('get', '{other}') {confined}");
    let [mut client, mut loader, _] = nodes.each_ref().map(resp);
    load(&mut loader, "f", confined);
    std::thread::scope(|scope| {
        let loading = scope.spawn(|| {
            [&straying, confined].repeat(15).iter().for_each(|it| load(&mut loader, "f", it));
        });
        for first in (1..).step_by(50).take_while(|_| !loading.is_finished()) {
            let replies = String::from_iter((first..first + 50).map(|it| format!(":{it}\r\n")));
            client.check(&format!("FCALL f 1 {key}\r\n").repeat(50), &replies);
        }
    });
}

#[test]
fn variables_are_not_shared_between_namespaces_or_sets_of_permissions() {
    let node = start("a", &[]);
    let client = &mut resp(&node);
    load(client, "f", "seen[1] = seen[1] or args[1] return tonumber(seen[1])");
    check(client, "FCALL f 0 1; SELECT 1; FCALL f 0 2; SELECT 0", ":1; +OK; :2; +OK");
    check(client, "ACL SETUSER a on >pw ~a* +@all; ACL SETUSER b on >pw ~b* +@all", "+OK; +OK");
    check(client, "AUTH a pw; FCALL f 0 3; AUTH b pw; FCALL f 0 4", "+OK; :3; +OK; :4");
    check(client, "AUTH a pw; FCALL f 0 5", "+OK; :3");
}

#[test]
fn user_with_a_key_pattern_loads_a_library_unless_that_changes_stored_code() {
    let node = start("a", &[]);
    let (admin, client) = (&mut resp(&node), &mut resp(&node));
    check(client, "ACL SETUSER app on >pw ~app:* role=read-write; AUTH app pw", "+OK; +OK");
    load(client, "f", "return 1");
    load(client, "f", "return 1");
    let refusal = call(client, &["FUNCTION", "LOAD", "REPLACE", &library("f", "return 2")]);
    assert!(refusal.starts_with("-NOPERM") && refusal.contains("function|flush"), "{refusal}");
    check(admin, "FCALL f 0; ACL SETUSER app +function|flush", ":1; +OK");
    load(client, "f", "return 2");
}
