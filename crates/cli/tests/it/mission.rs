//! The life of a cluster, as a client sees it. [`crate::balancer`] covers the moving of load.

use ringhold::Client;
use ringhold_testkit::Cluster;
use ringhold_testkit::embedded::run;
use ringhold_testkit::server::{Server, await_settled, output};

/// Checks that every key has the value of the previous round, and writes that of `round`.
fn read_and_write(node: &Server, round: u32) {
    run(async {
        let client = Client::connect([&*node.http]).await.unwrap();
        let previous = round.checked_sub(1).map(|it| it.to_string());
        for key in (0..100).map(|idx| format!("k{idx}")) {
            let found = client.get(&key).await.unwrap();
            assert_eq!(found.as_deref(), previous.as_deref().map(str::as_bytes), "{key}");
            client.set(&key, &round.to_string()).await.unwrap();
        }
    });
}

#[test]
fn keys_stay_while_nodes_are_added_removed_and_killed() {
    let [a, b, c] = Cluster::of_three().joined(&[]);
    read_and_write(&a, 0);
    assert_eq!(b.command("GET k1"), "0");

    let d = Server::start("d", &["--join", &a.peer, "--stall-allowance=30"]);
    let mut nodes = [a, b, c, d];
    await_settled(&mut nodes);
    let [mut a, mut b, c, d] = nodes;
    read_and_write(&d, 1);

    output(&a, "node remove b --yes");
    assert_eq!(b.await_exit().0, Some(0));
    read_and_write(&c, 2);

    output(&a, "node safe-to-stop --wait 50");
    a.kill();
    (0..100).for_each(|idx| c.await_value(&format!("k{idx}"), "2"));
    read_and_write(&d, 3);
}
