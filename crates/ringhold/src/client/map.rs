//! Fetches the cluster map and keeps a client's routes up to date.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringhold_node::client_policy::Table;
use ringhold_ring::owners::{NodeIdx, Owners};
use ringhold_types::slot::Slot;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::builder::{Access, Transport};
use super::connection::Broken;
use super::endpoint::Link;
use super::invalidation::ask_all;
use super::pool::Sent;
use super::request::Request;
use super::{ClientError, Inner, Routes, Tried, refused};

/// Query parameters that make a node wait for a newer map (long polling).
const WAIT: &str = "&wait=20s&after=";
/// Timeout for fetching a node's current map.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// Delay between attempts after a failure.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// Minimum interval between map refreshes that request failures trigger.
const CALM: Duration = Duration::from_secs(1);

/// Fetches a node's map. With `after`, long-polls for a map with a higher index.
///
/// Reuses the endpoints in `seeds` and `known`, so that their connections stay open.
pub(super) async fn fetch(
    link: &Arc<Link>,
    after: Option<u64>,
    (seeds, known): (&[Arc<Link>], &[Arc<Link>]),
    access: &Access,
) -> Result<Routes, ClientError> {
    let wait = after.map(|idx| format!("{WAIT}{idx}")).unwrap_or_default();
    let request = Request { is_held: true, ..Request::read("/v1/cluster?packed=true", &wait) };
    let unreachable = |why: Arc<str>| {
        let tried = Tried { node: link.authority.to_string(), why: why.to_string() };
        ClientError::Unreachable { tried: vec![tried] }
    };
    let Sent { reply, pipe } = link.ask(&request, Slot::MIN, Duration::MAX).map_err(unreachable)?;
    let answer = match reply.over().await {
        Ok(answer) => answer,
        Err(Broken::NotAsked(why) | Broken::Silence(why)) => return Err(unreachable(why)),
    };
    link.give_back(pipe);
    if answer.status != 200 {
        return Err(refused(&answer));
    }
    let read = || -> Result<Routes, String> {
        let map = serde_json::from_slice(&answer.body).map_err(|error| error.to_string())?;
        routes_of(&map, (seeds, known), access)
    };
    read().map_err(|why| ClientError::Incompatible { node: link.authority.to_string(), why })
}

/// Returns the first address that is not a Unix socket.
fn address_of(addresses: &Value) -> Option<&str> {
    let mut addresses = addresses.as_array()?.iter().filter_map(Value::as_str);
    addresses.find(|address| !address.starts_with("unix:"))
}

/// Builds the routes from a JSON map.
fn routes_of(
    map: &Value,
    (seeds, known): (&[Arc<Link>], &[Arc<Link>]),
    access: &Access,
) -> Result<Routes, String> {
    let idx = map["index"].as_u64().ok_or("the map has no index")?;
    let nodes = map["nodes"].as_array().ok_or("the map has no nodes")?;
    let mut links: Vec<Arc<Link>> = Vec::new();
    let mut ids = Vec::new();
    let password = access.password.as_deref();
    let speaks = |link: &Link, resp: Option<&str>| match access.transport {
        Transport::Http => true,
        Transport::Resp => link.speak_resp(resp, password),
    };
    for node in nodes.iter().filter(|node| node["alive"] == true) {
        let Some(address) = address_of(&node["http"]) else { continue };
        let resp = address_of(&node["resp"]);
        let is_it = |link: &&Arc<Link>| *link.authority == *address && speaks(link, resp);
        let link = seeds.iter().chain(known).find(is_it).map(Arc::clone);
        links.push(link.unwrap_or_else(|| {
            let link = Link::new(address, password);
            speaks(&link, resp);
            Arc::new(link)
        }));
        ids.push(node["id"].as_u64().ok_or("a node has no id")?);
    }
    // Keep the seeds as a fallback, because the announced addresses may be unreachable from this
    // client.
    for seed in seeds {
        if !links.iter().any(|link| link.authority == seed.authority) {
            // The map gives no RESP address for a seed that it does not list.
            speaks(seed, None);
            links.push(Arc::clone(seed));
        }
    }
    let count = u16::try_from(links.len()).map_err(|_| "the map has too many nodes")?;
    let position = |id: &Value| {
        let found = id.as_u64().and_then(|id| ids.iter().position(|one| *one == id))?;
        u16::try_from(found).ok().map(NodeIdx)
    };
    let table = match map["packed"]["owners"].as_array() {
        None => Table::unknown(count),
        Some(groups) => {
            let owners = |group: &Value| {
                let mut owners = Owners::NONE;
                for node in group.as_array().into_iter().flatten().filter_map(position) {
                    owners.push(node);
                }
                owners
            };
            let packed = map["packed"]["slots"].as_str().and_then(|it| STANDARD.decode(it).ok());
            let packed = packed.ok_or("the map's slot table is invalid")?;
            let group_of = packed.chunks_exact(2).map(|it| u16::from_be_bytes([it[0], it[1]]));
            Table::new(count, groups.iter().map(owners).collect(), group_of.collect())
                .map_err(|error| error.to_string())?
        }
    };
    let cluster = map["id"].as_str().unwrap_or_default().to_owned();
    Ok(Routes { cluster, idx, table, links })
}

/// Keeps a client's routes up to date until the client is dropped, by long-polling the nodes in
/// turn for the next map.
pub(super) async fn follow(client: Weak<Inner>) {
    let mut turn = 0usize;
    // Number of consecutive maps that came from a different cluster.
    let mut strangers = 0usize;
    let mut is_trouble = false;
    let mut calm_from = Instant::now();
    loop {
        let Some(inner) = client.upgrade() else { return };
        let (routes, trouble) = (inner.routes(), Arc::clone(&inner.trouble));
        let (seeds, access) = (inner.seeds.clone(), inner.settings.access.clone());
        drop(inner);
        let link = &routes.links[turn % routes.links.len()];
        let known = (&*seeds, &*routes.links);
        let found = if is_trouble || routes.cluster.is_empty() {
            calm_from = Instant::now() + CALM;
            timeout(PATIENCE, fetch(link, None, known, &access)).await.ok()
        } else {
            let next = pin!(fetch(link, Some(routes.idx), known, &access));
            let troubled = pin!(async {
                // Rate-limit refreshes, so that persistent failures do not cause constant polling.
                sleep_until(calm_from).await;
                trouble.notified().await;
            });
            unless(next, troubled).await
        };
        let (mut is_answered, mut is_news) = (false, false);
        if let Some(Ok(found)) = found {
            let is_ours = routes.cluster.is_empty() || found.cluster == routes.cluster;
            strangers = if is_ours { 0 } else { strangers + 1 };
            let Some(inner) = client.upgrade() else { return };
            // Adopt another cluster's map only if every node serves one, which means that the
            // cluster was recreated. A single such node has merely taken over an address.
            is_news = (is_ours && found.idx > routes.idx) || strangers > routes.links.len();
            is_answered = true;
            if is_news {
                *inner.routes.write() = Arc::new(found);
                ask_all(&inner);
                strangers = 0;
            }
        }
        if !is_news {
            turn = turn.wrapping_add(1);
            sleep(PAUSE).await;
        }
        is_trouble = !is_answered;
    }
}

/// Returns the output of `future`, or `None` if `event` completes first.
async fn unless<T>(
    mut future: std::pin::Pin<&mut impl Future<Output = T>>,
    mut event: std::pin::Pin<&mut impl Future<Output = ()>>,
) -> Option<T> {
    std::future::poll_fn(|context| {
        if let std::task::Poll::Ready(output) = future.as_mut().poll(context) {
            return std::task::Poll::Ready(Some(output));
        }
        event.as_mut().poll(context).map(|()| None)
    })
    .await
}
