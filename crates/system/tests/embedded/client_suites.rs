//! Tests, on three nodes, replies and settings that the suites of client libraries check.

use ringhold_testkit::{Client, Cluster, eventually, is_error};
use serde_json::json;

use crate::routing::resp;

fn has_info(client: &mut Client, section: &str, text: &str) -> bool {
    client.request(&format!("INFO {section}")).as_str().expect("the reply is text").contains(text)
}

#[test]
fn counts_cover_the_cluster() {
    let nodes = Cluster::of_three().embedded();
    let client = &mut resp(&nodes[0]);
    for idx in 0..12 {
        client.request(&format!("HSETEX h{idx} EX 900 FIELDS 1 f v"));
        client.request(&format!("WATCH h{idx}"));
        client.request("UNWATCH");
    }
    assert!(has_info(client, "commandstats", "cmdstat_watch:calls=12,"));
    assert!(has_info(client, "keyspace", "keys_with_volatile_items=12\r"));
    assert!(has_info(client, "persistence", "rdb_changes_since_last_save:12\r"));
    (0..12).for_each(|idx| drop(client.request(&format!("HPEXPIRE h{idx} 50 FIELDS 1 f"))));
    eventually("the fields expire", || has_info(client, "stats", "expired_fields:12\r"));
    assert_eq!(client.request("CONFIG RESETSTAT"), "+OK");
    assert!(has_info(client, "stats", "expired_fields:0\r"));
    for command in [
        "HSETEX h EX 900 FIELDS 1 f v",
        "FLUSHALL",
        "HSET h a 1 b 1 c 1",
        "HEXPIRE h 0 FIELDS 1 a",
        "HGETDEL h FIELDS 1 b",
        "HSETEX h EX 0 FIELDS 1 d 1",
    ] {
        client.request(command);
    }
    assert!(
        !has_info(client, "keyspace", "volatile")
            && has_info(client, "stats", "expired_fields:2\r")
    );
    assert_eq!(client.request("EVAL return(redis.call([[waitaof]],0,1,0)) 0"), json!([0, 0]));
    assert_eq!(client.request("COMMAND LIST FILTERBY PATTERN GETR*"), json!(["getrange"]));
}

#[test]
fn keys_of_a_request_share_an_invalidation_per_prefix() {
    let nodes = Cluster::of_three().embedded();
    // Any setting of feature version 4 makes the test wait for that.
    crate::cross_slot::configure(&nodes, r#"{"compression":"zstd"}"#, "zstd");
    let [mut listener, mut tracker, mut writer] = nodes.each_ref().map(resp);
    let id = listener.request("CLIENT ID");
    listener.request("SUBSCRIBE __redis__:invalidate");
    assert_eq!(
        tracker.request(&format!("CLIENT TRACKING ON BCAST PREFIX a PREFIX b REDIRECT {id}")),
        "+OK"
    );
    let mut next_keys =
        || std::iter::repeat_with(|| listener.reply()[2].take()).find(|it| !it.is_null()).unwrap();
    for tag in 0..6 {
        let [a1, a2, b1, b2] = ["a1", "a2", "b1", "b2"].map(|it| format!("{it}{{{tag}}}"));
        for command in
            [format!("MSET {a1} v {b1} v {a2} v {b2} v"), format!("DEL {b2} {a2} {b1} {a1}")]
        {
            writer.request(&command);
            assert_eq!([next_keys(), next_keys()], [json!([a1, a2]), json!([b1, b2])], "{command}");
        }
    }
    assert_eq!(writer.request("FLUSHDB"), "+OK");
    assert!(listener.reply()[2].is_null());
}

#[test]
fn requirepass_applies_to_every_node() {
    let nodes = Cluster::of_three().embedded_with(ringhold_testkit::embedded::add_secret);
    let [mut admin, mut limited, _] = nodes.each_ref().map(resp);
    assert_eq!(admin.request("ACL SETUSER u on >p +config"), "+OK");
    eventually("the user exists", || limited.request("AUTH u p") == "+OK");
    assert!(is_error(&limited.request("CONFIG SET requirepass mine"), "NOPERM"));
    assert!(is_error(&admin.request("CONFIG SET timeout 5 requirepass secret"), "ERR"));
    assert_eq!(
        admin.request("CONFIG GET requirepass timeout"),
        json!(["requirepass", "", "timeout", "0"])
    );
    assert_eq!(admin.request("CONFIG SET requirepass secret"), "+OK");
    assert_eq!(admin.request("CONFIG GET requirepass"), json!([]));
    for node in &nodes {
        eventually("a password is required", || is_error(&resp(node).request("GET k"), "NOAUTH"));
        assert_eq!(resp(node).request("AUTH secret"), "+OK");
    }
}

#[test]
fn clients_beyond_their_output_limit_are_disconnected() {
    let nodes = Cluster::of_three().embedded();
    let [mut admin, mut local, _] = nodes.each_ref().map(resp);
    // The node may hold only one reply, of which the socket takes about 4 MB.
    assert_eq!(admin.request("SETRANGE long 8000000 x"), 8_000_001);
    let (name, publish) =
        ("client-output-buffer-limit", format!("PUBLISH c {}", "m".repeat(50_000)));
    for (count, limit) in (1..).zip(["pubsub 1000 0 0", "pubsub 0 1000 1", "normal 1000000 0 0"]) {
        admin.send(format!("CONFIG SET {name} '{limit}'\r\n"));
        assert_eq!(admin.reply(), "+OK");
        eventually("the limit applies", || {
            local.request(&format!("CONFIG GET {name}")).to_string().contains(limit)
        });
        let mut slow = resp(&nodes[1]);
        if limit.starts_with("pubsub") {
            slow.request("SUBSCRIBE c");
            (0..400).for_each(|_| drop(local.request(&publish)));
        } else {
            slow.send("GET long\r\n".repeat(10));
        }
        eventually(limit, || {
            has_info(&mut local, "stats", &format!("limit_disconnections:{count}\r"))
        });
    }
}

#[test]
fn time_in_the_past_is_an_expiry() {
    let nodes = Cluster::of_three().embedded();
    let [mut writer, mut subscriber, _] = nodes.each_ref().map(resp);
    writer.request("CONFIG SET notify-keyspace-events Kgx");
    for node in &nodes {
        eventually("events are on", || {
            resp(node).request("CONFIG GET notify-keyspace-events")[1] != ""
        });
    }
    subscriber.request("SUBSCRIBE __keyspace@0__:k");
    for command in ["EXPIRE k -1", "GETEX k PXAT 1"] {
        writer.request("SET k v");
        writer.request(command);
        assert_eq!(subscriber.reply()[2], "expired", "{command}");
    }
}
