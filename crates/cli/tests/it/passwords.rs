//! A password protects every port, however it was given.

use std::path::Path;
use std::process::Command;

use ringhold_testkit::server::{Server, exe};
use ringhold_testkit::{
    Client, Folder, Process, SECRET_FILE, eventually, free_address, is_error, try_send,
};

/// Returns the log of a node that does not start.
#[track_caller]
fn refusal(name: &str, flags: &[&str]) -> String {
    Server::try_start(Path::new(exe()), name, flags).expect_err("the node does not start")
}

#[track_caller]
fn assert_admits_no_peer(peer: &str) {
    let log = refusal("stranger", &["--join", peer]);
    assert!(log.contains("has a password and no secret admits no peer"), "{log}");
}

#[test]
fn password_at_the_start_protects_every_port() {
    let folder = Folder::default();
    folder.write("password", "hidden");
    folder.write("users.acl", "user default on >hidden role=admin");
    folder.write("redis.conf", "requirepass hidden\nprotected-mode no");
    folder.write("ringhold.toml", "password-file = 'password'");
    for (variable, line) in [
        ("NONE=", "serve --password-file password --insecure"),
        ("NONE=", "serve --acl-file users.acl"),
        ("NONE=", "redis-server redis.conf"),
        ("REDIS_PASSWORD=other", "serve --config ringhold.toml"),
        ("REDIS_PASSWORD=hidden", "serve"),
        ("RINGHOLD_PASSWORD=hidden", "serve"),
        ("VALKEY_PASSWORD_FILE=password", "serve"),
    ] {
        let names = [
            "resp",
            "resp-cluster",
            "resp-replica",
            "resp-sentinel",
            "http",
            "admin",
            "memcached",
            "peer",
        ];
        let addresses = names.map(|_| free_address());
        let process = Process::spawn(
            Command::new(exe())
                .args(line.split(' '))
                .args(["--threads=1", "--memory=64MiB", "--data-dir=none"])
                .args(names.iter().zip(&addresses).map(|(name, at)| format!("--{name}={at}")))
                .current_dir(&*folder)
                .env_clear()
                .envs(variable.split_once('=')),
        );
        process.await_line("  peer  ");
        let [resp @ .., http, admin, memcached, peer] = &addresses;
        for address in resp {
            let mut client = Client::connect(address);
            assert!(is_error(&client.request("INFO"), "NOAUTH"), "{line}: {address}");
            assert_eq!(client.request("AUTH hidden"), "+OK", "{line}: {address}");
        }
        for address in [http, admin] {
            assert_eq!(try_send(address, "GET /v1/keys/k", "").unwrap().0, 401, "{line}");
        }
        Client::connect(memcached).check("lru_crawler metadump all\r\n", "CLIENT_ERROR NOAUTH");
        assert_admits_no_peer(peer);
    }
}

#[test]
fn stored_password_protects_the_peer_port_until_it_is_removed() {
    let folder = Folder::default();
    let mut node = Server::start("a", &["--data-dir", &folder.arg("data")]);
    assert_eq!(node.command("CONFIG SET requirepass hidden"), "+OK");
    assert_admits_no_peer(&node.peer);
    node.restart();
    assert_admits_no_peer(&node.peer);

    node.await_ready();
    let mut admin = Client::connect(&node.resp);
    assert_eq!(admin.request("AUTH hidden"), "+OK");
    assert_eq!(admin.request("ACL SETUSER default nopass"), "+OK");
    Server::start("b", &["--join", &node.peer]).await_ready();
}

#[test]
fn cluster_without_a_secret_refuses_its_first_password() {
    let first = Server::start("a", &[]);
    let second = Server::start("b", &["--join", &first.peer]);
    second.await_ready();
    // Such a user reserves nothing while the default user may do everything.
    assert_eq!(first.command("ACL SETUSER root on >hidden role=admin"), "+OK");
    for node in [&first, &second] {
        for line in
            ["CONFIG SET requirepass p", "ACL SETUSER default off", "ACL SETUSER default -get"]
        {
            let reply = node.command(line);
            assert!(reply.to_string().contains("the cluster has no secret"), "{line}: {reply}");
        }
    }
    let manifest = r#"{"users":{"default":"off"}}"#;
    let (status, text) = first.try_request("POST /v1/cluster/manifest", manifest).unwrap();
    assert!(status == 400 && text.contains("--secret-file"), "{text}");
    assert_eq!(second.command("EXISTS k"), 0);
}

#[test]
fn member_of_a_cluster_with_a_password_needs_a_secret() {
    let folder = Folder::default();
    folder.write("password", "hidden");
    let password = folder.arg("password");
    let log = refusal("b", &["--password-file", &password, "--join", "127.0.0.1:1", "--insecure"]);
    assert!(log.contains("secret-file: the cluster has a password"), "{log}");

    // This stands in for a cluster of an earlier release, which has stored its password.
    let securing = ["--secret-file", SECRET_FILE, "--allow-without", "secret"];
    let first = Server::start("a", &securing);
    assert_eq!(first.command("CONFIG SET requirepass hidden"), "+OK");
    let log = refusal("b", &["--join", &first.peer]);
    assert!(log.contains("secret-file: the cluster has a password"), "{log}");
    let second = Server::start("b", &[&securing[..], &["--join", &first.peer]].concat());
    eventually("the password applies", || {
        Client::connect(&second.resp).request("AUTH hidden") == "+OK"
    });
}
