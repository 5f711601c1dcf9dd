//! The settings that only the `ringhold` program passes, mostly as a stand-in for `redis-server`.

use std::sync::atomic::Ordering::Relaxed;

use ringhold_node::auth::ChannelDefault;
use ringhold_node::auth::file::AclFile;
use ringhold_node::commands::settings::{check_preset, preset};
use ringhold_node::state::{NodeState, ShutdownHook};

use super::SettingsError;

/// Settings under their Redis names.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct RedisSettings {
    values: Vec<(String, String)>,
    /// The permissions of the Unix sockets in `resp`.
    pub socket_mode: Option<u32>,
    /// Whether the peer port stays closed, unless the metadata log has other members.
    pub has_no_peer_port: bool,
    /// The highest `maxclients` that the limit on open files allows.
    pub connections_ceiling: Option<usize>,
    /// The same for each kind of connection that `maxclients` does not count.
    pub reserve_ceiling: Option<usize>,
    /// Takes each later value of `loglevel`.
    pub on_log_level: Option<fn(&str)>,
    /// Stops the process for `SHUTDOWN`.
    pub on_shutdown: Option<ShutdownHook>,
    /// The setting `databases`.
    pub database_count: Option<u16>,
    /// The setting `acl-pubsub-default`.
    pub channel_default: ChannelDefault,
    /// The users of the `user` lines, which take the place of an ACL file.
    pub users: Option<AclFile>,
}

impl RedisSettings {
    /// Adds the initial value of a setting of `CONFIG SET`.
    ///
    /// # Errors
    ///
    /// A message that describes the accepted values.
    pub fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        check_preset(name, value).map(|()| self.values.push((name.to_owned(), value.to_owned())))
    }

    /// Gives the settings to `node`.
    ///
    /// # Errors
    ///
    /// The node refuses a value.
    pub fn apply(&self, node: &NodeState) -> Result<(), SettingsError> {
        for (name, value) in &self.values {
            preset(name, value, node)
                .map_err(|why| SettingsError::new("config", format!("{name}: {why}")))?;
        }
        self.connections_ceiling
            .inspect(|it| _ = node.tunables.connections_ceiling.get_or_init(|| *it));
        self.on_log_level.inspect(|it| _ = node.tunables.on_log_level.get_or_init(|| *it));
        if let Some(hook) = self.on_shutdown {
            node.tunables.on_shutdown.get_or_init(|| hook);
        }
        if let Some(count) = self.database_count {
            node.tunables.database_count.store(count, Relaxed);
        }
        Ok(())
    }
}
