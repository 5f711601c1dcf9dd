//! The settings of Redis 8 and Valkey 9, and what becomes of each.

/// How a value becomes that of a flag.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value {
    Same,
    /// A size in the units of Redis. Zero leaves the default.
    Size,
    LogLevel,
    LogFormat,
    /// A file, relative to `dir`.
    Path,
    /// Permissions in octal. Zero leaves the default.
    Mode,
    /// A number of replicas without the primary. Zero leaves the default.
    Replicas,
    /// A number of databases.
    Databases,
    /// `no` sets the flag.
    No,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Rule {
    /// The setting is this flag.
    Flag(&'static str, Value),
    /// Like `Flag`, but it protects nothing, so a value that the flag lacks is only a warning.
    Optional(&'static str, Value),
    /// The setting is the initial value of that of `CONFIG SET`.
    Preset,
    /// Several settings make up some flags together.
    Combined,
    /// Ignoring the setting would lose data or weaken access, unless it has one of these values.
    Refused { unless: &'static [&'static str], why: &'static str },
    /// The setting gets a warning of its own, unless it has a value that a node meets anyway.
    Unmet { unless: &'static [&'static str], why: &'static str },
    /// The setting tunes a mechanism that Ringhold lacks, and is named in a warning.
    Ignored,
}

const fn refused(why: &'static str) -> Rule {
    Rule::Refused { unless: &[], why }
}

const fn only(unless: &'static [&'static str], why: &'static str) -> Rule {
    Rule::Refused { unless, why }
}

const fn unmet(unless: &'static [&'static str], why: &'static str) -> Rule {
    Rule::Unmet { unless, why }
}

const REPLICA: Rule = only(
    &["no one"],
    "nodes form a cluster with --join, and `ringhold import --follow` copies a running Redis",
);
const CIPHERS: Rule = unmet(&[""], "a node offers only ECDHE with AEAD ciphers");

/// A name that ends with a hyphen stands for all that start with it.
const RULES: &[(&str, Rule)] = &[
    ("aclfile", Rule::Flag("acl-file", Value::Path)),
    ("availability-zone", Rule::Flag("zone", Value::Same)),
    ("databases", Rule::Flag("database-count", Value::Databases)),
    ("io-threads", Rule::Flag("threads", Value::Same)),
    ("log-format", Rule::Optional("log-format", Value::LogFormat)),
    ("logfile", Rule::Optional("logfile", Value::Path)),
    ("loglevel", Rule::Optional("log-level", Value::LogLevel)),
    ("maxclients", Rule::Flag("max-connections", Value::Same)),
    ("maxmemory", Rule::Flag("memory", Value::Size)),
    ("maxmemory-policy", Rule::Flag("maxmemory-policy", Value::Same)),
    ("min-replicas-to-write", Rule::Flag("min-insync", Value::Replicas)),
    ("min-slaves-to-write", Rule::Flag("min-insync", Value::Replicas)),
    ("notify-keyspace-events", Rule::Flag("notify-keyspace-events", Value::Same)),
    ("pidfile", Rule::Optional("pidfile", Value::Path)),
    ("protected-mode", Rule::Flag("insecure", Value::No)),
    ("proto-max-bulk-len", Rule::Flag("max-value", Value::Size)),
    ("requirepass", Rule::Flag("requirepass", Value::Same)),
    ("timeout", Rule::Flag("idle-timeout", Value::Same)),
    ("unixsocketperm", Rule::Flag("socket-mode", Value::Mode)),
    ("acllog-max-len", Rule::Preset),
    ("busy-reply-threshold", Rule::Preset),
    ("client-output-buffer-limit", Rule::Preset),
    ("commandlog-", Rule::Preset),
    ("latency-monitor-threshold", Rule::Preset),
    ("lua-time-limit", Rule::Preset),
    ("maxmemory-eviction-tenacity", Rule::Preset),
    ("maxmemory-samples", Rule::Preset),
    ("slowlog-", Rule::Preset),
    ("tcp-keepalive", Rule::Preset),
    ("tracking-table-max-keys", Rule::Preset),
    ("acl-pubsub-default", Rule::Combined),
    ("appenddirname", Rule::Combined),
    ("appendfilename", Rule::Combined),
    ("bind", Rule::Combined),
    ("dbfilename", Rule::Combined),
    ("dir", Rule::Combined),
    ("include", Rule::Combined),
    ("port", Rule::Combined),
    ("rename-command", Rule::Combined),
    ("appendfsync", Rule::Combined),
    ("appendonly", Rule::Combined),
    ("save", Rule::Combined),
    ("tls-auth-clients", Rule::Combined),
    ("tls-ca-cert-file", Rule::Combined),
    ("tls-cert-file", Rule::Combined),
    ("tls-key-file", Rule::Combined),
    ("tls-port", Rule::Combined),
    ("tls-protocols", Rule::Combined),
    ("unixsocket", Rule::Combined),
    ("user", Rule::Combined),
    (
        "cluster-enabled",
        only(&["no"], "nodes form a cluster with --join, and serve its clients on --resp-cluster"),
    ),
    ("primaryof", REPLICA),
    ("replicaof", REPLICA),
    ("sentinel", refused("every node answers Sentinel clients on its --resp port")),
    ("slaveof", REPLICA),
    ("client-default-resp", unmet(&["2"], "clients choose their protocol with HELLO")),
    ("client-query-buffer-limit", unmet(&["1gb"], "use --max-pipeline instead")),
    ("daemonize", unmet(&["no"], "a node stays in the foreground: use systemd, or add `&`")),
    ("latency-tracking-info-percentiles", unmet(&["50 99 99.9"], "use LATENCY HISTOGRAM instead")),
    ("loadmodule", unmet(&[], "Ringhold has no modules, so their commands are unknown")),
    ("locale-collate", unmet(&["", "c", "c.utf-8", "posix"], "strings are compared as bytes")),
    ("log-timestamp-format", unmet(&["legacy", "iso8601"], "times are logged as iso8601")),
    ("maxmemory-clients", unmet(&["0"], "use --max-in-flight instead")),
    ("oom-score-adj", unmet(&["no"], "set the score in systemd or in the container's settings")),
    ("shutdown-on-", unmet(&["default", "save"], "of its options, only `save` has an effect")),
    ("stop-writes-on-bgsave-error", unmet(&["no"], "watch rdb_last_bgsave_status instead")),
    ("supervised", unmet(&["no", "auto", "systemd"], "a node notifies only systemd")),
    ("syslog-enabled", unmet(&["no"], "collect standard error, or set logfile")),
    ("tls-auth-clients-user", unmet(&["off"], "clients log in with a password")),
    ("tls-ca-cert-dir", unmet(&[""], "join the certificates in one file for tls-ca-cert-file")),
    ("tls-ciphers", CIPHERS),
    ("tls-ciphersuites", CIPHERS),
    ("tls-key-file-pass", unmet(&[""], "decrypt the key: `openssl pkey -in FILE -out new.key`")),
    ("unixsocketgroup", unmet(&[""], "no group gets access: remove it, and run with that group")),
];

/// The names of the ignored settings, in the same form.
const IGNORED: &str = include_str!("ignored.txt");

pub(super) fn rule_of(name: &str) -> Option<Rule> {
    let matches = |known: &str| name == known || known.ends_with('-') && name.starts_with(known);
    let rule = RULES.iter().find(|(known, _)| matches(known)).map(|(_, rule)| *rule);
    rule.or_else(|| IGNORED.lines().any(matches).then_some(Rule::Ignored))
}

pub(super) fn is_known(name: &str) -> bool {
    rule_of(name).is_some()
}
