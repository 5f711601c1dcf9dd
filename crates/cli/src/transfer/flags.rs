//! The flags of `ringhold import`.

use std::num::NonZeroU64;
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use ringhold_types::limits::DATABASES;
use ringhold_types::quantity::Size;

use crate::access::AccessArgs;

/// Flags of `ringhold import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// An RDB file, or the redis or rediss URL of a server or of any node of its cluster
    pub(super) source: String,
    /// Overwrite keys that exist in Ringhold [default: keep them]
    #[arg(long)]
    pub(super) replace: bool,
    /// Import only this database, optionally into another one; repeatable [default: all]
    #[arg(long = "db", value_name = "FROM[:TO]", value_parser = parse_databases)]
    databases: Vec<(u64, u64)>,
    /// Maximum keys per second
    #[arg(long, value_name = "KEYS")]
    pub(super) rate: Option<NonZeroU64>,
    /// Maximum bytes written per second, such as `20MiB`
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    pub(super) bandwidth: Option<NonZeroU64>,
    /// Print the report as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Address of the Ringhold node: an http, https, redis or rediss URL. Of several, separated by
    /// commas, the first that responds is used
    #[arg(long, env = "RINGHOLD_ENDPOINT", default_value = "redis://127.0.0.1:7379")]
    #[arg(hide_env_values = true)]
    pub(super) endpoint: String,
    #[command(flatten)]
    pub(super) access: AccessArgs,
    /// User name on the source [default: the default user]
    #[arg(long, value_name = "NAME", help_heading = "Source")]
    source_user: Option<String>,
    /// File with the password for the source
    #[arg(long, value_name = "FILE", help_heading = "Source")]
    source_password_file: Option<PathBuf>,
    /// Use TLS and trust the authorities in this PEM file [default: those of the system]
    #[arg(long, value_name = "FILE", help_heading = "Source")]
    source_tls_ca_file: Option<PathBuf>,
    /// PEM client certificate, for a source that requires one
    #[arg(long, value_name = "FILE", help_heading = "Source", requires = "source_key_file")]
    source_cert_file: Option<PathBuf>,
    /// PEM private key of the client certificate
    #[arg(long, value_name = "FILE", help_heading = "Source", requires = "source_cert_file")]
    source_key_file: Option<PathBuf>,
    /// Name to expect in the source's certificates [default: each server's host]
    #[arg(long, value_name = "NAME", help_heading = "Source")]
    source_tls_server_name: Option<String>,
}

impl ImportArgs {
    pub(super) fn source_access(&self) -> AccessArgs {
        AccessArgs {
            user: self.source_user.clone(),
            password_file: self.source_password_file.clone(),
            tls_ca_file: self.source_tls_ca_file.clone(),
            cert_file: self.source_cert_file.clone(),
            key_file: self.source_key_file.clone(),
            tls_server_name: self.source_tls_server_name.clone(),
        }
    }

    /// Checks the flags. The errors do not quote an address, which may hold a password.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            !self.source.contains(['@', '?']) || std::path::Path::new(&self.source).exists(),
            "the source has credentials or options: use --source-user and --source-password-file"
        );
        ensure!(
            !self.endpoint.contains('?'),
            "--endpoint has options: use --password-file or --db"
        );
        for &(from, to) in &self.databases {
            ensure!(self.target_database(from) == Some(to), "--db lists {from} twice: keep one");
        }
        Ok(())
    }

    /// Returns the database that receives `source`, or `None` if `source` is not selected.
    pub(super) fn target_database(&self, source: u64) -> Option<u64> {
        if self.databases.is_empty() {
            return Some(source);
        }
        self.databases.iter().rfind(|(from, _)| *from == source).map(|(_, to)| *to)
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
