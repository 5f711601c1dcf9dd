//! Keeps a node's settings in sync with those that the cluster stores.

use std::collections::BTreeMap;
use std::time::Duration;

use ringhold_cluster::map::Map;
use ringhold_cluster::map::command::Command;
use ringhold_cluster::map::config::{Config, EVICTION_POLICY};
use ringhold_cluster::map::view::View;
use ringhold_request::limits::DEFAULT_USER;
use ringhold_types::time::Instant;

use super::{Context, Output};
use crate::auth::User;
use crate::commands::settings::{self, MEMORY};
use crate::namespaces::configure;
use crate::state::NodeState;

/// Interval at which a change is proposed until the map has it.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct StoredSettings {
    /// The values that the node was started with.
    flags: BTreeMap<&'static str, String>,
    memory_flag: u64,
    applied: Config,
    proposed_at: Instant,
}

/// Takes the memory limit that has been raised on another node, if entries that may not be evicted
/// fill this one. A write needs room on all its replicas, so that raise would not help otherwise.
pub(super) fn follow_raise(before: &Map, map: &Map, node: &NodeState) -> Option<Output> {
    let raised = map.nodes().filter_map(|(id, it)| {
        let old = before.assigned_memory(id).unwrap_or(it.announced.memory);
        map.assigned_memory(id).filter(|new| *new > old)
    });
    let limit = raised.max().filter(|it| *it > node.budget.limit())?;
    if !node.budget.is_mostly_protected() || settings::memory_obstacle(node, limit).is_some() {
        return None;
    }
    node.budget.set_limit(limit).ok()?;
    node.tunables.unstored().insert(MEMORY.into(), Some(limit.to_string().into()));
    Some(Output::MemoryLimitRaised { limit })
}

impl StoredSettings {
    pub(super) fn new(node: &NodeState) -> Self {
        Self {
            flags: settings::shared_values(node),
            memory_flag: node.budget.limit(),
            applied: Config::default(),
            proposed_at: Instant(0),
        }
    }

    /// Returns a warning for each stored value that differs from the one given at the start.
    pub(super) fn overrides(
        &self,
        View { map, me, .. }: &View,
        node: &NodeState,
    ) -> impl Iterator<Item = Output> {
        let shared = self.flags.iter().filter_map(|(&name, given)| {
            Some((name, given.clone(), map.config().values.get(name)?.to_string()))
        });
        let memory = map
            .assigned_memory(me.node)
            .map(|it| (MEMORY, self.memory_flag.to_string(), it.to_string()));
        let (local, stored) = (node.users.local(), map.users.rules.get(DEFAULT_USER));
        let has_password =
            stored.is_some_and(|it| User::from_stored(DEFAULT_USER, it).passwords.is_some());
        let password = (has_password && local.passwords.is_none() && local.file.is_none())
            .then(|| ("requirepass", String::new(), "(redacted)".to_owned()));
        shared
            .chain(memory)
            .chain(password)
            .filter(|it| it.1 != it.2)
            .map(|(name, given, stored)| Output::SettingOverridden { name, given, stored })
    }

    /// Applies the settings of `map`. Returns `None` if a long request is in the way.
    pub(super) fn apply(&mut self, map: &Map, ctx: &mut Context<'_>) -> Option<()> {
        if *map.config() == self.applied {
            return Some(());
        }
        let (node, _pause) = (ctx.node, ctx.try_pause()?);
        for (&name, flag) in &self.flags {
            let (old, new) = (self.applied.values.get(name), map.config().values.get(name));
            if old.or(new).is_none() || node.tunables.unstored().contains_key(name) {
                continue;
            }
            let text = new.map_or(flag.as_str(), |it| it);
            // A value that only a later release accepts is skipped, and shows as a difference.
            let Some(Ok(Some(change))) = settings::find(name).map(|it| it.parse(text, node)) else {
                continue;
            };
            change.apply(node);
            if name == EVICTION_POLICY {
                node.namespaces.set_database_policy(text, map);
                for namespace in node.namespaces.all() {
                    // Writes to the namespace will also run out of memory, and report that.
                    let _is_applied = configure(ctx.shards, &namespace, ctx.now).is_ok();
                }
            }
        }
        self.applied = map.config().clone();
        Some(())
    }

    /// Returns the command that stores what has so far changed only on this node.
    pub(super) fn store(
        &mut self,
        View { map, me, .. }: &View,
        node: &NodeState,
        now: Instant,
    ) -> Option<Command> {
        let mut unstored = node.tunables.unstored();
        if unstored.is_empty() {
            return None;
        }
        let memory = node.budget.limit();
        unstored.retain(|name, value| match &**name {
            MEMORY => map.assigned_memory(me.node) != Some(memory),
            _ => !map.has_config(&[(std::sync::Arc::clone(name), value.clone())].into()),
        });
        if unstored.is_empty() || now.since(self.proposed_at) < RESEND_INTERVAL {
            return None;
        }
        self.proposed_at = now;
        Some(match unstored.contains_key(MEMORY) {
            true => Command::SetOwnMemory { by: *me, memory },
            false => Command::Configure { as_of: map.config().ver, values: unstored.clone() },
        })
    }
}
