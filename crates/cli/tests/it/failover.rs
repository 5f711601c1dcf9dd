//! Clusters of real processes that form and lose a node.

use ringhold_blackbox::clock::Clock;
use ringhold_blackbox::cluster::Cluster;
use ringhold_testkit::Client;

use crate::server::{EXE, three_nodes};

#[test]
fn pipelines_on_a_surviving_node_run_exactly_once_through_a_kill() {
    let mut nodes = three_nodes(&[]);
    let mut client = Client::connect(&nodes[0].resp);
    let pipeline = String::from_iter((0..100).map(|idx| format!("INCR k{idx}\r\nGET k{idx}\r\n")));
    for round in 1..=20 {
        client.send(pipeline.as_str());
        if round == 10 {
            nodes[2].kill();
        }
        for _ in 0..100 {
            assert_eq!((client.line(), client.bulk()), (format!(":{round}"), round.to_string()));
        }
    }
}

#[test]
fn five_and_seven_node_clusters_become_healthy() {
    for count in [5, 7] {
        let program = EXE;
        let cluster = Cluster::start(program, None, &vec!["64MiB"; count], Clock::start());
        drop(cluster.unwrap_or_else(|error| panic!("{count}: {error:#}")));
    }
}
