//! How a client learns who is there, and who has what.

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

/// How long a node is asked to wait for a newer map.
const WAIT: &str = "&wait=20s&after=";
/// How long one may take to answer who is asked for the map that it has.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// Between two questions when something is wrong.
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// After a map was asked for because something is wrong, that is no reason for so long.
const CALM: Duration = Duration::from_secs(1);

/// Asks a node for its map: the one after `after`, if that is given, which may take a while. Connections to nodes among `known`, seeds and others, are kept.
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

/// The first address that is no file's.
fn address_of(addresses: &Value) -> Option<&str> {
    let mut addresses = addresses.as_array()?.iter().filter_map(Value::as_str);
    addresses.find(|address| !address.starts_with("unix:"))
}

/// What a map says.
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
    // What a node announces may be out of this client's reach: then those that were named are all there is.
    for seed in seeds {
        if !links.iter().any(|link| link.authority == seed.authority) {
            // Of these nobody tells where they speak RESP.
            speaks(seed, None);
            links.push(Arc::clone(seed));
        }
    }
    let count = u16::try_from(links.len()).map_err(|_| "there are too many nodes")?;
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
            let packed = packed.ok_or("the slots of the map cannot be read")?;
            let group_of = packed.chunks_exact(2).map(|it| u16::from_be_bytes([it[0], it[1]]));
            Table::new(count, groups.iter().map(owners).collect(), group_of.collect())
                .map_err(|error| error.to_string())?
        }
    };
    let cluster = map["id"].as_str().unwrap_or_default().to_owned();
    Ok(Routes { cluster, idx, table, links })
}

/// Keeps a client's routes up to date, for as long as there is a client: one node after the other is asked to tell the next map as soon as there is one.
pub(super) async fn follow(client: Weak<Inner>) {
    let mut turn = 0usize;
    // Since a node of the cluster answered.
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
                // Where something is always wrong the map is not asked for all the time.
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
            // All nodes may have been started anew, as another cluster. One alone is a stranger at the address of one of ours.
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

/// The output of `future`, unless `event` comes first.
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
