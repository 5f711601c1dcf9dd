//! Tests of nodes whose data directory cannot be written.

use ringhold_testkit::Folder;
use ringhold_testkit::server::Server;

#[test]
fn node_that_cannot_write_its_log_serves_says_so_and_recovers() {
    let folder = Folder::default();
    let a = Server::start("a", &[]);
    let flags = ["--join", &a.peer, "--data-dir", &folder.arg("b"), "--snapshot-dir=none"];
    let b = Server::start("b", &flags);
    a.await_problems(&["no-data-dir"]);
    // The second node first writes a log when a third one joins.
    let spare = folder.arg("b/meta.new");
    std::fs::remove_file(&spare).unwrap();
    std::fs::create_dir(&spare).unwrap();
    let c = Server::start("c", &["--join", &a.peer]);
    b.await_line("cannot write the metadata log");
    a.await_problems(&["disk-failing", "missing-voters"]);
    assert_eq!(b.metric(r#"ringhold_disk_problem{problem="failing"}"#), 1);
    b.put("greeting", "hello");

    std::fs::remove_dir(&spare).unwrap();
    a.await_problems(&[]);
    c.await_ready();
    drop(a);
    b.await_value("greeting", "hello");
}
