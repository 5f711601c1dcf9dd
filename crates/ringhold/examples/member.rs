//! A program whose processes form a cluster: each holds part of the cache and backs up other parts.
//!
//! Run `cargo run -p ringhold --example member`, then run the command that it prints in other
//! terminals.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use ringhold::Node;

fn main() -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let name = format!("member-{}", std::process::id());
        let node = Node::builder(&name).join(std::env::args().skip(1)).start().await?;
        println!("to add a member, run: cargo run -p ringhold --example member {}", node.peer());

        let client = node.client();
        let count = client.incr("members so far", 1).await?;
        println!("this is member {count}; press Enter to leave");
        tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;

        node.leave(Duration::from_secs(30)).await;
        Ok(())
    })
}
