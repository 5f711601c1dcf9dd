//! Runs a node inside this process and serves external clients until Enter is pressed:
//! `cargo run -p ringhold --example embed`.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;

use ringhold::Node;
use ringhold::settings::Settings;

fn main() -> Result<(), Box<dyn Error>> {
    // Use half of 512 MiB and two worker threads. Set `settings.join` to join a cluster.
    let settings = Settings::defaults(512 << 20, 2, "embedded");
    let node = Node::start(&settings)?;
    println!("try: curl http://{}/v1/keys/greeting", node.http()[0]);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { node.client().set("greeting", "hello\n").await })?;
    std::io::stdin().read_line(&mut String::new())?;
    node.stop();
    Ok(())
}
