//! Runs tidy on this workspace and on small files that break its rules.

use super::{Findings, dependency_table, link_resolves, root, run, rust_file};

#[test]
fn the_workspace_is_tidy() {
    let found = run(&root()).unwrap();
    assert!(found.failures.is_empty(), "{:#?}", found.failures);
}

#[test]
fn broken_rules_are_found() {
    for (text, count) in [
        ("//! x\nfn f() {}\n", 0),
        ("fn f() {}\n", 1),
        ("//! x\nlet slave = 1; // master\n", 1),
        ("//! x\nlet a = \"slave\";\n", 0),
        ("//! x\n// FIXME\n", 1),
        (&*format!("//! {}\n", "x".repeat(96)), 0),
        (&*format!("//! {}\n", "x".repeat(97)), 1),
        ("//! x\nsleep(1);\n", 1),
        ("//! x\nthread::park_timeout(PAUSE);\n", 1),
        ("//! x\nbind(\"127.0.0.1:80\");\n", 1),
        ("//! x\nbind(\"127.0.0.1:0\");\n", 0),
    ] {
        let mut found = Findings::default();
        rust_file("crates/a/tests/it/main.rs", text, &mut found);
        assert_eq!(found.failures.len(), count, "{text}: {:?}", found.failures);
    }
}

#[test]
fn dependency_table_is_parsed() {
    let table = dependency_table("| `a` | job | `b` `c` |\n| `b` | job | |\n");
    assert_eq!(table["a"], ["b", "c"]);
    assert!(table["b"].is_empty());
}

#[test]
fn link_to_a_missing_heading_does_not_resolve() {
    let path = root().join("page.md");
    let resolves = |target| link_resolves(&path, "## 1.2 The `--join` flag", target);
    assert_eq!(["#12-the---join-flag", "README.md#ringhold"].map(resolves), [true; 2]);
    assert_eq!(["#join", "README.md#join", "none.md#ringhold"].map(resolves), [false; 3]);
}
