//! Tests `Client::get_or_load`, which runs a loader on a cache miss.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ringhold::{Client, ClientError, LoadError, Node};
use ringhold_testkit::embedded::run;
use ringhold_testkit::{Cluster, DEADLINE};
use tokio::sync::Notify;

use crate::client::{connect, next_poll, text};
use crate::start;

/// Returns a loader that yields `"loaded"` and counts its calls in `loads`.
fn counting_loader(
    loads: &Arc<AtomicUsize>,
) -> impl FnOnce() -> std::future::Ready<Loaded> + use<> {
    let loads = Arc::clone(loads);
    move || {
        loads.fetch_add(1, Ordering::Relaxed);
        std::future::ready(Ok(Some("loaded")))
    }
}

type Loaded = Result<Option<&'static str>, String>;

#[test]
fn concurrent_callers_across_clients_share_one_load() {
    let nodes = Cluster::of_three().embedded();
    run(async {
        // Two of the four clients are in-process.
        let mut clients = vec![nodes[0].client(), nodes[1].client()];
        for _ in 0..2 {
            clients.push(connect(&nodes).await);
        }
        for round in 0..10 {
            let (loads, key) = (Arc::new(AtomicUsize::new(0)), format!("cold:{round}"));
            let calls = (0..200).map(|number| {
                let (client, key, load) =
                    (clients[number % 4].clone(), key.clone(), counting_loader(&loads));
                tokio::spawn(async move { client.get_or_load(key, load).await })
            });
            for call in calls.collect::<Vec<_>>() {
                let value =
                    call.await.expect("the task does not panic").expect("the value is loaded");
                assert_eq!(text(value).as_deref(), Some("loaded"));
            }
            assert_eq!(loads.load(Ordering::Relaxed), 1, "round {round}");
        }
    });
    nodes.into_iter().for_each(Node::stop);
}

#[test]
fn failed_load_fails_local_waiters_and_other_clients_retry() {
    let node = start();
    run(async {
        let one = connect(std::slice::from_ref(&node)).await;
        let other = connect(std::slice::from_ref(&node)).await;
        let (began, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (loads, failing) = (Arc::new(AtomicUsize::new(0)), one.clone());
        let (started, wait) = (Arc::clone(&began), Arc::clone(&resume));
        let failed = tokio::spawn(async move {
            let load = || async move {
                started.notify_one();
                wait.notified().await;
                Err::<Option<&str>, _>("origin unavailable".to_owned())
            };
            failing.get_or_load("k", load).within(DEADLINE * 3).await
        });
        began.notified().await;
        let [same, other_client_call] = [one.clone(), other].map(|client| {
            let load = counting_loader(&loads);
            tokio::spawn(async move { client.get_or_load("k", load).within(DEADLINE * 3).await })
        });
        // Give both callers time to look up the key before the loader fails.
        for _ in 0..100 {
            assert_eq!(one.get("k").await.expect("the read succeeds"), None);
        }
        resume.notify_one();
        for call in [failed, same] {
            let error = call.await.expect("the task does not panic").expect_err("the loader fails");
            assert!(
                matches!(&error, LoadError::Load(why) if **why == "origin unavailable"),
                "{error}"
            );
        }
        let value =
            other_client_call.await.expect("the task does not panic").expect("the value is loaded");
        assert_eq!((text(value).as_deref(), loads.load(Ordering::Relaxed)), (Some("loaded"), 1));
        // A loader that panics also lets the next caller load. The panic propagates to its own
        // caller.
        let panicking = one.clone();
        let load = || async { panic!("broken") as Loaded };
        let call = tokio::spawn(async move { panicking.get_or_load("p", load).await });
        assert!(call.await.is_err_and(|error| error.is_panic()));
        let value =
            one.get_or_load("p", counting_loader(&loads)).await.expect("the value is loaded");
        assert_eq!(text(value).as_deref(), Some("loaded"));
    });
    node.stop();
}

#[test]
fn stuck_load_is_taken_over_by_another_caller() {
    let node = start();
    run(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let (began, stuck) = (Arc::new(Notify::new()), client.clone());
        let started = Arc::clone(&began);
        let within = Duration::from_secs(3);
        let first = tokio::spawn(async move {
            let load = || async move {
                started.notify_one();
                std::future::pending::<Loaded>().await
            };
            stuck.get_or_load("k", load).within(within).await
        });
        began.notified().await;
        let loads = Arc::new(AtomicUsize::new(0));
        let calls = [(), (), ()].map(|()| {
            let (client, load) = (client.clone(), counting_loader(&loads));
            tokio::spawn(async move { client.get_or_load("k", load).within(within).await })
        });
        for call in calls {
            let value = call.await.expect("the task does not panic").expect("the value is loaded");
            assert_eq!(text(value).as_deref(), Some("loaded"));
        }
        assert_eq!(loads.load(Ordering::Relaxed), 1);
        first.abort();
    });
    node.stop();
}

#[test]
fn delete_during_a_load_hides_its_result_from_later_callers() {
    let node = start();
    run(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let (began, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (started, wait, early) = (Arc::clone(&began), Arc::clone(&resume), client.clone());
        let old = tokio::spawn(async move {
            let load = || async move {
                started.notify_one();
                wait.notified().await;
                Ok::<_, String>(Some("old"))
            };
            early.get_or_load("k", load).await
        });
        began.notified().await;
        client.delete("k").await.expect("the delete succeeds");
        let (loads, later) = (Arc::new(AtomicUsize::new(0)), client.clone());
        let load = counting_loader(&loads);
        let new = tokio::spawn(async move { later.get_or_load("k", load).await });
        for _ in 0..100 {
            assert_eq!(client.get("k").await.expect("the read succeeds"), None);
        }
        resume.notify_one();
        let [old, new] = [old.await, new.await].map(|it| it.expect("no panic").expect("a value"));
        assert_eq!((text(old).as_deref(), text(new).as_deref()), (Some("old"), Some("loaded")));
        assert_eq!(
            text(client.get("k").await.expect("the read succeeds")).as_deref(),
            Some("loaded")
        );
    });
    node.stop();
}

#[test]
fn loaded_value_is_returned_when_it_cannot_be_cached() {
    let node = start();
    run(async {
        let within = Duration::from_secs(2);
        let address = node.http()[0].to_string();
        let client = Client::builder()
            .timeout(within)
            .connect([address])
            .await
            .expect("the client connects");
        let loads = Arc::new(AtomicUsize::new(0));
        let wrong = client.get_or_load("k", counting_loader(&loads)).stale_for(DEADLINE).await;
        assert!(matches!(&wrong, Err(LoadError::Cache(_))), "{wrong:?}");
        for _ in 0..2 {
            let large = || async { Ok::<_, String>(Some(vec![b'x'; 9 << 20])) };
            let value = client.get_or_load("large", large).await.expect("the value is returned");
            assert_eq!(value.map(|value| value.len()), Some(9 << 20));
        }
        node.stop();
        let value =
            client.get_or_load("k", counting_loader(&loads)).await.expect("the value is loaded");
        assert_eq!(text(value).as_deref(), Some("loaded"));
    });
}

#[test]
fn load_continues_when_its_caller_is_canceled() {
    let node = start();
    run(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let (began, resume) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (started, wait, caller) = (Arc::clone(&began), Arc::clone(&resume), client.clone());
        let call = tokio::spawn(async move {
            let load = || async move {
                started.notify_one();
                wait.notified().await;
                Ok::<_, ClientError>(Some("late"))
            };
            caller.get_or_load("k", load).await
        });
        began.notified().await;
        call.abort();
        assert!(call.await.is_err_and(|error| error.is_cancelled()));
        resume.notify_one();
        let loads = Arc::new(AtomicUsize::new(0));
        let value = client
            .get_or_load("k", counting_loader(&loads))
            .await
            .expect("the first load completes");
        assert_eq!((text(value).as_deref(), loads.load(Ordering::Relaxed)), (Some("late"), 0));
    });
    node.stop();
}

async fn value_of(
    client: &Client,
    load: impl FnOnce() -> std::future::Ready<Loaded> + Send + 'static,
) -> Option<String> {
    let call = client.get_or_load("k", load).ttl(Duration::from_millis(20)).stale_for(DEADLINE);
    text(call.await.expect("a value is returned"))
}

#[test]
fn stale_value_is_served_while_it_is_refreshed() {
    let node = start();
    run(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let loads = Arc::new(AtomicUsize::new(0));
        assert_eq!(value_of(&client, counting_loader(&loads)).await.as_deref(), Some("loaded"));
        while !client
            .entry("k")
            .await
            .expect("the read succeeds")
            .expect("the stale entry is retained")
            .is_stale
        {
            next_poll().await;
        }
        // This refresh never finishes, so every caller reads the stale value.
        let began = Arc::new(Notify::new());
        let started = Arc::clone(&began);
        let call = client.get_or_load("k", || async move {
            started.notify_one();
            std::future::pending::<Loaded>().await
        });
        assert_eq!(
            text(call.await.expect("the stale value is returned")).as_deref(),
            Some("loaded")
        );
        began.notified().await;
        for _ in 0..100 {
            assert_eq!(value_of(&client, counting_loader(&loads)).await.as_deref(), Some("loaded"));
        }
        assert_eq!(loads.load(Ordering::Relaxed), 1);
    });
    node.stop();
}

#[test]
fn early_refresh_runs_once_and_does_not_block_reads() {
    const HOUR: Duration = Duration::from_secs(3600);
    let node = start();
    run(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let loads = Arc::new(AtomicUsize::new(0));
        let began = Arc::new(Notify::new());
        client.set("k", "old").ttl(HOUR).await.expect("the write succeeds");
        let read = |takes: Duration| {
            let (started, loads) = (Arc::clone(&began), Arc::clone(&loads));
            let load = move || async move {
                loads.fetch_add(1, Ordering::Relaxed);
                started.notify_one();
                std::future::pending::<Loaded>().await
            };
            client.get_or_load("k", load).ttl(HOUR).early(takes)
        };
        for _ in 0..100 {
            let value = read(Duration::from_secs(1)).await.expect("the cached value is returned");
            assert_eq!(text(value).as_deref(), Some("old"));
        }
        assert_eq!(loads.load(Ordering::Relaxed), 0, "no refresh starts an hour before expiry");
        // About four in five callers draw an early-refresh window longer than the one-hour TTL, but
        // only one of them loads.
        for _ in 0..100 {
            let value = read(5 * HOUR).await.expect("the cached value is returned");
            assert_eq!(text(value).as_deref(), Some("old"));
        }
        began.notified().await;
        assert_eq!(loads.load(Ordering::Relaxed), 1);
    });
    node.stop();
}

#[test]
fn miss_is_cached_only_with_absent_for() {
    let node = start();
    run(async {
        let client = connect(std::slice::from_ref(&node)).await;
        let loads = Arc::new(AtomicUsize::new(0));
        let absent = || {
            let loads = Arc::clone(&loads);
            move || {
                loads.fetch_add(1, Ordering::Relaxed);
                std::future::ready(Ok::<Option<&str>, ClientError>(None))
            }
        };
        for expected in 1..=2 {
            assert_eq!(
                client.get_or_load("k", absent()).await.expect("the miss is returned"),
                None
            );
            assert_eq!(loads.load(Ordering::Relaxed), expected);
        }
        for _ in 0..3 {
            let call = client.get_or_load("k", absent()).absent_for(DEADLINE);
            assert_eq!(call.await.expect("the miss is returned"), None);
            assert_eq!(client.get("k").await.expect("the read succeeds"), None);
        }
        assert_eq!(loads.load(Ordering::Relaxed), 3);
        client.set("k", "").await.expect("the write succeeds");
        assert_eq!(client.get("k").await.expect("the read succeeds").as_deref(), Some(&b""[..]));
    });
    node.stop();
}
