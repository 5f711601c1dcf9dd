//! The hidden flags of `serve` that settings of `redis-server` are translated into.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use clap::Args;
use ringhold::settings::{MEMORY_MIN, MemorySource, Settings};
use ringhold::{ClusterError, Node, StartError};
use ringhold_node::auth::ChannelDefault;
use ringhold_node::auth::file::AclFile;
use ringhold_types::limits::{DATABASES, VALUE_LEN_CEILING};
use ringhold_types::size::ByteSize;
use tracing::warn;

use crate::redis_server::dump::{Plan, RedisPaths};

#[derive(Args, Clone, Debug, Default)]
pub(super) struct StandInArgs {
    /// The password of redis-server's flag. Other users of the machine can read a command line
    #[arg(long, hide = true, value_name = "PASSWORD", allow_hyphen_values = true)]
    requirepass: Option<OsString>,
    /// The password of a node that is given no other, also from the variables of Redis's images
    #[arg(long, hide = true, value_name = "PASSWORD", allow_hyphen_values = true)]
    #[arg(env = "RINGHOLD_PASSWORD")]
    fallback_password: Option<OsString>,
    /// The RDB file that redis-server would load, if it exists
    #[arg(long, hide = true, value_name = "FILE")]
    load_rdb: Option<PathBuf>,
    /// Its append-only file, and its append-only directory
    #[arg(long, hide = true, value_name = "FILE")]
    load_aof: Option<PathBuf>,
    #[arg(long, hide = true, value_name = "DIR")]
    load_aof_dir: Option<PathBuf>,
    /// The directory of redis-server, which other servers may share
    #[arg(long, hide = true, value_name = "DIR")]
    pub(super) redis_dir: Option<PathBuf>,
    /// Take the node name that the data directory has recorded
    #[arg(long, hide = true, value_name = "true|false")]
    adopt_name: Option<bool>,
    /// Stand in for the default save points of redis-server
    #[arg(long, hide = true, value_name = "true|false")]
    save_writes: Option<bool>,
    /// Set if the node was started as redis-server
    #[arg(long, hide = true, value_name = "true|false")]
    pub(super) as_redis: Option<bool>,
    /// Open no port for other nodes
    #[arg(long, hide = true, value_name = "true|false")]
    no_peer_port: Option<bool>,
    /// Raise a --memory that is too low
    #[arg(long, hide = true, value_name = "true|false")]
    clamp_memory: Option<bool>,
    /// Lower a --max-value that is too high
    #[arg(long, hide = true, value_name = "true|false")]
    clamp_max_value: Option<bool>,
    /// The initial values of settings of CONFIG SET
    #[arg(long, hide = true, value_name = "NAME=VALUE", value_delimiter = ',')]
    presets: Vec<String>,
    #[arg(long, hide = true, value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=DATABASES.into()))]
    database_count: Option<u16>,
    /// Give each new user all channels
    #[arg(long, hide = true, value_name = "true|false")]
    all_channels: Option<bool>,
    /// The `user` lines of redis.conf
    #[arg(long, hide = true, value_name = "LINES")]
    user_lines: Option<String>,
    /// The permissions of Unix sockets, in decimal
    #[arg(long, hide = true, value_name = "MODE")]
    socket_mode: Option<u32>,
    #[arg(long, hide = true, value_name = "FILE")]
    pub(super) pidfile: Option<PathBuf>,
    #[arg(long, hide = true, value_name = "FILE")]
    pub(super) logfile: Option<PathBuf>,
}

/// A file with the id of this process. Dropping it removes the file.
pub(super) struct PidFile(PathBuf);

impl StandInArgs {
    pub(super) fn apply(&self, config: &mut Settings) -> anyhow::Result<()> {
        self.apply_users(config)?;
        let fallback = self.fallback_password.as_ref().filter(|_| !config.has_passwords());
        if let Some(password) = self.requirepass.as_ref().or(fallback) {
            config.set_password(password.as_encoded_bytes());
        }
        config.saves_writes = self.save_writes == Some(true);
        config.redis.database_count = self.database_count;
        config.redis.socket_mode = self.socket_mode;
        config.redis.has_no_peer_port = self.no_peer_port == Some(true);
        self.clamp_sizes(config);
        self.presets.iter().try_for_each(|preset| {
            let (name, value) = preset.split_once('=').unwrap_or((preset, ""));
            config.redis.add(name, value).map_err(|why| anyhow!("{name}: {why}"))
        })
    }

    fn apply_users(&self, config: &mut Settings) -> anyhow::Result<()> {
        if self.all_channels == Some(true) {
            config.redis.channel_default = ChannelDefault::All;
        }
        if let Some(lines) = &self.user_lines {
            ensure!(
                config.acl_file.is_none(),
                "both `user` lines and an ACL file are set: keep one"
            );
            let users = AclFile::parse(lines, config.redis.channel_default);
            config.redis.users = Some(users.map_err(|why| anyhow!("`user` {why}"))?);
        }
        Ok(())
    }

    fn clamp_sizes(&self, config: &mut Settings) {
        if self.clamp_memory == Some(true) && config.memory < MEMORY_MIN {
            config.memory = MEMORY_MIN;
            warn!("using the minimum of {} for maxmemory", ByteSize(MEMORY_MIN));
        }
        let max = VALUE_LEN_CEILING.min(usize::try_from(config.memory / 8).unwrap_or(usize::MAX));
        if self.clamp_max_value == Some(true) && config.value_len_max > Some(max) {
            config.value_len_max = Some(max);
            let max = ByteSize::from(max);
            warn!("using {max} for proto-max-bulk-len: the lower of 512 MiB and 1/8 of maxmemory");
        }
    }

    /// Warns of a limit that the node has chosen, where Redis would have none.
    pub(super) fn announce_memory(&self, config: &Settings) {
        if self.as_redis.is_some() && config.memory_by == MemorySource::Cluster {
            let evicts = config.maxmemory_policy != "noeviction";
            warn!(
                "maxmemory is not set, so it defaults to {}, at which the node {}: set --maxmemory",
                ByteSize(config.memory),
                if evicts { "evicts keys" } else { "refuses writes" }
            );
        }
    }

    /// Refuses an open port in the terms of a Compose file for Redis.
    pub(super) fn check_password(&self, config: &Settings) -> anyhow::Result<()> {
        let is_exposed = config.resp.iter().any(|it| !it.is_local())
            && !config.has_passwords()
            && !config.is_insecure;
        ensure!(
            self.as_redis.is_none() || !is_exposed || !config.join.is_empty(),
            "other machines could connect, and no password is set: add REDIS_PASSWORD=... to the \
             environment, or ALLOW_EMPTY_PASSWORD=yes on a trusted network (as flags: \
             --requirepass, or --protected-mode no)"
        );
        Ok(())
    }

    /// Decides what becomes of the files of Redis.
    pub(super) fn plan_load(&self, config: &Settings) -> anyhow::Result<Plan> {
        match (self.load_rdb.clone(), self.load_aof.clone(), self.load_aof_dir.clone()) {
            (Some(dump), Some(log), Some(log_dir)) => {
                Plan::new(&RedisPaths { dump, log, log_dir }, config)
            }
            _ => Ok(Plan::default()),
        }
    }

    /// Starts the node. One that was given no name takes that of its directory, which a change of
    /// the host name or of the cluster flags must not orphan.
    pub(super) fn start_node(&self, config: &mut Settings) -> Result<Node, StartError> {
        match Node::start(config) {
            Err(StartError::Cluster(ClusterError::OtherNode { name }))
                if self.adopt_name == Some(true) =>
            {
                config.node = name;
                Node::start(config)
            }
            started => started,
        }
    }

    /// A failure is only a warning, as in Redis, whose sample file names a directory of root.
    pub(super) fn write_pid(&self) -> Option<PidFile> {
        let path = self.pidfile.clone()?;
        fs::write(&path, format!("{}\n", std::process::id()))
            .inspect_err(|error| {
                warn!("cannot write the pidfile {}: {error}", path.display());
            })
            .ok()
            .map(|()| PidFile(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The path may be a device, or belong to a later process by now.
        let is_own = self.0.is_file()
            && fs::read_to_string(&self.0)
                .is_ok_and(|it| it.trim().parse() == Ok(std::process::id()));
        drop(is_own.then(|| fs::remove_file(&self.0)));
    }
}
