//! The complete configuration of a node.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringhold_membership::handshake::{Secret, TooShort};
use ringhold_node::auth::Passwords;
use ringhold_node::lifecycle::layout_driver::Preset;
use ringhold_node::namespaces::EVICTION_POLICIES;
use ringhold_script as script;
use ringhold_shard::messaging::events::EventClasses;
use ringhold_wire::http::decode::database;

use super::announced::{check_announced, name_of};
use super::{Alone, Duty, ListenAddress, Protection, Settings, SettingsError};
use crate::settings::Safeguard;
use crate::tls::server::Acceptor;

/// The complete configuration of a node: its [`Settings`], which it dereferences to, and further
/// options. Create it with `NodeConfig::from(settings)`, and start the node with
/// [`Node::start_with`](crate::Node::start_with).
#[derive(Clone, Debug)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct NodeConfig {
    /// The basic settings.
    pub settings: Settings,
    /// The `HOST:PORT` that HTTP clients use to connect to this node. `None` announces the listen
    /// addresses.
    pub announce_http: Option<String>,
    /// Like `announce_http`, for RESP clients in single-server mode.
    pub announce_resp: Option<String>,
    /// Like `announce_http`, for Redis Cluster clients. A second address, after a comma, is the one
    /// for replica reads.
    pub announce_resp_cluster: Option<String>,
    /// The number of nodes, including this one, that must be up at the [`Settings::join`] addresses
    /// before they bootstrap a cluster. Setting it implies [`Alone::BOOTSTRAP`].
    pub bootstrap_expect: Option<usize>,
    /// How long a starting node tries to join a cluster before it fails. `None` means without end.
    /// Default: 30 s; `ringhold serve` has no limit by default. A rejoin never has one.
    pub join_timeout: Option<Duration>,
    /// How long the cluster waits for a lost node to return before it rebuilds that node's replicas
    /// at the cost of evicting entries, or resets a slot whose last replica that node has. Replicas
    /// that fit are rebuilt at once. The value of the metadata leader applies.
    pub rebuild_delay: Duration,
    /// Limit on the commands, in bytes, that the node reads ahead from all RESP clients that are
    /// not reading their replies yet. This is the longest pipeline that such a client can send.
    /// Default: a quarter of [`Settings::memory`], between 16 MiB and 512 MiB.
    pub pipeline_len_max: usize,
    /// The CPU time after which a script or a transaction is stopped and rolled back, from 1 s to
    /// 60 s. Default: 10 s. Give all nodes the same value.
    pub script_timeout: Duration,
    /// The eviction policy of the Redis databases until `CONFIG SET` changes it, by its Redis name.
    /// Default: `allkeys-lfu`. Give all nodes the same one.
    pub maxmemory_policy: String,
    /// The keyspace notifications to publish until `CONFIG SET` changes them, as Redis class
    /// letters such as `KEA`. Default: none. Give all nodes the same value.
    pub notify_keyspace_events: Option<String>,
    /// Whether Redis Cluster clients may read from replicas after `READONLY`. One that has just
    /// been removed can return data that is up to 275 ms out of date. Requires a second port in
    /// `resp_cluster`. Default: false. Give all nodes the same value.
    pub has_replica_reads: bool,
    /// The databases (`default`, `db1` to `db15`) that get the `single` layout when this node
    /// bootstraps a cluster or restarts as its only node.
    pub single_layout: Vec<String>,
    /// Whether `maxmemory_policy` also applies to the databases in `single_layout`. By default they
    /// do not evict.
    pub is_single_evicted: bool,
    /// Whether a namespace that is not a database has eviction off unless a request turns it on.
    /// Default: false. Give all nodes the same value.
    pub protects_namespaces: bool,
    /// Whether the databases get full isolation when this node bootstraps a cluster, and the
    /// namespaces that it creates. Default: false. Give all nodes the same value.
    pub has_full_isolation: bool,
    /// PEM certificate chain that enables TLS on all TCP listeners for clients.
    pub tls_cert_file: Option<PathBuf>,
    /// PEM private key of the certificate for clients.
    pub tls_key_file: Option<PathBuf>,
    /// PEM certificates of authorities; if set, every client needs a certificate signed by one.
    pub tls_client_ca_file: Option<PathBuf>,
    /// The loaded TLS files, in a running node's copy of the configuration.
    pub(crate) tls: Option<Arc<Acceptor>>,
    /// HTTP listen addresses for administration. If there is one, the other listeners refuse
    /// administrative requests.
    pub admin: Vec<ListenAddress>,
    /// Listen addresses for memcached clients. Default: none.
    pub memcached: Vec<ListenAddress>,
    /// Listen addresses at which the node is only a Redis Sentinel. Default: none.
    pub resp_sentinel: Vec<ListenAddress>,
    /// Listen addresses like `resp` that are a replica unless Sentinel names them. Default: none.
    pub resp_replica: Vec<ListenAddress>,
    /// The settings of a `redis.conf` that have no field of their own.
    #[doc(hidden)]
    pub redis: super::RedisSettings,
    /// File with users and their permissions, in the format of Redis.
    pub acl_file: Option<PathBuf>,
    /// File to which administrative actions and failed logins are appended as JSON lines.
    pub audit_log: Option<PathBuf>,
    /// Directory in which a planned stop saves the entries for the next start. It is also the
    /// default for [`Settings::data_dir`], because the metadata log proves a snapshot current.
    pub snapshot_dir: Option<PathBuf>,
    /// Directory for scheduled backups of the whole cluster. The nodes that have one take turns.
    pub backup_dir: Option<PathBuf>,
    /// Time between scheduled backups, or zero to write them only on `SAVE` and `BGSAVE`.
    /// Default: 1 h.
    pub backup_interval: Duration,
    /// The number of backups that stay in the directory, at least 1. Default: 3.
    pub backup_keep: usize,
    /// Whether to restore the newest backup when the cluster has lost all entries, which brings
    /// back old values. Default: false. Give all nodes the same value.
    pub restores_backup: bool,
    /// Whether a node that restores backups also writes one after each minute with Redis writes.
    #[doc(hidden)]
    pub saves_writes: bool,
    /// Whether clients wait until `Node::admit_clients`.
    #[doc(hidden)]
    pub holds_clients: bool,
    /// Time added to the detection of silent and slow nodes, for tests on a busy host.
    #[doc(hidden)]
    pub stall_allowance: Duration,
    /// Whether the time limit of [`Node::hand_over`](crate::Node::hand_over) starts again whenever
    /// slots have moved. Default: false.
    pub extends_hand_over: bool,
    /// This node's PEM certificate chain, for mutual TLS between nodes.
    pub peer_tls_cert_file: Option<PathBuf>,
    /// The PEM private key of the peer certificate.
    pub peer_tls_key_file: Option<PathBuf>,
    /// The PEM certificates of the authorities that sign peer certificates.
    pub peer_tls_ca_file: Option<PathBuf>,
    /// Accept and dial peers that have the secret but no certificate or encryption, while a cluster
    /// moves to mutual TLS. `None` means false.
    pub allow_plain_peers: Option<bool>,
    /// The protections that the node offers but does not require yet, so that a running cluster can
    /// be secured one node at a time. Default: none.
    pub allow_without: Vec<Safeguard>,
    /// The cluster secret given to the builder, which replaces [`Settings::secret_file`].
    pub(crate) secret: Option<Result<Secret, TooShort>>,
    /// The password that replaces [`Settings::password_file`].
    pub(crate) password: Option<Passwords>,
}

impl From<Settings> for NodeConfig {
    fn from(settings: Settings) -> Self {
        let quarter = usize::try_from(settings.memory / 4).unwrap_or(usize::MAX);
        Self {
            pipeline_len_max: quarter.clamp(16 << 20, 512 << 20),
            script_timeout: script::TIMEOUT_DEFAULT,
            settings,
            maxmemory_policy: "allkeys-lfu".to_owned(),
            notify_keyspace_events: None,
            has_replica_reads: false,
            single_layout: Vec::new(),
            protects_namespaces: false,
            has_full_isolation: false,
            is_single_evicted: false,
            tls_cert_file: None,
            tls_key_file: None,
            tls_client_ca_file: None,
            tls: None,
            admin: Vec::new(),
            memcached: Vec::new(),
            resp_sentinel: Vec::new(),
            resp_replica: Vec::new(),
            redis: super::RedisSettings::default(),
            acl_file: None,
            audit_log: None,
            snapshot_dir: None,
            backup_dir: None,
            backup_interval: Duration::from_secs(3600),
            backup_keep: 3,
            restores_backup: false,
            saves_writes: false,
            holds_clients: false,
            stall_allowance: Duration::ZERO,
            extends_hand_over: false,
            peer_tls_cert_file: None,
            peer_tls_key_file: None,
            peer_tls_ca_file: None,
            allow_plain_peers: None,
            allow_without: Vec::new(),
            secret: None,
            password: None,
            announce_http: None,
            announce_resp: None,
            announce_resp_cluster: None,
            bootstrap_expect: None,
            join_timeout: Some(Duration::from_secs(30)),
            rebuild_delay: Duration::from_secs(60),
        }
    }
}

impl Deref for NodeConfig {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl DerefMut for NodeConfig {
    fn deref_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }
}

impl NodeConfig {
    /// Sets the password of the default user, in place of [`Settings::password_file`].
    pub fn set_password(&mut self, password: &[u8]) {
        (self.password, self.password_file) = (Some(Passwords::of(password)), None);
    }

    /// Returns whether this node is given any passwords or users.
    #[must_use]
    pub fn has_passwords(&self) -> bool {
        self.password.is_some() || self.password_file.is_some() || self.acl_file.is_some()
    }

    /// Validates the configuration, including its [`Settings`].
    ///
    /// # Errors
    ///
    /// See [`Settings::check`].
    pub fn check(&self) -> Result<(), SettingsError> {
        if let Some(Err(error)) = &self.secret {
            return Err(SettingsError::new("secret", error.to_string()));
        }
        self.check_values()?;
        self.check_allow_without()?;
        let protection = Protection {
            has_secret: self.enforces(Safeguard::Secret),
            has_passwords: self.enforces(Safeguard::Password),
        };
        self.check_exposure(protection).map_err(|error| self.explain_exposure(error))?;
        for (setting, address, listeners) in [
            ("announce-http", &self.announce_http, &self.http),
            ("announce-resp", &self.announce_resp, &self.resp),
            ("announce-resp-cluster", &self.announce_resp_cluster, &self.resp_cluster),
        ] {
            let Some(address) = address else { continue };
            let count = if setting == "announce-resp-cluster" { 2 } else { 1 };
            address.splitn(count, ',').try_for_each(|it| check_announced(setting, it))?;
            if listeners.is_empty() {
                let listener = setting.trim_start_matches("announce-");
                let reason = format!("`{listener}` has no address: set one, or omit `{setting}`");
                return Err(SettingsError::new(setting, reason));
            }
        }
        if !(Duration::from_secs(1)..=script::TIMEOUT_MAX).contains(&self.script_timeout) {
            let reason = format!("must be from 1 to {} seconds", script::TIMEOUT_MAX.as_secs());
            return Err(SettingsError::new("script-timeout", reason));
        }
        if !EVICTION_POLICIES.contains(&&*self.maxmemory_policy) {
            let reason = format!("must be one of {}", EVICTION_POLICIES.join(", "));
            return Err(SettingsError::new("maxmemory-policy", reason));
        }
        if let Some(name) = self.single_layout.iter().find(|name| database(name).is_none()) {
            let reason = format!(
                "`{name}` is not a database: use default or db1 to db15, and `ringhold ns set` for \
                 other namespaces"
            );
            return Err(SettingsError::new("single-layout", reason));
        }
        self.event_classes()?;
        self.check_replica_port()?;
        self.check_tls()?;
        self.check_backups()?;
        self.check_further_listeners()?;
        self.check_bootstrap_expect()
    }

    /// Checks that the node has a port at which it can be listed as a replica.
    fn check_replica_port(&self) -> Result<(), SettingsError> {
        let ports: Vec<u16> = match &self.announce_resp_cluster {
            Some(list) => {
                list.split(',').filter_map(|it| it.rsplit(':').next()?.parse().ok()).collect()
            }
            None => Vec::from_iter(self.resp_cluster.iter().filter_map(|it| match it {
                ListenAddress::Tcp(address) => Some(address.port()),
                ListenAddress::Unix(_) => None,
            })),
        };
        if !self.has_replica_reads || ports.iter().skip(1).any(|it| *it == 0 || *it != ports[0]) {
            return Ok(());
        }
        let reason = "requires a second port in `resp-cluster`, and in `announce-resp-cluster` if \
                      that is set, such as 127.0.0.1:7389,127.0.0.1:7390";
        Err(SettingsError::new("replica-reads", reason.to_owned()))
    }

    /// Parses `notify_keyspace_events`.
    pub(crate) fn event_classes(&self) -> Result<EventClasses, SettingsError> {
        let letters = self.notify_keyspace_events.as_deref().unwrap_or_default();
        letters.parse().map_err(|_| {
            let reason =
                format!("`{letters}` has an unknown class: use letters of Ag$lshzxeKEtmdn");
            SettingsError::new("notify-keyspace-events", reason)
        })
    }

    fn check_backups(&self) -> Result<(), SettingsError> {
        let (setting, reason) = match self.backup_dir {
            _ if self.backup_keep == 0 => ("backup-keep", "must be at least 1"),
            None if self.restores_backup => ("restore-backup", "requires --backup-dir"),
            Some(_) if self.duty == Duty::Witness => {
                ("backup-dir", "is not for a witness: omit it")
            }
            Some(_) | None => return Ok(()),
        };
        Err(SettingsError::new(setting, reason.to_owned()))
    }

    fn check_tls(&self) -> Result<(), SettingsError> {
        let (setting, missing) =
            match (&self.tls_cert_file, &self.tls_key_file, &self.tls_client_ca_file) {
                (Some(_), None, _) => ("tls-cert-file", "--tls-key-file"),
                (None, Some(_), _) => ("tls-key-file", "--tls-cert-file"),
                (None, None, Some(_)) => {
                    ("tls-client-ca-file", "--tls-cert-file and --tls-key-file")
                }
                (Some(_), Some(_), _) | (None, None, None) => return Ok(()),
            };
        Err(SettingsError::new(setting, format!("requires {missing}")))
    }

    /// Checks the other listeners as further `http` addresses of the otherwise valid settings.
    fn check_further_listeners(&self) -> Result<(), SettingsError> {
        let mut merged = self.clone();
        let further = [
            ("admin", &mut merged.admin),
            ("memcached", &mut merged.memcached),
            ("resp-sentinel", &mut merged.resp_sentinel),
            ("resp-replica", &mut merged.resp_replica),
        ]
        .map(|(name, addresses)| (name, std::mem::take(addresses)));
        for (name, addresses) in further.into_iter().filter(|it| !it.1.is_empty()) {
            merged.settings.http.extend(addresses);
            merged.check().map_err(|SettingsError { setting, reason }| {
                SettingsError::new(name, reason.replace("`http`", &format!("`{setting}`")))
            })?;
        }
        Ok(())
    }

    /// Returns the names that HTTP clients may use in `Host`: the configured ones and the announced
    /// one.
    pub(crate) fn host_names(&self) -> Vec<String> {
        let announced =
            self.announce_http.as_deref().and_then(name_of).map(str::to_ascii_lowercase);
        // People also give a name with its port, or as a URL.
        let bare = |text: &String| {
            let rest = text.split_once("://").map_or(text.as_str(), |(_, rest)| rest);
            rest.split([':', '/']).next().unwrap_or_default().to_owned()
        };
        self.server_names.iter().map(bare).chain(announced).collect()
    }

    pub(crate) fn layout_preset(&self) -> Preset {
        let databases = self.single_layout.iter().filter_map(|name| database(name)).collect();
        Preset {
            databases,
            is_evicted: self.is_single_evicted,
            is_isolated: self.has_full_isolation,
        }
    }

    fn check_bootstrap_expect(&self) -> Result<(), SettingsError> {
        let reason = match self.bootstrap_expect {
            Some(0) => "must be at least 1",
            Some(_) if self.join.is_empty() => {
                "requires --join with the --peer addresses of the nodes, or a name that resolves to \
                 them"
            }
            None | Some(_) => return Ok(()),
        };
        Err(SettingsError::new("bootstrap-expect", reason.to_owned()))
    }

    /// Returns whether the node may bootstrap a cluster although it has nodes to join.
    pub(crate) fn may_bootstrap(&self) -> bool {
        self.alone == Alone::Founds || self.bootstrap_expect.is_some()
    }
}
