//! The control plane: a full HTTP server for everything except plain HTTP/1.1 key requests.
//!
//! When a worker sees a request that it does not handle (HTTP/2, a chunked body, or a path that is
//! not a key), it hands over the socket and the bytes read so far. From then on `hyper` serves the
//! connection on a dedicated thread with a tokio runtime. Key requests are re-encoded as plain
//! HTTP/1.1 and executed in a [`RequestBatch`] like any other request ([`key_dispatch`]), so both
//! paths behave the same by construction. [`routes`] handles the remaining requests.
//!
//! No code here holds a shard lock while it waits for a socket. The memory for request bodies
//! across all connections is bounded by a budget, plus one whole body, plus the last
//! piece received by each body that is waiting for memory ([`server::body_budget`]).
//!
//! [`RequestBatch`]: ringhold_node::dispatch::RequestBatch

mod access;
mod api;
mod dashboard;
mod idempotency;
mod key_dispatch;
mod pipeline;
mod query;
mod rdb_stream;
mod request_body;
pub(crate) mod routes;
pub(crate) mod server;
mod table;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use access::Caller;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use ringhold_server::worker::handover::HandedOver;
use routes::State;
use server::handover::open;
use server::idle_timeout::Activity;
use server::unauthenticated::Unauthenticated;
use tokio::sync::mpsc;

use crate::admin::caching::train_dictionaries;
use crate::admin::namespaces::follow_namespaces;
use crate::admin::scripts::fetch_loaded_scripts;
use crate::local_dispatch::until;
use crate::monitoring::Recorder;
use ringhold_server::peer::mailbox::Mailbox;
use ringhold_server::shared::Admission;

/// Time allowed for a request head, from its first byte. Also the HTTP/2 ping interval.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection accepted beyond the connection limit is closed after this time, so that idle
/// clients cannot hold the reserve for health checks for long.
const PROBE_LIFETIME: Duration = Duration::from_secs(2);
/// Maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;
/// Maximum size of an HTTP/2 header list in bytes: the limits for a request line and for header
/// fields combined.
const HEADER_LIST_LEN_MAX: u32 = 3 * 65_535 + 17 * 1024;

/// Serves the connections of `receiver` until it is closed and they have ended.
pub(crate) async fn serve(
    state: Arc<State>,
    mut receiver: mpsc::Receiver<HandedOver>,
    mailbox: Arc<Mailbox>,
) {
    let drain_timeout = state.shared.drain_timeout;

    let reader = Arc::clone(&state);
    drop(tokio::spawn(async move {
        loop {
            mailbox.notified().await;
            reader.local.process_messages(&mailbox);
        }
    }));
    drop(tokio::spawn(Arc::clone(&state.local).report_settled()));
    drop(tokio::spawn(follow_namespaces(Arc::clone(&state.admin))));
    drop(tokio::spawn(train_dictionaries(Arc::clone(&state.admin))));
    drop(tokio::spawn(fetch_loaded_scripts(Arc::clone(&state.admin))));
    drop(tokio::spawn(api::health::follow_startup(Arc::clone(&state))));
    drop(tokio::spawn(Recorder::start(Arc::clone(&state.shared))));
    let builder = Arc::new(connection_builder());
    let unauthenticated = Arc::new(Unauthenticated::default());
    let graceful = GracefulShutdown::new();
    while let Some(connection) = receiver.recv().await {
        let (state, builder, watcher) =
            (Arc::clone(&state), Arc::clone(&builder), graceful.watcher());
        let unauthenticated = Arc::clone(&unauthenticated);
        drop(tokio::spawn(async move {
            let admission = connection.admission;
            let served = serve_connection(connection, &state, &builder, &unauthenticated, watcher);
            match admission {
                Admission::Client | Admission::Admin => served.await,
                Admission::ProbeOnly | Admission::Refused(_) => {
                    until(pin!(served), tokio::time::sleep(PROBE_LIFETIME)).await;
                }
            }
            state.shared.release(admission);
        }));
    }
    // All workers have exited. Finish running requests and close idle connections. In-process
    // requests have no connection, so wait for them separately.
    let finished = async { (graceful.shutdown().await, state.local.await_idle().await) };
    drop(tokio::time::timeout(drain_timeout, finished).await);
}

async fn serve_connection(
    connection: HandedOver,
    state: &Arc<State>,
    builder: &Builder<TokioExecutor>,
    unauthenticated: &Unauthenticated,
    watcher: Watcher,
) {
    if let Some(request) = connection.rdb_request.clone() {
        return rdb_stream::serve(connection, &request, state).await;
    }
    let HandedOver { admission, is_authenticated, .. } = connection;
    let caller =
        Arc::new(Caller::new(&connection.stream.addresses().0, admission == Admission::Admin));
    let activity = OnceLock::<Arc<Activity>>::new();
    let received_len = || match activity.get() {
        None => Some(0),
        Some(_) if is_authenticated || caller.is_authenticated(&state.shared.node) => None,
        Some(activity) => Some(activity.received_len.load(Relaxed)),
    };
    let mut exceeded = pin!(unauthenticated.exceeded(&state.shared, admission, received_len));
    let Some(Ok(opened)) = until(pin!(open(connection)), &mut exceeded).await else { return };
    let activity = Arc::clone(activity.get_or_init(|| Arc::new(Activity::new(&opened.bytes))));
    let stream = opened.into_stream(Arc::clone(&activity), Arc::clone(&state.shared));
    let service = service_fn({
        let (state, activity) = (Arc::clone(state), Arc::clone(&activity));
        let (caller, close_watch) = (Arc::clone(&caller), stream.close_watch());
        move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(close_watch.clone());
            if let Some(target) = activity.take_target() {
                request.extensions_mut().insert(target);
            }
            let (state, in_flight) = (Arc::clone(&state), activity.begin());
            let caller = Arc::clone(&caller);
            async move {
                let is_multiplexed = request.version() >= Version::HTTP_2;
                let mut reply = state.handle(request, admission, &caller).await;
                let is_last = admission == Admission::ProbeOnly
                    || state.shared.node.process.is_leaving.load(Relaxed);
                if !is_multiplexed && is_last {
                    reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                reply.body_mut().set_guard(in_flight.send());
                Ok::<_, Infallible>(reply)
            }
        }
    });
    let served = builder.serve_connection(TokioIo::new(stream), service).into_owned();
    // Errors are ignored: the client violated the protocol or disconnected.
    until(pin!(watcher.watch(served)), until(exceeded, activity.timed_out(&state.shared))).await;
}

fn connection_builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        // `idle_timeout` enforces this instead: it distinguishes a slow head from an idle client.
        .header_read_timeout(None)
        .half_close(true)
        .max_headers(64);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_LIST_LEN_MAX)
        .keep_alive_interval(HEAD_TIMEOUT);
    builder
}
