//! `CONFIG`: the settings that Redis clients query, under their Redis names.

use std::collections::BTreeMap;

use ringhold_cluster::map::config::{ConfigValues, EVICTION_POLICY};
use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::glob::Pattern;
use ringhold_shard::ShardState;
use ringhold_shard::access::with_eviction;
use ringhold_store::entry::UpdateError;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_wire::resp::table::CommandId;

use super::requirepass;
use crate::commands::settings::{self, ALIASES, Change, EVENTS, MEMORY, SETTINGS};
use crate::commands::{Call, CommandResult};
use crate::namespaces::{EvictionPolicy, Namespace};
use crate::state::NodeState;

/// Returns the name of the selected namespace's eviction policy. Libraries that cannot tolerate
/// eviction check this in `INFO`.
pub(crate) fn selected_policy(call: &Call<'_, '_>) -> &'static str {
    let mut all = call.node.namespaces.all().into_iter();
    let selected = all.find(|namespace| namespace.id == call.state.namespace);
    selected.map_or_else(|| call.node.namespaces.policy(), |it| it.policy.eviction).name
}

/// Sets the eviction policy. Rolls back if a shard runs out of memory.
fn set_policy(call: &mut Call<'_, '_>, policy: EvictionPolicy) -> CommandResult {
    let namespaces = &call.node.namespaces;
    let before = namespaces.chosen_policy();
    namespaces.choose_policy(policy);
    let result = namespaces.all().iter().try_for_each(|it| configure_shards(call, it));
    if result.is_err() {
        namespaces.choose_policy(before);
        for namespace in namespaces.all() {
            // A shard that has no memory for the rollback never received the change.
            let _is_applied: Result<(), _> = configure_shards(call, &namespace);
        }
    }
    Ok(result?)
}

/// Applies a database's settings to every shard. Later ticks evict any excess over the quota.
fn configure_shards(call: &mut Call<'_, '_>, namespace: &Namespace) -> Result<(), UpdateError> {
    let now = call.now;
    // The first N slots map to the N shards, one each.
    for slot in (0..SLOTS).filter_map(Slot::new).take(call.access.shards().count()) {
        let quota = namespace.quota_in(slot.index(), call.access.shards());
        call.access.write(slot, |shard, locks| {
            let configure = |shard: &mut ShardState| namespace.configure(shard, quota, now);
            with_eviction(locks, shard, now, configure).map(|_is_within| ())
        })?;
    }
    Ok(())
}

/// `CONFIG GET | SET | RESETSTAT | HELP`
pub(crate) fn config(call: &mut Call<'_, '_>) -> CommandResult {
    let sub = call.args.get(1).to_ascii_lowercase();
    match sub.as_slice() {
        b"get" => get(call)?,
        b"set" if requirepass::is_set_by(call.args) => requirepass::set(call)?,
        b"set" => set(call)?,
        b"resetstat" => {
            super::info::reset_stats(call);
            call.reply().ok();
        }
        _ => super::command::help(call, CommandId::Config),
    }
    Ok(())
}

fn get(call: &mut Call<'_, '_>) -> CommandResult {
    let known = SETTINGS.iter().map(|it| it.name).chain(ALIASES.map(|(alias, _)| alias));
    // Only the digest of a password is known. A client might write a placeholder back.
    let known = known.chain(call.node.users.is_default_open().then_some(requirepass::NAME));
    let mut requested = BTreeMap::new();
    for arg in call.args.from(2).values() {
        let pattern = arg.to_ascii_lowercase();
        let pattern = Pattern::new(&pattern)?;
        for name in known.clone().filter(|name| pattern.matches(name.as_bytes())) {
            // A name that is spelled out is returned as it was sent.
            let shown =
                if arg.eq_ignore_ascii_case(name.as_bytes()) { arg } else { name.as_bytes() };
            requested.entry(name).or_insert(shown);
        }
    }
    let node = call.node;
    let mut reply = call.reply();
    reply.map(requested.len());
    for (name, shown) in requested {
        reply.bulk(shown);
        reply.bulk(settings::find(name).map(|it| (it.get)(node)).unwrap_or_default().as_bytes());
    }
    Ok(())
}

/// Validates a `CONFIG SET`, without any effect.
fn parse(args: Args<'_>, node: &NodeState) -> Result<Vec<Change>, Failure> {
    if !args.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    let (mut changes, mut names) = (Vec::new(), Vec::new());
    for idx in (2..args.len()).step_by(2) {
        let [name, value] = [idx, idx + 1].map(|idx| String::from_utf8_lossy(args.get(idx)));
        let name = name.to_ascii_lowercase();
        if name == requirepass::NAME {
            return Err(set_failure(&name, "set it in a command of its own"));
        }
        let setting = settings::find(&name).ok_or_else(|| {
            Failure::owned(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            ))
        })?;
        if names.contains(&setting.name) {
            return Err(set_failure(&name, "duplicate parameter"));
        }
        names.push(setting.name);
        changes.extend(setting.parse(&value, node).map_err(|reason| set_failure(&name, &reason))?);
    }
    Ok(changes)
}

/// Returns the values of a `CONFIG SET` that the cluster stores for all nodes.
pub(super) fn shared_values(args: Args<'_>, node: &NodeState) -> Result<ConfigValues, Failure> {
    let shared = parse(args, node)?.into_iter().filter(|it| it.name != MEMORY);
    Ok(shared.map(|it| (it.name.into(), Some(it.text))).collect())
}

/// `CONFIG SET`: applies all settings or none.
///
/// A [proposal](super::proposal) has normally stored the shared ones already. That is not possible
/// in a transaction, which cannot wait.
fn set(call: &mut Call<'_, '_>) -> CommandResult {
    let (node, is_stored) = (call.node, call.state.changed_count.take().is_some());
    let mut changes = parse(call.args, node)?;
    changes.retain(|it| !is_stored || it.name == MEMORY);
    // Only a transaction holds shards here.
    let is_one_server = call.access.is_replicated() && !call.state.is_cluster_view;
    if is_one_server && changes.iter().any(|it| it.name != MEMORY) {
        return Err(Failure::text(
            "ERR CONFIG SET inside MULTI would change only one node of the cluster: send it \
             outside the transaction",
        ));
    }
    let text_of = |name| changes.iter().find(|it| it.name == name).map(|it| &*it.text);
    let events =
        text_of(EVENTS).and_then(|it| it.parse().ok()).filter(|it| *it != node.broker.events());
    if let Some(policy) = text_of(EVICTION_POLICY).and_then(EvictionPolicy::stored) {
        set_policy(call, policy)?;
    }
    events.into_iter().for_each(|classes| node.broker.set_events(classes));
    changes.iter().filter(|it| it.name != EVENTS).for_each(|it| it.apply(node));
    node.tunables.unstored().extend(changes.into_iter().map(|it| (it.name.into(), Some(it.text))));
    crate::commands::connection::client::check_broadcast(call)?;
    call.reply().ok();
    Ok(())
}

pub(super) fn set_failure(name: &str, reason: &str) -> Failure {
    Failure::owned(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    ))
}
