//! Polls each node for near cache invalidations.
//!
//! A response identifies the keys that changed and confirms that the other cached values from that
//! node are still fresh ([`Freshness`](ringhold_request::client_policy::Freshness)). Without a
//! response, no value's lifetime is extended.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringhold_cluster::codec::Decode as _;
use ringhold_request::invalidation::{Invalidations, Position};
use ringhold_types::slot::Slot;
use tokio::time::{Instant, sleep, timeout};

use super::Inner;
use super::Routes;
use super::endpoint::Endpoint;
use super::pool::Sent;
use super::request::Request;
use ringhold_host::clock::boot_time;

/// The route that serves invalidations.
const PATH: &str = "/v1/changes";
/// Timeout for one poll. A later response would be useless.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum delay after a poll that got no response.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Delay after an invalid response, from a node that lacks the route or belongs to another cluster.
const INVALID_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Polling stops after the near cache has had no reads for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a poll failed.
enum PollError {
    /// No response arrived, or the node reported a temporary error.
    Unavailable,
    /// The response was invalid.
    Invalid,
}

/// Starts a polling task for each node in the client's map that has none.
pub(super) fn start_polling(inner: &Arc<Inner>) {
    if inner.near.as_ref().is_none_or(|near| near.period().is_none()) {
        return;
    }
    for endpoint in &inner.routes().endpoints {
        if !endpoint.is_polled.swap(true, Ordering::AcqRel) {
            tokio::spawn(poll_node(Arc::downgrade(inner), Arc::clone(endpoint)));
        }
    }
}

/// Polls one node until the client is dropped or the node leaves its map.
async fn poll_node(client: Weak<Inner>, endpoint: Arc<Endpoint>) {
    let mut since: Option<Position> = None;
    let mut read = (0, Instant::now());
    loop {
        let Some(inner) = client.upgrade() else { return };
        let Some((near, period)) = inner.near.as_ref().and_then(|it| Some((it, it.period()?)))
        else {
            return;
        };
        if !is_known(&inner, &endpoint) {
            endpoint.is_polled.store(false, Ordering::Release);
            // The node may have returned to the map before the flag was cleared.
            if !is_known(&inner, &endpoint) || endpoint.is_polled.swap(true, Ordering::AcqRel) {
                return;
            }
        }
        if near.reads() != read.0 {
            read = (near.reads(), Instant::now());
        } else if read.1.elapsed() > IDLE_TIMEOUT {
            let woken = Arc::clone(&near.woken);
            let mut woken = pin!(woken.notified());
            woken.as_mut().enable();
            near.mark_idle();
            drop(inner);
            woken.await;
            read.1 = Instant::now();
            continue;
        }
        // Other tasks fetch the map and reconnect to nodes, so just wait.
        let can_poll =
            endpoint.is_up(&Request::read(PATH, "")) && !inner.routes().cluster.is_empty();
        let query = query_of(since, &inner.routes());
        drop(inner);
        if !can_poll {
            sleep(period.max(RETRY_DELAY)).await;
            continue;
        }
        let sent_at = boot_time();
        let pause = match timeout(POLL_TIMEOUT, fetch_invalidations(&endpoint, &query)).await {
            Ok(Ok(invalidations)) => {
                let Some(inner) = client.upgrade() else { return };
                // Another cluster may now use this address. It has the same slots but different
                // data.
                let is_ours = inner.routes().cluster == format!("{:032x}", invalidations.cluster.0);
                if let Some(near) = inner.near.as_ref().filter(|_| is_ours) {
                    near.apply_invalidations(sent_at, &invalidations, since.is_none());
                }
                since = is_ours.then_some(invalidations.next);
                if is_ours { period } else { INVALID_RETRY_DELAY }
            }
            Ok(Err(PollError::Invalid)) => INVALID_RETRY_DELAY,
            Ok(Err(PollError::Unavailable)) | Err(_) => period.max(RETRY_DELAY),
        };
        sleep(pause).await;
    }
}

fn is_known(inner: &Inner, endpoint: &Arc<Endpoint>) -> bool {
    inner.routes().endpoints.iter().any(|known| Arc::ptr_eq(known, endpoint))
}

/// Builds the query for the invalidations after position `since`.
fn query_of(since: Option<Position>, Routes { homes, rules_version, .. }: &Routes) -> String {
    let slots: Vec<_> = homes.iter().map(|(_, slot)| slot.number().to_string()).collect();
    let homes = (!slots.is_empty()).then(|| format!("home_slots={}", slots.join(",")));
    let parameters = since
        .map(|since| format!("since={since}"))
        .into_iter()
        .chain(homes)
        .chain(rules_version.map(|it| format!("rules={it}")));
    ["?", "&", "&"]
        .into_iter()
        .zip(parameters)
        .flat_map(|(sign, it)| [sign.to_owned(), it])
        .collect()
}

/// Fetches the invalidations from a node.
async fn fetch_invalidations(endpoint: &Endpoint, query: &str) -> Result<Invalidations, PollError> {
    // Use a dedicated connection, to keep the shared ones free for key requests.
    let request = Request { is_long_poll: true, ..Request::read(PATH, query) };
    let sent =
        endpoint.send(&request, Slot::MIN, Duration::MAX).map_err(|_| PollError::Unavailable)?;
    let Sent { reply, connection: pipe } = sent;
    let response = reply.result().await.map_err(|_| PollError::Unavailable)?;
    endpoint.release(pipe);
    match response.status {
        200 => Invalidations::from_bytes(&response.body).map_err(|_| PollError::Invalid),
        500.. => Err(PollError::Unavailable),
        _ => Err(PollError::Invalid),
    }
}
