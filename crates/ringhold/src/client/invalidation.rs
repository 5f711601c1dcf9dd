//! How a client learns what was changed, while it keeps values: each node is asked again and again.
//!
//! An answer says of which keys values are of no use any more, and lets the others of that node be used for longer ([`Freshness`](ringhold_node::client_policy::Freshness)). Without one nothing is used for longer.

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

/// Where nodes tell what was changed.
const PATH: &str = "/v1/changes";
/// An answer that takes longer is of no use.
const PATIENCE: Duration = Duration::from_secs(2);
/// The wait after a question without an answer, at least.
const PAUSE: Duration = Duration::from_millis(100);
/// The wait after an answer that is none: of a node that does not know the question, or is another cluster's.
const PAUSE_LONG: Duration = Duration::from_secs(10);
/// Nobody is asked any more when no value was read for so long.
const IDLE: Duration = Duration::from_secs(5);

/// Why there is no news.
enum Without {
    /// No answer came, or the node may answer later.
    Answer,
    /// The node says something else.
    Sense,
}

/// Begins to ask those nodes of the client's map that are not asked yet.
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

/// Asks a node again and again, for as long as there is a client whose map has it.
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
            // It may have come back before that was seen.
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
        // Others find out who is there, and who can be reached again.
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
                // Another cluster may have taken the address: it serves the same slots, and other keys.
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

/// Asks a node what was changed since an answer before.
async fn news(link: &Link, since: Option<Position>) -> Result<Invalidations, Without> {
    let since = since.map(|since| format!("?since={since}")).unwrap_or_default();
    // On a connection of its own: the others are for requests on keys.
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
