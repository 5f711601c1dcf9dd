//! The discovery of a healthy node by Sentinel clients.

use ringhold_testkit::{Client, eventually, free_address, is_error};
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
        subscriber.request(if is_planned { "SUBSCRIBE +switch-master" } else { "PSUBSCRIBE *" });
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
    let [mut plain, mut of_sentinel] = [(); 2].map(|()| Client::connect(&nodes[2].resp));
    assert_eq!(of_sentinel.request("ROLE")[0], "master");
    let find = format!("CLIENT LIST ID {}", of_sentinel.request("CLIENT ID"));
    nodes[1].kill();
    eventually("a node without a quorum names none", || named_by(&nodes[2], "mymaster").is_null());
    eventually("it disconnects its Sentinel clients", || plain.request(&find) == "");
    assert_eq!(plain.request("ROLE")[0], "slave");
}

#[test]
fn ports_of_a_sentinel_and_of_a_replica_report_their_roles() {
    let [address, replica] = [(); 2].map(|()| free_address());
    let node = Server::start("a", &["--resp-sentinel", &address, "--resp-replica", &replica]);
    node.await_ready();
    let mut sentinel = Client::connect(&address);
    assert_eq!(node.command("ACL SETUSER u on >p +sentinel"), "+OK");
    for login in ["RESET", "AUTH u p"] {
        sentinel.request(login);
        assert!(sentinel.request("INFO").as_str().unwrap().contains("redis_mode:sentinel"));
        assert_eq!(sentinel.request("ROLE"), json!(["sentinel", ["mymaster"]]));
        for command in ["GET k", "GET k", "SET k v", "MULTI", "CLIENT LIST", "PUBLISH c m"] {
            assert!(is_error(&sentinel.request(command), "ERR"), "{command}");
        }
    }
    assert_eq!(
        sentinel.request("SENTINEL REPLICAS mymaster")[0][5],
        replica.rsplit(':').next().unwrap()
    );
    let mut replica = Client::connect(&replica);
    assert_eq!(
        [node.command("INCR k"), replica.request("GET k"), replica.request("ROLE")[0].take()],
        [json!(1), json!("1"), json!("slave")]
    );
    assert_eq!(sentinel.request("PSUBSCRIBE *")[2], 1);
    assert_eq!(node.command("PUBLISH c m"), 0);
    assert_eq!(sentinel.request("PING")[0], "pong");
}
