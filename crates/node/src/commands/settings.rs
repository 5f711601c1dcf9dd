//! The settings that Redis clients query and change, under their Redis names.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringhold_cluster::map::config::{EVICTION_POLICY, FORMER_DEFAULT};
use ringhold_request::number::{self, parse_memory};
use ringhold_shard::messaging::events::EventClasses;
use ringhold_shard::write_log::Scope;
use ringhold_types::id::NamespaceId;
use ringhold_types::limits::DATABASES;
use ringhold_types::size::ByteSize;
use ringhold_wire::rdb::writer::Format;

use crate::namespaces::EVICTION_POLICIES;
use crate::output_limits::OutputLimits;
use crate::state::NodeState;
use crate::telemetry::{lock, slow_log};
use crate::timeouts::FAILOVER_TIMEOUT_SECONDS;

/// The only setting that applies to one node, because machines differ.
pub(crate) const MEMORY: &str = "maxmemory";
pub(crate) const EVENTS: &str = "notify-keyspace-events";
/// The services that Sentinel clients may ask for, as `NAME` or `NAME=DATABASE`.
const SENTINEL_NAMES: &str = "sentinel-names";
/// The upper bound that Redis accepts for most settings.
const INT_MAX: u64 = i32::MAX as u64;
/// Maximum length of a value, in bytes.
const TEXT_LEN_MAX: usize = 128;

const OUTPUT_LIMITS: &str = "client-output-buffer-limit";
/// The values of `loglevel`, starting with the default.
const LOG_LEVELS: [&str; 5] = ["notice", "debug", "verbose", "warning", "nothing"];
/// The values of `rdb-format`.
const RDB_FORMATS: [(&str, Option<Format>); 4] = [
    ("auto", None),
    ("redis-7.0", Some(Format::Redis70)),
    ("redis-7.4", Some(Format::Redis74)),
    ("valkey-9", Some(Format::Valkey9)),
];

type Getter = fn(&NodeState) -> String;
/// The error describes the accepted values.
type Parser = fn(&str) -> Result<u64, String>;
type Setter = fn(&NodeState, u64);

pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) get: Getter,
    /// `None` if the setting is immutable.
    change: Option<(Parser, Setter)>,
}

/// A valid new value of a setting.
pub(crate) struct Change {
    pub(crate) name: &'static str,
    pub(crate) text: Arc<str>,
    value: u64,
    set: Setter,
}

const fn fixed(name: &'static str, get: Getter) -> Setting {
    Setting { name, get, change: None }
}

const fn mutable(name: &'static str, get: Getter, parse: Parser, set: Setter) -> Setting {
    Setting { name, get, change: Some((parse, set)) }
}

/// Returns the name and the meaning of the format in which `SYNC` sends its file.
pub(crate) fn rdb_format(node: &NodeState) -> (&'static str, Option<Format>) {
    RDB_FORMATS[usize::try_from(node.tunables.rdb_format.load(Relaxed)).unwrap_or(0)]
}

/// Valkey's other names for settings. Only the second of each pair is stored.
pub(crate) const ALIASES: [(&str, &str); 3] = [
    ("busy-reply-threshold", "lua-time-limit"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
];

/// The setting for the threshold of a log of requests.
macro_rules! log_threshold {
    ($name:literal, $($log:tt)+) => {
        mutable(
            $name,
            |node| node.telemetry.$($log)+.threshold.load(Relaxed).to_string(),
            |text| {
                let value = number::parse_i64(text.as_bytes()).filter(|value| *value >= -1);
                Ok(value.ok_or("argument must be a number of microseconds or bytes, or -1")?.cast_unsigned())
            },
            |node, value| node.telemetry.$($log)+.threshold.store(value.cast_signed(), Relaxed),
        )
    };
}

/// The setting for the capacity of a log of requests.
macro_rules! log_len {
    ($name:literal, $($log:tt)+) => {
        mutable(
            $name,
            |node| node.telemetry.$($log)+.len_max().to_string(),
            |text| parse_in_range(text, 0..=slow_log::ENTRIES_MAX),
            |node, count| node.telemetry.$($log)+.set_len_max(count.try_into().unwrap_or(usize::MAX)),
        )
    };
}

pub(crate) const SETTINGS: &[Setting] = &[
    fixed("acl-pubsub-default", |node| node.users.local().channel_default.rule().to_owned()),
    mutable(
        "acllog-max-len",
        |node| node.users.denials.len_max().to_string(),
        |text| parse_in_range(text, 0..=slow_log::ENTRIES_MAX),
        |node, count| node.users.denials.set_len_max(count.try_into().unwrap_or(usize::MAX)),
    ),
    fixed("appendonly", |node| {
        if node.write_log.summary().scope == Scope::All { "yes" } else { "no" }.to_owned()
    }),
    // Its value is no number, so `Change::apply` sets it.
    mutable(
        OUTPUT_LIMITS,
        |node| lock(&node.tunables.output).limits.to_string(),
        |text| Ok(OutputLimits::default().with(text).map(|_| 0)?),
        |_, _| {},
    ),
    fixed("cluster-enabled", |_| "no".to_owned()),
    log_len!("commandlog-large-reply-max-len", large_logs[1]),
    log_len!("commandlog-large-request-max-len", large_logs[0]),
    log_threshold!("commandlog-reply-larger-than", large_logs[1]),
    log_threshold!("commandlog-request-larger-than", large_logs[0]),
    fixed("databases", |node| node.tunables.database_count.load(Relaxed).to_string()),
    mutable(
        "failover-timeout",
        |node| (node.tunables.failover_timeout_ms.load(Relaxed) / 1000).to_string(),
        |text| parse_in_range(text, FAILOVER_TIMEOUT_SECONDS),
        |node, seconds| node.tunables.failover_timeout_ms.store(seconds * 1000, Relaxed),
    ),
    fixed("io-threads", |node| node.workers.to_string()),
    mutable(
        "latency-monitor-threshold",
        |node| node.telemetry.spikes.threshold_ms.load(Relaxed).to_string(),
        |text| parse_in_range(text, 0..=INT_MAX),
        |node, value| node.telemetry.spikes.threshold_ms.store(value, Relaxed),
    ),
    fixed("latency-tracking", |_| "yes".to_owned()),
    fixed("latency-tracking-info-percentiles", |_| "50 99 99.9".to_owned()),
    mutable(
        "loglevel",
        |node| log_level(node).to_owned(),
        |text| parse_word(text, &LOG_LEVELS),
        |node, idx| {
            if node.tunables.log_level.swap(idx, Relaxed) != idx {
                node.tunables.on_log_level.get().inspect(|it| it(log_level(node)));
            }
        },
    ),
    mutable(
        "lua-time-limit",
        |node| node.scripts.timeout_min_ms.load(Relaxed).to_string(),
        |text| parse_in_range(text, 0..=ringhold_script::TIMEOUT_MAX.as_secs() * 1000),
        |node, millis| node.scripts.timeout_min_ms.store(millis, Relaxed),
    ),
    mutable(
        "maxclients",
        |node| node.tunables.connections_max.load(Relaxed).to_string(),
        |text| parse_in_range(text, 1..=u32::MAX.into()),
        |node, count| {
            // The value is stored for all nodes, whose limits on open files may differ.
            let ceiling = node.tunables.connections_ceiling.get().copied().unwrap_or(usize::MAX);
            let count = ceiling.min(count.try_into().unwrap_or(usize::MAX));
            node.tunables.connections_max.store(count, Relaxed);
        },
    ),
    mutable(
        MEMORY,
        |node| node.budget.limit().to_string(),
        |text| parse_memory(text).ok_or_else(|| "argument must be a memory value".to_owned()),
        |node, bytes| node.budget.set_limit(bytes).expect("the limit has been checked"),
    ),
    // Clients are never evicted for their combined memory use.
    fixed("maxmemory-clients", |_| "0".to_owned()),
    mutable(
        "maxmemory-eviction-tenacity",
        |node| node.tunables.eviction_hints[1].load(Relaxed).to_string(),
        |text| parse_in_range(text, 0..=100),
        |node, value| node.tunables.eviction_hints[1].store(value, Relaxed),
    ),
    // The callers apply the policy, because that takes the shards.
    mutable(
        EVICTION_POLICY,
        |node| node.namespaces.policy().name.to_owned(),
        |text| match text {
            FORMER_DEFAULT => Ok(0),
            _ => parse_word(text, &EVICTION_POLICIES),
        },
        |_, _| {},
    ),
    mutable(
        "maxmemory-samples",
        |node| node.tunables.eviction_hints[0].load(Relaxed).to_string(),
        |text| parse_in_range(text, 1..=INT_MAX),
        |node, value| node.tunables.eviction_hints[0].store(value, Relaxed),
    ),
    mutable(
        EVENTS,
        |node| node.broker.events().to_string(),
        |text| Ok(text.parse::<EventClasses>()?.0.into()),
        |node, bits| node.broker.preset_events(EventClasses(bits.try_into().unwrap_or(0))),
    ),
    fixed("port", |node| node.resp_port.to_string()),
    fixed("proto-max-bulk-len", |node| node.geometry.value_len_max.to_string()),
    mutable(
        "rdb-format",
        |node| rdb_format(node).0.to_owned(),
        |text| {
            let idx = RDB_FORMATS.iter().position(|it| it.0.eq_ignore_ascii_case(text));
            Ok(idx.ok_or("argument must be auto, redis-7.0, redis-7.4 or valkey-9")? as u64)
        },
        |node, idx| node.tunables.rdb_format.store(idx, Relaxed),
    ),
    fixed("replica-read-only", |_| "yes".to_owned()),
    fixed("save", save_points),
    mutable(
        "script-timeout",
        |node| node.scripts.timeout().as_secs().to_string(),
        |text| parse_in_range(text, 1..=ringhold_script::TIMEOUT_MAX.as_secs()),
        |node, seconds| node.scripts.set_timeout(Duration::from_secs(seconds)),
    ),
    // Its users read it from the map.
    mutable(SENTINEL_NAMES, sentinel_names, check_sentinel_names, |_, _| {}),
    fixed("slave-read-only", |_| "yes".to_owned()),
    log_threshold!("slowlog-log-slower-than", slow_log),
    log_len!("slowlog-max-len", slow_log),
    mutable(
        "tcp-keepalive",
        |node| node.tunables.keepalive_secs.load(Relaxed).to_string(),
        |text| parse_in_range(text, 0..=i16::MAX as u64),
        |node, seconds| node.tunables.keepalive_secs.store(seconds, Relaxed),
    ),
    mutable(
        "timeout",
        |node| (node.tunables.idle_timeout_ms.load(Relaxed) / 1000).to_string(),
        |text| parse_in_range(text, 0..=INT_MAX),
        |node, seconds| node.tunables.idle_timeout_ms.store(seconds * 1000, Relaxed),
    ),
    mutable(
        "tracking-table-max-keys",
        |node| node.broker.tracked_count_max().to_string(),
        |text| parse_in_range(text, 0..=i64::MAX as u64),
        |node, count| node.broker.limit_tracked_keys(count),
    ),
];

impl Setting {
    /// Validates a value. Returns `None` for the current value of an immutable setting.
    pub(crate) fn parse(&self, text: &str, node: &NodeState) -> Result<Option<Change>, String> {
        let is_case_sensitive = matches!(self.name, EVENTS | SENTINEL_NAMES);
        let text = if is_case_sensitive { text.to_owned() } else { text.to_ascii_lowercase() };
        let Some((parse, set)) = self.change else {
            return if (self.get)(node) == text {
                Ok(None)
            } else {
                Err("can't set immutable config".into())
            };
        };
        let value = parse(&text)?;
        // The classes that a value does not name keep their limits.
        let text = match self.name {
            OUTPUT_LIMITS => lock(&node.tunables.output).limits.with(&text)?.to_string(),
            _ => text,
        };
        if text.len() > TEXT_LEN_MAX {
            return Err(format!("argument must be at most {TEXT_LEN_MAX} bytes long"));
        }
        if self.name == MEMORY {
            node.budget.check_limit(value).map_err(|error| error.to_string())?;
        }
        Ok(Some(Change { name: self.name, text: text.into(), value, set }))
    }
}

impl Change {
    pub(crate) fn apply(&self, node: &NodeState) {
        if self.name == OUTPUT_LIMITS {
            let limits =
                OutputLimits::default().with(&self.text).expect("the text has been parsed");
            lock(&node.tunables.output).set(limits, &node.broker);
        }
        (self.set)(node, self.value);
    }
}

/// Returns why this node may not take a memory limit of `limit` bytes that was not chosen for its
/// machine, or `None` if it may.
#[must_use]
pub fn memory_obstacle(node: &NodeState, limit: u64) -> Option<String> {
    let current = node.budget.limit();
    let limit_max = (node.budget.process().spare().saturating_add(current) / 5 * 4).max(current);
    if limit > limit_max {
        let limit_max = ByteSize(limit_max);
        return Some(format!("its machine or container allows {limit_max}: choose at most that"));
    }
    if limit < current && node.budget.committed() > limit / 4 * 3 {
        let len = ByteSize(node.budget.committed());
        return Some(format!("entries that may not be evicted take {len}: choose a third more"));
    }
    node.budget.check_limit(limit).err().map(|error| error.to_string())
}

/// Validates a value for [`preset`].
///
/// # Errors
///
/// A message that describes the accepted values.
pub fn check_preset(name: &str, text: &str) -> Result<(), String> {
    let (parse, _) = find(name).and_then(|it| it.change).ok_or("it cannot be changed")?;
    parse(&text.to_ascii_lowercase()).map(drop)
}

/// Sets the value that a starting node has while the cluster stores none.
///
/// # Errors
///
/// A message that describes the accepted values.
pub fn preset(name: &str, text: &str, node: &NodeState) -> Result<(), String> {
    find(name).ok_or("it is unknown")?.parse(text, node)?.inspect(|it| it.apply(node));
    Ok(())
}

fn log_level(node: &NodeState) -> &'static str {
    LOG_LEVELS[usize::try_from(node.tunables.log_level.load(Relaxed)).unwrap_or(0)]
}

pub(crate) fn find(name: &str) -> Option<&'static Setting> {
    let name = ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |it| it.1);
    SETTINGS.iter().find(|setting| setting.name == name)
}

fn shared() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|it| it.change.is_some() && it.name != MEMORY)
}

/// Returns the names of the settings that a cluster can store.
pub(crate) fn shared_names() -> impl Iterator<Item = &'static str> {
    shared().map(|setting| setting.name)
}

/// Returns whether a cluster can store the setting called `name`.
#[must_use]
pub fn is_shared(name: &str) -> bool {
    shared().any(|it| it.name == name)
}

/// Returns this node's values of the settings that a cluster can store.
#[must_use]
pub fn shared_values(node: &NodeState) -> BTreeMap<&'static str, String> {
    shared().map(|it| (it.name, (it.get)(node))).collect()
}

/// Returns a value in the form in which a cluster stores it.
///
/// # Errors
///
/// A message that lists the accepted names or values.
pub fn check_shared(
    name: &str,
    text: Option<&str>,
    node: &NodeState,
) -> Result<Option<Arc<str>>, String> {
    let Some(setting) = shared().find(|it| it.name == name) else {
        let names = Vec::from_iter(shared_names()).join(", ");
        return Err(format!("unknown setting {name}: expected one of {names}"));
    };
    let change = text.map(|text| setting.parse(text, node)).transpose();
    Ok(change.map_err(|why| format!("{name}: {why}"))?.flatten().map(|it| it.text))
}

/// Describes the backup schedule as Redis does: every so many seconds, after at least 0 changes.
fn save_points(node: &NodeState) -> String {
    let interval = node.latest_view.get().and_then(|view| view.map.backup_interval());
    interval.map(|it| format!("{} 0", it.as_secs())).unwrap_or_default()
}

fn sentinel_names(node: &NodeState) -> String {
    let view = node.latest_view.get();
    let stored = view.as_ref().and_then(|it| it.map.config().values.get(SENTINEL_NAMES));
    stored.map_or("mymaster", |it| it).to_owned()
}

/// Returns the configured Sentinel services with their databases.
pub(crate) fn sentinel_services(node: &NodeState) -> Vec<(String, NamespaceId)> {
    parse_services(&sentinel_names(node)).unwrap_or_default()
}

fn check_sentinel_names(text: &str) -> Result<u64, String> {
    parse_services(text).map(|_| 0).ok_or_else(|| {
        "argument must list names of letters, digits, '-', '_' and '.', each with an optional \
         database from 0 to 15, as in cache,queues=1"
            .to_owned()
    })
}

fn parse_services(text: &str) -> Option<Vec<(String, NamespaceId)>> {
    let parse = |item: &str| {
        let (name, database) = item.split_once('=').unwrap_or((item, "0"));
        let database = database.parse().ok().filter(|it| *it < DATABASES)?;
        let is_word = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
        (is_word && !name.is_empty()).then(|| (name.to_owned(), NamespaceId(database)))
    };
    text.split([',', ' ']).filter(|it| !it.is_empty()).map(parse).collect()
}

/// Returns the index of one of `words`.
fn parse_word(text: &str, words: &[&str]) -> Result<u64, String> {
    let idx = words.iter().position(|name| *name == text).map(|idx| idx as u64);
    idx.ok_or_else(|| format!("argument(s) must be one of the following: {}", words.join(", ")))
}

/// Parses an integer within `range`. The error messages match those of Redis.
fn parse_in_range(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let number =
        number::parse_i64(text.as_bytes()).ok_or("argument couldn't be parsed into an integer")?;
    u64::try_from(number).ok().filter(|number| range.contains(number)).ok_or_else(|| {
        format!("argument must be between {} and {} inclusive", range.start(), range.end())
    })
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
