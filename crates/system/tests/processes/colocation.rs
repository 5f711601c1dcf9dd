//! Tests of the commands that show and steer which keys are kept together.

use ringhold_testkit::server::{EVICT_ALL, Server, await_settled, output, ringhold};
use ringhold_testkit::{Client, Cluster, Folder, command, eventually};

fn await_listing(node: &Server, part: &str) {
    eventually(part, || output(node, "ns colocation").contains(part));
}

/// Sends requests as a plain Redis client until the cluster has gathered the default database.
fn gather(node: &Server) {
    eventually("a whole database", || {
        node.pipeline(2000, |idx| format!("SET session:{} v", idx % 50));
        output(node, "status").contains("default is together")
    });
}

#[test]
fn database_of_redis_clients_is_on_their_node_until_it_outgrows_that() {
    let [_a, b, c] = Cluster::of_three().gathering().bootstrapped(&["--memory", "16MiB"]);
    output(&b, "cluster set maxmemory-policy=noeviction");
    output(&b, "balancer resume");
    assert!(output(&b, "status").contains("default is spread: the ring is the default"));
    gather(&c);
    assert!(output(&b, "explain session:7").contains("default is together on c: plain Redis"));
    let named = b.command("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    assert!(c.resp.ends_with(&format!(":{}", named[1].as_str().unwrap())), "{named}");
    assert_eq!(b.command("DBSIZE"), 50);

    // This is more than one node holds.
    assert_eq!(c.pipeline(1700, |idx| format!("SETRANGE page:{idx} 10000 x")), 1700);
    eventually("a spread database", || output(&b, "status").contains("spread: it is too large"));
    assert_eq!(b.command("DBSIZE"), 1750);
}

#[test]
fn databases_that_outgrow_their_node_together_lose_no_entry() {
    let [a, _b, _c] = Cluster::of_three().gathering().bootstrapped(&["--memory", "64MiB"]);
    output(&a, "balancer resume");
    let address = &a.resp;
    let write = |db: usize, key_count: usize, value: &str| {
        let mut client = Client::connect(address);
        assert_eq!(client.request(&format!("SELECT {db}")), "+OK");
        for first in (0..800).step_by(50) {
            let set =
                |idx| command(&["SET", &format!("k{}", idx % key_count), value, "EX", "1000"]);
            client.send(String::from_iter((first..first + 50).map(set)));
            (0..50).for_each(|_| assert_eq!(client.line(), "+OK"));
        }
    };
    eventually("eight whole databases", || {
        (0..8).for_each(|db| write(db, 1, "v"));
        output(&a, "status").matches("is together").count() == 8
    });
    std::thread::scope(|scope| {
        for db in 0..8 {
            scope.spawn(move || write(db, 800, &"x".repeat(10_000)));
        }
    });
    let mut client = Client::connect(address);
    for db in 0..8 {
        client.request(&format!("SELECT {db}"));
        assert_eq!(client.request("DBSIZE"), 800, "database {db}");
    }
}

#[test]
fn many_clients_with_large_values_do_not_outrun_the_spreading() {
    let [a, _b, _c] = Cluster::of_three().gathering().bootstrapped(&["--memory", "64MiB"]);
    gather(&a);
    let (address, value) = (&a.resp, &"x".repeat(100_000));
    std::thread::scope(|scope| {
        for client_idx in 0..50 {
            scope.spawn(move || {
                let mut client = Client::connect(address);
                for idx in 0..14 {
                    client.send(command(&["SET", &format!("page:{client_idx}:{idx}"), value]));
                    assert_eq!(client.line(), "+OK");
                }
            });
        }
    });
    assert_eq!(a.command("DBSIZE"), 750);
}

#[test]
fn script_in_a_whole_database_reaches_all_its_keys_and_other_databases() {
    let [a, b, c] = Cluster::of_three().gathering().bootstrapped(&[]);
    gather(&a);
    let script = "local keys = redis.call('keys', 'session:*') redis.call('del', unpack(keys)) \
        redis.call('select', ARGV[1]) return redis.call('incrby', 'cleared', #keys)";
    assert_eq!(b.command(&format!("EVAL \"{script}\" 0 3")), 50);
    assert_eq!(c.command("DBSIZE"), 0);
    assert_eq!(c.command(&format!("EVAL \"redis.call('set', 'session:1', 1) {script}\" 0 3")), 51);
}

#[test]
fn database_with_entries_changes_its_layout() {
    let [a, b, _c] = Cluster::of_three().bootstrapped(&[]);
    a.pipeline(3000, |idx| format!("SET q:{idx} v"));
    for (layout, place) in [("single", "is together"), ("sharded", "is spread")] {
        output(&a, &format!("ns update default --layout {layout}"));
        eventually(place, || output(&b, "status").contains(place));
        assert_eq!(b.command("DBSIZE"), 3000);
        assert_eq!(b.command("GET q:7"), "v");
    }
}

#[test]
fn watch_outlasts_moves_and_misses_no_change() {
    let nodes = Cluster::of_three().bootstrapped(&[]);
    let a = &nodes[0];
    let move_keys = |flag: &str, place: &str| {
        assert_eq!(ringhold(a, &["ns", "update", "default", flag, ""]).0, Some(0));
        eventually(place, || output(a, "status").contains(place));
    };
    let gather = || move_keys("--pin", "is together");
    let spread = || move_keys("--release", "is spread");
    // The commands that run after the key has been watched, and whether `EXEC` must then commit.
    let cases: [(&[&str], bool); 4] = [
        (&[], true),
        (&["SET present:KEY w"], false),
        (&["SET absent:KEY v", "DEL absent:KEY"], false),
        (&["EXPIRE present:KEY 1000", "PERSIST present:KEY"], false),
    ];
    let journeys: [&[&dyn Fn()]; 3] = [&[&gather], &[&spread], &[&gather, &spread]];
    for (journey_idx, journey) in journeys.into_iter().enumerate() {
        let mut watchers = Vec::new();
        for (node_idx, node) in nodes.iter().enumerate() {
            for (case_idx, case) in cases.iter().enumerate() {
                for stop in 0..=journey.len() {
                    let key = format!("{journey_idx}-{node_idx}-{case_idx}-{stop}");
                    a.command(&format!("SET present:{key} v"));
                    let mut client = Client::connect(&node.resp);
                    assert_eq!(client.request(&format!("WATCH present:{key} absent:{key}")), "+OK");
                    watchers.push((client, key, case, stop));
                }
            }
        }
        // Some of these share a shard with the home, on a node that is a backup of either slot.
        let mut of_many = Client::connect(&a.resp);
        let keys = Vec::from_iter((0..1000).map(|idx| format!("many:{idx}")));
        a.pipeline(keys.len(), |idx| format!("SET {} v", keys[idx]));
        assert_eq!(of_many.request(&format!("WATCH {}", keys.join(" "))), "+OK");
        for reached in 0..=journey.len() {
            for (_, key, (changes, _), _) in watchers.iter().filter(|watcher| watcher.3 == reached)
            {
                changes.iter().for_each(|change| drop(a.command(&change.replace("KEY", key))));
            }
            journey.get(reached).inspect(|step| step());
        }
        of_many.request("MULTI");
        assert!(of_many.request("EXEC").is_array(), "journey {journey_idx}");
        for (mut client, key, &(_, commits), _) in watchers {
            client.request("MULTI");
            client.request(&format!("SET present:{key} committed"));
            assert_eq!(client.request("EXEC").is_array(), commits, "{key}");
        }
    }
}

#[test]
fn pinned_keys_are_shown_and_survive_a_kill_and_a_restore() {
    let ([a, b, mut c], folder) =
        (Cluster::of_three().learning().production_timeouts().joined(&[]), Folder::default());
    a.pipeline(3000, |idx| format!("SET q:{idx} v"));
    eventually("the pin", || {
        ringhold(&a, &["ns", "update", "default", "--pin", "q:"]).0 == Some(0)
    });
    c.kill();
    await_listing(&b, "together  ");
    assert!(output(&b, "explain q:7").contains("q:* (pinned, together)"));
    assert_eq!(b.command("DBSIZE"), 3000);

    let (file, other) = (folder.arg("backup"), Server::start("other", &[]));
    output(&a, &format!("backup {file}"));
    a.command("FLUSHALL");
    for node in [&a, &other] {
        output(node, &format!("restore {file}"));
        assert!(output(node, "ns get default").contains(r#"pinned "q:""#));
        output(node, "ns update default --release q:");
        await_listing(node, "no keys");
        assert_eq!(node.command("DBSIZE"), 3000);
        assert_eq!(node.command("GET q:7"), "v");
    }
}

#[test]
fn full_home_without_eviction_can_be_released() {
    let [a, _b, _c] = Cluster::of_three().learning().bootstrapped(&["--memory", "16MiB"]);
    eventually("the pin", || {
        ringhold(&a, &["ns", "update", "default", "--no-eviction", "--pin", "q:"]).0 == Some(0)
    });
    await_listing(&a, "together  ");
    a.pipeline(16_000, |idx| format!("SETRANGE q:{idx} 1000 x"));
    let count = a.command("DBSIZE");
    assert!((4000..16_000).contains(&count.as_u64().unwrap()), "{count}");
    output(&a, "ns update default --release q:");
    await_listing(&a, "no keys");
    assert_eq!(a.command("DBSIZE"), count);
}

#[test]
fn learned_home_spreads_before_it_refuses_a_write() {
    let [a, _b, _c] = Cluster::of_three().learning().bootstrapped(&["--memory", "16MiB"]);
    output(&a, "ns update default --no-eviction");
    eventually("the rule", || {
        a.pipeline(300, |_| "MSETNX q:a 1 q:b 1".to_owned());
        output(&a, "ns colocation").contains("together  ")
    });
    // This is more than one node holds.
    assert_eq!(a.pipeline(1700, |idx| format!("SETRANGE q:{idx} 10000 x")), 1700);
}

#[test]
fn full_cache_loses_nothing_to_a_move_or_a_refused_script() {
    let [a, _b, _c] =
        Cluster::of_three().learning().bootstrapped(&["--memory", "16MiB", EVICT_ALL]);
    a.pipeline(30_000, |idx| {
        format!("SETRANGE {}:{idx} 1000 x", if idx % 12 == 0 { "q" } else { "page" })
    });
    let count = || a.command("DBSIZE").as_u64().unwrap();
    let count_min = count() * 99 / 100;
    let script =
        "local v = ('x'):rep(10000) for i = 1, 900 do redis.call('set', 'new' .. i, v) end";
    assert_eq!(a.pipeline(1, |_| format!("EVAL \"{script}\" 0")), 0);
    assert!(count() >= count_min, "{} < {count_min}", count());
    output(&a, "ns update default --pin q:");
    await_listing(&a, "together  ");
    assert!(count() >= count_min, "{} < {count_min}", count());
}

#[test]
fn slow_key_enters_for_a_pin_and_stays_when_its_prefix_leaves() {
    let [a, _b, _c] = Cluster::of_three().learning().bootstrapped(&[]);
    a.pipeline(60_000, |idx| format!("ZADD q:due {idx} {idx:080}"));
    output(&a, "ns update default --pin q:");
    await_listing(&a, "together  ");
    output(&a, "ns update default --release q:");
    await_listing(&a, "large-key");
    assert_eq!(a.command("ZCARD q:due"), 60_000);
    assert_eq!(a.command("DEL q:due"), 1);
    await_listing(&a, "no keys");
}

#[test]
fn database_with_slow_hash_tags_spreads_and_leaves_one_in_its_home() {
    let [a, _b, _c] = Cluster::of_three().gathering().bootstrapped(&["--memory", "256MiB"]);
    gather(&a);
    let set = |idx| format!("SET {{tenant{}}}:{idx} v", idx % 2);
    assert_eq!(a.pipeline(80_000, set), 80_000);
    eventually("a spread database", || output(&a, "status").contains("default is spread"));
    assert_eq!(output(&a, "ns colocation").matches("large-key").count(), 1);
    assert_eq!(a.command("DBSIZE"), 80_050);
}

#[test]
fn wide_transactions_and_the_declared_keys_of_scripts_are_learned() {
    let [a, _b, _c] = Cluster::of_three().learning().bootstrapped(&[]);
    let mut tokens = (0..).map(|it| format!(" token_{it} 1"));
    eventually("a rule for the tokens", || {
        assert_eq!(
            a.command(&format!("MSETNX{}", String::from_iter(tokens.by_ref().take(200)))),
            1
        );
        output(&a, "ns colocation").contains("token_*")
    });
    let script = "redis.call('incr', KEYS[1] .. ':a') return redis.call('incr', KEYS[1] .. ':b')";
    eventually("a rule for the declared key", || {
        a.pipeline(100, |_| format!("EVAL \"{script}\" 1 tasks"));
        output(&a, "ns colocation").contains(" tasks ")
    });
}

#[test]
fn lost_keys_are_restored_by_the_rules_of_their_loss() {
    let (folder, flags) = (Folder::default(), ["--replicas", "1"]);
    let mut nodes = Cluster::of_three().learning().production_timeouts().bootstrapped(&flags);
    let key = |idx: usize| format!("{}:{idx}", ["q", "page"][idx % 2]);
    let file = folder.arg("backup");
    nodes[0].pipeline(200, |idx| format!("SET {} v", key(idx)));
    output(&nodes[0], &format!("backup {file}"));
    output(&nodes[0], "ns update default --pin q:");
    await_listing(&nodes[0], "together  ");
    nodes[2].restart();
    await_settled(&mut nodes);
    let node = &nodes[0];
    output(node, "ns update default --release q:");
    await_listing(node, "no keys");
    let deleted =
        || Vec::from_iter((0..200).map(|idx| node.command(&format!("DEL {}", key(idx))) == 1));
    let lost = Vec::from_iter(deleted().iter().map(|it| !it));
    output(node, &format!("restore --lost-slots {file}"));
    assert!(lost.contains(&true) && deleted() == lost);
}

#[test]
fn refused_settings_name_their_remedy_and_change_nothing() {
    let node = Server::start("a", &[]);
    let before = output(&node, "ns update default --pin q: --exclude page: --learning off");
    assert!(before.contains(r#"learning off, pinned "q:", excluded "page:""#), "{before}");
    for (flag, prefix, remedy) in [
        ("--pin", "job:*", "without the *"),
        ("--pin", "{user", "between the braces"),
        ("--pin", &"x".repeat(129), "use shorter"),
        ("--exclude", "q:1", "remove one"),
        ("--release", "other", "use --exclude"),
    ] {
        let (code, text) =
            ringhold(&node, &["ns", "update", "default", "--default-ttl", "1h", flag, prefix]);
        assert!(code != Some(0) && text.contains(remedy), "{text}");
    }
    assert_eq!(output(&node, "ns get default"), before);
}

#[test]
fn restore_spreads_a_prefix_that_was_learned_after_the_backup() {
    let folder = Folder::default();
    let mut nodes = Cluster::of_three().learning().production_timeouts().bootstrapped(&[
        "--memory",
        "16MiB",
        "--backup-dir",
        &folder.arg("backups-@"),
        "--restore-backup",
        "--write-log=off",
        "--data-dir",
        &folder.arg("@"),
    ]);
    assert_eq!(nodes[0].pipeline(1700, |idx| format!("SETRANGE q:{idx} 10000 x")), 1700);
    assert_eq!(nodes[0].command("SAVE"), "+OK");
    nodes[0].pipeline(1700, |idx| format!("DEL q:{idx}"));
    eventually("the rule", || {
        nodes[0].pipeline(300, |_| "MSETNX q:a 1 q:b 1".to_owned());
        output(&nodes[0], "ns colocation").contains("together  ")
    });
    nodes.iter_mut().for_each(|node| node.kill());
    nodes.iter_mut().for_each(Server::respawn);
    await_settled(&mut nodes);
    assert_eq!(nodes[1].command("DBSIZE"), 1700);
    assert!(output(&nodes[1], "ns colocation").contains("no keys"));
}
