//! `SENTINEL`: the client side of the Redis Sentinel protocol (docs/guide/sentinel.md).
//!
//! Every node serves every key, so two nodes that give different replies are both right. The
//! [`topology`] depends only on the map, which makes them agree anyway.

pub(crate) mod topology;

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use ringhold_cluster::map::Map;
use ringhold_cluster::map::view::View;
use ringhold_request::error::Failure;
use ringhold_shard::client_registry::ServerRole;
use ringhold_wire::resp::encode::Encoder;
use ringhold_wire::resp::table::CommandId;

use self::topology::{Server, Topology};
use super::cluster::id_of;
use crate::commands::{Call, CommandResult};
use crate::state::NodeState;

const NO_QUORUM: Failure =
    Failure::text("NOQUORUM this node cannot reach a quorum of voters: ask another node");

/// Returns the address of the first service, which a replica reports as that of its primary.
pub(super) fn first_target(node: &NodeState) -> (String, u16) {
    let view = node.latest_view.get().unwrap_or_else(View::of_non_member);
    Topology::new(&view, node, ServerRole::Sentinel)
        .targets
        .values()
        .next()
        .map_or_else(|| ("?".to_owned(), 0), |it| (it.host.to_owned(), it.port))
}

/// Returns the services as `INFO` lists them.
pub(super) fn summaries(node: &NodeState) -> Vec<String> {
    let view = node.latest_view.get().unwrap_or_else(View::of_non_member);
    let status = if node.process.is_cut_off.load(Relaxed) { "sdown" } else { "ok" };
    let Topology { targets, replicas, sentinel_count, .. } =
        Topology::new(&view, node, ServerRole::Sentinel);
    let counts = format!("slaves={},sentinels={}", replicas.len(), sentinel_count);
    let line = |(name, Server { host, port, .. })| {
        format!("name={name},status={status},address={host}:{port},{counts}")
    };
    targets.into_iter().map(line).collect()
}

/// A node that is cut off claims to be a disconnected replica, so that clients ask again.
pub(crate) fn reported_role(&Call { node, ref state, .. }: &Call<'_, '_>) -> ServerRole {
    let is_demoted = state.record.uses_sentinel.load(Relaxed)
        && !state.is_sentinel
        && node.process.is_cut_off.load(Relaxed);
    match state.record.role {
        _ if is_demoted => ServerRole::Replica,
        ServerRole::Replica if node.process.is_promoted.load(SeqCst) => ServerRole::Primary,
        role @ (ServerRole::Primary | ServerRole::Replica | ServerRole::Sentinel) => role,
    }
}

/// Returns the role to a client that has requested it, and so must reconnect when it changes.
pub(super) fn requested_role(call: &Call<'_, '_>) -> ServerRole {
    // In this order, a concurrent change either is read here or finds the mark.
    call.state.record.has_requested_role.store(true, SeqCst);
    reported_role(call)
}

/// `ROLE`
pub(crate) fn role(call: &mut Call<'_, '_>) -> CommandResult {
    call.state.record.uses_sentinel.fetch_or(!call.state.is_cluster_view, Relaxed);
    let (node, role) = (call.node, requested_role(call));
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
            let targets = Topology::new(&view, node, ServerRole::Sentinel).targets;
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
    let mut topology = Topology::new(&view, call.node, call.state.record.role);
    topology.replicas.retain(|_| is_current);
    let Topology { targets, replicas, sentinels: others, sentinel_count, .. } = &topology;
    let target = targets.get(&*name).copied().ok_or(Failure::text(
        "ERR No such master with that name: add it with CONFIG SET sentinel-names",
    ));
    let process = &call.node.process;
    let service = |name: &str, server: Server<'_>, reply: &mut Encoder<'_>| {
        // Without `disconnected`, node-redis dials the address until it answers.
        let flags = match (is_current, process.is_suspect(server.member)) {
            (true, false) => "master",
            (true, true) => "master,disconnected",
            (false, false) => "s_down,master",
            (false, true) => "s_down,master,disconnected",
        };
        let fields = [
            ("name", name),
            ("flags", flags),
            ("role-reported", "master"),
            ("num-slaves", &replicas.len().to_string()),
            ("num-other-sentinels", &(sentinel_count - 1).to_string()),
            ("quorum", &(sentinel_count / 2 + 1).to_string()),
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
        b"replicas" | b"slaves" => list_replicas(map, &topology, target?, &mut call.reply()),
        b"sentinels" => {
            target.map(|_| call.reply().array(others.len()))?;
            for server in others {
                let flags = if map.is_alive(server.member) {
                    "sentinel"
                } else {
                    "s_down,sentinel,disconnected"
                };
                let fields = [("name", &*id_of(map, server.member)), ("flags", flags)];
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

fn list_replicas(map: &Map, topology: &Topology<'_>, primary: Server<'_>, reply: &mut Encoder<'_>) {
    reply.array(topology.replicas.len());
    for &replica in &topology.replicas {
        let fields = [
            ("name", &*format!("{}:{}", replica.host, replica.port)),
            (
                "flags",
                if topology.is_down(replica) { "s_down,slave,disconnected" } else { "slave" },
            ),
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
