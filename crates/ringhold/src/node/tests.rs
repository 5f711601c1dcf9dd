//! Tests of a node's worker threads.

mod stalls;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use mio::Poll;
use ringhold_cluster::map::command::Command;
use ringhold_store::budget::{EngineConfig, Geometry};
use ringhold_testkit::eventually;
use ringhold_types::slot::SLOTS;

use super::instance::{shared, state};
use super::*;
use ringhold_control::plane::ControlPlane;
use ringhold_server::listen::ListenerProtocol;
use ringhold_server::listen::bind;
use ringhold_server::peer::mailbox::{Mail, Mailbox};
use ringhold_server::worker::event_loop::Worker;

/// Counts a worker's allocations over its lifetime. Each client sends `first` and then `request`
/// `times` times, waiting for each reply. The worker then idles until `linger` returns.
fn allocations(
    protocol: ListenerProtocol,
    clients: usize,
    first: &str,
    request: &str,
    times: usize,
    linger: impl FnOnce() + Send,
) -> u64 {
    let settings = Settings::defaults(128 << 20, 1, "test");
    let config = EngineConfig { limit: settings.memory, cores: 1, value_len_max: None };
    let geometry = Geometry::new(&config).expect("the memory settings are valid");
    let state = state(&settings, Default::default(), geometry, 0, 1);
    let shared = Arc::new(shared(&settings, state.expect("random bytes are available")));
    let bound = bind(&ListenAddress::loopback(0), 1).expect("a port is free");
    let ListenAddress::Tcp(address) = bound.address else { panic!("the address is a TCP address") };
    let (control, control_thread) =
        ControlPlane::start(Arc::clone(&shared)).expect("the control thread starts");
    let poll = Poll::new().expect("an event queue is available");
    let mailbox = Arc::new(Mailbox::new(&poll).expect("a waker is available"));
    let listeners = bound.sockets.into_iter().map(|socket| (socket, protocol)).collect();
    let worker = Worker::new(0, poll, listeners, Arc::clone(&mailbox), control.queue(), shared)
        .expect("the worker registers its listeners");
    drop(control);
    let clients =
        (0..clients).map(|_| TcpStream::connect(address).expect("the worker is listening"));
    let mut clients: Vec<TcpStream> = clients.collect();
    for client in &mut clients {
        client.set_read_timeout(Some(Duration::from_secs(60))).expect("the timeout is valid");
        // Write before the worker starts, so that it sees all requests in one batch.
        client.write_all(first.as_bytes()).expect("the connection is open");
    }
    let mut counted = None;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut reply = [0; 1024];
            for time in 0..=times {
                for client in &mut clients {
                    let len = client.read(&mut reply).expect("the worker replies");
                    let status = reply[..len].first_chunk().expect("the reply is not empty");
                    assert!(matches!(status, b"+OK\r" | b"$100" | b"HTTP"), "{status:?}");
                }
                for client in clients.iter_mut().filter(|_| time < times) {
                    client.write_all(request.as_bytes()).expect("the connection is open");
                }
            }
            linger();
            drop(std::mem::take(&mut clients));
            mailbox.put(Mail::Drain);
        });
        counted = Some(allocation_counter::measure(|| worker.run()));
    });
    control_thread.join().expect("the control plane does not panic");
    counted.expect("the worker ran").count_total
}

#[test]
fn worker_does_not_allocate_for_get_or_in_place_set() {
    let value = "v".repeat(100);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100\r\n{value}\r\n");
    let get = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
    let fields = "HTTP/1.1\r\nHost: localhost\r\n";
    let put = format!("PUT /v1/keys/k {fields}Content-Length: 100\r\n\r\n{value}");
    let read = format!("GET /v1/keys/k {fields}\r\n");
    for (protocol, first, request) in [
        (ListenerProtocol::Resp, &*set, &*set),
        (ListenerProtocol::Resp, &set, get),
        (ListenerProtocol::Http, &put, &put),
        (ListenerProtocol::Http, &put, &read),
    ] {
        // Test a single client, and many clients that share system calls.
        for clients in [1, 40] {
            // Periodic work allocates every second, so both workers must run for the same time.
            let mut many = 0;
            let few = std::thread::scope(|scope| {
                let busy = scope.spawn(|| {
                    allocations(protocol, clients, first, request, 11_000 / clients, || {})
                });
                let linger = || many = busy.join().expect("the busy worker does not panic");
                allocations(protocol, clients, first, request, 1_000 / clients, linger)
            });
            assert!(few > 0, "the counter sees the worker's allocations");
            assert!(many < few + 1_000, "{few} and {many}: {clients} × {request}");
        }
    }
}

/// The node's other threads are still running and would otherwise keep answering heartbeats.
#[test]
fn node_with_a_hung_worker_loses_its_slots_and_warns() {
    let start = |name: &str, join: Option<&Node>| {
        let mut settings = Settings::defaults(128 << 20, 1, name);
        let free = ListenAddress::loopback(0);
        (settings.http, settings.resp, settings.resp_cluster) =
            (vec![free.clone()], vec![], vec![]);
        settings.peer = free;
        settings.join = join.iter().map(|node| node.peer().to_string()).collect();
        Node::start(&settings).expect("the node starts")
    };
    let first = start("a", None);
    let second = start("b", Some(&first));
    let await_second = |is_expected: fn(usize) -> bool| {
        eventually("the slots move", || is_expected(first.cluster().nodes[1].primaries));
    };
    await_second(|primaries| primaries > 8000);
    let shared = second.supervisor.local.shared();
    let hold = shared.watchdog.worker_stall.lock();
    second.supervisor.instance.lock().as_ref().expect("the node is a member").mailboxes[0]
        .put(Mail::Retry);
    await_second(|primaries| primaries == 0);
    let membership = second.membership();
    let is_hang_notice = |notice| matches!(notice, crate::Notice::WorkerHangs { worker: 0 });
    assert!(std::iter::from_fn(|| membership.next()).any(is_hang_notice));
    drop(hold);
    await_second(|primaries| primaries > 8000);
}

/// A long transaction holds its shards in the same way.
#[test]
fn heartbeats_continue_while_the_shards_are_locked() {
    let start = |name: &str, join: Vec<String>| {
        let free = ListenAddress::loopback(0);
        let (http, resp, resp_cluster) = (vec![free.clone()], vec![], vec![]);
        let defaults = Settings::defaults(128 << 20, 1, name);
        Node::start(&Settings { http, resp, resp_cluster, peer: free, join, ..defaults })
    };
    let first = start("a", Vec::new()).expect("the node starts");
    let second = start("b", vec![first.peer().to_string()]).expect("the node joins");
    let shared = second.supervisor.local.shared();
    let view = || shared.status.view().expect("the node is a member");
    let lease = || view().leases.held_until(ringhold_cluster::map::FIRST_MEMBER);
    // Applying a map waits for every shard, so an attempt during which the map changes may fail.
    eventually("the lease is renewed", || {
        eventually("the node has slots", || second.cluster().nodes[1].primaries >= 8000);
        let _locked: Vec<_> =
            (0..shared.shards.count()).map(|idx| shared.shards.write(idx)).collect();
        let (since, before) = (ringhold_host::clock::boot_time(), lease());
        eventually("a second passes", || {
            ringhold_host::clock::boot_time().since(since).as_secs() >= 1
        });
        lease().since(before) > Duration::from_millis(500)
    });
}

#[test]
fn embedded_node_rejoins_after_it_is_declared_dead() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime is available").block_on(async {
        let builder = |name| Node::builder(name).memory(16 << 20).configure(|it| it.threads = 1);
        let first = builder("a").start().await.expect("the node starts");
        let second = builder("b").join([first.peer().to_string()]).start().await;
        let second = second.expect("the node joins");
        let (client, membership) = (second.client(), second.membership());
        client.set("greeting", "hello").await.expect("the cluster serves");

        let is_replicated = || second.cluster().slots.replicated == usize::from(SLOTS);
        eventually("every slot has two replicas", is_replicated);

        let old = second.supervisor.local.shared();
        let member = old.status.view().expect("the node is a member").me;
        old.shards.outbox.send_command(Command::DeclareDead { member, term: None });
        eventually("nothing else holds the old instance", || Arc::strong_count(&old) == 1);
        eventually("the node has its replicas again", is_replicated);
        let value = client.get("greeting").await.expect("the old client still works");
        assert_eq!(value.as_deref(), Some(&b"hello"[..]));
        let remote = Client::connect([second.http()[0].to_string()]).await;
        assert!(remote.expect("the address is unchanged").get("greeting").await.is_ok());

        second.stop();
        let is_end = |notice| matches!(notice, crate::Notice::Ended(_));
        assert!(!std::iter::from_fn(|| membership.next()).any(is_end));
    });
}

#[test]
fn node_that_bootstraps_during_a_rejoin_uses_its_configured_replicas() {
    let mut settings = Settings::defaults(128 << 20, 1, "a");
    let free = ListenAddress::loopback(0);
    (settings.http, settings.resp, settings.resp_cluster) = (vec![free.clone()], vec![], vec![]);
    (settings.peer, settings.replicas) = (free, Some(3));
    let node = Node::start(&settings).expect("the node starts");
    let view = || node.supervisor.local.shared().status.view().expect("the node is a member");
    let old = view();
    let command = Command::DeclareDead { member: old.me, term: None };
    node.supervisor.local.shared().shards.outbox.send_command(command);
    eventually("a new cluster starts", || view().map.cluster != old.map.cluster);
    assert_eq!(view().map.settings.replicas, 3);
}
