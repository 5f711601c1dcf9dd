//! Validates the settings of a node.

use std::time::Duration;

use ringhold_cluster::map::Settings as Cluster;
use ringhold_cluster::map::node::NodeName;
use ringhold_node::namespaces::database_named;
use ringhold_node::namespaces::{EVICTION_POLICIES, EvictionPolicy};
use ringhold_node::state::DisabledCommands;
use ringhold_script as script;
use ringhold_shard::messaging::events::EventClasses;
use ringhold_types::limits::{REPLICAS_MAX, VALUE_LEN_CEILING, ZONE_LEN_MAX};
use ringhold_types::node::Weight;
use ringhold_types::size::ByteSize;

use super::announced::{check_announced, check_host_and_port};
use super::{
    BootstrapPolicy, DamagedLogPolicy, IN_FLIGHT_MIN, ListenAddress, MEMORY_MIN, NodeRole,
    Safeguard, Settings, SettingsError,
};

impl Settings {
    /// Validates the settings, including their combinations.
    ///
    /// # Errors
    ///
    /// Returns a [`SettingsError`] that names the first invalid setting and describes the valid
    /// values.
    pub fn check(&self) -> Result<(), SettingsError> {
        if let Some(Err(error)) = &self.secret {
            return Err(SettingsError::new("secret", error.to_string()));
        }
        self.check_values()?;
        self.check_allow_without()?;
        self.check_exposure().map_err(|error| self.explain_exposure(error))?;
        self.check_peers(None)?;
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
        if EvictionPolicy::named(&self.maxmemory_policy).is_none() {
            let reason = format!("must be default, or one of {}", EVICTION_POLICIES.join(", "));
            return Err(SettingsError::new("maxmemory-policy", reason));
        }
        if let Some(name) = self.single_layout.iter().find(|name| database_named(name).is_none()) {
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
    ///
    /// # Errors
    ///
    /// A letter names no class.
    #[doc(hidden)]
    pub fn event_classes(&self) -> Result<EventClasses, SettingsError> {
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
            Some(_) if self.duty == NodeRole::Witness => {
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
            merged.http.extend(addresses);
            merged.check().map_err(|SettingsError { setting, reason }| {
                SettingsError::new(name, reason.replace("`http`", &format!("`{setting}`")))
            })?;
        }
        Ok(())
    }

    fn check_bootstrap_expect(&self) -> Result<(), SettingsError> {
        let reason = match self.bootstrap_expect {
            Some(0) => "must be at least 1",
            Some(_) if self.join.is_empty() => {
                "requires --join with the --peer addresses of the nodes, or a name that resolves to \
                 them"
            }
            Some(count) if count < self.seed_count() => {
                "is lower than the number of --join addresses, so some of those nodes could \
                 create a second cluster: set it to the number of nodes, or use --bootstrap"
            }
            None | Some(_) => return Ok(()),
        };
        Err(SettingsError::new("bootstrap-expect", reason.to_owned()))
    }

    /// Validates all but the protection of the listeners.
    fn check_values(&self) -> Result<(), SettingsError> {
        if self.memory < MEMORY_MIN {
            return Err(SettingsError::new(
                "memory",
                format!("must be at least 8 MiB, got {}", ByteSize(self.memory)),
            ));
        }
        if self.threads == 0 || self.threads > 1024 {
            return Err(SettingsError::new(
                "threads",
                format!("must be between 1 and 1024, got {}", self.threads),
            ));
        }
        if let Some(max) = self.value_len_max {
            let eighth = usize::try_from(self.memory / 8).unwrap_or(usize::MAX);
            let ceiling = VALUE_LEN_CEILING.min(eighth);
            if max == 0 || max > ceiling {
                return Err(SettingsError::new(
                    "max-value",
                    format!(
                        "must be between 1 B and {} ({ceiling} bytes: the lower of 512 MiB and 1/8 \
                         of the memory), got {}",
                        ByteSize::from(ceiling),
                        ByteSize::from(max)
                    ),
                ));
            }
        }
        if self.connections_max == 0 {
            return Err(SettingsError::new("max-connections", "must be at least 1".to_owned()));
        }
        if self.in_flight_len_max < IN_FLIGHT_MIN {
            return Err(SettingsError::new(
                "max-in-flight",
                format!("must be at least 1 MiB, got {}", ByteSize::from(self.in_flight_len_max)),
            ));
        }
        if let Err(name) = DisabledCommands::of(&self.disabled_commands) {
            return Err(SettingsError::new(
                "disable-command",
                format!(
                    "unknown command `{name}`: use a command name such as `flushall`, without a \
                     subcommand"
                ),
            ));
        }
        self.check_listeners()?;
        self.check_cluster()?;
        Ok(())
    }

    fn check_listeners(&self) -> Result<(), SettingsError> {
        if self.http.is_empty() && self.resp.is_empty() && self.resp_cluster.is_empty() {
            return Err(SettingsError::new(
                "http",
                "no client listener is configured: set an address for http, resp or resp-cluster"
                    .to_owned(),
            ));
        }
        let named = |name, addresses| std::iter::repeat(name).zip(addresses);
        let all = named("http", &self.http)
            .chain(named("resp", &self.resp))
            .chain(named("resp-cluster", &self.resp_cluster))
            .chain(std::iter::once(("peer", &self.peer)));
        let mut seen: Vec<(&str, &ListenAddress)> = Vec::new();
        for (setting, address) in all.filter(|(_, address)| !address.is_any_port()) {
            if let Some((other, _)) = seen.iter().find(|(_, taken)| *taken == address) {
                return Err(SettingsError::new(
                    setting,
                    format!("{address} is already used by `{other}`: choose another port"),
                ));
            }
            seen.push((setting, address));
        }
        Ok(())
    }

    fn check_cluster(&self) -> Result<(), SettingsError> {
        let error = |setting, reason| Err(SettingsError::new(setting, reason));
        if let Err(invalid) = NodeName::new(&self.node) {
            return error("node", format!("invalid name `{}`: {invalid}", self.node));
        }
        if let ListenAddress::Unix(_) = self.peer {
            return error("peer", "must be a TCP address, such as 127.0.0.1:7381".to_owned());
        }
        for (setting, is_set) in [
            ("bootstrap", self.alone == BootstrapPolicy::Bootstrap),
            ("witness", self.duty == NodeRole::Witness),
        ] {
            if is_set && self.join.is_empty() {
                return error(
                    setting,
                    "requires --join with the --peer addresses of other nodes".to_owned(),
                );
            }
        }
        if self.is_standby && self.duty == NodeRole::Witness {
            return error(
                "standby",
                "a witness never holds data: set either `standby` or `witness`, not both"
                    .to_owned(),
            );
        }
        if self.broken_log == DamagedLogPolicy::SetAside && self.data_dir.is_none() {
            return error("rejoin-empty", "requires --data-dir".to_owned());
        }
        let replicas = self.replicas.unwrap_or(Cluster::DEFAULT.replicas);
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return error(
                "replicas",
                format!("must be between 1 and {REPLICAS_MAX}, got {replicas}"),
            );
        }
        if let Some(min) = self.insync_min.filter(|min| !(1..=replicas).contains(min)) {
            return error(
                "min-insync",
                format!("must be between 1 and the number of replicas ({replicas}), got {min}"),
            );
        }
        if Weight::from_f64(self.weight).is_none() {
            return error("weight", format!("must be between 0.01 and 100, got {}", self.weight));
        }
        if self.zone.len() > ZONE_LEN_MAX {
            return error(
                "zone",
                format!("must be at most {ZONE_LEN_MAX} bytes long, got {}", self.zone.len()),
            );
        }
        if let Some(address) = &self.announce_peer {
            // Wildcards and scoped addresses work on one machine.
            check_host_and_port("announce-peer", address)?;
        }
        self.join.iter().try_for_each(|address| check_host_and_port("join", address))
    }

    fn check_exposure(&self) -> Result<(), SettingsError> {
        if self.is_insecure {
            return Ok(());
        }
        if !self.peer.is_local() && !self.enforces(Safeguard::Secret) {
            return Err(SettingsError::new(
                "peer",
                format!(
                    "{} is reachable from other machines, and anyone who connects to it could \
                     read and change all data: add --secret-file FILE with the same secret on all \
                     nodes, or --insecure on a trusted network",
                    self.peer
                ),
            ));
        }
        if self.enforces(Safeguard::Password) {
            return Ok(());
        }
        let listeners =
            [("http", &self.http), ("resp", &self.resp), ("resp-cluster", &self.resp_cluster)];
        for (setting, addresses) in listeners {
            if let Some(exposed) = addresses.iter().find(|address| !address.is_local()) {
                return Err(SettingsError::new(
                    setting,
                    format!(
                        "{exposed} is reachable from other machines and no password is set: add \
                         --password-file FILE or --acl-file FILE, or --insecure on a trusted network (as \
                         redis-server: --requirepass or REDIS_PASSWORD, or --protected-mode no)"
                    ),
                ));
            }
        }
        Ok(())
    }
}
