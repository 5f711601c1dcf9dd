//! Polls each node for near cache invalidations.
//!
//! A response identifies the keys that changed and confirms that the other cached values from that
//! node are still fresh ([`Freshness`](ringhold_node::client_policy::Freshness)). Without a
//! response, no value's lifetime is extended.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ringhold_cluster::codec::Decode as _;
use ringhold_node::shard::invalidation::{Invalidations, Position};
use ringhold_types::slot::Slot;
use tokio::time::{Instant, sleep, timeout};

use super::Inner;
use super::endpoint::Link;
use super::pool::Sent;
use super::request::Request;
use crate::clock::boot_time;

/// The route that serves invalidations.
const PATH: &str = "/v1/changes";
/// Timeout for one poll. A later response would be useless.
const PATIENCE: Duration = Duration::from_secs(2);
/// Minimum delay after a poll that got no response.
const PAUSE: Duration = Duration::from_millis(100);
/// Delay after an invalid response, from a node that lacks the route or belongs to another cluster.
const PAUSE_LONG: Duration = Duration::from_secs(10);
/// Polling stops after the near cache has had no reads for this long.
const IDLE: Duration = Duration::from_secs(5);

/// The reason why a poll failed.
enum Without {
    /// No response arrived, or the node reported a temporary error.
    Answer,
    /// The response was invalid.
    Sense,
}

/// Starts a polling task for each node in the client's map that has none.
pub(super) fn ask_all(inner: &Arc<Inner>) {
    if inner.near.as_ref().is_none_or(|near| near.period().is_none()) {
        return;
    }
    for link in &inner.routes().links {
        if !link.is_asked.swap(true, Ordering::AcqRel) {
            tokio::spawn(ask(Arc::downgrade(inner), Arc::clone(link)));
        }
    }
}

/// Polls one node until the client is dropped or the node leaves its map.
async fn ask(client: Weak<Inner>, link: Arc<Link>) {
    let mut since: Option<Position> = None;
    let mut read = (0, Instant::now());
    loop {
        let Some(inner) = client.upgrade() else { return };
        let Some((near, period)) = inner.near.as_ref().and_then(|it| Some((it, it.period()?)))
        else {
            return;
        };
        if !is_known(&inner, &link) {
            link.is_asked.store(false, Ordering::Release);
            // The node may have returned to the map before the flag was cleared.
            if !is_known(&inner, &link) || link.is_asked.swap(true, Ordering::AcqRel) {
                return;
            }
        }
        if near.reads() != read.0 {
            read = (near.reads(), Instant::now());
        } else if read.1.elapsed() > IDLE {
            let woken = Arc::clone(&near.woken);
            let mut woken = pin!(woken.notified());
            woken.as_mut().enable();
            near.rest();
            drop(inner);
            woken.await;
            read.1 = Instant::now();
            continue;
        }
        // Other tasks fetch the map and reconnect to nodes, so just wait.
        let can_ask = link.is_up(&Request::read(PATH, "")) && !inner.routes().cluster.is_empty();
        drop(inner);
        if !can_ask {
            sleep(period.max(PAUSE)).await;
            continue;
        }
        let asked = boot_time();
        let pause = match timeout(PATIENCE, news(&link, since)).await {
            Ok(Ok(news)) => {
                let Some(inner) = client.upgrade() else { return };
                // Another cluster may now use this address. It has the same slots but different
                // data.
                let is_ours = inner.routes().cluster == format!("{:032x}", news.cluster.0);
                if let Some(near) = inner.near.as_ref().filter(|_| is_ours) {
                    near.learn(asked, &news, since.is_none());
                }
                since = is_ours.then_some(news.next);
                if is_ours { period } else { PAUSE_LONG }
            }
            Ok(Err(Without::Sense)) => PAUSE_LONG,
            Ok(Err(Without::Answer)) | Err(_) => period.max(PAUSE),
        };
        sleep(pause).await;
    }
}

fn is_known(inner: &Inner, link: &Arc<Link>) -> bool {
    inner.routes().links.iter().any(|known| Arc::ptr_eq(known, link))
}

/// Fetches the invalidations after position `since` from a node.
async fn news(link: &Link, since: Option<Position>) -> Result<Invalidations, Without> {
    let since = since.map(|since| format!("?since={since}")).unwrap_or_default();
    // Use a dedicated connection, to keep the shared ones free for key requests.
    let request = Request { is_held: true, ..Request::read(PATH, &since) };
    let sent = link.ask(&request, Slot::MIN, Duration::MAX).map_err(|_| Without::Answer)?;
    let Sent { reply, pipe } = sent;
    let answer = reply.over().await.map_err(|_| Without::Answer)?;
    link.give_back(pipe);
    match answer.status {
        200 => Invalidations::from_bytes(&answer.body).map_err(|_| Without::Sense),
        500.. => Err(Without::Answer),
        _ => Err(Without::Sense),
    }
}
