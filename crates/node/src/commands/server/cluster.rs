//! `CLUSTER` and related commands, which present the cluster through the Redis Cluster protocol on
//! the listener for that view.
//!
//! Every node is the primary of some slots, so every node appears as a master. Backups appear only
//! in `CLUSTER SLOTS`, and only with `--replica-reads`. Reply formats follow Redis 7.2 (redis.io,
//! "Redis cluster specification" and the command pages).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use ringhold_cluster::map::node::{Addresses, NodeRecord};
use ringhold_cluster::map::view::View;
use ringhold_cluster::map::{Map, SlotConfig};
use ringhold_request::error::Failure;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Instant;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;
use sha2::{Digest, Sha256};

use super::{command, load, reports};
use crate::commands::keys::internal;
use crate::commands::{Call, CommandResult};
use crate::input::footprint::is_transaction_step;
use crate::input::request::Request;
use crate::state::NodeState;

const CLUSTER_DISABLED: Failure = Failure::text("ERR This instance has cluster support disabled");
const UNKNOWN_NODE: &str = "ERR Unknown node ";

/// `CLUSTER subcommand`
pub(crate) fn cluster(call: &mut Call<'_, '_>) -> CommandResult {
    if internal::is_step(CommandId::Cluster, call.args) {
        return internal::run(call);
    }
    if is_transaction_step(CommandId::Cluster, call.args) || call.args.is(1, "survey") {
        return call.divert(CommandId::Cluster).unwrap_or(Err(Failure::SYNTAX));
    }
    if let Some(result) = super::backup::run_keyless(call) {
        return result;
    }
    if call.args.is(1, "move-page") {
        return super::colocation::move_page(call);
    }
    if call.args.is(1, "home") {
        return super::colocation::home(call);
    }
    if call.args.is(1, "as-client") {
        return crate::commands::observed::as_client(call);
    }
    if call.args.is(1, "as-function") {
        return crate::commands::scripts::as_function(call);
    }
    if call.args.is(1, "as-user") {
        super::acl::as_user(call);
        return Ok(());
    }
    if call.args.is(1, "sizing") {
        super::diagnostics::sizing(call);
        return Ok(());
    }
    if call.args.is(1, "slot-load") {
        return load::slot_load(call);
    }
    if call.args.is(1, "load-report") {
        load::report(call);
        return Ok(());
    }
    if call.args.is(1, "hot-keys") {
        return load::hot_keys(call);
    }
    if call.args.is(1, "each-node") {
        return reports::each_node(call);
    }
    if call.args.is(1, "report") {
        return reports::report(call);
    }
    if call.args.is(1, "operations") {
        let cancelled = String::from_utf8_lossy(call.args.get(2));
        let operations = call.node.operations.cancel_and_list(&cancelled, call.now);
        let mut reply = call.reply();
        reply.array(operations.len());
        operations.iter().for_each(|operation| reply.bulk(operation.as_bytes()));
        return Ok(());
    }
    topology(call)
}

/// Runs a subcommand of the Redis Cluster protocol.
fn topology(call: &mut Call<'_, '_>) -> CommandResult {
    if !call.state.is_cluster_view {
        return Err(CLUSTER_DISABLED);
    }
    let view = call
        .node
        .latest_view
        .get()
        .ok_or(Failure::text("CLUSTERDOWN this node has not joined a cluster yet"))?;
    let sub = call.args.get(1).to_ascii_lowercase();
    match sub.as_slice() {
        b"slots" if call.node.has_replica_reads => {
            slots(&view, &replica_entries(&view.map), &mut call.reply());
        }
        b"slots" => slots(&view, &BTreeMap::new(), &mut call.reply()),
        b"shards" => shards(&view, &mut call.reply()),
        b"nodes" => {
            let text = nodes(&view);
            call.reply().verbatim(text.as_bytes());
        }
        b"info" => {
            let text = info(&view, call.now.instant);
            call.reply().verbatim(text.as_bytes());
        }
        b"myid" | b"myshardid" => {
            let id = id_of(&view.map, view.me);
            call.reply().bulk(id.as_bytes());
        }
        b"keyslot" => {
            let slot = Slot::of_key(call.args.get(2));
            call.reply().integer(i64::from(slot.number()));
        }
        b"countkeysinslot" => {
            let (slot, namespace) = (slot(call)?, call.state.namespace);
            let count =
                call.access.read(slot, |shard| shard.store().slot_stats(namespace, slot).entries);
            call.reply().integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        b"getkeysinslot" => return keys_in_slot(call),
        b"slot-stats" => return load::slot_stats(call),
        b"replicas" | b"slaves" => {
            let id = call.args.get(2);
            if !view.map.members().any(|member| id_of(&view.map, member).as_bytes() == id) {
                let id = String::from_utf8_lossy(id).into_owned();
                return Err(Failure::owned(format!("{UNKNOWN_NODE}{id}")));
            }
            call.reply().array(0);
        }
        b"links" => links(&view, &mut call.reply()),
        _ => command::help(call, CommandId::Cluster),
    }
    Ok(())
}

/// `ASKING`: has no effect, because a slot is never split between two nodes.
pub(crate) fn accept(call: &mut Call<'_, '_>) -> CommandResult {
    if !call.state.is_cluster_view {
        return Err(CLUSTER_DISABLED);
    }
    call.reply().ok();
    Ok(())
}

/// `READONLY`, `READWRITE`: sets whether a node other than the primary may serve reads.
pub(crate) fn set_read_only(call: &mut Call<'_, '_>) -> CommandResult {
    call.state.is_read_only = call.state.is_cluster_view && call.args.is(0, "readonly");
    call.reply().ok();
    Ok(())
}

/// Returns the zone by which clients choose a replica, if this node has one and serves such reads.
pub(crate) fn availability_zone(node: &NodeState) -> Option<Arc<str>> {
    let view = node.has_replica_reads.then(|| node.latest_view.get())??;
    Some(Arc::clone(&view.map.node(view.me.node)?.announced.zone)).filter(|zone| !zone.is_empty())
}

fn slot(call: &Call<'_, '_>) -> Result<Slot, Failure> {
    let slot = u16::try_from(call.integer(2)?).ok().and_then(Slot::new);
    slot.ok_or(Failure::text("ERR Invalid slot"))
}

fn keys_in_slot(call: &mut Call<'_, '_>) -> CommandResult {
    let (slot, count) = (slot(call)?, call.integer(3)?);
    let count = usize::try_from(count).map_err(|_| Failure::text("ERR Invalid number of keys"))?;
    let (namespace, now) = (call.state.namespace, call.now);
    let mut keys = Vec::new();
    call.access.read(slot, |shard| {
        let (clock, mut next) = (shard.clock(slot, now), Some(0));
        while let Some(from) = next.filter(|_| keys.len() < count) {
            next = shard.store().scan(namespace, slot, from, 1, clock, |entry| {
                keys.push(entry.key().to_vec());
            });
        }
    });
    keys.truncate(count);
    let start = call.out.bytes.len();
    call.reply().array(keys.len());
    for key in keys {
        call.reply().bulk(&key);
        call.check_reply(start)?;
    }
    Ok(())
}

/// Returns the Redis Cluster node ID of `member`: 40 hexadecimal digits derived only from the
/// cluster ID and the node name.
pub(super) fn id_of(map: &Map, member: Member) -> String {
    let name = map.node(member.node).map_or("", |record| record.name.as_str());
    let digest =
        Sha256::new().chain_update(map.cluster.0.to_le_bytes()).chain_update(name).finalize();
    digest.iter().take(20).fold(String::new(), |mut id, byte| {
        let written = write!(id, "{byte:02x}");
        assert!(written.is_ok(), "writing to a String cannot fail");
        id
    })
}

/// Returns the host and port of the first address.
fn endpoint(addresses: &Addresses) -> Option<(&str, u16)> {
    split_address(addresses.0.first()?)
}

pub(super) fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

fn endpoint_of(map: &Map, member: Member) -> (&str, u16) {
    let record = map.node(member.node);
    record.and_then(|record| endpoint(&record.announced.resp_cluster)).unwrap_or(("", 0))
}

/// Returns the ranges of consecutive slots that share a live primary, as `(first, last, primary)`.
fn ranges(map: &Map) -> Vec<(u16, u16, Member)> {
    ranges_by(map, None, |primary, _| primary)
}

/// Returns the ranges of consecutive slots that have equal `owners_of`. A slot without a live
/// primary is left out, unless there is a `substitute`.
fn ranges_by<T: PartialEq>(
    map: &Map,
    substitute: Option<Member>,
    owners_of: impl Fn(Member, &SlotConfig) -> T,
) -> Vec<(u16, u16, T)> {
    let mut ranges: Vec<(u16, u16, T)> = Vec::new();
    // Clients hash keys themselves, so the owner of a `single` database appears to own every slot.
    let home = map.home(NamespaceId::DEFAULT);
    for slot in Slot::all() {
        let config = map.slot(home.unwrap_or(slot));
        let Some(primary) = config.primary.filter(|it| map.is_alive(*it)).or(substitute) else {
            continue;
        };
        let (number, owners) = (slot.number(), owners_of(primary, config));
        match ranges.last_mut() {
            Some((_, last, known)) if *known == owners && *last + 1 == number => *last = number,
            _ => ranges.push((number, number, owners)),
        }
    }
    ranges
}

/// Returns the nodes to advertise to clients: this node and every primary.
///
/// Clients connect to all advertised nodes, and some (node-redis 4) fail to start if one is down.
fn advertised_members(view: &View, ranges: &[(u16, u16, Member)]) -> Vec<Member> {
    let has_slots = |member: &Member| ranges.iter().any(|(.., primary)| primary == member);
    view.map.members().filter(|member| *member == view.me || has_slots(member)).collect()
}

/// A node in the reply to `CLUSTER SLOTS`.
struct SlotsEntry<'a> {
    endpoint: (&'a str, u16),
    id: String,
}

/// Returns the members that can be listed as replicas.
///
/// Clients keep one role per address and ID, and would leave a node that they have seen as a
/// replica out of `SCAN` or `FLUSHALL`. A replica therefore has the second port and its own ID.
fn replica_entries(map: &Map) -> BTreeMap<Member, SlotsEntry<'_>> {
    let entry = |member: Member| {
        let record = map.node(member.node).filter(|it| !it.state.is_draining())?;
        let mut endpoints =
            record.announced.resp_cluster.0.iter().filter_map(|it| split_address(it));
        let (_, first_port) = endpoints.next()?;
        let endpoint = endpoints.find(|(_, port)| *port != first_port)?;
        Some((member, SlotsEntry { endpoint, id: id_of(map, member).chars().rev().collect() }))
    };
    map.members().filter_map(entry).collect()
}

/// Some clients reject a map with holes, and others one with a node that is down. This node
/// therefore stands in for a dead primary, and redirects the client once there is a new one.
fn slots(view: &View, replicas: &BTreeMap<Member, SlotsEntry<'_>>, reply: &mut Encoder<'_>) {
    let (map, me) = (&*view.map, Some(view.me).filter(|me| view.map.is_alive(*me)));
    let ranges = ranges_by(map, me, |primary, config| {
        let backups = config.isr.iter().filter(|it| **it != primary && replicas.contains_key(it));
        (primary, Vec::from_iter(backups.copied()))
    });
    // Compute each ID once: there are thousands of ranges but few members.
    let entry = |it| (it, SlotsEntry { endpoint: endpoint_of(map, it), id: id_of(map, it) });
    let primaries = BTreeMap::from_iter(map.members().map(entry));
    reply.array(ranges.len());
    for (first, last, (primary, backups)) in ranges {
        reply.array(3 + backups.len());
        reply.integer(i64::from(first));
        reply.integer(i64::from(last));
        let entries =
            std::iter::once(&primaries[&primary]).chain(backups.iter().map(|it| &replicas[it]));
        for SlotsEntry { endpoint: (host, port), id } in entries {
            reply.array(4);
            reply.bulk(host.as_bytes());
            reply.integer(i64::from(*port));
            reply.bulk(id.as_bytes());
            reply.array(0);
        }
    }
}

fn shards(view: &Arc<View>, reply: &mut Encoder<'_>) {
    let ranges = ranges(&view.map);
    let members = advertised_members(view, &ranges);
    reply.array(members.len());
    for member in members {
        let own: Vec<_> = ranges.iter().filter(|(.., primary)| *primary == member).collect();
        let (host, port) = endpoint_of(&view.map, member);
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * own.len());
        for (first, last, _) in own {
            reply.integer(i64::from(*first));
            reply.integer(i64::from(*last));
        }
        reply.bulk(b"nodes");
        reply.array(1);
        reply.map(7);
        let id = id_of(&view.map, member);
        for (field, value) in [("id", id.as_str()), ("ip", host), ("endpoint", host)] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"port");
        reply.integer(i64::from(port));
        for (field, value) in [("role", "master"), ("health", "online")] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"replication-offset");
        reply.integer(0);
    }
}

/// Formats the reply to `CLUSTER NODES`.
fn nodes(view: &Arc<View>) -> String {
    let (map, mut text) = (&view.map, String::new());
    let ranges = ranges(map);
    for member in advertised_members(view, &ranges) {
        let (host, port) = endpoint_of(map, member);
        let bus = map.node(member.node).map_or(0, bus_port);
        let flags = if member == view.me { "myself,master" } else { "master" };
        let epoch = member.incarnation.0;
        let mut line =
            format!("{} {host}:{port}@{bus} {flags} - 0 0 {epoch} connected", id_of(map, member));
        for (first, last, _) in ranges.iter().filter(|(.., primary)| *primary == member) {
            let written = if first == last {
                write!(line, " {first}")
            } else {
                write!(line, " {first}-{last}")
            };
            assert!(written.is_ok(), "writing to a String cannot fail");
        }
        text.extend([&line, "\n"]);
    }
    text
}

fn bus_port(record: &NodeRecord) -> u16 {
    endpoint(&record.announced.peer).map_or(0, |(_, port)| port)
}

fn info(view: &Arc<View>, now: Instant) -> String {
    let map = &view.map;
    let ranges = ranges(map);
    let served: usize = ranges.iter().map(|(first, last, _)| usize::from(last - first) + 1).sum();
    let is_ok = served == usize::from(SLOTS) && view.has_meta_lease(now);
    let primaries: BTreeSet<Member> = ranges.iter().map(|(.., member)| *member).collect();
    let state = if is_ok { "ok" } else { "fail" };
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{served}\r\ncluster_slots_ok:{served}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\n\
         cluster_current_epoch:{}\r\ncluster_my_epoch:{}\r\n",
        usize::from(SLOTS) - served,
        advertised_members(view, &ranges).len(),
        primaries.len(),
        map.idx.0,
        view.me.incarnation.0,
    )
}

fn links(view: &Arc<View>, reply: &mut Encoder<'_>) {
    let others: Vec<Member> = view.map.members().filter(|member| *member != view.me).collect();
    reply.array(others.len());
    for member in others {
        reply.map(3);
        reply.bulk(b"direction");
        reply.bulk(b"to");
        reply.bulk(b"node");
        reply.bulk(id_of(&view.map, member).as_bytes());
        reply.bulk(b"events");
        reply.bulk(b"rw");
    }
}

/// Builds the `MOVED` error that redirects a client to the primary of `slot`.
///
/// `shown` is the slot that the client computes for the key, which differs in a `single` database.
pub(crate) fn moved(map: &Map, slot: Slot, shown: Slot) -> Failure {
    let primary = map.slot(slot).primary.filter(|member| map.is_alive(*member));
    match primary.map(|member| endpoint_of(map, member)) {
        Some((host, port)) if port > 0 => {
            Failure::owned(format!("MOVED {} {host}:{port}", shown.number()))
        }
        _ => Failure::text("CLUSTERDOWN Hash slot not served"),
    }
}

/// The error for keys that span several slots in the Redis Cluster view.
pub(crate) const CROSS_SLOT: Failure =
    Failure::text("CROSSSLOT Keys in request don't hash to the same slot");

/// Returns the `MOVED` error for a request in `slot`, with the slot that its client has computed.
pub(crate) fn redirect(request: &Request<'_>, slot: Slot, map: &Map) -> Failure {
    let key = request.command.and_then(|(id, args)| args.keys(id.resolve(args.get(1))).next());
    moved(map, slot, key.map_or(slot, Slot::of_key))
}
