//! The warnings of `ringhold user set`, and the commands of a bound user.

use std::io::Write as _;

use ringhold_testkit::Folder;
use ringhold_testkit::server::{Server, ringhold, subcommand};

#[test]
fn user_that_cannot_work_yet_is_reported() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    std::fs::write(folder.arg("password"), "0123456789abcdef").unwrap();
    let password = format!("--new-password-file={}", folder.arg("password"));
    for (rule, warning) in [
        ("role=read-only", "bob is disabled: --new-password-file"),
        ("on", "bob has no password"),
        (&password, ""),
        ("bind=shop", "run `ringhold ns set shop`"),
        ("bind=db1", ""),
        ("off", "bob is disabled: the rule `on`"),
    ] {
        let (code, text) = ringhold(&node, &["user", "set", "bob", rule]);
        assert_eq!((code, text.is_empty()), (Some(0), warning.is_empty()), "{rule}: {text}");
        assert!(text.contains(warning), "{rule}: {text}");
    }
    let (_, text) = ringhold(&node, &["user", "set", "bob", "off", &password]);
    assert!(text.contains("bob is disabled"), "{text}");
}

#[test]
fn password_from_a_pipe_serves_every_request_of_a_command() {
    let folder = Folder::default();
    std::fs::write(folder.arg("password"), "hidden").unwrap();
    let node = Server::start("a", &["--password-file", &folder.arg("password")]);
    let (input, mut password) = std::io::pipe().unwrap();
    password.write_all(b"hidden").unwrap();
    drop(password);
    let args = ["explain", "k", "--password-file", "/dev/stdin"];
    let output = subcommand(&node.http).args(args).stdin(input).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn bound_user_needs_no_namespace_flag() {
    let (node, folder) = (Server::start("a", &[]), Folder::default());
    let file = folder.arg("password");
    std::fs::write(&file, "0123456789abcdef").unwrap();
    ringhold(&node, &["ns", "set", "shop"]);
    let rules = ["~*", "+get", "+set", "+exists", "bind=shop", "--new-password-file", &file];
    assert_eq!(ringhold(&node, &[&["user", "set", "bob"], &rules[..]].concat()).0, Some(0));
    let as_bob = |args: &[&str]| {
        ringhold(&node, &[args, &["--user", "bob", "--password-file", &file]].concat())
    };
    assert_eq!(as_bob(&["set", "k", "value"]), (Some(0), String::new()));
    assert_eq!(as_bob(&["get", "k"]), (Some(0), "value".into()));
    assert_eq!(as_bob(&["explain", "k"]).0, Some(0));
    assert_eq!(ringhold(&node, &["get", "k", "-n", "shop"]), (Some(0), "value".into()));
    let (code, text) = as_bob(&["get", "k", "-n", "default"]);
    assert!(code == Some(1) && text.contains("Forbidden"), "{text}");
}
