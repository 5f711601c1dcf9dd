//! The discovery of a healthy node by Sentinel clients.

use ringhold_testkit::{Client, eventually, is_error};
use serde_json::{Value, json};

use crate::server::{Server, three_nodes};

fn named_by(node: &Server, service: &str) -> Value {
    node.command(&format!("SENTINEL GET-MASTER-ADDR-BY-NAME {service}"))
}

fn address_of(node: &Server) -> Value {
    json!(node.resp.rsplit_once(':'))
}

#[test]
fn lone_node_names_itself_for_the_configured_services() {
    let node = Server::start("a", &[]);
    eventually("the node has a map", || named_by(&node, "mymaster") == address_of(&node));
    assert_eq!(named_by(&node, "GitLab"), Value::Null);
    assert!(is_error(&node.command("SENTINEL MASTER GitLab"), "ERR"));
    assert!(is_error(&node.command("CONFIG SET sentinel-names a=16"), "ERR"));
    assert_eq!(node.command("CONFIG SET sentinel-names GitLab,jobs=2"), "+OK");
    assert_eq!(named_by(&node, "GitLab"), address_of(&node));
    assert_eq!(node.command("SENTINEL MASTERS")[1][1], "jobs");
}

#[test]
fn clients_are_sent_to_the_next_primary_on_a_stop_and_on_a_kill() {
    let mut nodes = three_nodes(&["--single-layout", "default"]);
    for is_planned in [true, false] {
        eventually("all nodes name the primary of the database", || {
            nodes.sort_by_cached_key(|it| {
                !Client::connect(&it.resp_cluster).request("GET k").is_null()
            });
            nodes.iter().all(|it| named_by(it, "mymaster") == address_of(&nodes[0]))
        });
        // A node that stops tells its own subscribers too.
        let mut subscriber = Client::connect(&nodes[usize::from(!is_planned)].resp);
        subscriber.request("SUBSCRIBE +switch-master");
        if is_planned {
            drop(nodes[0].stop());
        } else {
            nodes[0].kill();
        }
        let start = format!("mymaster {} ", nodes[0].resp.replace(':', " "));
        let new = eventually("a switch", || {
            subscriber.line().strip_prefix(&start).map(|it| it.replace(' ', ":"))
        });
        assert!(nodes[1..].iter().any(|it| it.resp == new), "{new}");
        if is_planned {
            nodes[0].respawn();
            nodes[0].await_banner().unwrap();
            nodes[0].await_ready();
            nodes[0].await_problems(&[]);
        }
    }
    nodes[1].kill();
    eventually("a node without a quorum names none", || named_by(&nodes[2], "mymaster").is_null());
}
