//! The library as a program uses it: futures in `tokio::spawn`, typed loading and credentials.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use ringhold::client::{Json, Removal, Transport};
use ringhold::settings::ListenAddress;
use ringhold::{Client, ClientError, LoadError, Node, NodeBuilder, StartError, Version};
use ringhold_testkit::embedded::run;
use ringhold_testkit::{DEADLINE, Folder};

const SECOND: Duration = Duration::from_secs(1);

fn builder(name: &str) -> NodeBuilder {
    let resp = vec!["127.0.0.1:0".parse::<ListenAddress>().expect("the address is valid")];
    Node::builder(name).memory(64 << 20).configure(|settings| settings.resp = resp)
}

async fn connect(node: &Node, client: ringhold::client::ClientBuilder) -> Client {
    client.connect([node.http()[0].to_string()]).await.expect("the node is reachable")
}

/// Awaits every future of the client API, so that `tokio::spawn` needs them all to be `Send`.
async fn await_everything(address: String) -> Result<(), ClientError> {
    let client = Client::connect([&address]).await?;
    Client::builder().connect([address.as_str()]).await?;
    let keys = vec!["a".to_owned(), "b".to_owned()];
    client.set_many([("a", "1"), ("b", "2")]).await?;
    client.set_many(keys.iter().map(|key| (key, key.as_bytes()))).await?;
    client.set_many_for(keys.iter().zip(&keys), 60 * SECOND).await?;
    assert_eq!(client.get_many(&keys).await?, [Some("a".into()), Some("b".into())]);
    client.get_many(keys.iter().map(|key| key.as_bytes())).await?;
    client.get_many(keys.clone()).await?;
    client.set("k", "v").ttl(SECOND).await?;
    client.set("k", "v").if_absent().await?;
    client.get("k").await?;
    client.entry("k").await?;
    client.append("k", "w").await?;
    client.touch("k", SECOND).await?;
    client.delete_version("k", Version(1)).await?;
    client.delete("k").await?;
    client.incr("n", 1).await?;
    client.set_as("j", &[1]).await?;
    client.get_as::<Vec<u8>>("j").await?;
    client.coded::<Json>().get::<Vec<u8>>("j").await?;
    let load = || async { io::Result::Ok(Some("v")) };
    assert!(client.get_or_load("l", load).await.is_ok());
    assert!(client.get_or_load_as("t", || async { io::Result::Ok(Some(1)) }).await.is_ok());
    client.keys("").next_page().await?;
    let mut operation = client.delete_prefix("a").await?;
    operation.update().await?;
    operation.end().await?;
    client.cluster().await?;
    assert!(client.add_node("no address").await.is_err());
    assert!(client.remove_node("nobody", Removal::Drain).await.is_err());
    drop(tokio::time::timeout(Duration::ZERO, client.events().next()).await);
    Ok(())
}

#[test]
fn all_futures_are_send() {
    run(async {
        let task = tokio::spawn(async {
            let node = builder("a").start().await.expect("the node starts");
            await_everything(node.http()[0].to_string()).await.expect("all requests succeed");
            node.leave(SECOND).await
        });
        assert!(task.await.expect("the task does not panic"));
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the time that has passed bounds the TTL")]
fn entry_has_its_ttl_in_milliseconds() {
    run(async {
        let node = builder("a").start().await.expect("the node starts");
        for transport in [Transport::Http, Transport::Resp] {
            let client = connect(&node, Client::builder().transport(transport)).await;
            let (ttl, started) = (Duration::from_millis(60_900), std::time::Instant::now());
            client.set("k", "v").ttl(ttl).await.expect("the write succeeds");
            let entry = client.entry("k").await.expect("the read succeeds").expect("it exists");
            let least = ttl - started.elapsed() - Duration::from_millis(20);
            assert!(entry.ttl.is_some_and(|left| (least..=ttl).contains(&left)), "{entry:?}");
        }
    });
}

#[test]
fn typed_load_reports_loader_and_codec_errors() {
    run(async {
        let node = builder("a").start().await.expect("the node starts");
        let client = node.client();
        let failed = client.get_or_load_as("k", || async { Err::<Option<u8>, _>("down") }).await;
        assert!(matches!(failed, Err(LoadError::Load(error)) if *error == "down"));
        let not_json = || async { io::Result::Ok(Some(BTreeMap::from([((1, 2), 3)]))) };
        let unencodable = client.get_or_load_as("k", not_json).await;
        assert!(matches!(unencodable, Err(LoadError::Cache(ClientError::Value { .. }))));
        client.set("k", "text").await.expect("the write succeeds");
        let undecodable = client.get_or_load_as("k", || async { io::Result::Ok(Some(1)) }).await;
        assert!(matches!(undecodable, Err(LoadError::Cache(ClientError::Value { .. }))));
    });
}

#[test]
fn password_may_contain_spaces_and_any_letters() {
    let password = "correct horse bättery";
    let folder = Folder::default();
    let file = folder.write("password", password);
    run(async {
        let with_password = builder("a").configure(|it| it.password_file = Some(file.clone()));
        let node = with_password.start().await.expect("the node starts");
        std::fs::remove_file(&file).expect("the file exists");
        for transport in [Transport::Http, Transport::Resp] {
            let client = Client::builder().transport(transport).password(password);
            connect(&node, client).await.set("k", "v").await.expect("the password is accepted");
        }
        let client = Client::builder().password("a\r\nx-header: b");
        let error = client.connect([node.http()[0].to_string()]).await.expect_err("it is refused");
        assert!(error.to_string().contains("control character"), "{error}");
    });
}

#[test]
fn eviction_policy_applies_from_the_start() {
    run(async {
        let policy = |name: &str| builder("a").configure(|it| it.maxmemory_policy = name.into());
        let unknown = policy("newest").start().await.expect_err("the name is refused");
        assert!(unknown.to_string().contains("volatile-lru"), "{unknown}");
        let node = policy("volatile-lru").memory(16 << 20).start().await.expect("the node starts");
        let (client, value) = (node.client(), [b'v'; 4000]);
        client.set("kept", "yes").await.expect("the write succeeds");
        for number in 0..12_500 {
            client.set(&format!("{number}"), &value).ttl(600 * SECOND).await.expect("it evicts");
        }
        assert_eq!(client.get("kept").await.expect("the read succeeds"), Some("yes".into()));
    });
}

#[test]
fn builder_secret_is_checked_required_and_not_printed() {
    run(async {
        let short = builder("a").secret("short").start().await.expect_err("the secret is refused");
        assert!(matches!(short, StartError::Settings(_)) && short.to_string().contains("16"));
        let first = builder("a").secret("0123456789abcdef");
        assert!(!format!("{first:?}").contains("0123456789abcdef"));
        let first = first.start().await.expect("the node starts");
        let other = builder("b").join([first.peer().to_string()]).secret("fedcba9876543210");
        let refused = other.configure(|it| it.join_timeout = Some(DEADLINE)).start().await;
        let error = refused.expect_err("another secret cannot join");
        assert!(error.to_string().contains("secret"), "{error}");
    });
}
