//! Tests of the documents that are generated from the flags.

use std::path::Path;
use std::process::{Command, Output};

use ringhold_testkit::Folder;
use ringhold_testkit::server::exe;

fn manual(args: &[&str]) -> Output {
    let mut command = Command::new(exe());
    command.arg("manual").args(args).env_clear().output().unwrap()
}

#[test]
fn configuration_reference_is_current() {
    let page = "docs/guide/configuration-reference.md";
    let stored = std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page));
    let is_current = manual(&["reference"]).stdout == stored.unwrap();
    assert!(is_current, "run: cargo run -q -- manual reference >{page}");
}

#[test]
fn man_pages_cover_nested_commands_and_variables() {
    let parent = Folder::default();
    let folder = parent.arg("man");
    assert!(manual(&["pages", &folder]).status.success());
    let page = std::fs::read_to_string(format!("{folder}/ringhold-node-drain.1")).unwrap();
    assert!(page.contains("undo") && page.contains("RINGHOLD_ENDPOINT"), "{page}");

    let refused = manual(&["pages", &format!("{folder}/ringhold.1")]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot write the man pages"));
}
