//! The flags of `ringhold import`, `cutover` and `export`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use ringhold_types::limits::DATABASES;
use ringhold_types::quantity::{Size, parse_duration};

use crate::access::AccessArgs;

/// Flags of `ringhold import`.
#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub(crate) struct ImportArgs {
    /// The redis(s), valkey(s) or unix URL of a server, its sentinel or any node of its cluster; an
    /// RDB or append-only file, which may be compressed with gzip; an appendonlydir; or - for
    /// standard input
    pub(super) source: String,
    /// After the copy, keep applying the server's writes until `ringhold cutover`, Ctrl-C or
    /// SIGTERM. Clients cannot write to the imported databases meanwhile. Overwrites existing keys,
    /// but after a cut-over only with --replace
    #[arg(long)]
    pub(super) follow: bool,
    /// Compare the source with Ringhold instead of importing; with --follow, compare at the end
    #[arg(long)]
    pub(super) verify: bool,
    /// Import even if Ringhold may evict keys that the source never evicts
    #[arg(long)]
    pub(super) allow_eviction: bool,
    #[command(flatten)]
    pub(super) copy: CopyArgs,
    #[command(flatten)]
    pub(super) ringhold: EndpointArgs,
    #[command(flatten)]
    access: SourceArgs,
    /// The service to import, if the source is a sentinel that monitors several
    #[arg(long, value_name = "NAME")]
    pub(super) source_sentinel: Option<String>,
    /// File with the password of the sentinels [default: that of the source, or none]
    #[arg(long, value_name = "FILE")]
    pub(super) source_sentinel_password_file: Option<PathBuf>,
}

/// Flags of `ringhold cutover`.
#[derive(Args, Debug)]
pub(crate) struct CutoverArgs {
    /// End only the imports into this database of Ringhold; repeatable [default: all imports]
    #[arg(long = "db", value_name = "NUMBER")]
    pub(super) databases: Vec<u64>,
    /// Do not wait for an import that has failed or was killed. Writes of the source may be missing
    #[arg(long)]
    pub(super) force: bool,
    /// How long to wait for the imports to catch up
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    #[command(flatten)]
    pub(super) ringhold: EndpointArgs,
}

/// Flags of `ringhold export`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// An RDB file to write, - for standard output, or the redis(s), valkey(s) or unix URL of a
    /// server
    pub(super) target: String,
    /// The servers that must load the file [default: redis-7.0, or valkey-9 if a hash field has a
    /// TTL or a library uses `server`]
    #[arg(long, value_name = "NAME")]
    pub(super) format: Option<FileFormat>,
    /// Write the file even if it is incomplete, or some servers of the format cannot load it
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) copy: CopyArgs,
    #[command(flatten)]
    pub(super) ringhold: EndpointArgs,
    #[command(flatten)]
    access: TargetArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum FileFormat {
    /// Redis 7.0 or later and every Valkey; drops the TTLs of hash fields
    #[value(name = "redis-7.0")]
    Redis70,
    /// Redis 7.4 or later
    #[value(name = "redis-7.4")]
    Redis74,
    /// Valkey 9 or later
    #[value(name = "valkey-9")]
    Valkey9,
}

/// The flags that select and pace the keys.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct CopyArgs {
    /// Overwrite keys that exist in the target [default: keep them]
    #[arg(long)]
    pub(super) replace: bool,
    /// Copy only this database, optionally into another one; repeatable [default: all]
    #[arg(long = "db", value_name = "FROM[:TO]", value_parser = parse_databases)]
    pub(super) databases: Vec<(u64, u64)>,
    /// Maximum keys per second
    #[arg(long, value_name = "KEYS")]
    pub(super) rate: Option<NonZeroU64>,
    /// Maximum bytes written per second, such as `20MiB`
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    pub(super) bandwidth: Option<NonZeroU64>,
    /// Print the report as JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// The flags that reach Ringhold.
#[derive(Args, Debug)]
pub(super) struct EndpointArgs {
    /// Address of the Ringhold node: an http(s), redis(s), valkey(s) or unix URL. Of several,
    /// separated by commas, the first that responds is used
    #[arg(long, env = "RINGHOLD_ENDPOINT", default_value = "redis://127.0.0.1:7379")]
    #[arg(hide_env_values = true)]
    pub(super) endpoint: String,
    #[command(flatten)]
    pub(super) access: AccessArgs,
}

/// Defines the flags that reach the other server. They differ only in their prefix.
macro_rules! server_args {
    ($name:ident, $side:literal, $heading:literal) => {
        #[derive(Args, Debug)]
        #[command(next_help_heading = $heading)]
        struct $name {
            /// User name on that server [default: the default user]
            #[arg(long = concat!($side, "-user"), value_name = "NAME")]
            server_user: Option<String>,
            /// File with the password for that server
            #[arg(long = concat!($side, "-password-file"), value_name = "FILE")]
            server_password: Option<PathBuf>,
            /// Use TLS and trust the certificates in this PEM file [default: those of the system]
            #[arg(long = concat!($side, "-tls-ca-file"), value_name = "FILE")]
            server_ca: Option<PathBuf>,
            /// PEM client certificate, for a server that requires one
            #[arg(long = concat!($side, "-cert-file"), value_name = "FILE", requires = "server_key")]
            server_cert: Option<PathBuf>,
            /// PEM private key of the client certificate
            #[arg(long = concat!($side, "-key-file"), value_name = "FILE", requires = "server_cert")]
            server_key: Option<PathBuf>,
            /// Name to expect in that server's certificates [default: each server's host]
            #[arg(long = concat!($side, "-tls-server-name"), value_name = "NAME")]
            server_name: Option<String>,
            /// Use TLS and accept any certificate, so anyone on the network path can read the data
            #[arg(long = concat!($side, "-tls-insecure"), conflicts_with = "server_ca")]
            server_insecure: bool,
        }

        impl $name {
            fn access(&self) -> ServerAccess {
                let access = AccessArgs {
                    user: self.server_user.clone(),
                    password_file: self.server_password.clone(),
                    tls_ca_file: self.server_ca.clone(),
                    cert_file: self.server_cert.clone(),
                    key_file: self.server_key.clone(),
                    tls_server_name: self.server_name.clone(),
                    ..AccessArgs::default()
                };
                let flag_prefix = concat!("--", $side, "-");
                ServerAccess { access, is_unverified: self.server_insecure, flag_prefix }
            }
        }
    };
}

server_args!(SourceArgs, "source", "Source");
server_args!(TargetArgs, "target", "Target");

/// The credentials and TLS settings for one side.
pub(super) struct ServerAccess {
    pub(super) access: AccessArgs,
    pub(super) is_unverified: bool,
    /// The start of the names of that side's flags.
    pub(super) flag_prefix: &'static str,
}

impl ImportArgs {
    pub(super) fn source_access(&self) -> ServerAccess {
        self.access.access()
    }
}

impl ExportArgs {
    pub(super) fn target_access(&self) -> ServerAccess {
        self.access.access()
    }
}

impl EndpointArgs {
    pub(super) fn server_access(&self) -> ServerAccess {
        ServerAccess { access: self.access.clone(), is_unverified: false, flag_prefix: "--" }
    }
}

impl CopyArgs {
    /// Checks the flags, and adds the databases that the URLs of the source and the target name.
    pub(super) fn with_databases(
        &self,
        from: Option<u64>,
        to: Option<u64>,
    ) -> anyhow::Result<Self> {
        let mut args = self.clone();
        for &(from, to) in &args.databases {
            ensure!(args.target_database(from) == Some(to), "--db lists {from} twice: keep one");
        }
        // Services append `/0` to every URL.
        if args.databases.is_empty() {
            let to = to.filter(|to| *to > 0 || from.is_some());
            args.databases.extend(to.or(from).map(|to| (from.unwrap_or(0), to)));
        } else {
            ensure!(
                from.unwrap_or(0) == 0 && to.unwrap_or(0) == 0,
                "both a URL and --db select a database: keep one of them"
            );
        }
        Ok(args)
    }

    /// Returns the database that receives `source`, or `None` if `source` is not selected.
    pub(super) fn target_database(&self, source: u64) -> Option<u64> {
        if self.databases.is_empty() {
            return Some(source);
        }
        self.databases.iter().rfind(|(from, _)| *from == source).map(|(_, to)| *to)
    }

    /// Returns the selected pairs of a source database and one of Ringhold.
    pub(super) fn database_pairs(&self) -> Vec<(u64, u64)> {
        let is_valid = |(_, to): &(u64, u64)| *to < DATABASES.into();
        match &self.databases[..] {
            [] => (0..DATABASES.into()).map(|it| (it, it)).collect(),
            pairs => pairs.iter().copied().filter(is_valid).collect(),
        }
    }

    /// Fails if two databases go into one, where their keys could not be told apart.
    pub(super) fn check_distinct_targets(&self) -> anyhow::Result<()> {
        for &(from, to) in &self.databases {
            let is_shared = self.databases.iter().any(|it| it.1 == to && it.0 != from);
            ensure!(!is_shared, "--db maps two databases to {to}: give each its own");
        }
        Ok(())
    }
}

fn parse_databases(text: &str) -> anyhow::Result<(u64, u64)> {
    let (from, to) = text.split_once(':').unwrap_or((text, text));
    let (Ok(from), Ok(to)) = (from.parse(), to.parse()) else {
        bail!("use a database number or two, such as 3 or 20:4");
    };
    ensure!(to < u64::from(DATABASES), "Ringhold has databases 0 to 15: use {from}:TO");
    Ok((from, to))
}

fn parse_bandwidth(text: &str) -> anyhow::Result<NonZeroU64> {
    NonZeroU64::new(text.parse::<Size>()?.of(0)).context("use a positive size, such as 20MiB")
}
