//! Runs the examples of docs/guide/rust.md, which this file repeats line by line.

use std::error::Error;
use std::time::Duration;

use ringhold::client::{Json as MyCodec, Removal};
use ringhold::{Bytes, Client, Node};

type User = (String, u8);
type Outcome = Result<(), Box<dyn Error>>;

fn run(example: impl Future<Output = Outcome>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts").block_on(example).expect("the example succeeds");
}

fn node(name: &str) -> ringhold::NodeBuilder {
    Node::builder(name).memory(64 << 20)
}

async fn render_page(number: u8) -> std::io::Result<Option<String>> {
    Ok(Some(format!("page {number}")))
}

async fn load_user(id: u8) -> std::io::Result<Option<User>> {
    Ok(Some(("guest".to_owned(), id)))
}

#[test]
fn every_example_of_the_guide_is_in_this_file() {
    let unindented = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let (guide, tests) = (include_str!("../../../../docs/guide/rust.md"), include_str!("guide.rs"));
    let examples: Vec<_> = guide.split("```rust").skip(1).collect();
    assert!(!examples.is_empty());
    for example in examples {
        let code = example.split("```").next().expect("there is a first part");
        assert!(unindented(tests).contains(unindented(code).trim()), "not tested:{code}");
    }
}

#[test]
#[rustfmt::skip]
fn client() {
    run(async {
        let node = node("a").start().await?;
        let (addresses, user) = ([node.http()[0].to_string()], ("guest", 1));
        // Any nodes will do, such as ["10.0.0.1:7380"]. The client discovers the rest.
        let client = Client::connect(addresses).await?;

        client.set("greeting", "hello").ttl(Duration::from_secs(30)).await?;
        let value: Option<Bytes> = client.get("greeting").await?;

        // Any serde type as JSON, or your own Codec.
        client.set_as("user:1", &user).await?;
        let user: Option<User> = client.get_as("user:1").await?;
        client.coded::<MyCodec>().set("user:2", &user).await?;

        // Conditional writes return None if the condition fails.
        if client.set("lock", "me").if_absent().await?.is_some() { /* acquired */ }
        if let Some(entry) = client.entry("greeting").await? { // value, version and TTL
            client.set("greeting", "hi").if_version(entry.version).await?;
        }
        assert_eq!(value.as_deref(), Some(&b"hello"[..]));
        assert_eq!(user, Some(("guest".to_owned(), 1)));
        assert_eq!(client.get("greeting").await?.as_deref(), Some(&b"hi"[..]));
        Ok(())
    });
}

#[test]
#[rustfmt::skip]
fn load_a_missing_value_once() {
    run(async {
        let node = node("a").start().await?;
        let client = node.client();
        let page = client
            .get_or_load("page:1", || async { render_page(1).await }) // Result<Option<_>, _>
            .ttl(Duration::from_secs(60))
            .stale_for(Duration::from_secs(600))
            .await?;

        // The same for any serde type.
        let user: Option<User> = client.get_or_load_as("user:7", || async { load_user(7).await }).await?;
        assert_eq!(page.as_deref(), Some(&b"page 1"[..]));
        assert_eq!(user, Some(("guest".to_owned(), 7)));
        assert_eq!(client.get_as::<User>("user:7").await?, user);
        Ok(())
    });
}

#[test]
#[rustfmt::skip]
fn manage_the_cluster() {
    run(async {
        let old = node("a-7380").start().await?;
        let standby = node("b").join([old.peer().to_string()]).configure(|it| it.is_standby = true);
        let new = standby.start().await?;
        let new_peer = new.peer().to_string();
        let client = Client::connect([new.http()[0].to_string()]).await?;
        client.set("kept", "yes").await?;
        // Membership changes, failovers and migrations.
        let mut events = client.events();
        tokio::spawn(async move {
            while let Ok(event) = events.next().await { println!("{event:?}"); }
        });

        // The new node was started with `serve --standby --join ...`.
        client.add_node(&new_peer).await?.end().await?;
        client.remove_node("a-7380", Removal::Drain).await?.end().await?;
        assert_eq!(new.client().get_now("kept"), Some(Some("yes".into())));
        Ok(())
    });
}

#[test]
#[rustfmt::skip]
fn embedded_node() {
    run(async {
        let secret = "0123456789abcdef".repeat(2);
        let first = node("a").secret(&secret).start().await?;
        let (own_peer, peers) = (([127, 0, 0, 1], 0), [first.peer().to_string()]);
        let node = Node::builder("web-1")
            .peer(own_peer)  // such as ([0, 0, 0, 0], 7381)
            .join(peers)     // such as ["10.0.0.1:7381"]
            .secret(&secret) // the same on all nodes
            .start()
            .await?;
        let client = node.client(); // the same methods, with no connection
        client.set("greeting", "hello").await?;
        node.leave(Duration::from_secs(30)).await; // hands its slots over
        assert_eq!(first.client().get("greeting").await?.as_deref(), Some(&b"hello"[..]));
        Ok(())
    });
}

#[test]
#[rustfmt::skip]
fn in_process_cache() -> Outcome {
    let cache = ringhold::Cache::new(256 << 20)?; // bytes, including all overhead
    cache.set_for("greeting", "hello", Duration::from_secs(60))?;
    let value: Option<Vec<u8>> = cache.get("greeting");
    let len = cache.read("greeting", |value: &[u8]| value.len()); // no copy
    assert_eq!((value.as_deref(), len), (Some(&b"hello"[..]), Some(5)));
    Ok(())
}
