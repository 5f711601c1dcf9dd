//! The warnings of `ringhold user set`, the commands of a bound user, and the audit log.

use std::io::Write as _;
use std::process::Command;

use ringhold_testkit::server::{Server, exe, ringhold, subcommand};
use ringhold_testkit::{Client, Folder, Process, any_port, eventually, free_address};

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

#[test]
fn audit_log_keeps_no_torn_line_on_a_full_disk() {
    let (folder, resp) = (Folder::default(), free_address());
    let process = Process::spawn(
        Command::new("sh")
            .args(["-c", r#"trap "" XFSZ; ulimit -f 1; exec "$0" "$@""#, exe(), "serve"])
            .args(["--audit-log", &folder.arg("audit"), "--resp", &resp, "--peer", &any_port()])
            .args(["--http=none", "--resp-cluster=none", "--threads=1", "--memory=64MiB"])
            .env_clear(),
    );
    process.await_line("  peer  ");
    let mut client = Client::connect(&resp);
    for _ in 0..20 {
        assert_eq!(client.request("CONFIG RESETSTAT"), "+OK");
    }
    process.await_line("cannot append to the audit log");
    eventually("the log has only whole lines", || {
        let text = std::fs::read_to_string(folder.join("audit")).unwrap();
        text.split_inclusive('\n').all(|line| line.ends_with("}\n"))
    });
}
