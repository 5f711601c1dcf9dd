//! The discovery of a healthy node by Sentinel clients.

use std::collections::BTreeSet;

use ringhold_testkit::server::{Server, await_settled, exe, ringhold};
use ringhold_testkit::{Client, Cluster, eventually, free_address, is_error};
use rustix::process::Signal;
use serde_json::{Value, json};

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
fn dead_primary_is_flagged_until_it_is_replaced() {
    let mut nodes = Cluster::of_three().bootstrapped(&["--single-layout", "default"]);
    eventually("all nodes name the primary of the database", || {
        nodes
            .sort_by_cached_key(|it| !Client::connect(&it.resp_cluster).request("GET k").is_null());
        nodes.iter().all(|it| named_by(it, "mymaster") == address_of(&nodes[0]))
    });
    // Without a quorum, the primary cannot be replaced.
    nodes[1].signal(Signal::STOP);
    nodes[0].kill();
    eventually("a flag that makes node-redis wait", || {
        nodes[2].command("SENTINEL MASTER mymaster").to_string().contains("master,disconnected")
    });
}

#[test]
fn clients_are_sent_to_the_next_primary_on_a_stop_and_on_a_kill() {
    let mut nodes =
        Cluster::of_three().production_timeouts().bootstrapped(&["--single-layout", "default"]);
    for is_planned in [true, false] {
        eventually("all nodes name the primary of the database", || {
            nodes.sort_by_cached_key(|it| {
                !Client::connect(&it.resp_cluster).request("GET k").is_null()
            });
            nodes.iter().all(|it| named_by(it, "mymaster") == address_of(&nodes[0]))
        });
        // A node that stops tells its own subscribers too.
        let mut subscriber = Client::connect(&nodes[usize::from(!is_planned)].resp);
        subscriber.request(if is_planned {
            "SUBSCRIBE +switch-master +slave"
        } else {
            "PSUBSCRIBE *"
        });
        if is_planned {
            drop(nodes[0].stop());
        } else {
            nodes[0].kill();
        }
        let start = format!("mymaster {} ", nodes[0].resp.replace(':', " "));
        if !is_planned {
            let failure = format!("master {start}#quorum 2/2");
            eventually("the failure", || subscriber.line() == failure);
        }
        let new = eventually("a switch", || {
            subscriber.line().strip_prefix(&start).map(|it| it.replace(' ', ":"))
        });
        assert!(nodes[1..].iter().any(|it| it.resp == new), "{new}");
        let demotion = format!("slave {} ", nodes[0].resp);
        eventually("the former primary as a replica", || subscriber.line().starts_with(&demotion));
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

/// Three nodes with the addresses of their `--resp-sentinel` and `--resp-replica` listeners.
struct Dedicated {
    nodes: Vec<Server>,
    sentinels: [String; 3],
    replicas: [String; 3],
}

impl Dedicated {
    fn start(flags: &[&str]) -> Self {
        let [sentinels, replicas, peers] = [(); 3].map(|()| [(); 3].map(|()| free_address()));
        let join = peers.join(",");
        let mut nodes = Vec::from_iter(["a", "b", "c"].iter().enumerate().map(|(idx, name)| {
            let ports = ["--resp-sentinel", &sentinels[idx], "--resp-replica", &replicas[idx]];
            let flags = [&ports, &["--join", &join, "--bootstrap-expect", "3"], flags].concat();
            Server::spawn(exe().as_ref(), name, &flags, [&free_address(), &peers[idx]])
        }));
        await_settled(&mut nodes);
        Self { nodes, sentinels, replicas }
    }

    /// Returns the addresses that node `idx` lists without the flag `s_down`.
    fn listed(&self, idx: usize, subcommand: &str) -> BTreeSet<String> {
        let rows = Client::connect(&self.sentinels[idx]).request(&format!("SENTINEL {subcommand}"));
        let up = rows
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| !it[9].to_string().contains("s_down"));
        up.map(|it| format!("{}:{}", it[3], it[5]).replace('"', "")).collect()
    }

    /// Waits until the `running` nodes agree on one primary with the others as its replicas.
    fn await_primary(&self, running: &[usize]) -> usize {
        eventually("the nodes agree on the roles", || {
            running.iter().copied().find(|&primary| {
                let others = running.iter().filter(|it| **it != primary);
                let replicas = BTreeSet::from_iter(others.map(|it| self.replicas[*it].clone()));
                running.iter().all(|&idx| {
                    let role = if idx == primary { "master" } else { "replica" };
                    self.listed(idx, "MASTERS").iter().eq([&self.replicas[primary]])
                        && self.listed(idx, "REPLICAS mymaster") == replicas
                        && Client::connect(&self.replicas[idx]).request("HELLO 2")[11] == role
                })
            })
        })
    }
}

#[test]
fn one_named_port_is_the_primary_through_a_restart_a_kill_and_a_freeze() {
    let mut cluster = Dedicated::start(&[]);
    for fault in ["stop", "kill", "freeze"] {
        let old = cluster.await_primary(&[0, 1, 2]);
        let (others, address) = ([(old + 1) % 3, (old + 2) % 3], &cluster.replicas[old]);
        let mut events = Client::connect(&cluster.sentinels[others[0]]);
        events.request("PSUBSCRIBE *");
        let mut await_event = |channel: &str, start: &str| {
            eventually(channel, || {
                events.line() == channel && [events.line(), events.line()][1].starts_with(start)
            });
        };
        match fault {
            "stop" => drop(cluster.nodes[old].stop()),
            "kill" => cluster.nodes[old].kill(),
            _ => cluster.nodes[old].freeze(),
        }
        cluster.await_primary(&others);
        await_event("+switch-master", &format!("mymaster {} ", address.replace(':', " ")));
        await_event("+slave", &format!("slave {address} "));
        await_event("+sdown", &format!("slave {address} "));
        if fault == "freeze" {
            cluster.nodes[old].signal(Signal::CONT);
        } else {
            cluster.nodes[old].restart();
        }
        // After the later faults, the node may have the fewest restarts and return as the primary.
        if fault == "stop" {
            await_event("-sdown", &format!("slave {address} "));
        }
        await_settled(&mut cluster.nodes);
    }
    cluster.await_primary(&[0, 1, 2]);
    for (idx, node) in cluster.nodes.iter().enumerate() {
        let mut sentinels = cluster.listed(idx, "SENTINELS mymaster");
        assert!(sentinels.insert(cluster.sentinels[idx].clone()));
        assert_eq!(sentinels, BTreeSet::from(cluster.sentinels.clone()));
        assert_eq!(node.command("ROLE")[0], "master");
        assert_eq!(Client::connect(&node.resp_cluster).request("ROLE")[0], "master");
        eventually("--resp names a --resp port", || {
            cluster.nodes.iter().any(|it| address_of(it) == named_by(node, "mymaster"))
        });
    }
}

#[test]
fn change_of_role_closes_only_the_connections_that_have_read_it() {
    let cluster = Dedicated::start(&["--single-layout", "db1,db2,db3"]);
    let old = cluster.await_primary(&[0, 1, 2]);
    let [mut aware, mut unaware] = ["INFO replication", "PING"].map(|request| {
        cluster.replicas.each_ref().map(|address| {
            let mut client = Client::connect(address);
            client.request(request);
            client
        })
    });
    let node = &cluster.nodes[old];
    assert_eq!(ringhold(node, &["node", "drain", ["a", "b", "c"][old]]).0, Some(0));
    let new =
        eventually("a switch", || Some(cluster.await_primary(&[0, 1, 2])).filter(|it| *it != old));
    for (idx, role) in [(old, "slave"), (new, "master")] {
        assert_eq!(aware[idx].rest(), "");
        assert_eq!(unaware[idx].request("ROLE")[0], role);
    }
}

#[test]
fn nodes_behind_a_port_mapping_name_their_announced_port() {
    let public = free_address();
    let cluster = Dedicated::start(&["--announce-resp", &public]);
    eventually("it is named", || cluster.listed(0, "MASTERS").contains(&public));
    assert!(cluster.listed(0, "SENTINELS mymaster").is_empty());
}
