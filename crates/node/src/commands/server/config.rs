//! `CONFIG`: the settings that Redis clients query, under their Redis names.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use ringhold_request::args::Args;
use ringhold_request::error::Failure;
use ringhold_request::glob::Pattern;
use ringhold_request::number;
use ringhold_shard::ShardState;
use ringhold_shard::access::with_eviction;
use ringhold_store::entry::UpdateError;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::slot::{SLOTS, Slot};
use ringhold_types::time::Duration;
use ringhold_wire::resp::table::CommandId;

use crate::commands::{Call, CommandResult};
use crate::namespaces::{EVICTION_POLICIES, NO_EVICTION, Namespace};
use crate::state::NodeState;
use crate::telemetry::slow_log;

/// Applies a new value to a setting. The error describes the accepted values.
type Setter = fn(&NodeState, &str) -> Result<(), String>;

/// A setting, identified by its Redis name.
struct Setting {
    name: &'static str,
    get: fn(&NodeState) -> String,
    /// Changes the setting at run time. `None` if the setting is immutable.
    set: Option<Setter>,
}

const fn fixed(name: &'static str, get: fn(&NodeState) -> String) -> Setting {
    Setting { name, get, set: None }
}

const SETTINGS: &[Setting] = &[
    fixed("appendonly", |_| "no".to_owned()),
    fixed("cluster-enabled", |_| "no".to_owned()),
    fixed("databases", |_| DATABASES.to_string()),
    fixed("io-threads", |node| node.workers.to_string()),
    Setting {
        name: "latency-monitor-threshold",
        get: |node| node.telemetry.spikes.threshold_ms.load(Ordering::Relaxed).to_string(),
        set: Some(|node, text| {
            let millis = parse_in_range(text, 0..=INT_MAX)?;
            node.telemetry.spikes.threshold_ms.store(millis, Ordering::Relaxed);
            Ok(())
        }),
    },
    fixed("latency-tracking", |_| "yes".to_owned()),
    fixed("latency-tracking-info-percentiles", |_| "50 99 99.9".to_owned()),
    Setting {
        name: "maxclients",
        get: |node| node.tunables.connections_max.load(Ordering::Relaxed).to_string(),
        set: Some(|node, text| {
            let count = parse_in_range(text, 1..=u32::MAX.into())?;
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            node.tunables.connections_max.store(count, Ordering::Relaxed);
            Ok(())
        }),
    },
    Setting {
        name: "maxmemory",
        get: |node| node.budget.limit().to_string(),
        set: Some(|node, text| {
            let bytes = parse_memory(text).ok_or("argument must be a memory value")?;
            node.budget.set_limit(bytes).map_err(|error| error.to_string())
        }),
    },
    // Clients are never evicted for their combined memory use.
    fixed("maxmemory-clients", |_| "0".to_owned()),
    Setting {
        name: "maxmemory-eviction-tenacity",
        get: |node| node.tunables.eviction_hints[1].load(Ordering::Relaxed).to_string(),
        set: Some(|node, text| {
            node.tunables.eviction_hints[1]
                .store(parse_in_range(text, 0..=100)?, Ordering::Relaxed);
            Ok(())
        }),
    },
    Setting {
        name: POLICY,
        get: |node| policy(node).to_owned(),
        // Only validates. The `set` handler applies the policy, because it has access to the
        // shards.
        set: Some(|_, text| match EVICTION_POLICIES.contains(&text) {
            true => Ok(()),
            false => Err(format!(
                "argument(s) must be one of the following: {}",
                EVICTION_POLICIES.join(", ")
            )),
        }),
    },
    Setting {
        name: "maxmemory-samples",
        get: |node| node.tunables.eviction_hints[0].load(Ordering::Relaxed).to_string(),
        set: Some(|node, text| {
            let count = parse_in_range(text, 1..=INT_MAX)?;
            node.tunables.eviction_hints[0].store(count, Ordering::Relaxed);
            Ok(())
        }),
    },
    Setting {
        name: EVENTS,
        get: |node| node.broker.events().to_string(),
        set: Some(|node, text| {
            let classes = text.parse()?;
            if classes != node.broker.events() {
                crate::commands::layout::require_upgrade(EVENTS, node)
                    .map_err(|it| it.text.replacen("ERR ", "", 1))?;
                node.broker.set_events(classes);
            }
            Ok(())
        }),
    },
    fixed("port", |node| node.resp_port.to_string()),
    fixed("proto-max-bulk-len", |node| node.geometry.value_len_max.to_string()),
    fixed("replica-read-only", |_| "yes".to_owned()),
    fixed("save", |_| String::new()),
    Setting {
        name: "script-timeout",
        get: |node| Duration::from_nanos(node.scripts.timeout_ns()).as_secs().to_string(),
        set: Some(|node, text| {
            let seconds = parse_in_range(text, 1..=ringhold_script::TIMEOUT_MAX.as_secs())?;
            node.scripts.set_timeout(Duration::from_secs(seconds));
            Ok(())
        }),
    },
    fixed("slave-read-only", |_| "yes".to_owned()),
    Setting {
        name: "slowlog-log-slower-than",
        get: |node| node.telemetry.slow_log.threshold_us.load(Ordering::Relaxed).to_string(),
        set: Some(|node, text| {
            let micros = number::parse_i64(text.as_bytes()).filter(|micros| *micros >= -1);
            let micros = micros.ok_or("argument must be a number of microseconds, or -1")?;
            node.telemetry.slow_log.threshold_us.store(micros, Ordering::Relaxed);
            Ok(())
        }),
    },
    Setting {
        name: "slowlog-max-len",
        get: |node| node.telemetry.slow_log.len_max().to_string(),
        set: Some(|node, text| {
            let count = parse_in_range(text, 0..=slow_log::ENTRIES_MAX)?;
            node.telemetry.slow_log.set_len_max(count.try_into().unwrap_or(usize::MAX));
            Ok(())
        }),
    },
    Setting {
        name: "timeout",
        get: |node| (node.tunables.idle_timeout_ms.load(Ordering::Relaxed) / 1000).to_string(),
        set: Some(|node, text| {
            let seconds = parse_in_range(text, 0..=INT_MAX)?;
            node.tunables.idle_timeout_ms.store(seconds * 1000, Ordering::Relaxed);
            Ok(())
        }),
    },
];

/// The upper bound that Redis accepts for most settings.
const INT_MAX: u64 = i32::MAX as u64;

const POLICY: &str = "maxmemory-policy";
/// The only setting whose value is case-sensitive.
const EVENTS: &str = "notify-keyspace-events";

/// Returns the Redis name of the eviction policy: `noeviction` if no database evicts.
pub(crate) fn policy(node: &NodeState) -> &'static str {
    let mut databases =
        node.namespaces.all().into_iter().filter(|namespace| namespace.id.0 < DATABASES);
    databases.find(|it| it.policy.is_evicted).map_or(NO_EVICTION, |it| it.eviction_name)
}

/// Like [`policy`], but a `single` database reports its own, as one Redis would. Libraries that
/// cannot tolerate eviction check this in `INFO`.
pub(crate) fn selected_policy(call: &Call<'_, '_>) -> &'static str {
    if call.home_slot().is_none() {
        return policy(call.node);
    }
    let mut all = call.node.namespaces.all().into_iter();
    let evicting = all.find(|it| it.id == call.session.namespace && it.policy.is_evicted);
    evicting.map_or(NO_EVICTION, |it| it.eviction_name)
}

/// Sets the eviction policy of all databases. Rolls back if a shard runs out of memory.
fn set_policy(call: &mut Call<'_, '_>, name: &'static str) -> CommandResult {
    let before = call.node.namespaces.all();
    let name = (name != NO_EVICTION).then_some(name);
    for id in (0..DATABASES).map(NamespaceId) {
        let Some(namespace) = call.node.namespaces.set_eviction(id, name) else { continue };
        if let Err(error) = configure_shards(call, &namespace) {
            for old in before.iter().filter(|old| old.id <= id) {
                let name = old.policy.is_evicted.then_some(old.eviction_name);
                if let Some(namespace) = call.node.namespaces.set_eviction(old.id, name) {
                    // A shard that has no memory for the rollback never received the change.
                    let _is_applied: Result<(), _> = configure_shards(call, &namespace);
                }
            }
            return Err(error.into());
        }
    }
    Ok(())
}

/// Applies a database's settings to every shard. Later ticks evict any excess over the quota.
fn configure_shards(call: &mut Call<'_, '_>, namespace: &Namespace) -> Result<(), UpdateError> {
    let now = call.now;
    // The first N slots map to the N shards, one each.
    for slot in (0..SLOTS).filter_map(Slot::new).take(call.access.shards().count()) {
        let quota = namespace.quota_in(slot.index(), call.access.shards());
        call.access.write(slot, |shard, locks| {
            let configure = |shard: &mut ShardState| {
                shard.configure(namespace.id, quota, namespace.eviction(), now)
            };
            with_eviction(locks, shard, now, configure).map(|_is_within| ())
        })?;
    }
    Ok(())
}

/// Parses an integer within `range`. The error messages match those of Redis.
fn parse_in_range(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let number =
        number::parse_i64(text.as_bytes()).ok_or("argument couldn't be parsed into an integer")?;
    u64::try_from(number).ok().filter(|number| range.contains(number)).ok_or_else(|| {
        format!("argument must be between {} and {} inclusive", range.start(), range.end())
    })
}

/// Parses a byte count in `redis.conf` notation: `100mb` is 100 × 2^20, `100m` is 100 × 10^6.
fn parse_memory(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let digits = text.trim_end_matches(|byte: char| byte.is_ascii_alphabetic());
    let unit: u64 = match &text[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number::parse_u64(digits.as_bytes())?.checked_mul(unit)
}

/// `CONFIG GET | SET | RESETSTAT | HELP`
pub(crate) fn config(call: &mut Call<'_, '_>) -> CommandResult {
    let sub = call.args.get(1).to_ascii_lowercase();
    match sub.as_slice() {
        b"get" => get(call)?,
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
    let mut is_requested = [false; SETTINGS.len()];
    for idx in 2..call.args.len() {
        let pattern = call.args.get(idx).to_ascii_lowercase();
        let pattern = Pattern::new(&pattern)?;
        for (is_requested, setting) in is_requested.iter_mut().zip(SETTINGS) {
            *is_requested |= pattern.matches(setting.name.as_bytes());
        }
    }
    let requested: Vec<_> = SETTINGS
        .iter()
        .zip(is_requested)
        .filter_map(|(setting, is)| is.then_some(setting))
        .collect();
    let node = call.node;
    let mut reply = call.reply();
    reply.map(requested.len());
    for setting in requested {
        reply.bulk(setting.name.as_bytes());
        reply.bulk((setting.get)(node).as_bytes());
    }
    Ok(())
}

/// Returns the part of a valid `CONFIG SET` that applies to every node, or `None` if there is none.
/// `maxmemory` is left out, because machines differ.
pub(crate) fn shared_config_set(args: Args<'_>) -> Option<Vec<&[u8]>> {
    let names = (2..args.len()).step_by(2).filter(|&idx| !args.is(idx, "maxmemory"));
    let idxs = [0, 1].into_iter().chain(names.flat_map(|idx| [idx, idx + 1]));
    let shared: Vec<_> = idxs.map(|idx| args.get(idx)).collect();
    (args.len().is_multiple_of(2) && shared.len() > 2).then_some(shared)
}

/// `CONFIG SET`: applies all settings or none. If a value is rejected, earlier changes are rolled
/// back.
fn set(call: &mut Call<'_, '_>) -> CommandResult {
    if !call.args.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    }
    let arg = |idx: usize| String::from_utf8_lossy(call.args.get(idx)).to_ascii_lowercase();
    let (mut changes, mut names) = (Vec::new(), Vec::new());
    for idx in (2..call.args.len()).step_by(2) {
        let name = arg(idx);
        let setting = SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| {
            Failure::owned(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            ))
        })?;
        let value = if name == EVENTS {
            String::from_utf8_lossy(call.args.get(idx + 1)).into()
        } else {
            arg(idx + 1)
        };
        if names.contains(&setting.name) {
            return Err(set_failure(setting, "duplicate parameter"));
        }
        names.push(setting.name);
        match setting.set {
            Some(change) => changes.push((setting, change, value)),
            // Setting an immutable parameter to its current value succeeds.
            None if (setting.get)(call.node) == value => {}
            None => return Err(set_failure(setting, "can't set immutable config")),
        }
    }
    // Only a transaction holds shards here.
    let is_one_server = call.access.is_replicated() && !call.session.is_cluster_view;
    if is_one_server && changes.iter().any(|(setting, ..)| setting.name != "maxmemory") {
        return Err(Failure::text(
            "ERR CONFIG SET inside MULTI would change only one node of the cluster: send it \
             outside the transaction",
        ));
    }
    let mut changed: Vec<(Setter, String)> = Vec::new();
    let mut policy = None;
    let undo = |node: &NodeState, changed: Vec<(Setter, String)>| {
        for (change, before) in changed.into_iter().rev() {
            let _is_restored: Result<(), _> = change(node, &before);
        }
    };
    for (setting, change, value) in changes {
        let before = (setting.get)(call.node);
        if let Err(reason) = change(call.node, &value) {
            undo(call.node, changed);
            return Err(set_failure(setting, &reason));
        }
        changed.push((change, before));
        if setting.name == POLICY {
            policy = EVICTION_POLICIES.into_iter().find(|name| *name == value);
        }
    }
    // Apply the policy last, because its effects on the shards cannot be undone.
    if let Some(policy) = policy
        && let Err(failure) = set_policy(call, policy)
    {
        undo(call.node, changed);
        return Err(failure);
    }
    crate::commands::connection::client::check_broadcast(call)?;
    call.reply().ok();
    Ok(())
}

fn set_failure(setting: &Setting, reason: &str) -> Failure {
    Failure::owned(format!(
        "ERR CONFIG SET failed (possibly related to argument '{}') - {reason}",
        setting.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_sizes_parse_as_in_redis() {
        for (text, bytes) in [
            ("100", Some(100)),
            ("1kb", Some(1024)),
            ("1K", Some(1000)),
            ("2GB", Some(2 << 30)),
            ("x", None),
            ("", None),
            ("1tb", None),
            ("-1", None),
        ] {
            assert_eq!(parse_memory(text), bytes, "{text}");
        }
        assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
    }
}
