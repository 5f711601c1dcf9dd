//! Reads and applies a manifest: what a backup records besides the entries.

use std::collections::BTreeMap;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::health::SlotCounts;
use ringhold_cluster::map::imports::Phase;
use ringhold_cluster::map::namespaces::Unset;
use ringhold_cluster::map::users::{USERS_MAX, UserChange};
use ringhold_node::authorize::change::{check_peer_ports, check_stored};
use ringhold_node::state::NodeState;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::time::Now;
use serde_json::{Value, json};

use super::problem::Problem;
use super::settings::{ClusterChange, begin_settings};
use super::{Admin, namespaces};
use crate::monitoring::usage::Summary;
use crate::persistence::backup::{Manifest, SlotResets};
use ringhold_server::status::settings_body;

pub(crate) async fn read_manifest(admin: &Admin) -> Result<Manifest, Problem> {
    let (summaries, unreported) = admin.collect::<Summary>("summary", 0).await;
    let (node, map) = (&admin.shared.node, &admin.view()?.map);
    let limits = map.nodes().filter(|(_, it)| it.is_live_data_node()).map(|(_, record)| {
        summaries
            .get(record.name.as_str())
            .map_or(record.announced.memory, |it| it.memory_limit_bytes)
    });
    let nodes = map.data_node_count() as u64;
    Ok(Manifest {
        capacity_bytes: limits.fold(0, u64::saturating_add)
            / nodes.min(map.settings.replicas.into()).max(1),
        evictions: summaries.into_values().map(|it| (it.run_id, it.evicted)).collect(),
        unreported,
        ..local_manifest(node, map, admin.now())
    })
}

pub(crate) async fn apply_manifest(admin: &Admin, manifest: Manifest) -> Result<(), Problem> {
    let map = &admin.view()?.map;
    let payload = manifest.library_payload().map_err(|why| bad_manifest(&why))?;
    let users = checked_users(admin, &manifest.users.unwrap_or_default(), map)
        .map_err(|why| bad_manifest(&why))?;
    if let Some(payload) = payload {
        restore_libraries(admin, &payload).await?;
    }
    if let Some(settings) = manifest.settings {
        restore_settings(admin, settings, map).await?;
    }
    restore_ended_imports(admin, &manifest.ended_imports).await?;
    for mut change in users {
        while let Some(view) =
            admin.shared.status.view().filter(|it| !it.map.users.reflects(&change))
        {
            change.as_of = view.map.users.ver;
            admin
                .propose(&Command::SetUsers { change: change.clone() }, |map| {
                    map.users.ver != change.as_of
                })
                .await?;
        }
    }
    Ok(())
}

fn checked_users(
    admin: &Admin,
    users: &BTreeMap<String, String>,
    map: &Map,
) -> Result<Vec<UserChange>, String> {
    let new_count =
        users.keys().filter(|name| !map.users.rules.contains_key(name.as_str())).count();
    if map.users.rules.len() + new_count > USERS_MAX {
        return Err(format!("the cluster would have more than {USERS_MAX} users"));
    }
    let node = &admin.shared.node;
    let changes = users.iter().filter_map(|(name, it)| check_stored(name, it, node).transpose());
    let changes: Vec<UserChange> = changes.collect::<Result<_, _>>()?;
    let stored = changes.iter().filter_map(|it| it.names.first().cloned().zip(it.rules.clone()));
    check_peer_ports(stored, map, node)?;
    Ok(changes)
}

/// Keeps a new import from undoing the writes that followed a cut-over.
async fn restore_ended_imports(
    admin: &Admin,
    ended: &BTreeMap<String, bool>,
) -> Result<(), Problem> {
    for (name, is_completed) in ended {
        let Some(namespace) = admin.shared.node.namespaces.id_of(name) else { continue };
        let phase = if *is_completed { Phase::Ending } else { Phase::Stopped };
        let command = Command::NoteEndedImport { namespace, phase };
        // A node of the last release could not read the command.
        if admin.view()?.map.has_version_6() {
            admin.propose(&command, |map| !map.is_changed_by(0, &command)).await?;
        }
    }
    Ok(())
}

async fn restore_libraries(admin: &Admin, payload: &[u8]) -> Result<(), Problem> {
    let command = [b"FUNCTION", &b"RESTORE"[..], payload, b"REPLACE"];
    match admin.command(NamespaceId::DEFAULT, &command).await.trim_ascii_end() {
        b"+OK" => Ok(()),
        reply => match reply.strip_prefix(b"-ERR ") {
            Some(why) => Err(bad_manifest(&String::from_utf8_lossy(why))),
            None => Err(Problem::commit_timed_out()),
        },
    }
}

async fn restore_settings(admin: &Admin, settings: Value, map: &Map) -> Result<(), Problem> {
    let change: ClusterChange = serde_json::from_value(settings).map_err(|it| bad_manifest(&it))?;
    if let Some(count) = change.min_insync.filter(|it| usize::from(*it) > map.data_node_count()) {
        let detail = format!("the backup has min_insync={count}: start that many nodes first");
        return Err(Problem::new(409, "bad-setting", &detail));
    }
    for command in begin_settings(admin, &change).await? {
        admin.propose(&command, |map| !map.is_changed_by(0, &command)).await?;
    }
    Ok(())
}

pub(crate) fn bad_manifest(why: &dyn std::fmt::Display) -> Problem {
    Problem::new(400, "bad-body", &format!("cannot apply the manifest: {why}"))
}

/// Returns the manifest as far as one node knows it. That is all of it for a lone node.
pub(crate) fn local_manifest(node: &NodeState, map: &Map, now: Now) -> Manifest {
    let rows = node.namespaces.all();
    let databases =
        rows.iter().filter(|it| it.id.0 < DATABASES && map.unset(it.id) != Unset::default());
    let users = map.users.rules.iter().map(|(name, it)| (name.to_string(), it.to_string()));
    let ended_import = |(id, phase)| {
        Some((rows.iter().find(|row| row.id == id)?.name.clone(), phase != Phase::Stopped))
    };
    Manifest {
        cluster: format!("{:032x}", map.cluster.0),
        time_ms: node.clock.wall(now).unix().0,
        nodes: map.data_node_count() as u64,
        capacity_bytes: node.budget.limit(),
        value_bytes_max: node.geometry.value_len_max as u64,
        atomic: true,
        feature_version: map.feature_version(),
        flags: node.tunables.flags.get().map(|flags| {
            flags.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
        }),
        resets: SlotCounts::of(map).resets,
        slot_resets: Some(SlotResets::of(map.slots().map(|it| (it, map.slot(it).generation)))),
        namespaces: rows.iter().map(|it| json!(namespaces::settings_body(it, node))).collect(),
        unset: Some(
            databases.map(|it| (it.name.clone(), unset_fields(map.unset(it.id)))).collect(),
        ),
        moves: rows
            .iter()
            .map(|it| (it.id.0, map.switch_count(it.id)))
            .filter(|it| it.1 > 0)
            .collect(),
        rules_at_loss: Manifest::encode_rules_at_loss(map),
        flushes: BTreeMap::new(),
        ended_imports: map.ended_imports().filter_map(ended_import).collect(),
        settings: Some(json!(settings_body(map))),
        libraries: Some(Manifest::encode_libraries(map.libraries())),
        users: Some(users.collect()),
        ..Manifest::default()
    }
}

fn unset_fields(Unset { eviction, ack }: Unset) -> Vec<String> {
    [ack.then_some("ack"), eviction.then_some("eviction")]
        .into_iter()
        .flatten()
        .map(str::to_owned)
        .collect()
}
