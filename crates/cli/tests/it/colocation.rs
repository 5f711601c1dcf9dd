//! Tests of the commands that show and steer which keys are kept together.

use ringhold_testkit::{Folder, eventually};

use crate::cluster::three_nodes;
use crate::namespaces::output;
use crate::server::{Server, ringhold};

fn await_listing(node: &Server, part: &str) {
    eventually(part, || output(node, "ns colocation").contains(part));
}

#[test]
fn pinned_keys_are_shown_and_survive_a_kill_and_a_restore() {
    let ([a, b, mut c], folder) = (three_nodes(), Folder::default());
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
    let [a, _b, _c] = three_nodes();
    eventually("the pin", || {
        ringhold(&a, &["ns", "update", "default", "--no-eviction", "--pin", "q:"]).0 == Some(0)
    });
    await_listing(&a, "together  ");
    a.pipeline(8000, |idx| format!("SETRANGE q:{idx} 10000 x"));
    let count = a.command("DBSIZE");
    assert!((2000..8000).contains(&count.as_u64().unwrap()), "{count}");
    output(&a, "ns update default --release q:");
    // Full nodes take over a hundred small rounds.
    let share = || a.json("/v1/cluster/colocation")["namespaces"][0]["rules"][0]["share"].as_f64();
    while let before @ Some(_) = share() {
        eventually("more keys have left", || share() < before);
    }
    assert_eq!(a.command("DBSIZE"), count);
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
