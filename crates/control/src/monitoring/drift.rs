//! The settings in effect on each node, and the differences among them that do harm.

use std::collections::BTreeMap;

use ringhold_node::commands::settings::shared_values;

use ringhold_server::shared::Shared;

/// With these, the fate of a key or a request would depend on the node that it happens to reach.
const MUST_AGREE: [&str; 11] = [
    "disable-command",
    "login-required",
    "max-value",
    "maxmemory-policy",
    "notify-keyspace-events",
    "rebuild-delay",
    "replica-reads",
    "restore-backup",
    "script-timeout",
    "snapshots",
    "write-log",
];

/// The settings of one node, by name.
pub(crate) type NodeSettings = BTreeMap<String, String>;

pub(super) fn settings_of(Shared { node, config, .. }: &Shared) -> NodeSettings {
    let mut disabled =
        Vec::from_iter(config.disabled_commands.iter().map(|it| it.trim().to_lowercase()));
    disabled.sort_unstable();
    let own = [
        ("disable-command", disabled.join(",")),
        ("login-required", node.users.is_login_required().to_string()),
        ("max-value", node.geometry.value_len_max.to_string()),
        ("maxmemory", node.budget.limit().to_string()),
        ("rebuild-delay", config.rebuild_delay.as_secs().to_string()),
        ("replica-reads", config.has_replica_reads.to_string()),
        ("restore-backup", config.restores_backup.to_string()),
        ("snapshots", config.snapshot_dir.is_some().to_string()),
        ("write-log", config.write_log.name().to_owned()),
    ];
    shared_values(node)
        .into_iter()
        .chain(own)
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Returns the settings that must agree, and do not.
pub(crate) fn differences(nodes: &BTreeMap<String, NodeSettings>) -> Vec<&'static str> {
    let differs = |name: &&str| {
        let values = nodes.values().filter_map(|it| it.get(*name));
        values.clone().min() != values.max()
    };
    MUST_AGREE.into_iter().filter(differs).collect()
}
