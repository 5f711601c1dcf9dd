//! Tests of mutual TLS between nodes.

use std::fs;

use ringhold::Node;
use ringhold::settings::Settings;
use ringhold_testkit::{Folder, eventually};

use super::encryption::{check_keys, start, with_secret, write_keys};
use crate::authority::Authority;
use crate::cluster::{await_all, replicated};

/// Creates the authorities `one` and `two`, the file `both.crt`, and certificates that they sign.
fn certificates() -> Folder {
    let folder = Folder::default();
    let paths = ["one.crt", "two.crt"].map(|name| folder.join(name));
    let [one, two] = paths.each_ref().map(|path| Authority::new(path));
    folder.write("both.crt", paths.map(|it| fs::read_to_string(it).expect("it exists")).concat());
    for (name, authority, year) in [("a", &one, 2999), ("b", &two, 2999), ("expired", &one, 2021)] {
        authority.issue(&folder.join(format!("{name}.crt")), &[], year);
    }
    folder
}

/// Returns the configuration of a node that has the certificate `name` and trusts `ca`.
fn certified(folder: &Folder, name: &str, ca: &str, join: &[&Node]) -> Settings {
    let mut config = with_secret(folder, name, join);
    config.peer_tls_cert_file = Some(folder.join(format!("{name}.crt")));
    config.peer_tls_key_file = Some(folder.join(format!("{name}.key")));
    config.peer_tls_ca_file = Some(folder.join(format!("{ca}.crt")));
    config
}

#[track_caller]
fn check_refused(config: &Settings, expected: &str) {
    let error = Node::start(config).expect_err(expected).to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn unusable_files_stop_the_start() {
    let folder = certificates();
    check_refused(&certified(&folder, "expired", "one", &[]), "has expired");
    check_refused(&certified(&folder, "a", "two", &[]), "not signed by a trusted authority");
    check_refused(&certified(&folder, "a", "none", &[]), "peer-tls-ca-file: cannot read");
    let mut config = certified(&folder, "a", "one", &[]);
    for (key, expected) in
        [(Some("b.key"), "does not match"), (Some("a.crt"), "no usable key"), (None, "is missing")]
    {
        config.peer_tls_key_file = key.map(|name| folder.join(name));
        check_refused(&config, expected);
    }
}

#[test]
fn node_joins_once_its_authority_is_trusted() {
    let folder = certificates();
    let without_secret = |name, ca, join: &[&Node]| {
        let mut config = certified(&folder, name, ca, join);
        config.secret_file = None;
        config
    };
    let first = start(&without_secret("a", "one", &[]));
    check_refused(&ringhold_testkit::embedded::named("b", &[&first]), "only one of the two nodes");
    check_refused(&without_secret("b", "two", &[&first]), "the peer's certificate is not signed");
    let config = without_secret("b", "both", &[&first]);
    check_refused(&config, "this node's certificate is not signed");
    fs::copy(folder.join("both.crt"), folder.join("one.crt")).expect("the file is copied");
    let second = eventually("the authorities are reloaded", || Node::start(&config));
    await_all(&[&first, &second], "two replicas of every slot", |it| replicated(it, 2));
    write_keys(&first, "value");
    check_keys(&second, "value");
    [second, first].into_iter().for_each(Node::abandon);
}

#[test]
fn secret_alone_suffices_only_where_it_is_allowed() {
    let folder = certificates();
    let mut config = certified(&folder, "a", "both", &[]);
    let strict = start(&config);
    check_refused(&with_secret(&folder, "c", &[&strict]), "only one of the two nodes");
    let other = certified(&folder, "b", "both", &[&strict]);
    folder.write("b", "a different cluster secret");
    check_refused(&other, "secret does not match");
    start(&certified(&folder, "b", "both", &[&strict])).abandon();
    strict.abandon();
    config.allow_plain_peers = Some(true);
    let lenient = start(&config);
    start(&with_secret(&folder, "c", &[&lenient])).abandon();
    lenient.abandon();
}
