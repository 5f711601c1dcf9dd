//! `--allow-without`, with which a running cluster is secured one node at a time.

use ringhold::Node;
use ringhold::settings::Safeguard;
use ringhold_testkit::{Client, Folder, eventually, is_error, send};

use crate::settings;

fn with_optional_password() -> Node {
    let mut config = settings();
    config.set_password(b"hidden");
    (config.memcached, config.allow_without) = (config.resp.clone(), vec![Safeguard::Password]);
    Node::start(&config).expect("the node starts")
}

fn anonymous_request_count(node: &Node) -> u64 {
    let fields = "authorization: Bearer hidden\r\n";
    let metrics = send(&mut Client::connect(&node.http()[0]), "GET /metrics", fields, "").2;
    let count =
        metrics.lines().find_map(|it| it.strip_prefix("ringhold_anonymous_requests_total "));
    count.and_then(|it| it.parse().ok()).expect("the metric exists")
}

#[test]
fn optional_password_is_checked_if_sent_and_counted_if_not() {
    let node = with_optional_password();
    let mut resp = Client::connect(&node.resp()[0]);
    assert!(is_error(&resp.request("AUTH wrong"), "WRONGPASS"));
    resp.check("AUTH hidden\r\nSET k v\r\n", "+OK\r\n+OK\r\n");
    let mut http = Client::connect(&node.http()[0]);
    assert_eq!(send(&mut http, "GET /v1/keys/k", "authorization: Bearer wrong\r\n", "").0, 401);
    assert_eq!(anonymous_request_count(&node), 0);

    assert_eq!(send(&mut Client::connect(&node.http()[0]), "GET /v1/keys/k", "", "").2, "v");
    let mut anonymous = Client::connect(&node.resp()[0]);
    anonymous.check("GET k\r\nGET k\r\nINCR n\r\n", "$1\r\nv\r\n$1\r\nv\r\n:1\r\n");
    assert!(anonymous_request_count(&node) >= 4);
    resp.send("CLIENT LIST USER default:anonymous\r\n");
    assert_eq!(resp.bulk().lines().count(), 1);
}

#[test]
fn memcached_login_is_not_stored_while_the_password_is_optional() {
    let node = with_optional_password();
    let connect = || Client::connect(&node.memcached()[0]);
    connect().check("set a 0 0 3\r\nx y\r\n", "STORED\r\n");
    connect().check("set auth 0 0 13\r\ndefault wrong\r\n", "CLIENT_ERROR");
    let mut client = connect();
    client.check("set auth 0 0 14\r\ndefault hidden\r\n", "STORED\r\n");
    client.check("get auth a\r\n", "VALUE a 0 3\r\nx y\r\nEND\r\n");
    assert_eq!(anonymous_request_count(&node), 1);
}

#[test]
fn optional_password_does_not_reopen_a_disabled_default_user() {
    let node = with_optional_password();
    let mut admin = Client::connect(&node.resp()[0]);
    admin.check("ACL SETUSER ops on >other role=admin\r\nAUTH ops other\r\n", "+OK\r\n+OK\r\n");
    assert!(is_error(&admin.request("ACL SETUSER default -flushall"), "ERR"));
    Client::connect(&node.resp()[0]).check("GET k\r\n", "$-1\r\n");
    admin.check("ACL SETUSER default off\r\n", "+OK\r\n");
    assert!(is_error(&Client::connect(&node.resp()[0]).request("GET k"), "NOAUTH"));
}

#[test]
fn node_with_an_optional_secret_joins_nodes_without_one() {
    let (folder, first) = (Folder::default(), crate::start());
    std::fs::write(folder.join("secret"), "0123456789abcdef").unwrap();
    let mut config = settings();
    (config.node, config.join) = ("second".into(), vec![first.peer().to_string()]);
    config.secret_file = Some(folder.join("secret"));
    let error = Node::start(&config).unwrap_err().to_string();
    assert!(error.contains("--allow-without secret"), "{error}");

    config.allow_without = vec![Safeguard::Secret];
    let second = Node::start(&config).unwrap();
    eventually("both nodes are members", || first.cluster().nodes.len() == 2);
    Client::connect(&second.resp()[0]).check("SET k v\r\n", "+OK\r\n");
    Client::connect(&first.resp()[0]).check("GET k\r\n", "$1\r\nv\r\n");
}

#[test]
fn optional_protection_must_be_set_up_and_does_not_count_as_one() {
    let mut config = settings();
    config.allow_without = vec![Safeguard::Password];
    assert!(config.check().unwrap_err().to_string().contains("requires --password-file"));
    config.set_password(b"hidden");
    config.resp = vec!["0.0.0.0:0".parse().unwrap()];
    assert!(config.check().unwrap_err().to_string().contains("keep --insecure"));
}
