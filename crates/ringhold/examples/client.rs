//! Connects to a running node or cluster.
//!
//! Start a node with `cargo run --release -- serve`, then run
//! `cargo run -p ringhold --example client`.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::error::Error;
use std::time::Duration;

use ringhold::Client;

fn main() -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = Client::connect(["127.0.0.1:7380"]).await?;

        client.set("greeting", "hello").ttl(Duration::from_secs(60)).await?;
        println!("greeting: {:?}", client.get("greeting").await?);
        println!("visits: {}", client.incr("visits", 1).await?);

        // A missing page is built only once, however many callers request it concurrently.
        let page = client.get_or_load("page:1", || async {
            println!("building the page");
            Ok::<_, std::io::Error>(Some("<h1>one</h1>"))
        });
        println!("page: {:?}", page.ttl(Duration::from_secs(60)).await?);

        for node in client.cluster().await?.nodes {
            println!("{}: {} slots", node.name, node.primaries);
        }
        Ok(())
    })
}
