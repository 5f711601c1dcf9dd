//! Tests blocking commands, pub/sub and tracking over sockets. tests/differential covers the
//! replies, and the simulator covers faults.

use ringhold::Node;
use ringhold_testkit::embedded::named;
use ringhold_testkit::{Client, Cluster, DEADLINE, retry, send};

use crate::cluster::{await_all, await_three_voters, replicated, start};
use crate::multi_step::keys_of;
use crate::routing::resp;

/// Reads a reply, and checks the scalars in it.
#[track_caller]
fn expect(client: &mut Client, words: &str) {
    let lines = std::iter::repeat_with(|| client.line());
    let scalars = lines.filter(|line| !line.starts_with(['*', '$', '>']));
    assert_eq!(Vec::from_iter(scalars.take(words.split(' ').count())).join(" "), words);
}

#[track_caller]
fn call(client: &mut Client, command: &str, words: &str) {
    client.send(format!("{command}\r\n"));
    expect(client, words);
}

#[test]
fn waiters_are_served_in_order_and_a_closed_one_takes_nothing() {
    let node = crate::start();
    let other = &mut resp(&node);
    let [gone, mut first, mut second] = [1, 2, 3].map(|count| {
        let mut client = resp(&node);
        call(&mut client, "PING\r\nBLPOP a b 0\r\nPING", "+PONG");
        other.await_info(&format!("blocked_clients:{count}"));
        client
    });
    drop(gone);
    other.await_info("blocked_clients:2");
    call(other, "RPUSH b x y", ":2");
    expect(&mut first, "b x +PONG");
    expect(&mut second, "b y +PONG");

    first.send("CLIENT ID\r\nBZPOPMIN z 0\r\n");
    call(other, &format!("CLIENT UNBLOCK {} ERROR", &first.line()[1..]), ":1");
    assert!(first.line().starts_with("-UNBLOCKED"));

    call(other, "XADD s 1-1 f old\r\nXGROUP CREATE s g $", "1-1 +OK");
    call(&mut first, "PING\r\nXREAD BLOCK 0 STREAMS t s $ $", "+PONG");
    call(&mut second, "PING\r\nXREADGROUP GROUP g c BLOCK 0 STREAMS s >", "+PONG");
    call(other, "XADD s 2-1 f new", "2-1");
    expect(&mut first, "s 2-1 f new");
    expect(&mut second, "s 2-1 f new");
    call(&mut second, "PING\r\nXREADGROUP GROUP g c BLOCK 0 STREAMS s >", "+PONG");
    call(other, "DEL s", ":1");
    assert!(second.line().starts_with("-NOGROUP"));

    call(&mut first, "PING\r\nBLPOP a 0", "+PONG");
    node.stop();
    assert_eq!(first.rest(), "");
}

#[test]
fn client_that_closes_during_its_first_attempt_takes_no_later_element() {
    let mut settings = named("a", &[]);
    // Two workers could handle the connections in either order.
    settings.threads = 1;
    let a = Node::start(&settings).expect("the node starts");
    let b = start("b", &[&a]);
    await_all(&[&a, &b], "two replicas", |cluster| replicated(cluster, 2));
    for idx in 0..60 {
        let mut waiter = resp(&a);
        call(&mut waiter, "PING", "+PONG");
        // The command and the close share a packet. A second attempt could begin between two.
        socket2::SockRef::from(&waiter.stream).set_tcp_cork(true).unwrap();
        waiter.send(format!("BLPOP {} q{idx} 0\r\n", ["", "x"][idx % 2]));
        drop(waiter);
        call(&mut resp(&a), &format!("RPUSH q{idx} job"), ":1");
    }
    let client = &mut resp(&a);
    client.await_info("blocked_clients:0");
    (0..60).for_each(|idx| call(client, &format!("LLEN q{idx}"), ":1"));
    b.abandon();
    a.abandon();
}

#[test]
fn slow_subscriber_is_disconnected_and_others_get_every_message() {
    let node = crate::start();
    let [mut slow, mut fast, mut publisher] = [(); 3].map(|()| resp(&node));
    call(&mut slow, "SUBSCRIBE c", "subscribe c :1");
    call(&mut fast, "SUBSCRIBE c", "subscribe c :1");
    let rest = format!("$1\r\nc\r\n$500000\r\n{}\r\n", "m".repeat(500_000));
    let count = (0..400).position(|_| {
        publisher.send(format!("*3\r\n$7\r\nPUBLISH\r\n{rest}"));
        fast.expect(format!("*3\r\n$7\r\nmessage\r\n{rest}"));
        publisher.line() == ":1"
    });
    assert!(count > Some(60), "32 MiB may wait: {count:?}");
    publisher.await_info("client_output_buffer_limit_disconnections:1");
    node.stop();
}

#[test]
fn costly_pattern_disconnects_only_its_subscriber() {
    let node = crate::start();
    let [mut costly, mut cheap, mut publisher] = [(); 3].map(|()| resp(&node));
    let (pattern, channel) = (format!("*{}b", "a".repeat(120)), "a".repeat(60_000));
    call(&mut costly, &format!("PSUBSCRIBE {pattern}"), "psubscribe");
    costly.expect(format!("$122\r\n{pattern}\r\n:1\r\n"));
    call(&mut cheap, "PSUBSCRIBE a*", "psubscribe a* :1");
    call(&mut publisher, &format!("PUBLISH {channel} m"), ":1");
    expect(&mut cheap, &format!("pmessage a* {channel} m"));
    assert_eq!(costly.rest(), "");
    node.stop();
}

#[test]
fn waiter_on_several_keys_gets_the_first_push() {
    let (alone, nodes) = (crate::start(), Cluster::of_three().embedded());
    let split = Cluster::of_three().embedded();
    crate::cross_slot::configure(&split, r#"{"cross_slot_transactions":"split"}"#, "split");
    for (node, tag) in
        [(&alone, ""), (&nodes[0], "{q}"), (&nodes[0], ""), (&nodes[1], ""), (&split[0], "")]
    {
        let [mut waiter, mut other] = [node; 2].map(resp);
        let tagged = |text: &str| text.replace('@', tag).replace("; ", "\r\n");
        for pop in ["BLPOP @a @b 0", "BLMPOP 0 3 @a @c @b LEFT"] {
            for (pushes, replies) in [
                ("MULTI; RPUSH @b x; RPUSH @a x; EXEC", "+OK +QUEUED +QUEUED :1 :1"),
                ("RPUSH @b x; RPUSH @a x", ":1 :1"),
            ] {
                // A pop that has yet to reach its primaries rightly starts with the first key.
                ringhold_testkit::eventually(pop, || {
                    call(&mut waiter, &tagged(&format!("PING; {pop}")), "+PONG");
                    other.await_info("blocked_clients:1");
                    (0..3).for_each(|_| call(&mut other, &tagged("DEL @a @b"), ":0"));
                    call(&mut other, &tagged(pushes), replies);
                    waiter.expect("*2\r\n");
                    let first = waiter.bulk();
                    expect(&mut waiter, "x");
                    call(&mut other, &tagged("DEL @a @b"), ":1");
                    first == tagged("@b")
                });
            }
        }
    }
}

#[test]
fn invalidation_does_not_wait_for_a_failing_pop() {
    let a = start("a", &[]);
    let (b, c) = (start("b", &[&a]), start("c", &[&a]));
    await_all(&[&a, &b, &c], "two replicas", |cluster| replicated(cluster, 3));
    await_three_voters(&mut Client::connect(&a.http()[0]));
    let ([queue], [near]) = (keys_of(&c), keys_of(&a));
    let [mut tracker, mut target] = [&a, &a].map(resp);
    target.send("CLIENT ID\r\nSUBSCRIBE __redis__:invalidate\r\n");
    call(&mut tracker, &format!("CLIENT TRACKING ON REDIRECT {}", &target.line()[1..]), "+OK");
    expect(&mut target, "subscribe __redis__:invalidate :1");
    call(&mut tracker, &format!("EXISTS {near}"), ":0");
    b.abandon();
    c.abandon();
    tracker.send(format!("BLPOP {queue} 0\r\n"));
    expect(&mut target, "message __redis__:invalidate");
    resp(&a).await_info("blocked_clients:1");
    a.abandon();
}

#[test]
fn keys_of_a_slot_that_is_handed_over_are_invalidated_by_name() {
    let [a, b, c] = Cluster::of_three().embedded();
    let [key] = keys_of(&b);
    let [mut tracker, mut target] = [&a, &a].map(resp);
    target.send("CLIENT ID\r\nSUBSCRIBE __redis__:invalidate\r\n");
    call(&mut tracker, &format!("CLIENT TRACKING ON REDIRECT {}", &target.line()[1..]), "+OK");
    call(&mut tracker, &format!("EXISTS {key}"), ":0");
    assert!(b.hand_over(DEADLINE));
    while target.line() != key {}
    [a, b, c].into_iter().for_each(Node::stop);
}

#[test]
fn expiry_among_live_entries_is_announced() {
    let node = crate::start();
    let [mut writer, mut subscriber] = [(); 2].map(|()| resp(&node));
    call(&mut writer, "CONFIG SET notify-keyspace-events Ex", "+OK");
    call(
        &mut subscriber,
        "SUBSCRIBE __keyevent@0__:expired",
        "subscribe __keyevent@0__:expired :1",
    );
    (0..600).for_each(|it| call(&mut writer, &format!("SET {{k}}{it} v EX 500"), "+OK"));
    call(&mut writer, "PEXPIRE {k}7 20", ":1");
    expect(&mut subscriber, "message __keyevent@0__:expired {k}7");
    node.stop();
}

#[test]
fn configured_events_apply_until_config_set() {
    let mut config = named("a", &[]);
    config.notify_keyspace_events = Some("E?".to_owned());
    assert!(config.check().unwrap_err().to_string().contains("notify-keyspace-events"));
    config.notify_keyspace_events = Some("E$".to_owned());
    let node = Node::start(&config).expect("the node starts");
    let [mut writer, mut subscriber] = [(); 2].map(|()| resp(&node));
    call(&mut subscriber, "PSUBSCRIBE __key*", "psubscribe __key* :1");
    call(&mut writer, "SET k v", "+OK");
    expect(&mut subscriber, "pmessage __key* __keyevent@0__:set k");
    call(&mut writer, "CONFIG SET notify-keyspace-events Eg\r\nSET k v\r\nDEL k", "+OK +OK :1");
    expect(&mut subscriber, "pmessage __key* __keyevent@0__:del k");
    node.stop();
}

#[test]
fn subscriber_is_closed_when_it_loses_its_channel() {
    let node = crate::start();
    let [mut admin, mut user] = [(); 2].map(|()| resp(&node));
    call(&mut admin, "ACL SETUSER u on >password +@all &news.*", "+OK");
    call(&mut user, "AUTH u password", "+OK");
    for command in ["PUBLISH other m", "SUBSCRIBE news.a other", "PSUBSCRIBE news.a*"] {
        user.check(&format!("{command}\r\n"), "-NOPERM No permissions to access a channel\r\n");
    }
    call(&mut user, "SUBSCRIBE news.a", "subscribe news.a :1");
    call(&mut admin, "ACL SETUSER u resetchannels", "+OK");
    assert_eq!(user.rest(), "");
    node.stop();
}

#[test]
fn subscriber_gets_the_events_of_the_writes_in_its_own_pipeline() {
    let a = start("a", &[]);
    let b = start("b", &[&a]);
    await_all(&[&a, &b], "two replicas", |cluster| replicated(cluster, 2));
    let client = &mut resp(&a);
    call(client, "CONFIG SET notify-keyspace-events K$", "+OK");
    client.send("HELLO 3\r\nPING\r\n");
    while client.line() != "+PONG" {}
    for idx in 0..100 {
        client.send(format!("SUBSCRIBE __keyspace@0__:{idx}\r\nSET {idx} v\r\n"));
        let lines = std::iter::repeat_with(|| client.line());
        let mut ends = Vec::from_iter(lines.filter(|it| it == "set" || it == "+OK").take(2));
        ends.sort();
        assert_eq!(ends, ["+OK", "set"]);
    }
    b.abandon();
    a.abandon();
}

#[test]
fn group_reads_many_streams_across_nodes_and_gets_each_entry_once() {
    let a = start("a", &[]);
    let (b, c) = (start("b", &[&a]), start("c", &[&a]));
    await_all(&[&a, &b, &c], "two replicas", |cluster| replicated(cluster, 3));
    let [mut reader, mut other, mut producer] = [&a, &a, &b].map(resp);
    let keys = Vec::from_iter((0..300).map(|idx| format!("s{idx}")));
    for key in &keys {
        call(&mut producer, &format!("XGROUP CREATE {key} g 0 MKSTREAM"), "+OK");
    }
    let read =
        format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {}{}", keys.join(" "), " >".repeat(300));

    call(&mut producer, "XADD s7 1-1 f x\r\nXADD s299 1-1 f y", "1-1 1-1");
    call(&mut reader, &read, "s7 1-1 f x s299 1-1 f y");
    reader.send(format!("{read}\r\n"));
    other.await_info("blocked_clients:1");
    call(&mut producer, "XADD s280 2-1 f z", "2-1");
    expect(&mut reader, "s280 2-1 f z");

    call(&mut producer, "XGROUP DESTROY s3 g", ":1");
    reader.check(&format!("{read}\r\n"), "-NOGROUP ");
    [a, b, c].into_iter().for_each(Node::abandon);
}

#[test]
fn waiters_and_subscribers_outlive_a_failover() {
    let a = start("a", &[]);
    let (b, c) = (start("b", &[&a]), start("c", &[&a]));
    await_all(&[&a, &b, &c], "two replicas", |cluster| replicated(cluster, 3));
    let [mut events, mut http] = [&a, &b].map(|node| Client::connect(&node.http()[0]));
    await_three_voters(&mut http);
    let ([queue, far], [near]) = (keys_of(&c), keys_of(&a));
    let [mut consumer, mut reader, mut producer] = [&a, &a, &b].map(resp);

    events.send("GET /v1/channels/n/*?pattern=true HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(events.head().contains("text/event-stream"));
    call(&mut producer, &format!("XADD {near} 1-1 f n\r\nXADD {far} 1-1 f f"), "1-1 1-1");
    reader.check(&format!("XREAD BLOCK 0 STREAMS {near} {far} 0 0\r\n"), "*2\r\n");
    expect(&mut reader, &format!("{near} 1-1 f n {far} 1-1 f f"));
    call(&mut reader, &format!("PING\r\nXREAD BLOCK 0 STREAMS {near} {far} 1-1 1-1"), "+PONG");
    call(&mut consumer, &format!("PING\r\nBLPOP none {queue} 0"), "+PONG");

    c.abandon();
    retry(20, "the slots are served", || producer.request("DBSIZE") == 2);
    call(&mut producer, &format!("RPUSH {queue} job\r\nXADD {far} 2-1 f g"), ":1 2-1");
    expect(&mut consumer, &format!("{queue} job"));
    expect(&mut reader, &format!("{far} 2-1 f g"));
    assert_eq!(send(&mut http, "POST /v1/channels/n/1", "", "a\n\nb").2, "{\"receivers\":1}\n");
    let event = std::iter::repeat_with(|| events.line()).find(|line| line.starts_with("data"));
    assert_eq!(event.unwrap(), "data: {\"channel\":\"n/1\",\"message\":\"a\\n\\nb\"}\n\n");
    a.abandon();
    b.abandon();
}

#[test]
fn events_reach_only_the_users_of_their_namespace() {
    let [a, b, _c] = Cluster::of_three().embedded();
    let ([near], [far], admin) = (keys_of(&a), keys_of(&b), &mut resp(&a));
    call(admin, "CONFIG SET notify-keyspace-events E$", "+OK");
    // Each case has the database in the pattern, and those of the events that arrive.
    for (rules, database, received) in [
        ("bind=db2", "0", "0"),
        ("bind=db2", "*", "0"),
        ("bind=db2", "2", "2"),
        ("bind=db2", "1", ""),
        ("bind=default", "*", "0"),
        ("db=1,2", "*", "12"),
        ("db=1 (+psubscribe &other)", "*", "1"),
        ("alldbs", "0", "0"),
        ("alldbs", "*", "012"),
    ] {
        call(admin, &format!("ACL SETUSER u reset on >pw role=read-write {rules}"), "+OK");
        let (user, pattern) = (&mut resp(&a), format!("__keyevent@{database}__:set"));
        call(user, "AUTH u pw\r\nSUBSCRIBE end", "+OK subscribe end :1");
        call(user, &format!("PSUBSCRIBE {pattern}"), &format!("psubscribe {pattern} :2"));
        for (node, tag) in [(&a, &near), (&b, &far)] {
            let writer = &mut resp(node);
            for id in 0..3 {
                call(writer, &format!("SELECT {id}\r\nSET {{{tag}}}{id} v"), "+OK +OK");
            }
            writer.check("PUBLISH end m\r\n", ":");
            for shown in received.chars() {
                let id = if rules == "bind=db2" { '2' } else { shown };
                expect(user, &format!("pmessage {pattern} __keyevent@{shown}__:set {{{tag}}}{id}"));
            }
            expect(user, "message end m");
        }
    }
}

#[test]
fn woken_reader_gets_its_element_before_a_pipelined_removal() {
    let node = crate::start();
    let producer = &mut resp(&node);
    for (read, add, remove, element) in [
        ("BLPOP k 0", "RPUSH k e", "DEL other k", "k e"),
        ("BLPOP k 0", "RPUSH k e f", "RENAME k old", "k e"),
        ("BZPOPMIN k 0", "ZADD k 1 e", "DEL k", "k e 1"),
        ("XREAD BLOCK 0 STREAMS k 0", "XADD k 1 f e", "UNLINK k", "k 1-0 f e"),
    ] {
        let reader = &mut resp(&node);
        reader.send(format!("{read}\r\n"));
        producer.await_info("blocked_clients:1");
        producer.send(format!("{add}\r\n{remove}\r\n"));
        expect(reader, element);
        (0..2).for_each(|_| drop(producer.reply()));
    }
}

#[test]
fn write_of_a_client_that_has_left_during_a_pause_does_not_run() {
    let node = crate::start();
    let (admin, mut gone) = (&mut resp(&node), resp(&node));
    call(admin, "CLIENT PAUSE 60000 WRITE", "+OK");
    call(&mut gone, "PING\r\nSET k old", "+PONG");
    drop(gone);
    admin.await_info("connected_clients:1");
    call(admin, "CLIENT UNPAUSE\r\nEXISTS k", "+OK :0");
}

#[test]
fn tracked_keys_take_at_most_an_eighth_of_the_memory() {
    let node = crate::start();
    let (client, prefix) = (&mut resp(&node), "k".repeat(50_000));
    call(client, "CLIENT TRACKING ON", "+OK");
    (0..300).for_each(|it| call(client, &format!("EXISTS {prefix}{it}"), ":0"));
    assert!(client.info().contains(&format!("tracking_total_keys:{}\r", (8 << 20) / 50_000)));
}

#[test]
fn primaries_forget_the_reads_of_a_client_that_has_disconnected() {
    let [a, b, _c] = Cluster::of_three().embedded();
    let ([near], [far]) = (keys_of(&a), keys_of(&b));
    let [mut staying, mut leaving] = [(); 2].map(|()| resp(&a));
    staying.send("HELLO 3\r\nCLIENT TRACKING ON\r\nECHO on\r\n");
    while staying.line() != "on" {}
    call(&mut leaving, "CLIENT TRACKING ON", "+OK");
    for tag in [&near, &far] {
        call(&mut staying, &format!("EXISTS {{{tag}}}0"), ":0");
        (0..600).for_each(|it| call(&mut leaving, &format!("EXISTS {{{tag}}}{it}"), ":0"));
    }
    drop(leaving);
    for (node, tag) in [(&a, &near), (&b, &far)] {
        resp(node).await_info("tracking_total_keys:1");
        call(&mut resp(node), &format!("SET {{{tag}}}0 v"), "+OK");
        expect(&mut staying, &format!("invalidate {{{tag}}}0"));
    }
}
