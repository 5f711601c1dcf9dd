//! `SENTINEL`: the client side of the Redis Sentinel protocol (docs/guide/sentinel.md).
//!
//! Every node serves every key, so two nodes that give different answers are both right. The
//! answer depends only on the map, which makes them agree anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_request::error::Failure;
use ringhold_shard::client_registry::ServerRole;
use ringhold_types::id::{Member, NamespaceId};
use ringhold_types::slot::Slot;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use super::cluster::{id_of, split_address};
use crate::commands::{Call, CommandResult, settings};
use crate::state::NodeState;

const NO_QUORUM: Failure =
    Failure::text("NOQUORUM this node cannot reach a quorum of voters: ask another node");

/// A member that clients can connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Server<'a> {
    member: Member,
    pub(crate) host: &'a str,
    pub(crate) port: u16,
}

fn servers(map: &Map) -> impl Iterator<Item = Server<'_>> {
    map.members().filter_map(|member| {
        let mut addresses = map.node(member.node)?.announced.resp.0.iter();
        let (host, port) = split_address(addresses.find(|it| !it.starts_with("unix:"))?)?;
        Some(Server { member, host, port })
    })
}

/// Returns the server that each service names.
pub(crate) fn targets<'a>(map: &'a Map, node: &NodeState) -> BTreeMap<String, Server<'a>> {
    targets_by(map, node, |id| map.used_home(id))
}

/// Like [`targets`], but prefers the primaries of the given homes.
pub(crate) fn targets_by<'a>(
    map: &'a Map,
    node: &NodeState,
    home_of: impl Fn(NamespaceId) -> Option<Slot>,
) -> BTreeMap<String, Server<'a>> {
    // A member that hangs or is cut off loses its slots long before it is declared dead.
    let primaries = BTreeSet::from_iter(map.configs().filter_map(|(config, _)| config.primary));
    let choose = |namespace: NamespaceId| {
        let home = home_of(namespace).and_then(|slot| map.slot(slot).primary);
        servers(map).min_by_key(|&Server { member, .. }| {
            let is_leaving = map.node(member.node).is_some_and(|it| it.state.is_draining());
            // A restart raises the incarnation, so clients do not move back to that node.
            let age = (member.incarnation, member.node);
            (!primaries.contains(&member), is_leaving, Some(member) != home, age)
        })
    };
    let singles = map.layouts().map(|(id, _)| id).filter(|id| map.home(*id).is_some());
    let singles = singles.map(|id| (node.namespaces.name_of(id), id));
    let services = singles.chain(settings::sentinel_services(node));
    services.filter_map(|(name, namespace)| Some((name, choose(namespace)?))).collect()
}

/// Returns the server that this node lists as a replica: itself, at its port for that.
fn replica<'a>(view: &'a View, node: &NodeState) -> Option<Server<'a>> {
    let own = servers(&view.map).find(|it| it.member == view.me)?;
    (node.replica_port != 0).then_some(Server { port: node.replica_port, ..own })
}

/// Returns the address of the first service, which a replica reports as that of its primary.
pub(super) fn first_target(node: &NodeState) -> (String, u16) {
    let view = node.latest_view.get().unwrap_or_else(View::of_non_member);
    targets(&view.map, node)
        .values()
        .next()
        .map_or_else(|| ("?".to_owned(), 0), |it| (it.host.to_owned(), it.port))
}

/// Returns the services as `INFO` lists them.
pub(super) fn summaries(node: &NodeState) -> Vec<String> {
    let view = node.latest_view.get().unwrap_or_else(View::of_non_member);
    let status = if node.process.is_cut_off.load(Relaxed) { "sdown" } else { "ok" };
    let (replicas, sentinels) = (replica(&view, node).iter().len(), servers(&view.map).count());
    let counts = format!("slaves={replicas},sentinels={sentinels}");
    let line = |(name, Server { host, port, .. })| {
        format!("name={name},status={status},address={host}:{port},{counts}")
    };
    targets(&view.map, node).into_iter().map(line).collect()
}

/// A node that is cut off claims to be a disconnected replica, so that clients ask again.
pub(crate) fn reported_role(&Call { node, ref state, .. }: &Call<'_, '_>) -> ServerRole {
    let is_demoted = state.record.uses_sentinel.load(Relaxed)
        && !state.is_sentinel
        && node.process.is_cut_off.load(Relaxed);
    if is_demoted { ServerRole::Replica } else { state.record.role }
}

/// `ROLE`
pub(crate) fn role(call: &mut Call<'_, '_>) -> CommandResult {
    call.state.record.uses_sentinel.fetch_or(!call.state.is_cluster_view, Relaxed);
    let (node, role) = (call.node, reported_role(call));
    let (is_cut_off, mut reply) = (node.process.is_cut_off.load(Relaxed), call.reply());
    match role {
        ServerRole::Primary => {
            reply.array(3);
            reply.bulk(b"master");
            reply.integer(0);
            reply.array(0);
        }
        ServerRole::Replica => {
            let (host, port) = first_target(node);
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(host.as_bytes());
            reply.integer(port.into());
            reply.bulk(if is_cut_off { b"connect" } else { b"connected" });
            reply.integer(0);
        }
        ServerRole::Sentinel => {
            let view = node.latest_view.get().unwrap_or_else(View::of_non_member);
            let targets = targets(&view.map, node);
            reply.array(2);
            reply.bulk(b"sentinel");
            reply.array(targets.len());
            targets.keys().for_each(|name| reply.bulk(name.as_bytes()));
        }
    }
    Ok(())
}

/// `SENTINEL subcommand [service]`
pub(crate) fn sentinel(call: &mut Call<'_, '_>) -> CommandResult {
    let view = call.node.latest_view.get().unwrap_or_else(View::of_non_member);
    let (map, name) = (&*view.map, String::from_utf8_lossy(call.args.get(2)));
    // Without a quorum the map may be stale, so the client has to ask the next node.
    let is_current = map.nodes().count() == 1 || view.has_quorum(call.now.instant);
    let targets = targets(map, call.node);
    let target = targets.get(&*name).copied().ok_or(Failure::text(
        "ERR No such master with that name: add it with CONFIG SET sentinel-names",
    ));
    let others = Vec::from_iter(servers(map).filter(|it| it.member != view.me));
    let replica = replica(&view, call.node).filter(|_| is_current);
    let service = |name: &str, server, reply: &mut Encoder<'_>| {
        let fields = [
            ("name", name),
            ("flags", if is_current { "master" } else { "s_down,master" }),
            ("role-reported", "master"),
            ("num-slaves", if replica.is_some() { "1" } else { "0" }),
            ("num-other-sentinels", &others.len().to_string()),
            ("quorum", &(others.len().div_ceil(2) + 1).to_string()),
            ("config-epoch", &map.idx.0.to_string()),
        ];
        describe(map, server, &fields, reply);
    };
    match call.args.get(1).to_ascii_lowercase().as_slice() {
        b"get-master-addr-by-name" | b"get-primary-addr-by-name" => match target {
            Ok(Server { host, port, .. }) if is_current => {
                call.reply().array(2);
                call.reply().bulk(host.as_bytes());
                call.reply().bulk(port.to_string().as_bytes());
            }
            Ok(_) | Err(_) => call.reply().null_array(),
        },
        b"master" | b"primary" => service(&name, target?, &mut call.reply()),
        b"masters" | b"primaries" => {
            call.reply().array(targets.len());
            targets.iter().for_each(|(name, server)| service(name, *server, &mut call.reply()));
        }
        b"replicas" | b"slaves" => list_replica(map, replica, target?, &mut call.reply()),
        // The map has only the data ports, which some clients cannot mix with sentinels.
        b"sentinels" if call.state.is_sentinel => target.map(|_| call.reply().array(0))?,
        b"sentinels" => {
            target.map(|_| call.reply().array(others.len()))?;
            for server in &others {
                let fields = [("name", &*id_of(map, server.member)), ("flags", "sentinel")];
                describe(map, *server, &fields, &mut call.reply());
            }
        }
        b"ckquorum" if is_current => target.map(|_| call.reply().ok())?,
        b"ckquorum" => return Err(NO_QUORUM),
        b"myid" => call.reply().bulk(id_of(map, view.me).as_bytes()),
        _ => super::command::help(call, CommandId::Sentinel),
    }
    Ok(())
}

fn list_replica(
    map: &Map,
    replica: Option<Server<'_>>,
    primary: Server<'_>,
    reply: &mut Encoder<'_>,
) {
    reply.array(replica.iter().len());
    let Some(replica) = replica else { return };
    let fields = [
        ("name", &*format!("{}:{}", replica.host, replica.port)),
        ("flags", "slave"),
        ("role-reported", "slave"),
        ("master-link-down-time", "0"),
        ("master-link-status", "ok"),
        ("master-host", primary.host),
        ("master-port", &primary.port.to_string()),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
    ];
    describe(map, replica, &fields, reply);
}

/// Writes a server's address after the first of `fields`. Some clients read these by position.
fn describe(map: &Map, server: Server<'_>, fields: &[(&str, &str)], reply: &mut Encoder<'_>) {
    let (port, id) = (server.port.to_string(), id_of(map, server.member));
    let address = [("ip", server.host), ("port", &port), ("runid", &id)];
    reply.map(fields.len() + address.len());
    for (name, value) in fields[..1].iter().chain(&address).chain(&fields[1..]) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}
