//! The settings of Redis 8 and Valkey 9, and what becomes of each.

/// How a value becomes that of a flag.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value {
    Same,
    /// A size in the units of Redis. Zero leaves the default.
    Size,
    LogLevel,
    /// A number of replicas without the primary. Zero leaves the default.
    Replicas,
    /// `no` sets the flag.
    No,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Rule {
    /// The setting is this flag.
    Flag(&'static str, Value),
    /// Several settings make up some flags together.
    Combined,
    /// The setting is refused with this explanation, unless it has the harmless value.
    Refused { unless: Option<&'static str>, why: &'static str },
    /// The setting tunes a mechanism that Ringhold lacks, and is named in a warning.
    Ignored,
}

const fn refused(why: &'static str) -> Rule {
    Rule::Refused { unless: None, why }
}

const fn only(value: &'static str, why: &'static str) -> Rule {
    Rule::Refused { unless: Some(value), why }
}

const REPLICA: Rule = only(
    "no one",
    "nodes form a cluster with --join, and `ringhold import --follow` copies a running Redis",
);
const PASSPHRASE: Rule = refused("decrypt the key with `openssl pkey -in FILE -out new.key`");

const RULES: &[(&str, Rule)] = &[
    ("aclfile", Rule::Flag("acl-file", Value::Same)),
    ("availability-zone", Rule::Flag("zone", Value::Same)),
    ("io-threads", Rule::Flag("threads", Value::Same)),
    ("loglevel", Rule::Flag("log-level", Value::LogLevel)),
    ("maxclients", Rule::Flag("max-connections", Value::Same)),
    ("maxmemory", Rule::Flag("memory", Value::Size)),
    ("maxmemory-policy", Rule::Flag("maxmemory-policy", Value::Same)),
    ("min-replicas-to-write", Rule::Flag("min-insync", Value::Replicas)),
    ("min-slaves-to-write", Rule::Flag("min-insync", Value::Replicas)),
    ("notify-keyspace-events", Rule::Flag("notify-keyspace-events", Value::Same)),
    ("protected-mode", Rule::Flag("insecure", Value::No)),
    ("proto-max-bulk-len", Rule::Flag("max-value", Value::Size)),
    ("requirepass", Rule::Flag("requirepass", Value::Same)),
    ("timeout", Rule::Flag("idle-timeout", Value::Same)),
    ("bind", Rule::Combined),
    ("dbfilename", Rule::Combined),
    ("dir", Rule::Combined),
    ("include", Rule::Combined),
    ("port", Rule::Combined),
    ("rename-command", Rule::Combined),
    ("save", Rule::Combined),
    ("tls-auth-clients", Rule::Combined),
    ("tls-ca-cert-file", Rule::Combined),
    ("tls-cert-file", Rule::Combined),
    ("tls-key-file", Rule::Combined),
    ("tls-port", Rule::Combined),
    ("unixsocket", Rule::Combined),
    (
        "appendonly",
        only(
            "no",
            "Ringhold keeps no log of writes on disk, so a crash of its only node loses the writes \
             since the last backup. Run three nodes to survive a crash, or accept that with \
             `--appendonly no --save 60 1`, which sets --snapshot-dir and --backup-dir",
        ),
    ),
    (
        "cluster-enabled",
        only("no", "nodes form a cluster with --join, and serve its clients on --resp-cluster"),
    ),
    ("daemonize", only("no", "a node stays in the foreground: use systemd, or start it with `&`")),
    ("loadmodule", refused("Ringhold has no modules")),
    ("primaryof", REPLICA),
    ("replicaof", REPLICA),
    ("sentinel", refused("every node answers Sentinel clients on its --resp port")),
    ("slaveof", REPLICA),
    ("tls-ca-cert-dir", refused("join the certificates in one file for --tls-ca-cert-file")),
    ("tls-key-file-pass", PASSPHRASE),
    ("user", refused("move the `user` lines to a file for --acl-file")),
];

/// The ignored settings. A name that ends with a hyphen stands for all that start with it.
const IGNORED: &str = include_str!("ignored.txt");

pub(super) fn rule_of(name: &str) -> Option<Rule> {
    let matches = |known: &str| name == known || known.ends_with('-') && name.starts_with(known);
    let rule = RULES.iter().find(|(known, _)| *known == name).map(|(_, rule)| *rule);
    rule.or_else(|| IGNORED.lines().any(matches).then_some(Rule::Ignored))
}

pub(super) fn is_known(name: &str) -> bool {
    rule_of(name).is_some()
}
