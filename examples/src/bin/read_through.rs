//! Uses the cache as a read-through layer for a database:
//! `cargo run --manifest-path examples/Cargo.toml --bin read_through`.

use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringhold::Node;
use rusqlite::Connection;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let database = Connection::open(std::env::temp_dir().join("ringhold-example.sqlite"))?;
    database.execute_batch(
        "CREATE TABLE IF NOT EXISTS users (id INTEGER PRIMARY KEY, name TEXT);
         INSERT OR REPLACE INTO users VALUES (1, 'Ada'), (2, 'Grace');",
    )?;
    let database = Arc::new(Mutex::new(database));
    let node = Node::builder("read-through").start().await?; // or `Client::connect` for a remote cluster
    let client = node.client();

    for id in [1, 2, 1, 2, 1] {
        let key = format!("user:{id}");
        let database = Arc::clone(&database);
        let load = move || async move {
            println!("querying the database for user {id}");
            let query = move || {
                let database = database.lock().expect("the lock is not poisoned");
                database.query_one("SELECT name FROM users WHERE id = ?", [id], |row| {
                    row.get::<_, String>(0)
                })
            };
            tokio::task::spawn_blocking(query).await.expect("the query does not panic").map(Some)
        };
        let name = client.get_or_load(&key, load).ttl(Duration::from_secs(60)).await?;
        println!("user {id} is {:?}", name.expect("the user exists"));
    }
    node.leave(Duration::ZERO).await;
    Ok(())
}
