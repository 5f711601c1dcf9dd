//! `ringhold config`: prints the effective `serve` settings and the source of each.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use ringhold::settings::{
    Alone, BrokenLog, ByteCount, ConfigFile, Drain, Duty, IoUring, ListenAddress, NodeConfig,
    Settings,
};
use ringhold_types::size::ByteSize;
use serde_json::{Map, Value, json};

use crate::log::LogArgs;
use crate::serve::{ServeArgs, check, settings};
use crate::{Exit, print_stdout};

/// The flags of `config`: all flags of `serve`, plus the output format.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConfigArgs {
    /// Print the effective settings and the source of each (the default action)
    #[arg(long)]
    show: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    serve: ServeArgs,
}

/// A setting's flag name, its value, and whether the configuration file sets it.
type SettingRow = (&'static str, Value, bool);

/// Runs `ringhold config`. `matches` must be the subcommand's matches.
pub(crate) fn show(args: &ConfigArgs, matches: &ArgMatches) -> anyhow::Result<Exit> {
    let file = args.serve.read_file()?;
    let effective = settings(args.serve.clone())?;
    check(&effective, args.serve.config())?;
    let mut all = Map::new();
    let rows = [
        basic_rows(&effective, &file),
        other_rows(&effective, args.serve.log, &file),
        security_rows(&effective, &file),
    ];
    for (name, value, is_in_file) in rows.into_iter().flatten() {
        let origin = match matches.value_source(&name.replace('-', "_")) {
            Some(ValueSource::CommandLine) => "command line".to_owned(),
            Some(ValueSource::EnvVariable) => {
                format!("environment: RINGHOLD_{}", name.replace('-', "_").to_ascii_uppercase())
            }
            _ if is_in_file => {
                let path = args.serve.config().map(|path| path.display().to_string());
                format!("file: {}", path.unwrap_or_default())
            }
            _ => "default".to_owned(),
        };
        if args.json {
            all.insert(name.to_owned(), json!({ "value": value, "origin": origin }));
        } else if value.is_null() {
            print_stdout(format!("# {name} is not set\n"))?;
        } else {
            // Use the configuration file's syntax, so that the output is a valid file.
            // A size that has no exact unit stays in bytes, with the rounded size in the comment.
            let is_size = matches!(name, "memory" | "max-value" | "max-in-flight" | "max-pipeline");
            let len = value.as_str().filter(|_| is_size).and_then(|text| text.parse().ok());
            let size = len.map(|len| format!(" ({})", ByteSize(len))).unwrap_or_default();
            print_stdout(format!("{:<58} # {origin}{size}\n", format!("{name} = {value}")))?;
        }
    }
    if args.json {
        print_stdout(format!("{}\n", Value::Object(all)))?;
    }
    Ok(Exit::Done)
}

fn security_rows(config: &NodeConfig, file: &ConfigFile) -> Vec<SettingRow> {
    let paths = [
        ("tls-cert-file", &config.tls_cert_file, &file.tls_cert_file),
        ("tls-key-file", &config.tls_key_file, &file.tls_key_file),
        ("tls-client-ca-file", &config.tls_client_ca_file, &file.tls_client_ca_file),
        ("acl-file", &config.acl_file, &file.acl_file),
        ("audit-log", &config.audit_log, &file.audit_log),
        ("snapshot-dir", &config.snapshot_dir, &file.snapshot_dir),
        ("backup-dir", &config.backup_dir, &file.backup_dir),
        ("peer-tls-cert-file", &config.peer_tls_cert_file, &file.peer_tls_cert_file),
        ("peer-tls-key-file", &config.peer_tls_key_file, &file.peer_tls_key_file),
        ("peer-tls-ca-file", &config.peer_tls_ca_file, &file.peer_tls_ca_file),
    ];
    let mut rows = Vec::from(paths.map(|(name, path, in_file)| {
        (name, path.as_ref().map(|it| it.display().to_string()).into(), in_file.is_some())
    }));
    for (name, addresses, in_file) in [
        ("admin", &config.admin, &file.admin),
        ("memcached", &config.memcached, &file.memcached),
        ("resp-sentinel", &config.resp_sentinel, &file.resp_sentinel),
        ("resp-replica", &config.resp_replica, &file.resp_replica),
    ] {
        rows.push((name, addresses.iter().map(ToString::to_string).collect(), in_file.is_some()));
    }
    let optional = config.allow_without.iter().map(ToString::to_string).collect();
    rows.push(("allow-without", optional, file.allow_without.is_some()));
    rows.push((
        "allow-plain-peers",
        config.allow_plain_peers.into(),
        file.allow_plain_peers.is_some(),
    ));
    rows
}

fn other_rows(config: &NodeConfig, log: LogArgs, file: &ConfigFile) -> Vec<SettingRow> {
    let log = log.or_file(file);
    let log_format = if log.is_json() { "json" } else { "text" };
    // In a file, the default policy would turn on eviction in the `single` databases.
    let has_policy = config.is_single_evicted || config.single_layout.is_empty();
    vec![
        ("announce-http", config.announce_http.clone().into(), file.announce_http.is_some()),
        ("announce-resp", config.announce_resp.clone().into(), file.announce_resp.is_some()),
        (
            "announce-resp-cluster",
            config.announce_resp_cluster.clone().into(),
            file.announce_resp_cluster.is_some(),
        ),
        ("bootstrap-expect", config.bootstrap_expect.into(), file.bootstrap_expect.is_some()),
        (
            "join-timeout",
            config.join_timeout.unwrap_or_default().as_secs().into(),
            file.join_timeout.is_some(),
        ),
        ("script-timeout", config.script_timeout.as_secs().into(), file.script_timeout.is_some()),
        ("rebuild-delay", config.rebuild_delay.as_secs().into(), file.rebuild_delay.is_some()),
        (
            "backup-interval",
            config.backup_interval.as_secs().into(),
            file.backup_interval.is_some(),
        ),
        ("backup-keep", config.backup_keep.into(), file.backup_keep.is_some()),
        ("restore-backup", config.restores_backup.into(), file.restore_backup.is_some()),
        (
            "max-pipeline",
            ByteCount(config.pipeline_len_max as u64).to_string().into(),
            file.max_pipeline.is_some(),
        ),
        (
            "maxmemory-policy",
            has_policy.then(|| config.maxmemory_policy.clone()).into(),
            file.maxmemory_policy.is_some(),
        ),
        (
            "notify-keyspace-events",
            config.notify_keyspace_events.clone().into(),
            file.notify_keyspace_events.is_some(),
        ),
        ("replica-reads", config.has_replica_reads.into(), file.replica_reads.is_some()),
        ("single-layout", config.single_layout.clone().into(), file.single_layout.is_some()),
        ("log-level", log.level().as_str().to_lowercase().into(), file.log_level.is_some()),
        ("log-format", log_format.into(), file.log_format.is_some()),
    ]
}

fn basic_rows(settings: &Settings, file: &ConfigFile) -> Vec<SettingRow> {
    let addresses = |all: &[ListenAddress]| -> Value {
        all.iter().map(|address| Value::from(address.to_string())).collect()
    };
    let amount = |bytes: u64| Value::from(ByteCount(bytes).to_string());
    let path = |path: Option<&PathBuf>| path.map(|path| path.display().to_string()).into();
    let (max_value, in_flight) = (settings.value_len_max_effective(), settings.in_flight_len_max);
    vec![
        ("node", settings.node.as_str().into(), file.node.is_some()),
        ("http", addresses(&settings.http), file.http.is_some()),
        ("resp", addresses(&settings.resp), file.resp.is_some()),
        ("resp-cluster", addresses(&settings.resp_cluster), file.resp_cluster.is_some()),
        ("peer", settings.peer.to_string().into(), file.peer.is_some()),
        ("announce-peer", settings.announce_peer.clone().into(), file.announce_peer.is_some()),
        ("join", settings.join.clone().into(), file.join.is_some()),
        ("bootstrap", (settings.alone == Alone::Founds).into(), file.bootstrap.is_some()),
        ("secret-file", path(settings.secret_file.as_ref()), file.secret_file.is_some()),
        ("data-dir", path(settings.data_dir.as_ref()), file.data_dir.is_some()),
        (
            "rejoin-empty",
            (settings.broken_log == BrokenLog::SetAside).into(),
            file.rejoin_empty.is_some(),
        ),
        ("replicas", settings.replicas.into(), file.replicas.is_some()),
        ("min-insync", settings.insync_min.into(), file.min_insync.is_some()),
        ("zone", settings.zone.as_str().into(), file.zone.is_some()),
        ("weight", settings.weight.into(), file.weight.is_some()),
        ("witness", (settings.duty == Duty::Witness).into(), file.witness.is_some()),
        ("standby", settings.is_standby.into(), file.standby.is_some()),
        ("memory", amount(settings.memory), file.memory.is_some()),
        ("max-value", amount(max_value as u64), file.max_value.is_some()),
        ("threads", settings.threads.into(), file.threads.is_some()),
        ("password-file", path(settings.password_file.as_ref()), file.password_file.is_some()),
        ("insecure", settings.is_insecure.into(), file.insecure.is_some()),
        (
            "disable-command",
            settings.disabled_commands.clone().into(),
            file.disable_command.is_some(),
        ),
        ("server-name", settings.server_names.clone().into(), file.server_name.is_some()),
        ("max-connections", settings.connections_max.into(), file.max_connections.is_some()),
        ("max-in-flight", amount(in_flight as u64), file.max_in_flight.is_some()),
        ("idle-timeout", settings.idle_timeout.as_secs().into(), file.idle_timeout.is_some()),
        ("drain-timeout", settings.drain_timeout.as_secs().into(), file.drain_timeout.is_some()),
        ("fast-drain", (settings.drain == Drain::Primaries).into(), file.fast_drain.is_some()),
        ("io-uring", (settings.io_uring == IoUring::Used).into(), file.io_uring.is_some()),
    ]
}
